//! Secrets in the configuration, which are never shown.

use crate::closest::is_near;
use crate::digest::{Digest, sha256};
use crate::fixed::Text;
use crate::limits::TOKEN_BYTES_MAX;
use core::fmt;
use core::fmt::Write;
use core::hint::black_box;

/// The minimum length of a token. A shorter one could be guessed by brute force.
pub(crate) const TOKEN_BYTES_MIN: usize = 8;
/// The placeholder for a secret wherever settings are shown.
pub const REDACTED: &str = "(hidden)";
/// Settings whose values are secrets.
const SECRET_KEYS: [&str; 7] = [
    "token",
    "password",
    "store-password",
    "tpm-owner",
    "cluster-key",
    "disk-key",
    "ntp-key",
];
/// The number of hash iterations in a fingerprint. They slow down guessing a token from its fingerprint.
const FINGERPRINT_ROUNDS: usize = 4096;

/// The API token, which authorises requests that change state.
pub type Token = Secret;

/// A secret that cannot be printed: it has no `Display`, and `Debug` is redacted.
#[derive(Clone)]
pub struct Secret {
    bytes: [u8; TOKEN_BYTES_MAX],
    length: usize,
}

impl Secret {
    /// Accepts 8 to 64 visible ASCII characters, which are safe in an HTTP header.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() < TOKEN_BYTES_MIN || !is_valid(text) {
            return Err("must be 8 to 64 printable characters without spaces");
        }
        Ok(Self::padded(text.as_bytes()))
    }

    /// Like `parse`, but with no minimum length. Use it for secrets that another system has chosen.
    pub fn parse_external(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() || !is_valid(text) {
            return Err("must be 1 to 64 printable characters without spaces");
        }
        Ok(Self::padded(text.as_bytes()))
    }

    /// The length of the secret in bytes.
    pub const fn byte_count(&self) -> usize {
        self.length
    }

    fn padded(text: &[u8]) -> Self {
        let mut bytes = [0; TOKEN_BYTES_MAX];
        let length = text.len().min(TOKEN_BYTES_MAX);
        bytes[..length].copy_from_slice(&text[..length]);
        Self { bytes, length }
    }

    /// Compares the secret with `given` in constant time.
    pub fn matches(&self, given: &[u8]) -> bool {
        let other = Self::padded(given);
        // If `given` was truncated, it is longer than any secret, so the lengths differ.
        let mut difference = self.length ^ given.len();
        for (own, others) in self.bytes.iter().zip(&other.bytes) {
            difference = black_box(difference | usize::from(own ^ others));
        }
        difference == 0
    }

    /// A deliberately slow digest of the secret, which may be published.
    pub fn fingerprint(&self) -> Digest {
        let first = sha256(&[b"rayos token", self.expose()]);
        (0..FINGERPRINT_ROUNDS).fold(first, |digest, _| sha256(&[&digest, self.expose()]))
    }

    /// The raw secret, for use as an authentication key.
    pub fn expose(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.matches(other.expose())
    }
}

impl Eq for Secret {}

fn is_valid(text: &str) -> bool {
    text.len() <= TOKEN_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

/// Whether the text contains a secret setting.
pub fn contains_secret(text: &str) -> bool {
    first_secret(text).is_some()
}

/// Returns the settings with the value of each secret replaced.
pub fn redacted<const N: usize>(settings: &str) -> Text<N> {
    let mut shown = Text::new();
    let mut rest = settings;
    while let Some(at) = first_secret(rest) {
        let (before, secret) = rest.split_at(at);
        let end = secret.find(char::is_whitespace).unwrap_or(secret.len());
        // Writing to a `Text` truncates and never fails.
        let _ = write!(shown, "{before}{REDACTED}");
        rest = &secret[end..];
    }
    shown.push_truncated(rest);
    shown
}

/// Returns the offset of the first secret value. Misspelt keys match too, as their values are still secret.
fn first_secret(text: &str) -> Option<usize> {
    let is_key = |before: &str| {
        let mut words = before.rsplit(|it: char| !it.is_ascii_alphabetic() && !"-_".contains(it));
        let word = words.next().unwrap_or_default();
        SECRET_KEYS
            .iter()
            .any(|key| word.ends_with(key) || is_near(word, key))
    };
    let (at, _) = text
        .match_indices('=')
        .find(|(at, _)| is_key(&text[..*at]))?;
    Some(at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Hex;
    use std::format;

    #[test]
    fn a_token_is_equal_to_itself_only() {
        let token = Token::parse("correct-horse").unwrap();
        assert!(token.matches(b"correct-horse"));
        let long = "x".repeat(TOKEN_BYTES_MAX + 8);
        for wrong in ["", "correct-hors", "correct-horse ", "Correct-horse", &long] {
            assert!(!token.matches(wrong.as_bytes()), "{wrong}");
        }
        let longest = Token::parse(&long[..TOKEN_BYTES_MAX]).unwrap();
        assert!(
            longest.matches(&long.as_bytes()[..TOKEN_BYTES_MAX])
                && !longest.matches(long.as_bytes())
        );
    }

    #[test]
    fn rejects_tokens_of_invalid_length_or_characters() {
        for bad in [
            "",
            "short12",
            "with blank",
            "umlaut-ä-token",
            &"x".repeat(65),
        ] {
            assert!(Token::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_secret_of_another_system_may_be_short() {
        let secret = Secret::parse_external("x").unwrap();
        assert!(secret.matches(b"x") && secret == secret.clone());
        assert_ne!(secret, Secret::parse_external("y").unwrap());
        for bad in ["", "with blank", &"x".repeat(65)] {
            assert!(Secret::parse_external(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_fingerprint_is_that_of_the_whole_token() {
        let of = |text| Token::parse(text).unwrap().fingerprint();
        // The expected value was computed with Python's hashlib.
        assert_eq!(
            format!("{}", Hex(&of("correct-horse"))),
            "52a3015f1e8f54f4629ba825f206c43a9c7eb0ce6d7945aa892af3dff74a29ba"
        );
        assert_ne!(of("correct-horse"), of("correct-hors"));
        assert_ne!(of("correct-horse"), of("correct-hors3"));
    }

    #[test]
    fn secrets_are_redacted_in_debug_output_and_settings() {
        let token = Token::parse("secret-secret").unwrap();
        assert_eq!(format!("{token:?}"), "(hidden)");

        let cases = [
            (
                "debug=1 token=secret-secret ip=dhcp",
                "debug=1 token=(hidden) ip=dhcp",
            ),
            ("token=secret-secret", "token=(hidden)"),
            (
                "a\ntoken=secret-secret\nb token=secret2\n",
                "a\ntoken=(hidden)\nb token=(hidden)\n",
            ),
            ("debug=1", "debug=1"),
            (
                "store=open store-password=a store_password=b",
                "store=open store-password=(hidden) store_password=(hidden)",
            ),
            (
                "tokn=a TOKEN=b cluster_key=c diskkey=d ?access_token=e",
                "tokn=(hidden) TOKEN=(hidden) cluster_key=(hidden) diskkey=(hidden) ?access_token=(hidden)",
            ),
            ("ssh-key=a ntp=b tpm=on ü=c", "ssh-key=a ntp=b tpm=on ü=c"),
            (
                "tpm-owner=hunter2 token=secret-secret",
                "tpm-owner=(hidden) token=(hidden)",
            ),
            (
                "a token=x=tpm-owner=y tpm-owner=\nb",
                "a token=(hidden) tpm-owner=(hidden)\nb",
            ),
        ];
        for (given, shown) in cases {
            assert_eq!(redacted::<256>(given).as_str(), shown);
        }

        assert!(!redacted::<20>("token=secret-secret token=secret-secret").contains("secret"));
    }
}
