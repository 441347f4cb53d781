//! The resources that describe users and how they log in.

use crate::subsystem::parse_time;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::crc32::crc32;
use rayos_base::digest::{DIGEST_BYTES, Digest, Hex, parse_hex, sha256};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;
use rayos_base::wall_time::WallTime;
use rayos_config::{Configuration, Kind, Resource};
use rayos_ssh::Fingerprint;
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

    /// The digits by which commands name a token or a certificate.
    pub(crate) fn id(&self) -> String {
        Hex(&self.0[..4]).to_string()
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
    pub tokens: SortedMap<SecretHash, String>,
    pub key_prefixes: Vec<String>,
    pub buckets: Vec<String>,
    /// A limit that earlier versions stored. It allows nothing, but ignoring it would leave the user without limits.
    #[serde(rename = "services", skip_serializing_if = "Option::is_none")]
    pub obsolete_limit: Option<Vec<String>>,
    /// Whether the user may take all of each capacity, as an admin may.
    pub unlimited_share: bool,
    pub store_password: Option<SecretHash>,
    /// The names of the S3 keys, whose secrets are resources of their own.
    pub s3_keys: Vec<String>,
    pub projects: Vec<String>,
    /// The fingerprints of client certificates, which expire like `tokens`.
    pub certificates: SortedMap<SecretHash, String>,
    /// The projects whose containers log in as this user through the Docker socket.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sockets: Vec<String>,
    /// Whether a limited user may give containers an address on the LAN.
    #[serde(rename = "lan", skip_serializing_if = "core::ops::Not::not")]
    pub may_use_lan: bool,
    /// Whether a reader sees all labels of containers, as a reverse proxy must.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub sees_labels: bool,
}

impl Resource for User {
    const KIND: Kind = Kind::named("user");
}

impl User {
    pub fn has_quota(&self) -> bool {
        self.role != Role::Admin && !self.unlimited_share
    }

    /// The account of the user's only project.
    ///
    /// A user with several projects has one share for all of them.
    pub(crate) fn project_account(&self) -> Option<UserId> {
        match &self.projects[..] {
            [project] => UserId::named(&name_after_project("proj-", project)),
            _ => None,
        }
    }

    pub fn find(config: &Configuration, name: &str) -> Result<Self, Failure> {
        config
            .get(name)
            .ok_or_else(|| format_args!("no user \"{}\"; see user list", excerpt(name)).into())
    }

    /// Whether the user has limits. Such a user can reach only the keys, buckets and projects that are listed.
    pub fn is_limited(&self) -> bool {
        let mut lists = self.limits().into_iter().chain(&self.obsolete_limit);
        lists.any(|it| !it.is_empty())
    }

    pub(crate) const fn limits(&self) -> [&Vec<String>; 3] {
        [&self.key_prefixes, &self.buckets, &self.projects]
    }

    /// Whether this limited user may do all that `other` may, apart from their roles.
    pub(crate) fn has_rights_of(&self, other: &Self) -> bool {
        let mut lists = other.limits().into_iter().zip(self.limits());
        other.is_limited()
            && lists.all(|(theirs, own)| theirs.iter().all(|it| own.contains(it)))
            && self.may_use_lan >= other.may_use_lan
            && self.unlimited_share >= other.unlimited_share
    }

    pub fn has_project(&self, name: &str) -> bool {
        self.projects.iter().any(|it| it == name)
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

/// Returns a user name that is made of `prefix` and the project's name.
///
/// A checksum stands in for a name that is too long.
pub(super) fn name_after_project(prefix: &str, project: &str) -> String {
    let name = format!("{prefix}{project}");
    if UserId::named(&name).is_some() {
        return name;
    }
    format!("{prefix}{:08x}", crc32(project.as_bytes()))
}

#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsoleSettings {
    /// Whether the consoles ask for a user's token.
    pub login: bool,
}

impl Resource for ConsoleSettings {
    const KIND: Kind = Kind::singleton("console").overridable();
}

pub struct SshKey {
    pub fingerprint: Fingerprint,
    pub comment: String,
}

impl SshKey {
    /// Enough for user@host.
    const COMMENT_CHARACTERS_MAX: usize = 48;

    /// Parses `[TYPE] KEY [COMMENT...]`.
    pub fn parse(line: &str) -> Result<Self, Failure> {
        let mut words = line.split_whitespace().peekable();
        words.next_if(|word| {
            ["ssh-", "ecdsa-", "sk-"]
                .iter()
                .any(|it| word.starts_with(it))
        });
        let key = Fingerprint::parse(words.next().unwrap_or_default());
        let comment = words.flat_map(|word| " ".chars().chain(word.chars()));
        Ok(Self {
            fingerprint: key.map_err(|reason| Failure::malformed(format_args!("{reason}")))?,
            comment: comment.skip(1).take(Self::COMMENT_CHARACTERS_MAX).collect(),
        })
    }

    pub(crate) fn matches(&self, line: &str) -> bool {
        Self::parse(line).is_ok_and(|it| it.fingerprint == self.fingerprint)
    }
}

impl fmt::Display for SshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.comment.is_empty() { "" } else { " " };
        write!(f, "{}{space}{}", self.fingerprint, self.comment)
    }
}

pub(crate) const NEVER: &str = "never";

/// Parses the time at which a token expires.
pub(super) fn parse_expiry(text: &str) -> Result<Option<WallTime>, &'static str> {
    match parse_time(text) {
        Some(time) => Ok(Some(time)),
        _ if text == NEVER => Ok(None),
        _ => Err("invalid expiry; use never, or a time such as 2030-01-31T12:00:00Z"),
    }
}

/// An access key. A signature can only be checked with the secret itself, so a hash is not enough.
#[derive(Serialize, Deserialize)]
pub(crate) struct S3Key {
    pub secret: String,
    /// A key without a user may do everything.
    pub user: Option<String>,
}

impl Resource for S3Key {
    const KIND: Kind = Kind::named("s3-key").secret();
}
