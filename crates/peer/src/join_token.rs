//! Tokens that let a machine join without knowing the cluster key.
//!
//! A token is derived from the key and a random ID, so any node can verify it without stored state. Expiry and reuse
//! are checked elsewhere.

use crate::cipher::Key;
use core::fmt;
use rayos_base::digest::{Hex, parse_hex, sha256};

pub type TokenId = [u8; 4];

/// Written as the ID (`4f1c22a0.`) followed by the secret, which does not reveal the cluster key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JoinToken {
    pub id: TokenId,
    secret: [u8; 16],
}

impl JoinToken {
    pub(crate) fn new(cluster: &Key, id: TokenId) -> Self {
        let digest = sha256(&[b"rayos join token", cluster, &id]);
        let mut secret = [0; 16];
        secret.copy_from_slice(&digest[..16]);
        Self { id, secret }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        let mut token = Self {
            id: [0; 4],
            secret: [0; 16],
        };
        let lengths = (id.len(), secret.len());
        if lengths != (2 * token.id.len(), 2 * token.secret.len()) {
            return None;
        }
        parse_hex(id, &mut token.id)?;
        parse_hex(secret, &mut token.secret)?;
        Some(token)
    }

    /// The handshake's pre-shared key, used instead of the cluster key.
    pub(crate) fn key(&self) -> Key {
        sha256(&[b"rayos join key", &self.secret])
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", Hex(&self.id), Hex(&self.secret))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn a_token_round_trips_and_malformed_text_is_rejected() {
        let token = JoinToken::new(&[7; 32], *b"abcd");
        let text = token.to_string();
        assert_eq!(text.len(), 41);
        assert!(JoinToken::parse(&text) == Some(token));
        for bad in ["", ".", &text[1..], &text[..40], &text.replace('.', "0")] {
            assert!(JoinToken::parse(bad).is_none(), "{bad}");
        }
        assert!(JoinToken::new(&[8; 32], *b"abcd") != token);
    }
}
