//! HMAC sessions: prove knowledge of a secret, and authenticate responses.
//!
//! Sessions use SHA-256, and are unsalted and unbound (TPM 2.0 Library, part 1, 19.6). An eavesdropper on the bus does
//! not see the secret, and modified commands and responses are detected. A weak secret can be guessed offline, so the
//! secret should be long.

use super::codes::{CommandCode, algorithm, handle};
use super::packet::{HANDLES_MAX, Malformed, Reader, ResponseParts, TpmCommand, Writer};
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::digest::{DIGEST_BYTES, Digest, sha256};
use sha2::Sha256;

const KIND_HMAC: u8 = 0;
const KIND_POLICY: u8 = 1;
/// The attribute bit that keeps the session open after the command.
const CONTINUE: u8 = 1;
/// The shortest acceptable nonce in a response.
const NONCE_BYTES_MIN: usize = 16;
/// The block size of SHA-256.
const HMAC_KEY_BYTES: usize = 64;

/// Starts a session without salt, binding or parameter encryption (part 3, 11.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartAuthSession {
    pub nonce: Digest,
    pub is_policy: bool,
}

impl TpmCommand<'_> for StartAuthSession {
    const CODE: CommandCode = CommandCode::StartAuthSession;
    const HANDLES: usize = 2;
    const RESPONSE_HANDLES: usize = 1;

    fn handles(&self) -> [u32; HANDLES_MAX] {
        [handle::NULL, handle::NULL]
    }

    fn emit_parameters(&self, out: &mut Writer<'_>) {
        out.sized(&self.nonce);
        out.sized(&[]);
        out.u8(if self.is_policy {
            KIND_POLICY
        } else {
            KIND_HMAC
        });
        out.u16(algorithm::NULL);
        out.u16(algorithm::SHA256);
    }

    fn parse(handles: [u32; HANDLES_MAX], reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let nonce = reader.sized("nonce")?.try_into();
        let salt = reader.sized("salt")?;
        let kind = reader.u8("session kind")?;
        let symmetric = reader.u16("session algorithm")?;
        let hash = reader.u16("session hash")?;
        let is_ours = handles == [handle::NULL; 2]
            && salt.is_empty()
            && matches!(kind, KIND_HMAC | KIND_POLICY)
            && (symmetric, hash) == (algorithm::NULL, algorithm::SHA256);
        let is_policy = kind == KIND_POLICY;
        match (nonce, is_ours) {
            (Ok(nonce), true) => Ok(Self { nonce, is_policy }),
            _ => Err(Malformed("session")),
        }
    }
}

/// The authorisation area of a session in a command or response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuthArea<'a> {
    /// The session's handle. Responses do not contain it.
    pub handle: u32,
    pub nonce: &'a [u8],
    pub attributes: u8,
    /// The HMAC or, if `handle` is the password handle, the password.
    pub hmac: &'a [u8],
}

impl<'a> AuthArea<'a> {
    pub(crate) fn parse_command(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let handle = reader.u32("session handle")?;
        let area = Self::parse_response(reader)?;
        Ok(Self { handle, ..area })
    }

    pub(crate) fn parse_response(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self {
            handle: 0,
            nonce: reader.sized("session nonce")?,
            attributes: reader.u8("session attributes")?,
            hmac: reader.sized("session HMAC")?,
        })
    }

    pub fn emit_response(&self, out: &mut Writer<'_>) {
        out.sized(self.nonce);
        out.u8(self.attributes);
        out.sized(self.hmac);
    }
}

/// How a command is authorised.
pub enum Authorisation<'a> {
    None,
    EmptyPassword,
    /// The handle of a policy session that needs no HMAC. The session stays open.
    Policy(u32),
    Session {
        session: &'a mut Session,
        /// The authorisation value of the first handle.
        secret: &'a [u8],
        /// The TPM name of the NV index. Any other handle serves as its own name.
        index_name: &'a [u8],
        /// A fresh nonce.
        nonce: Digest,
        /// Whether the session stays open.
        is_continued: bool,
    },
}

impl Authorisation<'_> {
    /// Writes the area with zeroes in place of the HMAC.
    pub(super) fn reserve(&self, out: &mut Writer<'_>) {
        let (handle, nonce, attributes) = match self {
            Self::None => return,
            Self::EmptyPassword => (handle::PASSWORD, &[][..], 0),
            Self::Policy(session) => (*session, &[][..], CONTINUE),
            Self::Session {
                session,
                nonce,
                is_continued,
                ..
            } => (session.handle, &nonce[..], attributes(*is_continued)),
        };
        out.length_prefixed(4, |out| {
            out.u32(handle);
            out.sized(nonce);
            out.u8(attributes);
            // The HMAC has the same length as the nonce. In a session both are digests, and with the empty password
            // both are empty.
            out.sized(&[0; DIGEST_BYTES][..nonce.len()]);
        });
    }

    /// Fills in the HMAC, if there is one, once the parameters are written.
    pub(super) fn seal(
        &mut self,
        code: CommandCode,
        handles: &[u32],
        start: usize,
        out: &mut Writer<'_>,
    ) {
        if let Self::Session {
            session,
            secret,
            index_name,
            nonce,
            is_continued,
        } = self
        {
            let hash = command_hash(code, handles, index_name, out.written_from(start));
            session.nonce_caller = *nonce;
            let attributes = attributes(*is_continued);
            let hmac = session.command_hmac(secret, &hash, attributes);
            // The HMAC is the last field before the parameters.
            out.put(start.saturating_sub(DIGEST_BYTES), &hmac);
        }
    }
}

fn attributes(is_continued: bool) -> u8 {
    if is_continued { CONTINUE } else { 0 }
}

/// Hashes a command's code, names and parameters. The specification calls the result cpHash (part 1, 16.7).
pub fn command_hash(
    code: CommandCode,
    handles: &[u32],
    index_name: &[u8],
    parameters: &[u8],
) -> Digest {
    let code = code.number().to_be_bytes();
    let mut names = [[0; 4]; HANDLES_MAX];
    let mut parts: [&[u8]; 2 + HANDLES_MAX] = [&[]; 2 + HANDLES_MAX];
    parts[0] = &code;
    for (index, (name, handle)) in names.iter_mut().zip(handles).enumerate() {
        *name = handle.to_be_bytes();
        parts[1 + index] = match name[0] {
            handle::NV_INDEX => index_name,
            _ => name,
        };
    }
    parts[1 + HANDLES_MAX] = parameters;
    sha256(&parts)
}

/// Hashes a successful response. The specification calls the result rpHash.
pub fn response_hash(code: CommandCode, parameters: &[u8]) -> Digest {
    sha256(&[&[0; 4], &code.number().to_be_bytes(), parameters])
}

/// An open session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Session {
    pub handle: u32,
    pub nonce_caller: Digest,
    nonce_tpm: [u8; DIGEST_BYTES],
    nonce_tpm_bytes: usize,
}

impl Session {
    /// Parses the response to `StartAuthSession`.
    pub fn parse(handle: Option<u32>, parameters: &[u8]) -> Result<Self, Malformed> {
        let handle = handle
            .filter(|handle| handle.to_be_bytes()[0] == handle::HMAC_SESSION)
            .ok_or(Malformed("session handle"))?;
        let nonce = super::simple::parse_one_sized(parameters, "session nonce")?;
        Self::new(handle, nonce).ok_or(Malformed("session nonce"))
    }

    /// Creates a session. Returns `None` if the nonce has an invalid length.
    pub fn new(handle: u32, nonce: &[u8]) -> Option<Self> {
        let mut session = Self {
            handle,
            nonce_caller: [0; DIGEST_BYTES],
            nonce_tpm: [0; DIGEST_BYTES],
            nonce_tpm_bytes: 0,
        };
        session.set_nonce(nonce).then_some(session)
    }

    fn set_nonce(&mut self, nonce: &[u8]) -> bool {
        let is_good = (NONCE_BYTES_MIN..=DIGEST_BYTES).contains(&nonce.len());
        if is_good {
            self.nonce_tpm[..nonce.len()].copy_from_slice(nonce);
            self.nonce_tpm_bytes = nonce.len();
        }
        is_good
    }

    fn nonce_tpm(&self) -> &[u8] {
        &self.nonce_tpm[..self.nonce_tpm_bytes]
    }

    /// The HMAC of a command.
    pub(crate) fn command_hmac(&self, secret: &[u8], hash: &Digest, attributes: u8) -> Digest {
        let nonces = [&self.nonce_caller, self.nonce_tpm()];
        session_hmac(secret, hash, nonces, attributes)
            .finalize()
            .into_bytes()
            .into()
    }

    /// Verifies the HMAC of a command, for simulated TPMs.
    pub fn verify_command(&mut self, secret: &[u8], hash: &Digest, area: &AuthArea<'_>) -> bool {
        let Ok(nonce) = area.nonce.try_into() else {
            return false;
        };
        self.nonce_caller = nonce;
        let nonces = [&self.nonce_caller, self.nonce_tpm()];
        let expected = session_hmac(secret, hash, nonces, area.attributes);
        expected.verify_slice(area.hmac).is_ok()
    }

    /// The HMAC of a response with this nonce, for simulated TPMs.
    pub fn response_hmac(
        &mut self,
        secret: &[u8],
        hash: &Digest,
        nonce: &Digest,
        attributes: u8,
    ) -> Digest {
        self.set_nonce(nonce);
        let nonces = [self.nonce_tpm(), &self.nonce_caller];
        session_hmac(secret, hash, nonces, attributes)
            .finalize()
            .into_bytes()
            .into()
    }

    /// Verifies the HMAC of a response, in constant time.
    pub(crate) fn verify_response(
        &mut self,
        code: CommandCode,
        secret: &[u8],
        parts: &ResponseParts<'_>,
    ) -> bool {
        let Some(area) = parts.authorisation else {
            return false;
        };
        if !self.set_nonce(area.nonce) {
            return false;
        }
        let hash = response_hash(code, parts.parameters);
        let nonces = [self.nonce_tpm(), &self.nonce_caller];
        let expected = session_hmac(secret, &hash, nonces, area.attributes);
        expected.verify_slice(area.hmac).is_ok()
    }
}

/// Computes a session's HMAC. The newer nonce comes first (part 1, 19.6.8). As there is no session key, the secret is
/// the whole HMAC key.
fn session_hmac(secret: &[u8], hash: &Digest, nonces: [&[u8]; 2], attributes: u8) -> Hmac<Sha256> {
    // The specification ignores a secret's trailing zeroes. So does HMAC, because it pads short keys with zeroes. This
    // buffer fits any secret that a TPM accepts.
    let mut key = [0; HMAC_KEY_BYTES];
    key.iter_mut()
        .zip(secret)
        .for_each(|(to, from)| *to = *from);
    let mut hmac = Hmac::<Sha256>::new(&key.into());
    hmac.update(hash);
    nonces.into_iter().for_each(|nonce| hmac.update(nonce));
    hmac.update(&[attributes]);
    hmac
}
