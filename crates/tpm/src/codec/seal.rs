//! Sealed data objects, which the TPM opens only while PCRs have given values.

use super::attest::attribute::*;
use super::codes::{CommandCode, algorithm, curve, handle};
use super::packet::{HANDLES_MAX, Malformed, Reader, TpmCommand, Writer};
use super::pcr::PcrSelection;
use rayos_base::digest::{DIGEST_BYTES, Digest, sha256};

/// The maximum size of a sealed object. The reference implementation needs 240 bytes.
const SEALED_BYTES_MAX: usize = 1024;
const STORAGE_KEY_ATTRIBUTES: u32 = FIXED_TPM
    | FIXED_PARENT
    | SENSITIVE_DATA_ORIGIN
    | USER_WITH_AUTH
    | NO_DICTIONARY_ATTACK
    | RESTRICTED
    | DECRYPT;
/// Without `USER_WITH_AUTH`, only the policy opens the object, and its empty password does not.
const SEALED_ATTRIBUTES: u32 = FIXED_TPM | FIXED_PARENT | ADMIN_WITH_POLICY | NO_DICTIONARY_ATTACK;

/// Computes the digest that a fresh session has after `PolicyPcr`, if the PCRs have these values (part 3, 23.7).
pub fn pcr_policy(selection: PcrSelection, values: &[Digest]) -> Digest {
    let mut command = [0; 14];
    let mut out = Writer::new(&mut command);
    out.u32(CommandCode::PolicyPcr.number());
    selection.emit(&mut out);
    let selected = values
        .iter()
        .zip(0..u32::BITS)
        .filter(|(_, pcr)| selection.pcrs >> pcr & 1 != 0);
    let selected = alloc::vec::Vec::from_iter(selected.map(|(value, _)| &value[..]));
    sha256(&[&[0; DIGEST_BYTES], &command, &sha256(&selected)])
}

/// Returns the `TPM2B_PRIVATE` and `TPM2B_PUBLIC` at the start of `bytes`.
pub fn parse_sealed(bytes: &[u8]) -> Result<&[u8], Malformed> {
    let mut reader = Reader::new(&bytes[..bytes.len().min(SEALED_BYTES_MAX)]);
    let length = reader.sized("private area")?.len() + reader.sized("public area")?.len();
    Ok(&bytes[..length + 4])
}

/// Writes an empty `outsideInfo` and `creationPCR`.
fn emit_no_creation_data(out: &mut Writer<'_>) {
    out.sized(&[]);
    out.u32(0);
}

/// Accepts `command` if the parameters are exactly those that it encodes to.
fn expect_parameters<'a, C: TpmCommand<'a>>(
    command: C,
    reader: &mut Reader<'_>,
) -> Result<C, Malformed> {
    let mut expected = [0; 128];
    let mut out = Writer::new(&mut expected);
    command.emit_parameters(&mut out);
    let is_same = reader.bytes(out.length(), "template")? == out.written_from(0);
    is_same.then_some(command).ok_or(Malformed("template"))
}

/// Creates the parent of sealed objects, which is the same in every boot (part 3, 24.1).
///
/// Like the attestation key, it is in the endorsement hierarchy, so it needs no owner password.
pub struct CreateStorageKey;

impl TpmCommand<'_> for CreateStorageKey {
    const CODE: CommandCode = CommandCode::CreatePrimary;
    const HANDLES: usize = 1;
    const RESPONSE_HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [handle::ENDORSEMENT, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        use algorithm::{AES, CFB, ECC, NULL, SHA256};
        out.sized(&[0; 4]);
        out.length_prefixed(2, |out| {
            out.u16(ECC);
            out.u16(SHA256);
            out.u32(STORAGE_KEY_ATTRIBUTES);
            // No policy, the cipher for children, no scheme, the curve, no KDF, and an empty point.
            for field in [0, AES, 128, CFB, NULL, curve::NIST_P256, NULL, 0, 0] {
                out.u16(field);
            }
        });
        emit_no_creation_data(out);
    }

    fn parse(_: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        expect_parameters(Self, reader)
    }
}

/// Seals a secret (part 3, 12.1). The response starts with the sealed object.
pub struct Create {
    pub parent: u32,
    pub secret: Digest,
    pub policy: Digest,
}

impl TpmCommand<'_> for Create {
    const CODE: CommandCode = CommandCode::Create;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.parent, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.length_prefixed(2, |out| {
            out.sized(&[]);
            out.sized(&self.secret);
        });
        out.length_prefixed(2, |out| {
            out.u16(algorithm::KEYED_HASH);
            out.u16(algorithm::SHA256);
            out.u32(SEALED_ATTRIBUTES);
            out.sized(&self.policy);
            out.u16(algorithm::NULL);
            out.sized(&[]);
        });
        emit_no_creation_data(out);
    }

    fn parse([parent, _]: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut fields = reader.clone();
        let secret = fields.bytes(6, "template").and(fields.array("secret"))?;
        let policy = fields.bytes(12, "template").and(fields.array("policy"))?;
        expect_parameters(
            Self {
                parent,
                secret,
                policy,
            },
            reader,
        )
    }
}

/// Loads a sealed object (part 3, 12.2).
pub struct Load<'a> {
    pub parent: u32,
    pub sealed: &'a [u8],
}

impl<'a> TpmCommand<'a> for Load<'a> {
    const CODE: CommandCode = CommandCode::Load;
    const HANDLES: usize = 1;
    const RESPONSE_HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.parent, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.bytes(self.sealed);
    }

    fn parse([parent, _]: [u32; HANDLES_MAX], reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let sealed = reader.bytes(parse_sealed(reader.rest())?.len(), "sealed object")?;
        Ok(Self { parent, sealed })
    }
}

/// Adds the current values of PCRs to a policy session (part 3, 23.7).
pub struct PolicyPcr {
    pub session: u32,
    pub selection: PcrSelection,
}

impl TpmCommand<'_> for PolicyPcr {
    const CODE: CommandCode = CommandCode::PolicyPcr;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.session, 0]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.sized(&[]);
        self.selection.emit(out);
    }

    fn parse([session, _]: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.sized("PCR digest")?;
        PcrSelection::parse(reader).map(|selection| Self { session, selection })
    }
}

/// Returns the secret of a loaded object (part 3, 12.7).
pub struct Unseal {
    pub object: u32,
}

impl TpmCommand<'_> for Unseal {
    const CODE: CommandCode = CommandCode::Unseal;
    const HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [self.object, 0]
    }

    fn emit_parameters(&self, _: &mut Writer<'_>) {}

    fn parse([object, _]: [u32; HANDLES_MAX], _: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { object })
    }
}
