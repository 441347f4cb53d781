//! A domain name, validated and in lower case.

use crate::limits::DNS_NAME_MAX;
use core::fmt;
use rayos_base::fixed::Text;

/// Maximum length of a label in bytes (RFC 1035, 2.3.4).
pub(crate) const LABEL_MAX: usize = 63;

/// Dot-separated labels without a trailing dot; empty for the root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainName(Text<DNS_NAME_MAX>);

impl DomainName {
    /// Parses a host or service name of letters, digits, hyphens and underscores.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('.').unwrap_or(text);
        let mut name = Self::root();
        for label in text.split('.') {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            if !label.bytes().all(is_allowed) || !name.push_label(label.as_bytes()) {
                return None;
            }
        }
        Some(name)
    }

    pub const fn root() -> Self {
        Self(Text::new())
    }

    /// Appends a label. Returns whether the result is a valid name.
    ///
    /// Only graphic ASCII is accepted, as no queried name contains anything else.
    pub(crate) fn push_label(&mut self, label: &[u8]) -> bool {
        let is_valid = |byte: &u8| byte.is_ascii_graphic() && *byte != b'.';
        if label.is_empty() || label.len() > LABEL_MAX || !label.iter().all(is_valid) {
            return false;
        }
        let dot = if self.0.is_empty() { "" } else { "." };
        let mut lower = [0; LABEL_MAX];
        let lower = &mut lower[..label.len()];
        lower.copy_from_slice(label);
        lower.make_ascii_lowercase();
        let text = core::str::from_utf8(lower).unwrap_or_default();
        self.0.push_str(dot).is_ok() && self.0.push_str(text).is_ok()
    }

    pub fn labels(&self) -> impl Iterator<Item = &str> {
        self.0.split('.').filter(|label| !label.is_empty())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DomainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
