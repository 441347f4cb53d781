//! The resource that describes a user.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{DIGEST_BYTES, Digest, Hex, parse_hex, sha256};
use rayos_base::failure::{Failure, excerpt};
use rayos_config::{Configuration, Kind, Resource, ResourceError};
use serde::{Deserialize, Serialize};

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Role {
        #[default]
        Reader => "reader",
        Operator => "operator",
        Admin => "admin",
    }
}

/// The SHA-256 of a generated secret. Such a secret cannot be guessed, so the hash needs no salt and may be shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretHash(pub Digest);

impl SecretHash {
    pub fn of(secret: &[u8]) -> Self {
        Self(sha256(&[secret]))
    }
}

impl TryFrom<String> for SecretHash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let digest = parse_hex(&text, &mut [0; DIGEST_BYTES]).and_then(|it| it.try_into().ok());
        digest
            .map(Self)
            .ok_or("expected a SHA-256 of 64 hexadecimal digits")
    }
}

impl From<SecretHash> for String {
    fn from(hash: SecretHash) -> Self {
        Hex(&hash.0).to_string()
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct User {
    pub role: Role,
    /// Public keys or fingerprints, each with an optional comment.
    pub ssh_keys: Vec<String>,
    /// The API tokens, each with the time at which it expires or `never`.
    pub tokens: BTreeMap<SecretHash, String>,
    pub key_prefixes: Vec<String>,
    pub buckets: Vec<String>,
    pub services: Vec<String>,
    pub store_password: Option<SecretHash>,
    /// The names of the S3 keys, whose secrets are resources of their own.
    pub s3_keys: Vec<String>,
}

impl Resource for User {
    const KIND: Kind = Kind::named("user");
}

impl User {
    pub fn find(config: &Configuration, name: &str) -> Result<Self, Failure> {
        config
            .get(name)
            .ok_or_else(|| format_args!("no user \"{}\"; see user list", excerpt(name)).into())
    }

    /// Whether the user has limits. Such a user can reach only the keys, buckets and services that are listed.
    pub fn is_limited(&self) -> bool {
        !(self.key_prefixes.is_empty() && self.buckets.is_empty() && self.services.is_empty())
    }

    pub fn allows_key(&self, key: &[u8]) -> bool {
        !self.is_limited()
            || self
                .key_prefixes
                .iter()
                .any(|it| key.starts_with(it.as_bytes()))
    }

    pub fn allows_bucket(&self, bucket: &str) -> bool {
        !self.is_limited() || self.buckets.iter().any(|it| it == bucket)
    }
}

pub(super) fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (name, user) in config.all::<User>() {
        if user.role == Role::Admin && user.is_limited() {
            return Err(
                config.error::<User>(name, "an admin cannot have limits; use the role operator")
            );
        }
    }
    Ok(())
}
