//! Decodes and verifies the body of a request.
//!
//! The payload may be wrapped twice: in `aws-chunked`, which adds signatures and a trailing checksum, and that in HTTP's
//! chunks.
//!
//! Limits: `LINE_BYTES_MAX` for a chunk's header, and `TRAILER_BYTES_MAX`. Chunks are not buffered.
//! Invariant: the payload is unverified until `finish` succeeds, so nothing may be published before that.

use super::checksum::{BAD_CHECKSUM, Checksum, ChecksumAlgorithm, ChecksumHasher, TWO_ALGORITHMS};
use super::exchange::{S3Request, UNSIGNED};
use super::signature::{ChunkSigner, WRONG};
use super::{MALFORMED, S3Error, S3Result, UNSUPPORTED};
use crate::hasher::OffloadedHasher;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::{swap, take};
use rayos_base::digest::{Hasher, Hex, sha256};
use rayos_base::offload::Offload;
use rayos_base::task::ExecutorHandle;
use rayos_http::{BodyFraming, ServerConnection};

const LINE_BYTES_MAX: usize = 128;
const TRAILER_BYTES_MAX: usize = 512;
const SIGNATURE_DIGITS: usize = 64;

pub(super) const INCOMPLETE: S3Error = S3Error(
    400,
    "IncompleteBody",
    "the body does not have the announced length",
);
pub(super) const NO_LENGTH: S3Error = S3Error(
    411,
    "MissingContentLength",
    "this body needs a Content-Length or an x-amz-decoded-content-length",
);
const BAD_CHUNK: S3Error = S3Error(400, "InvalidRequest", "a chunk of the body is malformed");
const BAD_TRAILER: S3Error = S3Error(
    400,
    "MalformedTrailerError",
    "the trailer is not the one that x-amz-trailer announced",
);
const NOT_SIGNED: S3Error = S3Error(
    400,
    "XAmzContentSHA256Mismatch",
    "the body is not the one that was signed",
);

pub struct S3Body {
    pub(super) http: ServerConnection,
    /// The number of payload bytes that are still to come, if the request announces it.
    pub(super) remaining: Option<u64>,
    chunks: Option<AwsChunks>,
    /// Hashes a payload that is signed as a whole.
    hasher: Option<OffloadedHasher<Hasher>>,
    checksum: Option<OffloadedHasher<ChecksumHasher>>,
    pub(super) offload: Option<Offload>,
}

#[derive(Default)]
struct AwsChunks {
    state: AwsChunkState,
    /// The incomplete line, or the trailer so far.
    text: Vec<u8>,
    verifier: Option<OffloadedHasher<ChunkVerifier>>,
    /// The signature that the current chunk claims.
    signature: String,
    /// The chunks that have ended in the payload that the verifier has not seen yet.
    ends: Vec<SignedChunkEnd>,
    unverified_bytes: usize,
    has_trailer: bool,
}

struct SignedChunkEnd {
    offset: usize,
    signature: String,
}

#[derive(Clone)]
struct ChunkVerifier {
    /// Becomes an error at the first wrong signature.
    signer: S3Result<ChunkSigner>,
    /// The hash of the current chunk's data.
    hasher: Hasher,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum AwsChunkState {
    #[default]
    Header,
    Data {
        left: u64,
    },
    DataEnd,
    Trailer,
}

impl S3Body {
    pub fn new(request: &S3Request) -> Self {
        Self {
            http: request.http.clone(),
            remaining: match request.http.body {
                BodyFraming::Length(length) => Some(length),
                _ => None,
            },
            chunks: None,
            hasher: None,
            checksum: None,
            offload: None,
        }
    }

    /// Prepares for the kind of payload that `x-amz-content-sha256` announces.
    pub fn expect_payload(
        &mut self,
        request: &S3Request,
        signer: impl FnOnce() -> Option<ChunkSigner>,
    ) -> S3Result {
        let (is_signed, has_trailer) = match request.payload_hash() {
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" => (true, false),
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => (true, true),
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => (false, true),
            other if other.starts_with("STREAMING") => return Err(UNSUPPORTED),
            other => {
                self.hasher = (other != UNSIGNED).then(|| OffloadedHasher::new(Hasher::default()));
                return Ok(());
            }
        };
        let length = request.header("x-amz-decoded-content-length");
        self.remaining = (length.map(str::parse).transpose()).map_err(|_| MALFORMED)?;
        let signer = is_signed.then(|| signer().ok_or(MALFORMED)).transpose()?;
        self.chunks = Some(AwsChunks {
            verifier: signer.map(ChunkVerifier::new).map(OffloadedHasher::new),
            has_trailer,
            ..AwsChunks::default()
        });
        Ok(())
    }

    /// Computes the checksum that the request names, which must be `required` if that is given.
    pub fn expect_checksum(
        &mut self,
        request: &S3Request,
        required: Option<ChecksumAlgorithm>,
    ) -> S3Result {
        let named = ChecksumAlgorithm::of_request(request)?;
        if named.is_some() && required.is_some() && named != required {
            return Err(TWO_ALGORITHMS);
        }
        let hasher = named.or(required).map(ChecksumAlgorithm::hasher);
        self.checksum = hasher.map(OffloadedHasher::new);
        Ok(())
    }

    pub fn is_done(&self) -> bool {
        self.http.body.is_done()
    }

    /// Whether the next `count` bytes of input are all payload.
    pub(super) fn is_unframed(&self, count: usize) -> bool {
        self.chunks.is_none()
            && matches!(self.http.body, BodyFraming::Length(left) if left >= count as u64)
    }

    /// Moves payload from `input` to `data`, until `data` has `count` bytes or the input or the body ends.
    pub fn decode(&mut self, input: &mut Vec<u8>, data: &mut Vec<u8>, count: usize) -> S3Result {
        if data.is_empty() && input.len() == count && self.is_unframed(count) {
            self.http.body.advance(input).map_err(|_| BAD_CHUNK)?;
            swap(input, data);
            return self.on_payload(data);
        }
        let start = data.len();
        let mut used = 0;
        let mut result = Ok(());
        while result.is_ok() && data.len() < count && used < input.len() && !self.is_done() {
            // Decoding only removes bytes, so this piece cannot overfill `data`.
            let piece = &input[used..input.len().min(used + count - data.len())];
            let Ok((skipped, length)) = self.http.body.next(piece) else {
                result = Err(BAD_CHUNK);
                break;
            };
            used += skipped + length;
            match &mut self.chunks {
                Some(chunks) => result = chunks.decode(&piece[skipped..][..length], data),
                None => data.extend_from_slice(&piece[skipped..][..length]),
            }
        }
        // Also after an error: the connection may be reused, and these bytes must not pass for the next request.
        input.drain(..used);
        if let Some(chunks) = &mut self.chunks {
            chunks.verify(&data[start..], self.offload.as_ref())?;
        }
        result?;
        self.on_payload(&data[start..])
    }

    fn on_payload(&mut self, payload: &[u8]) -> S3Result {
        if let Some(remaining) = &mut self.remaining {
            *remaining = (remaining.checked_sub(payload.len() as u64)).ok_or(INCOMPLETE)?;
        }
        if let Some(hasher) = &mut self.hasher {
            hasher.update(payload, self.offload.as_ref(), Hasher::update);
        }
        if let Some(checksum) = &mut self.checksum {
            checksum.update(payload, self.offload.as_ref(), ChecksumHasher::update);
        }
        Ok(())
    }

    pub(super) async fn wait_for_hashers(&self, tasks: &ExecutorHandle) {
        if let Some(hasher) = &self.hasher {
            hasher.ready(tasks).await;
        }
        if let Some(checksum) = &self.checksum {
            checksum.ready(tasks).await;
        }
        if let Some(verifier) = self.chunks.as_ref().and_then(|it| it.verifier.as_ref()) {
            verifier.ready(tasks).await;
        }
    }

    /// Verifies a body that has ended, and returns the checksum of `expect_checksum`.
    pub fn finish(&mut self, request: &S3Request) -> S3Result<Option<Checksum>> {
        if !self.is_done() || self.remaining.is_some_and(|it| it > 0) {
            return Err(INCOMPLETE);
        }
        let digest = self.hasher.take().map(|mut it| it.state().finish());
        if digest.is_some_and(|it| Hex(&it).to_string() != request.payload_hash()) {
            return Err(NOT_SIGNED);
        }
        let trailer = self.chunks.take().map_or(Ok(None), AwsChunks::finish)?;
        let announced = request.header("x-amz-trailer").map(str::to_ascii_lowercase);
        if announced.as_ref() != trailer.as_ref().map(|it| &it.0) {
            return Err(BAD_TRAILER);
        }
        let checksum = self.checksum.take().map(|mut it| it.state().finish());
        let is_wrong = |checksum: &Checksum| {
            let name = checksum.algorithm.header();
            let trailing = trailer.as_ref().filter(|it| it.0 == name).map(|it| &*it.1);
            (trailing.or(request.header(&name))).is_some_and(|it| it != checksum.text())
        };
        if checksum.as_ref().is_some_and(is_wrong) {
            Err(BAD_CHECKSUM)
        } else {
            Ok(checksum)
        }
    }
}

impl AwsChunks {
    fn decode(&mut self, mut input: &[u8], data: &mut Vec<u8>) -> S3Result {
        while let [byte, rest @ ..] = input {
            if let AwsChunkState::Data { left } = self.state {
                let (piece, rest) = input.split_at(left.min(input.len() as u64) as usize);
                data.extend_from_slice(piece);
                self.unverified_bytes += piece.len();
                self.state = match left - piece.len() as u64 {
                    0 => AwsChunkState::DataEnd,
                    left => AwsChunkState::Data { left },
                };
                input = rest;
                continue;
            }
            self.text.push(*byte);
            input = rest;
            match self.state {
                AwsChunkState::Trailer if self.text.len() > TRAILER_BYTES_MAX => {
                    return Err(BAD_TRAILER);
                }
                AwsChunkState::Trailer => {}
                _ if self.text.len() > LINE_BYTES_MAX => return Err(BAD_CHUNK),
                _ if *byte == b'\n' => self.on_line()?,
                _ => {}
            }
        }
        Ok(())
    }

    fn on_line(&mut self) -> S3Result {
        let text = take(&mut self.text);
        let line = (str::from_utf8(&text).ok()).and_then(|it| it.strip_suffix("\r\n"));
        let line = line.ok_or(BAD_CHUNK)?;
        if self.state == AwsChunkState::DataEnd {
            if !line.is_empty() {
                return Err(BAD_CHUNK);
            }
            return self.end_chunk(AwsChunkState::Header);
        }
        let (digits, signature) = line.split_once(";chunk-signature=").unwrap_or((line, ""));
        self.signature = signature.into();
        match u64::from_str_radix(digits, 16).map_err(|_| BAD_CHUNK)? {
            0 => self.end_chunk(AwsChunkState::Trailer)?,
            left => self.state = AwsChunkState::Data { left },
        }
        Ok(())
    }

    fn end_chunk(&mut self, next: AwsChunkState) -> S3Result {
        if self.verifier.is_some() {
            // This keeps `ends` about as small as the input.
            if self.signature.len() != SIGNATURE_DIGITS {
                return Err(WRONG);
            }
            self.ends.push(SignedChunkEnd {
                offset: self.unverified_bytes,
                signature: take(&mut self.signature),
            });
        }
        self.state = next;
        Ok(())
    }

    /// Starts to verify the payload since the last call. The next call, or `finish`, reports a wrong signature.
    fn verify(&mut self, payload: &[u8], offload: Option<&Offload>) -> S3Result {
        self.unverified_bytes = 0;
        let ends = take(&mut self.ends);
        if let Some(verifier) = &mut self.verifier {
            verifier.state().signer?;
            verifier.update(payload, offload, move |it, data| it.update(data, &ends));
        }
        Ok(())
    }

    /// Returns the lower-case name and the value of the trailing header. S3 has at most one, besides the signature.
    fn finish(self) -> S3Result<Option<(String, String)>> {
        let signer = self.verifier.map(|mut it| it.state().signer).transpose()?;
        if self.state != AwsChunkState::Trailer {
            return Err(INCOMPLETE);
        }
        // Clients differ in their line ends and empty lines.
        let lines = str::from_utf8(&self.text).map_err(|_| BAD_TRAILER)?.lines();
        let fields = lines.filter(|it| !it.is_empty()).map(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_ascii_lowercase(), String::from(value.trim())))
        });
        let mut fields = fields.collect::<Option<Vec<_>>>().ok_or(BAD_TRAILER)?;
        if let Some(mut signer) = signer.filter(|_| self.has_trailer) {
            let signature = fields.pop_if(|it| it.0 == "x-amz-trailer-signature");
            let signed = fields.iter().flat_map(|it| [&*it.0, ":", &*it.1, "\n"]);
            let digest = sha256(&[String::from_iter(signed).as_bytes()]);
            signer.check_trailer(&digest, &signature.ok_or(BAD_TRAILER)?.1)?;
        }
        if fields.len() <= usize::from(self.has_trailer) {
            Ok(fields.pop())
        } else {
            Err(BAD_TRAILER)
        }
    }
}

impl ChunkVerifier {
    fn new(signer: ChunkSigner) -> Self {
        Self {
            signer: Ok(signer),
            hasher: Hasher::default(),
        }
    }

    fn update(&mut self, payload: &[u8], ends: &[SignedChunkEnd]) {
        let mut start = 0;
        for end in ends {
            self.hasher.update(&payload[start..end.offset]);
            start = end.offset;
            let digest = take(&mut self.hasher).finish();
            if let Ok(signer) = &mut self.signer
                && let Err(error) = signer.check_chunk(&digest, &end.signature)
            {
                self.signer = Err(error);
            }
        }
        self.hasher.update(&payload[start..]);
    }
}

#[cfg(test)]
mod tests {
    use super::super::signature::SigV4;
    use super::*;
    use alloc::format;

    /// The two examples of "Transferring Payload in Multiple Chunks" in Amazon's documentation: the signatures of the
    /// head and of the three chunks.
    const SIGNED: [&str; 4] = [
        "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9",
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
    ];
    const SIGNED_WITH_TRAILER: [&str; 4] = [
        "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e",
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
    ];
    const TRAILER: &str = "x-amz-checksum-crc32c:sOO8/Q==\r\n\
        x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n";
    const UNSIGNED_HEADERS: &str = "x-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER\r\n\
        x-amz-trailer: x-amz-checksum-crc32\r\nx-amz-decoded-content-length: 9\r\n";
    const UNSIGNED_BODY: &str =
        "4\r\n1234\r\n5\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n";

    fn example([seed, first, second, last]: [&str; 4], trailer: &str) -> (String, String) {
        let kind = match trailer {
            "" => "",
            _ => "-TRAILER\r\nx-amz-trailer: x-amz-checksum-crc32c",
        };
        let headers = format!(
            "x-amz-content-sha256: STREAMING-AWS4-HMAC-SHA256-PAYLOAD{kind}\r\nx-amz-date: 20130524T000000Z\r\n\
            x-amz-decoded-content-length: 66560\r\nAuthorization: AWS4-HMAC-SHA256 \
            Credential=key/20130524/us-east-1/s3/aws4_request,SignedHeaders=host,Signature={seed}\r\n"
        );
        let long = "a".repeat(65536);
        let short = "a".repeat(1024);
        let body = format!(
            "10000;chunk-signature={first}\r\n{long}\r\n400;chunk-signature={second}\r\n{short}\r\n\
            0;chunk-signature={last}\r\n{trailer}\r\n"
        );
        (headers, body)
    }

    fn begin(head: &str) -> S3Result<(S3Request, S3Body)> {
        let request = S3Request::parse(format!("PUT /a/b HTTP/1.1\r\n{head}\r\n\r\n").as_bytes())?;
        let mut body = S3Body::new(&request);
        body.expect_payload(&request, || {
            let signed = SigV4::from_request(&request, 1_369_353_600).ok()?;
            signed.chunk_signer("wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
        })?;
        body.expect_checksum(&request, None)?;
        Ok((request, body))
    }

    /// Decodes a body that arrives in pieces, with the next request after it.
    fn decode_as(head: &str, wire: &[u8], piece_bytes: usize) -> S3Result<Vec<u8>> {
        let (request, mut body) = begin(head)?;
        let mut input = Vec::new();
        let mut data = Vec::new();
        for piece in [wire, b"GET"].concat().chunks(piece_bytes) {
            input.extend_from_slice(piece);
            let result = body.decode(&mut input, &mut data, 1 << 20);
            assert!(!body.is_done() || b"GET".starts_with(&input));
            result?;
        }
        assert_eq!(input, b"GET");
        body.finish(&request).map(|_| data)
    }

    /// Decodes a body with a length, and inside HTTP's chunks.
    fn decode(headers: &str, body: &str) -> Result<Vec<u8>, &'static str> {
        let head = format!("{headers}Content-Length: {}", body.len());
        let result = decode_as(&head, body.as_bytes(), usize::MAX);
        let chunk = |it: &[u8]| [format!("{:x}\r\n", it.len()).as_bytes(), it, b"\r\n"].concat();
        let chunks = body.as_bytes().chunks(50).chain([&[][..]]);
        let wire: Vec<_> = chunks.flat_map(chunk).collect();
        let head = format!("{headers}Transfer-Encoding: chunked");
        assert_eq!(decode_as(&head, &wire, 7).ok(), result.clone().ok());
        result.map_err(|it| it.1)
    }

    #[test]
    fn the_published_examples_are_accepted_only_unchanged() {
        for (headers, body) in [example(SIGNED, ""), example(SIGNED_WITH_TRAILER, TRAILER)] {
            assert_eq!(decode(&headers, &body), Ok([b'a'; 66560].into()));
            let forged = [
                body.replacen("aaaa", "aaab", 1),
                body.replace("\r\n0;chunk-signature=", "\r\n0;chunk-signature=00"),
                body.replace("400;chunk-signature=", "400\r\n"),
            ];
            for body in forged {
                assert!(decode(&headers, &body).is_err());
            }
            let (without_last_chunk, _) = body.split_once("\r\n0;").unwrap();
            let cut = format!("{without_last_chunk}\r\n");
            assert_eq!(decode(&headers, &cut), Err("IncompleteBody"));
        }
    }

    #[test]
    fn a_job_verifies_the_signatures_of_chunks() {
        let (headers, signed) = example(SIGNED, "");
        let head = format!("{headers}Content-Length: {}", signed.len());
        let forged = signed.replacen("aaaa", "aaab", 1);
        let offload = Offload::default();
        offload.run_jobs(true);
        for (wire, error) in [(signed, None), (forged, Some(WRONG))] {
            let (request, mut body) = begin(&head).unwrap();
            body.offload = Some(offload.clone());
            let mut input = wire.into_bytes();
            body.decode(&mut input, &mut Vec::new(), 1 << 20).unwrap();
            assert_eq!(offload.run_jobs(true), 1);
            assert_eq!(body.finish(&request).err(), error);
        }
    }

    #[test]
    fn a_signed_trailer_cannot_be_changed_or_lose_its_signature() {
        let with = |trailer: &str| {
            let (headers, body) = example(SIGNED_WITH_TRAILER, trailer);
            decode(&headers, &body).map(drop)
        };
        // This is how minio-go ends the line.
        assert_eq!(with(&TRAILER.replace("==\r\n", "==\n\r\n")), Ok(()));
        let changed = TRAILER.replace("sOO8", "tOO8");
        assert_eq!(with(&changed), Err("SignatureDoesNotMatch"));
        let unsigned = "x-amz-checksum-crc32c:sOO8/Q==\r\n";
        assert_eq!(with(unsigned), Err("MalformedTrailerError"));
    }

    #[test]
    fn an_unframed_payload_is_verified_without_being_copied() {
        let head =
            b"PUT /a/b HTTP/1.1\r\nx-amz-checksum-crc32: y/Q5Jg==\r\nContent-Length: 9\r\n\r\n";
        let request = S3Request::parse(head).unwrap();
        let mut body = S3Body::new(&request);
        body.expect_checksum(&request, None).unwrap();
        let mut input = b"123456789".to_vec();
        let address = input.as_ptr();
        let mut data = Vec::new();
        body.decode(&mut input, &mut data, 9).unwrap();
        assert_eq!(data.as_ptr(), address);
        assert!(body.finish(&request).unwrap().is_some());
    }

    #[test]
    fn a_payload_must_match_its_announced_length_and_checksum() {
        let found = decode(UNSIGNED_HEADERS, UNSIGNED_BODY);
        assert_eq!(found, Ok(b"123456789".into()));
        let long = "0".repeat(1000);
        for (from, to, code) in [
            ("1234", "1235", "BadDigest"),
            ("4\r\n1234", "3\r\n123", "IncompleteBody"),
            ("4\r\n1234", "5\r\n01234", "IncompleteBody"),
            ("4\r\n", "ffffffffffffffff\r\n", "IncompleteBody"),
            ("4\r\n1234", "3\r\n1234", "InvalidRequest"),
            ("5\r\n", &*format!("{long}5\r\n"), "InvalidRequest"),
            ("==", &*long, "MalformedTrailerError"),
            ("crc32:", "crc32c:", "MalformedTrailerError"),
            ("x-amz-checksum-crc32:y/Q5Jg==", "", "MalformedTrailerError"),
        ] {
            let body = UNSIGNED_BODY.replacen(from, to, 1);
            assert_eq!(decode(UNSIGNED_HEADERS, &body), Err(code), "{to}");
        }
        let header = "x-amz-checksum-crc32: y/Q5Jg==\r\n";
        assert!(decode(header, "123456789").is_ok());
        assert_eq!(decode(header, "123456780"), Err("BadDigest"));
        let unknown = "x-amz-checksum-xxhash3: AAAA\r\n";
        assert_eq!(decode(unknown, ""), Err("NotImplemented"));
    }
}
