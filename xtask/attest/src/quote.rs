//! The signed quote (TPMS_ATTEST) and its key, in the formats of tpm2-tools.

use anyhow::{Context, ensure};
use base64ct::{Base64, Encoding};
use rayos_base::codec::{BIG_ENDIAN, ByteReader, DecodeError};

use super::bank::{Bank, sha256};
use super::event_log::PCR_COUNT;

/// TPM_GENERATED_VALUE (TPM 2.0 Library, part 2, section 6.2).
const GENERATED: u32 = 0xff54_4347;
const ATTEST_QUOTE: u16 = 0x8018;
const SELECTIONS_MAX: u32 = 16;

const ALGORITHM_ECC: u16 = 0x0023;
const ALGORITHM_NULL: u16 = 0x0010;
const ALGORITHM_ECDSA: u16 = 0x0018;
const CURVE_P256: u16 = 0x0003;
const COORDINATE_BYTES: usize = 32;

/// Bits of a key's attributes (part 2, section 8.3).
const ATTRIBUTES: &[(u32, &str)] = &[
    (1 << 1, "fixedTPM"),
    (1 << 4, "fixedParent"),
    (1 << 5, "sensitiveDataOrigin"),
    (1 << 16, "restricted"),
    (1 << 18, "sign"),
];

type Reader<'a> = ByteReader<'a, DecodeError, BIG_ENDIAN>;

/// The quoted PCRs of one bank, in ascending order.
pub type PcrValues = Vec<(usize, [u8; 32])>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quote<'a> {
    pub nonce: &'a [u8],
    /// The algorithm ID of each bank, with its selected PCRs.
    pub selection: Vec<(u16, Vec<usize>)>,
    /// Hash of the concatenated selected PCRs.
    pub digest: &'a [u8],
}

impl<'a> Quote<'a> {
    pub fn parse(message: &'a [u8]) -> anyhow::Result<Quote<'a>> {
        let mut reader = Reader::over(message);
        ensure!(
            reader.u32()? == GENERATED,
            "the message was not made inside a TPM"
        );
        ensure!(reader.u16()? == ATTEST_QUOTE, "the message is not a quote");

        tpm2b(&mut reader).context("the signer's name")?;
        let nonce = tpm2b(&mut reader).context("the nonce")?;

        // Skip the TPM's clock.
        reader.u64()?;
        reader.bytes(8)?; // resetCount and restartCount
        // Skip the clock's `safe` flag and the firmware version.
        reader.u8()?;
        reader.u64()?;

        let count = reader.u32()?;
        ensure!(
            count <= SELECTIONS_MAX,
            "the quote selects from {count} banks"
        );
        let mut selection = Vec::new();
        for _ in 0..count {
            let bank = reader.u16()?;
            let bytes = reader.u8()?;
            let bits = reader.bytes(usize::from(bytes))?;
            ensure!(
                bits.len() * 8 <= 32,
                "the quote selects from {} registers",
                bits.len() * 8
            );
            let is_set = |register: &usize| bits[register / 8] & 1 << (register % 8) != 0;
            selection.push((bank, (0..bits.len() * 8).filter(is_set).collect()));
        }

        let digest = tpm2b(&mut reader).context("the registers' digest")?;
        ensure!(reader.is_empty(), "there are bytes behind the quote");
        Ok(Quote {
            nonce,
            selection,
            digest,
        })
    }

    /// Compares the quote with `nonce` and the SHA-256 PCRs in `registers`, and describes any mismatch.
    pub fn find_mismatch(&self, nonce: &[u8], registers: &PcrValues) -> Option<String> {
        if self.nonce != nonce {
            return Some("it answers another nonce".to_string());
        }
        let numbers: Vec<usize> = registers.iter().map(|(number, _)| *number).collect();
        if self.selection != [(Bank::Sha256.algorithm_id(), numbers)] {
            return Some("it is about other registers than those that came with it".to_string());
        }
        let values: Vec<u8> = registers.iter().flat_map(|(_, value)| *value).collect();
        if self.digest != sha256(&values) {
            return Some("the registers had other values when it was signed".to_string());
        }
        None
    }
}

/// The public part of an attestation key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttestationKey {
    attributes: u32,
    point: [[u8; COORDINATE_BYTES]; 2],
}

impl AttestationKey {
    /// Parses a TPM2B_PUBLIC.
    pub fn parse(public: &[u8]) -> anyhow::Result<AttestationKey> {
        let mut outer = Reader::over(public);
        let mut reader = Reader::over(tpm2b(&mut outer)?);
        ensure!(outer.is_empty(), "there are bytes behind the key");

        ensure!(
            reader.u16()? == ALGORITHM_ECC,
            "the key is not on an elliptic curve"
        );
        reader.u16().context("the name's algorithm")?;
        let attributes = reader.u32()?;
        tpm2b(&mut reader).context("the key's policy")?;

        ensure!(
            reader.u16()? == ALGORITHM_NULL,
            "a key that signs needs no cipher"
        );
        match reader.u16()? {
            ALGORITHM_NULL => {}
            ALGORITHM_ECDSA => {
                reader.u16()?;
            }
            other => anyhow::bail!("the key signs by algorithm {other:#06x} and not by ECDSA"),
        }
        ensure!(
            reader.u16()? == CURVE_P256,
            "the key is not on the curve P-256"
        );
        ensure!(
            reader.u16()? == ALGORITHM_NULL,
            "a key that signs derives nothing"
        );

        let point = [coordinate(&mut reader)?, coordinate(&mut reader)?];
        ensure!(reader.is_empty(), "there are bytes behind the key's point");
        Ok(AttestationKey { attributes, point })
    }

    /// Returns the required attributes that the key lacks. A key without them could sign forged measurements.
    pub fn missing_attributes(&self) -> Vec<&'static str> {
        let missing = ATTRIBUTES
            .iter()
            .filter(|(bit, _)| self.attributes & bit == 0);
        missing.map(|(_, name)| *name).collect()
    }

    /// The key in PEM format (RFC 5480).
    pub fn pem(&self) -> String {
        /// SubjectPublicKeyInfo prefix for an uncompressed P-256 point.
        const BEFORE: &[u8] = &[
            0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06,
            0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00, 0x04,
        ];
        let text = Base64::encode_string(&[BEFORE, &self.point[0], &self.point[1]].concat());
        let lines = text.as_bytes().chunks(64).map(String::from_utf8_lossy);
        let lines = lines.collect::<Vec<_>>().join("\n");
        format!("-----BEGIN PUBLIC KEY-----\n{lines}\n-----END PUBLIC KEY-----\n")
    }
}

/// Reads bytes with a 16-bit length prefix.
fn tpm2b<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let size = reader.u16()?;
    reader.bytes(size.into())
}

fn coordinate(reader: &mut Reader<'_>) -> anyhow::Result<[u8; COORDINATE_BYTES]> {
    let bytes = tpm2b(reader).context("a coordinate")?;
    let blank = COORDINATE_BYTES
        .checked_sub(bytes.len())
        .context("a coordinate is too long")?;
    let mut coordinate = [0; COORDINATE_BYTES];
    coordinate[blank..].copy_from_slice(bytes);
    Ok(coordinate)
}

/// Encodes PCRs as for `tpm2_quote -o` and `tpm2_checkquote -f`, which use raw little-endian C structures: a
/// TPML_PCR_SELECTION, a count, and lists of eight digests each.
pub fn encode_pcr_file(registers: &PcrValues) -> Vec<u8> {
    const SELECTIONS: usize = 16;
    const DIGESTS_OF_LIST: usize = 8;
    const DIGEST_BYTES_MAX: usize = 64;
    let mut file = 1_u32.to_le_bytes().to_vec();
    file.extend(Bank::Sha256.algorithm_id().to_le_bytes());
    let mut bits = [0_u8; PCR_COUNT / 8];
    for (number, _) in registers {
        bits[number / 8] |= 1 << (number % 8);
    }
    file.push(3);
    file.extend(bits);
    file.resize(4 + SELECTIONS * 8, 0);
    let lists = registers.chunks(DIGESTS_OF_LIST);
    file.extend((lists.len() as u32).to_le_bytes());
    for list in lists {
        file.extend((list.len() as u32).to_le_bytes());
        let end = file.len() + DIGESTS_OF_LIST * (2 + DIGEST_BYTES_MAX);
        for (_, value) in list {
            file.extend((value.len() as u16).to_le_bytes());
            file.extend(value);
            file.resize(file.len() + DIGEST_BYTES_MAX - value.len(), 0);
        }
        file.resize(end, 0);
    }
    file
}

#[cfg(test)]
mod tests;
