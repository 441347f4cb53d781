//! Names of services, containers and virtual machines.

use crate::text::TextForm;
use alloc::string::{String, ToString};
use core::fmt;
use rayos_base::fixed::Text;
use serde::{Deserialize, Serialize};

/// The longest name of a service or a replica.
pub const NAME_BYTES_MAX: usize = 32;
const DOCKER_NAME_BYTES_MAX: usize = 255;

pub type Name = Text<NAME_BYTES_MAX>;

/// Parses a name, which may contain letters, digits, `-` and `_`.
pub fn parse(name: &str) -> Option<Name> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let fits = !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_valid);
    fits.then(|| Text::truncated(name))
}

impl TextForm for Name {
    const EXPECTED: &str = "at most 32 letters, digits, - or _";

    fn parse_text(text: &str) -> Option<Self> {
        parse(text)
    }

    fn to_text(&self) -> String {
        self.to_string()
    }
}

/// The name by which an owner knows a container, a volume or a network, such as `shop_db`. It does not dereference to
/// `str`, so that it cannot be passed in place of the short identifier, a [`Name`], that is derived from it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DockerName(String);

impl DockerName {
    /// Accepts any text, because a network's name, and a name that is only looked up, need not satisfy `is_valid`.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a container or a new volume may have this name.
    pub fn is_valid(&self) -> bool {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '_' | '.' | '-');
        let starts_well = self.0.starts_with(|it: char| it.is_ascii_alphanumeric());
        starts_well && self.0.len() <= DOCKER_NAME_BYTES_MAX && self.0.chars().all(is_allowed)
    }
}

impl fmt::Display for DockerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
