//! Security contexts: level, owner, and an upper bound of capabilities.

use crate::level::SensitivityLevel;
use crate::limits::POLICY_NAME_MAX;
use crate::object::Name;
use rayos_base::capability::CapabilitySet;

/// The index of a context in the table; larger values identify the implicit contexts of the remaining tenants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ContextId(u16);

const _: () =
    assert!(crate::limits::POLICY_CONTEXTS_MAX + rayos_base::limits::TENANTS_MAX <= 1 << u16::BITS);

impl ContextId {
    /// The caller guarantees that the index is valid.
    pub(crate) const fn at(index: usize) -> Self {
        Self(index as u16)
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// 64 capabilities; the low ones have names, the others are reserved and only stored.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CapabilityBits(pub u64);

impl CapabilityBits {
    pub const fn of(set: CapabilitySet) -> Self {
        Self(set.bits() as u64)
    }

    /// The named capabilities.
    pub const fn named(self) -> CapabilitySet {
        CapabilitySet::from_bits(self.0 as u16)
    }

    pub(crate) const fn contains_all(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }
}

/// The owner of an object, or the identity of a context.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

impl Owner {
    pub(crate) const KERNEL: Self = Self { uid: 0, gid: 0 };

    /// Parses `UID:GID`.
    pub fn parse(word: &str) -> Option<Self> {
        let (uid, gid) = word.split_once(':')?;
        Some(Self {
            uid: parse_id(uid)?,
            gid: parse_id(gid)?,
        })
    }
}

impl core::fmt::Display for Owner {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// Parses a decimal number without a sign.
pub(crate) fn parse_id(word: &str) -> Option<u32> {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_digit());
    is_plain.then(|| word.parse().ok())?
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecurityContext {
    pub name: Name,
    pub level: SensitivityLevel,
    pub owner: Owner,
    /// The upper bound; what a subject really holds depends on its grants.
    pub capabilities: CapabilityBits,
    /// May write down, and access isolated objects. Only built-in contexts can be trusted.
    pub is_trusted: bool,
}

/// Lower-case letters, digits, `-`, `_` and `.`, starting with a letter.
pub fn is_context_name(name: &str) -> bool {
    let is_valid = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_' | b'.')
    };
    name.len() <= POLICY_NAME_MAX
        && name.as_bytes().first().is_some_and(u8::is_ascii_lowercase)
        && name.bytes().all(is_valid)
}
