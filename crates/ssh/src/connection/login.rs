//! Public key authentication (RFC 4252, section 7).
//!
//! This is the only method. The user name is ignored.

use super::{Connection, Event};
use crate::SshError;
use crate::keys::{Fingerprint, UserKey};
use crate::wire::{Reader, ReaderExt, Writer, number};
use crate::work::Operation;

const SERVICE: &str = "ssh-userauth";
const METHOD: &str = "publickey";
/// An agent offers all of its keys, one after the other.
const ATTEMPTS_MAX: u8 = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AuthState {
    NotStarted,
    /// Holds the number of attempts so far.
    InProgress(u8),
    Done,
}

impl Connection {
    pub(super) fn on_service_request(&mut self, mut reader: Reader<'_>) -> Result<(), SshError> {
        if reader.text()? != SERVICE || self.login == AuthState::Done {
            return Err(SshError::Unexpected);
        }
        // Some clients repeat the service request before each attempt.
        if self.login == AuthState::NotStarted {
            self.login = AuthState::InProgress(0);
        }
        self.send(Writer::new(number::SERVICE_ACCEPT).string(SERVICE));
        Ok(())
    }

    pub(super) fn on_login_request(
        &mut self,
        payload: &[u8],
        mut reader: Reader<'_>,
        is_authorized: &dyn Fn(&Fingerprint) -> bool,
    ) -> Result<Option<Event>, SshError> {
        let session = match (&mut self.login, self.session_id) {
            (AuthState::Done, _) => return Ok(None),
            (AuthState::InProgress(ATTEMPTS_MAX), _) => return Err(SshError::TooManyAttempts),
            (AuthState::InProgress(attempts), Some(session)) => {
                *attempts += 1;
                session
            }
            _ => return Err(SshError::Unexpected),
        };
        let (_user, service, method) = (reader.string()?, reader.text()?, reader.text()?);
        if service != "ssh-connection" || method != METHOD {
            self.send_auth_failure();
            return Ok(None);
        }
        let (is_signed, algorithm, blob) = (reader.flag()?, reader.text()?, reader.string()?);
        let fingerprint = Fingerprint::of(blob);
        let is_usable = UserKey::parse(blob)?.is_some_and(|key| key.signs_with(algorithm));
        if !is_usable || !is_authorized(&fingerprint) {
            self.send_auth_failure();
            return Ok(Some(Event::Refused(fingerprint)));
        }
        if !is_signed {
            self.send(
                Writer::new(number::USERAUTH_PK_OK)
                    .string(algorithm)
                    .string(blob),
            );
            return Ok(None);
        }
        let signed = &payload[..payload.len() - reader.0.len()];
        let mut signature = Reader::over(reader.string()?);
        if signature.text()? != algorithm {
            return Err(SshError::Malformed);
        }
        self.wait_for(Operation::Verify {
            blob: blob.into(),
            algorithm: algorithm.into(),
            message: Writer::default().string(session).raw(signed).0,
            signature: signature.string()?.into(),
        });
        Ok(None)
    }

    pub(super) fn on_verified(&mut self, key: Fingerprint, is_valid: bool) -> Event {
        if !is_valid {
            self.send_auth_failure();
            return Event::Refused(key);
        }
        self.login = AuthState::Done;
        self.send(Writer::new(number::USERAUTH_SUCCESS));
        Event::LoggedIn(key)
    }

    fn send_auth_failure(&mut self) {
        self.send(Writer::new(number::USERAUTH_FAILURE).string(METHOD).byte(0));
    }
}
