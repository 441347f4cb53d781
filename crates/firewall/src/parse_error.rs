//! Rule syntax errors, with hints for correcting them.

use crate::limits::FIREWALL_RULES_MAX;
use crate::rule::Prefix;
use rayos_base::fixed::Text;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::tenant::Tenant;

/// The offending word, truncated for the error message.
pub(crate) type Excerpt = Text<40>;

pub(crate) fn excerpt(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RuleParseError {
    #[error("{0}")]
    Missing(Missing),
    /// The first word is not an action.
    #[error("unknown action \"{0}\"; use allow, deny or reject")]
    InvalidVerdict(Excerpt),
    /// The word does not start a condition.
    #[error(
        "unexpected \"{0}\"; use in, out, a protocol, from, source-port, to, port, tenant, interface or at"
    )]
    Unknown(Excerpt),
    #[error("unexpected \"{0}\"; the rule says this already")]
    Duplicate(Excerpt),
    #[error(
        "invalid address \"{0}\"; use one like 10.0.2.15 or fd00::1, or a network like 10.0.0.0/8"
    )]
    InvalidAddress(Excerpt),
    #[error("\"{word}\" has host bits set; use {suggestion}")]
    HostBitsSet { word: Excerpt, suggestion: Prefix },
    #[error("invalid port \"{0}\"; use 0 to 65535, or a range like 1000-2000")]
    InvalidPort(Excerpt),
    #[error("\"port\" is given twice; it is the destination's port, source-port is the sender's")]
    DuplicatePort,
    #[error("invalid protocol number \"{0}\"; use 0 to 255")]
    InvalidProtocol(Excerpt),
    #[error("invalid tenant \"{0}\"; use {min} to {max}", min = Tenant::KERNEL, max = TENANTS_MAX - 1)]
    InvalidTenant(Excerpt),
    #[error("invalid interface \"{0}\"; use its number, where 0 is lo and 1 is eth0")]
    InvalidInterface(Excerpt),
    #[error("invalid rule number \"{0}\"; use 1 to {FIREWALL_RULES_MAX}")]
    InvalidNumber(Excerpt),
    #[error("only tcp and udp have ports")]
    ProtocolHasNoPorts,
    #[error("source and destination must both be IPv4 or both be IPv6")]
    MixedFamilies,
    #[error("icmp is for IPv4 and icmpv6 for IPv6")]
    WrongIcmpFamily,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Missing {
    #[error("missing rule; for example: deny in tcp port 23")]
    Verdict,
    #[error("missing condition; \"any\" matches every packet")]
    Clause,
    #[error("missing address; \"any\" matches all")]
    Address,
    #[error("missing port number")]
    Port,
    #[error("missing protocol number")]
    Protocol,
    #[error("missing tenant number")]
    Tenant,
    #[error("missing interface number")]
    Interface,
    #[error("missing rule number behind \"at\"; see firewall list")]
    Number,
    #[error("missing direction; use in or out")]
    Direction,
    #[error("missing protocol; use tcp, udp, icmp, icmpv6 or protocol NUMBER")]
    ProtocolName,
    #[error("missing \"from ADDRESS\"")]
    From,
    #[error("missing \"to ADDRESS\"")]
    To,
}

impl RuleParseError {
    /// The unrecognised keyword, for suggesting a correction.
    pub fn unknown_word(&self) -> Option<&str> {
        match self {
            Self::InvalidVerdict(word) | Self::Unknown(word) => Some(word),
            _ => None,
        }
    }
}
