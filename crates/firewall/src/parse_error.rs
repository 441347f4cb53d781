//! Rule syntax errors, with hints for correcting them.

use crate::rule::Prefix;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::limits::{FIREWALL_RULES_MAX, TENANTS_MAX};
use rayos_base::tenant::Tenant;

/// The offending word, truncated for the error message.
pub(crate) type Excerpt = Text<40>;

pub(crate) fn excerpt(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RuleParseError {
    Missing(Missing),
    /// The first word is not an action.
    InvalidVerdict(Excerpt),
    /// The word does not start a condition.
    Unknown(Excerpt),
    Duplicate(Excerpt),
    InvalidAddress(Excerpt),
    HostBitsSet {
        word: Excerpt,
        suggestion: Prefix,
    },
    InvalidPort(Excerpt),
    DuplicatePort,
    InvalidProtocol(Excerpt),
    InvalidTenant(Excerpt),
    InvalidInterface(Excerpt),
    InvalidNumber(Excerpt),
    ProtocolHasNoPorts,
    MixedFamilies,
    WrongIcmpFamily,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missing {
    Verdict,
    Clause,
    Address,
    Port,
    Protocol,
    Tenant,
    Interface,
    Number,
    Direction,
    ProtocolName,
    From,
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

impl fmt::Display for RuleParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(missing) => f.write_str(missing.message()),
            Self::InvalidVerdict(word) => {
                write!(f, "unknown action \"{word}\"; use allow, deny or reject")
            }
            Self::Unknown(word) => write!(
                f,
                "unexpected \"{word}\"; use in, out, a protocol, from, source-port, to, port, tenant, interface or at"
            ),
            Self::Duplicate(word) => {
                write!(f, "unexpected \"{word}\"; the rule says this already")
            }
            Self::InvalidAddress(word) => write!(
                f,
                "invalid address \"{word}\"; use one like 10.0.2.15 or fd00::1, or a network like 10.0.0.0/8"
            ),
            Self::HostBitsSet { word, suggestion } => {
                write!(f, "\"{word}\" has host bits set; use {suggestion}")
            }
            Self::InvalidPort(word) => write!(
                f,
                "invalid port \"{word}\"; use 0 to 65535, or a range like 1000-2000"
            ),
            Self::DuplicatePort => f.write_str(
                "\"port\" is given twice; it is the destination's port, source-port is the sender's",
            ),
            Self::InvalidProtocol(word) => {
                write!(f, "invalid protocol number \"{word}\"; use 0 to 255")
            }
            Self::InvalidTenant(word) => write!(
                f,
                "invalid tenant \"{word}\"; use {} to {}",
                Tenant::KERNEL,
                TENANTS_MAX - 1
            ),
            Self::InvalidInterface(word) => write!(
                f,
                "invalid interface \"{word}\"; use its number, where 0 is lo and 1 is eth0"
            ),
            Self::InvalidNumber(word) => {
                write!(f, "invalid rule number \"{word}\"; use 1 to {FIREWALL_RULES_MAX}")
            }
            Self::ProtocolHasNoPorts => f.write_str("only tcp and udp have ports"),
            Self::MixedFamilies => {
                f.write_str("source and destination must both be IPv4 or both be IPv6")
            }
            Self::WrongIcmpFamily => f.write_str("icmp is for IPv4 and icmpv6 for IPv6"),
        }
    }
}

impl Missing {
    const fn message(self) -> &'static str {
        match self {
            Self::Verdict => "missing rule; for example: deny in tcp port 23",
            Self::Clause => "missing condition; \"any\" matches every packet",
            Self::Address => "missing address; \"any\" matches all",
            Self::Port => "missing port number",
            Self::Protocol => "missing protocol number",
            Self::Tenant => "missing tenant number",
            Self::Interface => "missing interface number",
            Self::Number => "missing rule number behind \"at\"; see firewall list",
            Self::Direction => "missing direction; use in or out",
            Self::ProtocolName => "missing protocol; use tcp, udp, icmp, icmpv6 or protocol NUMBER",
            Self::From => "missing \"from ADDRESS\"",
            Self::To => "missing \"to ADDRESS\"",
        }
    }
}
