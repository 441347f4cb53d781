//! The `x-amz-checksum-*` checksums of objects and parts.

use super::exchange::S3Request;
use super::{S3Error, S3Result, UNSUPPORTED};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use crc::{CRC_32_ISCSI, CRC_32_ISO_HDLC, CRC_64_NVME, Crc, Table};
use rayos_base::crc32c;
use rayos_base::digest::Hasher;
use rayos_http::websocket::encode_base64;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

pub(super) const BAD_CHECKSUM: S3Error =
    S3Error(400, "BadDigest", "the data does not match its checksum");
pub(super) const TWO_ALGORITHMS: S3Error = S3Error(
    400,
    "InvalidRequest",
    "use one checksum algorithm for an object and all its parts",
);
const HEADER_PREFIX: &str = "x-amz-checksum-";

static CRC32: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISO_HDLC);
static CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_NVME);

/// The catalog stores the position of a variant, so new ones go last.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum ChecksumAlgorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Checksum {
    pub(super) algorithm: ChecksumAlgorithm,
    /// A CRC is big-endian.
    pub(super) digest: Vec<u8>,
}

#[derive(Clone)]
pub(super) enum ChecksumHasher {
    Crc32(crc::Digest<'static, u32, Table<16>>),
    Crc32c(u32),
    Crc64Nvme(crc::Digest<'static, u64, Table<16>>),
    Sha1(Sha1),
    Sha256(Hasher),
}

impl ChecksumAlgorithm {
    pub(super) const ALL: [Self; 5] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64Nvme,
        Self::Sha1,
        Self::Sha256,
    ];

    pub(super) const fn element(self) -> &'static str {
        match self {
            Self::Crc32 => "ChecksumCRC32",
            Self::Crc32c => "ChecksumCRC32C",
            Self::Crc64Nvme => "ChecksumCRC64NVME",
            Self::Sha1 => "ChecksumSHA1",
            Self::Sha256 => "ChecksumSHA256",
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.element().trim_start_matches("Checksum")
    }

    pub(super) fn header(self) -> String {
        [HEADER_PREFIX, self.name()].concat().to_ascii_lowercase()
    }

    pub(super) fn parse(name: &str) -> S3Result<Self> {
        let is_named = |it: &Self| it.name().eq_ignore_ascii_case(name);
        Self::ALL.into_iter().find(is_named).ok_or(UNSUPPORTED)
    }

    /// The algorithm of the checksum that a request has in a header, or announces for its trailer.
    pub(super) fn of_request(request: &S3Request) -> S3Result<Option<Self>> {
        let trailer = request.header("x-amz-trailer").map(str::to_ascii_lowercase);
        let mut names = (request.headers.keys().chain(&trailer))
            .filter_map(|it| it.strip_prefix(HEADER_PREFIX))
            .filter(|it| !["algorithm", "mode", "type"].contains(it));
        match (names.next(), names.next()) {
            (name, None) => name.map(Self::parse).transpose(),
            _ => Err(TWO_ALGORITHMS),
        }
    }

    /// The bit-reversed polynomial of a CRC, and the bit that stands for x^0.
    pub(super) const fn polynomial(self) -> Option<(u64, u64)> {
        match self {
            Self::Crc32 => Some((CRC_32_ISO_HDLC.poly.reverse_bits() as u64, 1 << 31)),
            Self::Crc32c => Some((CRC_32_ISCSI.poly.reverse_bits() as u64, 1 << 31)),
            Self::Crc64Nvme => Some((CRC_64_NVME.poly.reverse_bits(), 1 << 63)),
            Self::Sha1 | Self::Sha256 => None,
        }
    }

    pub(super) fn hasher(self) -> ChecksumHasher {
        match self {
            Self::Crc32 => ChecksumHasher::Crc32(CRC32.digest()),
            Self::Crc32c => ChecksumHasher::Crc32c(0),
            Self::Crc64Nvme => ChecksumHasher::Crc64Nvme(CRC64.digest()),
            Self::Sha1 => ChecksumHasher::Sha1(Sha1::new()),
            Self::Sha256 => ChecksumHasher::Sha256(Hasher::default()),
        }
    }
}

impl ChecksumHasher {
    pub(super) fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc32(it) => it.update(data),
            Self::Crc32c(it) => *it = crc32c::extend(*it, data),
            Self::Crc64Nvme(it) => it.update(data),
            Self::Sha1(it) => it.update(data),
            Self::Sha256(it) => it.update(data),
        }
    }

    pub(super) fn finish(self) -> Checksum {
        use ChecksumAlgorithm::*;
        let (algorithm, digest) = match self {
            Self::Crc32(it) => (Crc32, it.finalize().to_be_bytes().into()),
            Self::Crc32c(it) => (Crc32c, it.to_be_bytes().into()),
            Self::Crc64Nvme(it) => (Crc64Nvme, it.finalize().to_be_bytes().into()),
            Self::Sha1(it) => (Sha1, it.finalize().to_vec()),
            Self::Sha256(it) => (Sha256, it.finish().into()),
        };
        Checksum { algorithm, digest }
    }
}

impl Checksum {
    pub(super) fn text(&self) -> String {
        encode_base64(&self.digest)
    }

    pub(super) fn header_line(&self) -> String {
        format!("{}: {}\r\n", self.algorithm.header(), self.text())
    }

    /// Extends a CRC by the CRC of the next `bytes` bytes, as zlib's `crc32_combine` does. Returns `None` for a hash.
    pub(super) fn append(&mut self, next: &Self, bytes: u64) -> Option<()> {
        let (polynomial, one) = self.algorithm.polynomial()?;
        let multiply = |left: u64, mut right: u64| {
            let mut product = 0;
            for bit in (0..=one.ilog2()).rev() {
                product ^= right * (left >> bit & 1);
                right = (right >> 1) ^ (polynomial * (right & 1));
            }
            product
        };
        let number =
            |checksum: &Self| (checksum.digest.iter()).fold(0, |sum, it| sum << 8 | u64::from(*it));
        // Multiply by x^(8 * bytes), by repeated squaring.
        let mut value = number(self);
        let mut power = one >> 8;
        for bit in 0..bytes.bit_width() {
            if bytes >> bit & 1 == 1 {
                value = multiply(value, power);
            }
            power = multiply(power, power);
        }
        let unused_bytes = one.leading_zeros() as usize / 8;
        self.digest = (value ^ number(next)).to_be_bytes()[unused_bytes..].into();
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use rayos_base::digest::Hex;

    fn checksum(algorithm: ChecksumAlgorithm, data: &[u8]) -> Checksum {
        let mut hasher = algorithm.hasher();
        data.chunks(5).for_each(|it| hasher.update(it));
        hasher.finish()
    }

    #[test]
    fn each_algorithm_gives_its_standard_check_value() {
        let values = [
            "cbf43926",
            "e3069283",
            "ae8b14860a799888",
            "f7c3bc1d",
            "15e2b0d3",
        ];
        for (algorithm, start) in ChecksumAlgorithm::ALL.into_iter().zip(values) {
            let digest = Hex(&checksum(algorithm, b"123456789").digest).to_string();
            assert!(digest.starts_with(start), "{algorithm:?}: {digest}");
        }
    }

    #[test]
    fn the_crcs_of_two_parts_give_the_crc_of_the_whole() {
        let data: Vec<_> = (0..300).map(|it| (it * 7) as u8).collect();
        for algorithm in &ChecksumAlgorithm::ALL[..3] {
            for (front, back) in (0..=data.len()).map(|cut| data.split_at(cut)) {
                let mut joined = checksum(*algorithm, front);
                joined.append(&checksum(*algorithm, back), back.len() as u64);
                assert_eq!(joined, checksum(*algorithm, &data));
            }
        }
    }
}
