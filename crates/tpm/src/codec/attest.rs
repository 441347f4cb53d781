//! Quotes: PCRs signed by the TPM (part 3, 18.4; part 2, 10.12).
//!
//! The attestation key (part 3, 24.1) is derived from the seed of the endorsement hierarchy and the template in this
//! module, so a TPM creates the same key in every boot.

use super::codes::{CommandCode, algorithm, curve, handle, tag};
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};
use super::pcr::PcrSelection;
use rayos_base::digest::DIGEST_BYTES;
use rayos_base::fixed::Vec;

/// TPM_GENERATED_VALUE: a restricted key refuses to sign external data that starts with this value.
const GENERATED: u32 = 0xff54_4347;
/// Maximum nonce size (`TPM2B_DATA` on a TPM that supports SHA-512).
pub const NONCE_BYTES_MAX: usize = 64;
pub(crate) const MESSAGE_BYTES_MAX: usize = 256;
pub(crate) const SIGNATURE_BYTES_MAX: usize = 128;
/// Maximum size of either component (r or s) of a P-256 signature.
const SIGNATURE_PART_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quote<'a> {
    pub key: u32,
    pub nonce: &'a [u8],
    pub selection: PcrSelection,
}

impl<'a> TpmCommand<'a> for Quote<'a> {
    const CODE: CommandCode = CommandCode::Quote;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.key, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.sized(self.nonce);
        // Specify no signing scheme, because the key has its own.
        out.u16(algorithm::NULL);
        self.selection.emit(out);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let nonce = reader.sized("nonce")?;
        if reader.u16("signing scheme")? != algorithm::NULL {
            return Err(Malformed("signing scheme"));
        }
        let selection = PcrSelection::parse(reader)?;
        Ok(Self {
            key: handles[0],
            nonce,
            selection,
        })
    }
}

/// The signed message and its signature, still encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SignedQuote<'a> {
    /// A `TPMS_ATTEST`.
    pub message: &'a [u8],
    /// A `TPMT_SIGNATURE`.
    pub signature: &'a [u8],
}

impl<'a> SignedQuote<'a> {
    pub fn parse(parameters: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(parameters);
        let message = reader.sized("quote")?;
        let signature = reader.rest();
        check_signature(signature)?;
        if message.len() <= MESSAGE_BYTES_MAX {
            Ok(Self { message, signature })
        } else {
            Err(Malformed("quote"))
        }
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        out.sized(self.message);
        out.bytes(self.signature);
    }
}

/// Checks that `signature` is a well-formed ECDSA signature with SHA-256. Does not verify the signature.
fn check_signature(signature: &[u8]) -> Result<(), Malformed> {
    let mut reader = Reader::new(signature);
    let scheme = reader.u16("signature scheme")?;
    let hash = reader.u16("signature hash")?;
    if (scheme, hash) != (algorithm::ECDSA, algorithm::SHA256) {
        return Err(Malformed("signature scheme"));
    }
    for _ in 0..2 {
        let part = reader.sized("signature")?;
        if part.is_empty() || part.len() > SIGNATURE_PART_BYTES_MAX {
            return Err(Malformed("signature"));
        }
    }
    reader.finish("signature")
}

/// The contents of a quote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuoteInfo<'a> {
    /// The qualified name of the key.
    pub signer: &'a [u8],
    pub nonce: &'a [u8],
    pub clock_ms: u64,
    pub reset_count: u32,
    pub restart_count: u32,
    pub is_clock_safe: bool,
    pub firmware_version: u64,
    pub selection: PcrSelection,
    /// The digest of the concatenated PCRs.
    pub pcr_digest: [u8; DIGEST_BYTES],
}

impl<'a> QuoteInfo<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(message);
        if reader.u32("quote magic")? != GENERATED {
            return Err(Malformed("quote magic"));
        }
        if reader.u16("quote type")? != tag::ATTEST_QUOTE {
            return Err(Malformed("quote type"));
        }

        let signer = reader.sized("quote signer")?;
        let nonce = reader.sized("quote nonce")?;
        let clock_ms = reader.u64("quote clock")?;
        let reset_count = reader.u32("quote clock")?;
        let restart_count = reader.u32("quote clock")?;
        let is_clock_safe = reader.u8("quote clock")?;
        let firmware_version = reader.u64("quote firmware")?;
        let selection = PcrSelection::parse(&mut reader)?;
        let pcr_digest = reader.sized("quote digest")?.try_into();
        reader.finish("quote digest")?;

        match (pcr_digest, is_clock_safe) {
            (Ok(pcr_digest), 0 | 1) => Ok(Self {
                signer,
                nonce,
                clock_ms,
                reset_count,
                restart_count,
                is_clock_safe: is_clock_safe == 1,
                firmware_version,
                selection,
                pcr_digest,
            }),
            _ => Err(Malformed("quote digest")),
        }
    }

    pub fn emit(&self, out: &mut Writer<'_>) {
        out.u32(GENERATED);
        out.u16(tag::ATTEST_QUOTE);
        out.sized(self.signer);
        out.sized(self.nonce);
        out.u64(self.clock_ms);
        out.u32(self.reset_count);
        out.u32(self.restart_count);
        out.u8(u8::from(self.is_clock_safe));
        out.u64(self.firmware_version);
        self.selection.emit(out);
        out.sized(&self.pcr_digest);
    }
}

/// Bits of `TPMA_OBJECT` (part 2, 8.3).
pub(super) mod attribute {
    pub(crate) const FIXED_TPM: u32 = 1 << 1;
    pub(crate) const FIXED_PARENT: u32 = 1 << 4;
    pub(crate) const SENSITIVE_DATA_ORIGIN: u32 = 1 << 5;
    pub(crate) const USER_WITH_AUTH: u32 = 1 << 6;
    pub(crate) const ADMIN_WITH_POLICY: u32 = 1 << 7;
    pub(crate) const NO_DICTIONARY_ATTACK: u32 = 1 << 10;
    pub(crate) const RESTRICTED: u32 = 1 << 16;
    pub(crate) const DECRYPT: u32 = 1 << 17;
    pub(crate) const SIGN: u32 = 1 << 18;
}

/// The attributes of a restricted signing key. Such a key signs only data that the TPM has generated.
const QUOTE_KEY_ATTRIBUTES: u32 = attribute::SIGN
    | attribute::RESTRICTED
    | attribute::FIXED_TPM
    | attribute::FIXED_PARENT
    | attribute::SENSITIVE_DATA_ORIGIN
    | attribute::USER_WITH_AUTH
    | attribute::NO_DICTIONARY_ATTACK;

/// The maximum accepted size of a `TPM2B_PUBLIC`. The attestation key needs 90 bytes.
pub(crate) const PUBLIC_BYTES_MAX: usize = 256;
/// The maximum size of a coordinate on the curve P-256.
const COORDINATE_BYTES_MAX: usize = 32;

/// The command that creates the attestation key in the endorsement hierarchy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreatePrimary;

impl TpmCommand<'_> for CreatePrimary {
    const CODE: CommandCode = CommandCode::CreatePrimary;
    const HANDLES: usize = 1;
    const RESPONSE_HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [handle::ENDORSEMENT, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        // Write a `TPM2B_SENSITIVE_CREATE` whose authorisation value and data are both empty.
        out.sized(&[0; 4]);
        out.length_prefixed(2, |out| emit_template(&[], &[], out));
        // The `outsideInfo` field is empty.
        out.sized(&[]);
        out.u32(0);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if handles[0] != handle::ENDORSEMENT {
            return Err(Malformed("hierarchy"));
        }
        let sensitive = reader.sized("sensitive part")?;
        let public = reader.sized("key template")?;
        let outside = reader.sized("outside information")?;
        let pcrs = reader.u32("PCR selection")?;
        let (x, y) = parse_template(public)?;
        if sensitive == [0; 4] && outside.is_empty() && pcrs == 0 && x.is_empty() && y.is_empty() {
            Ok(Self)
        } else {
            Err(Malformed("key template"))
        }
    }
}

/// Encodes the `TPMT_PUBLIC` of an ECDSA key that uses P-256 and SHA-256.
fn emit_template(x: &[u8], y: &[u8], out: &mut Writer<'_>) {
    out.u16(algorithm::ECC);
    out.u16(algorithm::SHA256);
    out.u32(QUOTE_KEY_ATTRIBUTES);
    out.sized(&[]);
    out.u16(algorithm::NULL);
    out.u16(algorithm::ECDSA);
    out.u16(algorithm::SHA256);
    out.u16(curve::NIST_P256);
    out.u16(algorithm::NULL);
    out.sized(x);
    out.sized(y);
}

/// Parses the coordinates from a public area; fails if it does not match the template.
fn parse_template(public: &[u8]) -> Result<(&[u8], &[u8]), Malformed> {
    const NAME: &str = "key is not of our template";
    let mut fixed = [0; 32];
    let mut out = Writer::new(&mut fixed);
    emit_template(&[], &[], &mut out);
    let length = out.length() - 4;
    let mut reader = Reader::new(public);
    if reader.bytes(length, NAME)? != &fixed[..length] {
        return Err(Malformed(NAME));
    }
    let x = reader.sized(NAME)?;
    let y = reader.sized(NAME)?;
    reader.finish(NAME)?;
    if x.len().max(y.len()) <= COORDINATE_BYTES_MAX {
        Ok((x, y))
    } else {
        Err(Malformed(NAME))
    }
}

/// The attestation key that `CreatePrimary` returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuoteKey {
    pub handle: u32,
    /// The complete `TPM2B_PUBLIC`.
    pub public: Vec<u8, PUBLIC_BYTES_MAX>,
}

impl QuoteKey {
    /// Parses the response to `CreatePrimary`.
    pub fn parse(handle: Option<u32>, parameters: &[u8]) -> Result<Self, Malformed> {
        let handle = handle
            .filter(|handle| handle.to_be_bytes()[0] == handle::TRANSIENT)
            .ok_or(Malformed("key handle"))?;
        let mut reader = Reader::new(parameters);
        let inside = reader.sized("public key")?;
        let (x, y) = parse_template(inside)?;
        if x.is_empty() || y.is_empty() {
            return Err(Malformed("public key"));
        }
        reader.sized("creation data")?;
        reader.sized("creation digest")?;
        reader.u16("creation ticket")?;
        reader.u32("creation ticket")?;
        reader.sized("creation ticket")?;
        reader.sized("key name")?;
        reader.finish("key name")?;
        let mut public = Vec::new();
        let whole = parameters.get(..2 + inside.len()).unwrap_or_default();
        match public.extend_from_slice(whole) {
            Ok(()) => Ok(Self { handle, public }),
            Err(_) => Err(Malformed("public key")),
        }
    }
}
