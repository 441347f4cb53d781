//! Names of services, containers and virtual machines.

use crate::text::TextForm;
use alloc::string::{String, ToString};
use rayos_base::fixed::Text;

/// The longest name of a service or a replica.
pub const NAME_BYTES_MAX: usize = 32;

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
