//! The parser for firewall rules.
//!
//! A rule such as `deny tcp from 10.0.0.0/8 port 23 in tenant 2 at 3` consists of an action followed by conditions. The
//! conditions may come in any order, each at most once. `port` always means the destination port. For completion, the
//! parser can list the valid next words at any point.

use crate::conntrack::SYN;
use crate::limits::FIREWALL_RULES_MAX;
use crate::policy::icmp;
use crate::rule::{EndpointMatch, PROTOCOLS, PortRange, Prefix, Rule, Verdict};
use alloc::format;
use alloc::string::{String, ToString};
use core::net::{IpAddr, SocketAddr};
use rayos_base::fixed::Text;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::{Direction, Endpoint, PacketInfo, protocol};

/// The kind of input to parse.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleSyntax {
    /// A rule, which starts with an action and may give its position in the list.
    Rule,
    /// A concrete packet, without wildcards.
    Packet,
}

/// A rule to add, with its requested position in the list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewRule {
    pub rule: Rule,
    pub number: Option<usize>,
}

/// A rule whose interface may be given by name, because numbers differ between machines and boots.
pub struct PortableRule {
    pub rule: Rule,
    /// Takes the place of `rule.interface`.
    pub interface: Option<String>,
}

impl PortableRule {
    /// Like [`parse_rule`], but also accepts `interface NAME`. Returns the rule and its requested position.
    pub fn parse(args: &[&str]) -> Result<(Self, Option<usize>), RuleParseError> {
        let mut parser = RuleParser::new(RuleSyntax::Rule);
        let mut interface = None;
        for &word in args {
            if parser.state == State::Interface && is_interface_name(word) {
                parser.state = State::Clause;
                interface = Some(word.into());
            } else {
                parser.feed(word)?;
            }
        }
        let NewRule { rule, number } = parser.finish()?;
        Ok((Self { rule, interface }, number))
    }

    /// Returns the shortest text that `parse` reads as this rule.
    pub fn to_text(&self) -> String {
        let name = self.interface.as_ref().filter(|it| is_interface_name(it));
        let interface = self.rule.interface.filter(|_| name.is_none());
        let text = Rule {
            interface,
            ..self.rule
        }
        .to_string();
        let text = text.replace(" from any", "").replace(" to any", "");
        name.map(|name| format!("{text} interface {name}"))
            .unwrap_or(text)
    }
}

fn is_interface_name(word: &str) -> bool {
    word.len() < 16
        && word
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || it == b'-')
        && word.bytes().any(|it| it.is_ascii_alphabetic())
}

/// A filter on the remote end of a flow. It matches an address or a network, and optionally a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteFilter {
    addresses: Prefix,
    port: Option<u16>,
}

impl RemoteFilter {
    /// Reads `10.0.0.1`, `10.0.0.0/8`, `10.0.0.1:80` or `[fd00::1]:80`.
    pub fn parse(word: &str) -> Result<Self, RuleParseError> {
        if let Ok(end) = word.parse::<SocketAddr>() {
            return Ok(Self {
                addresses: Prefix::host(end.ip()),
                port: Some(end.port()),
            });
        }
        let addresses = parse_prefix(RuleSyntax::Rule, word)?;
        Ok(Self {
            addresses: addresses.ok_or_else(|| RuleParseError::InvalidAddress(excerpt(word)))?,
            port: None,
        })
    }

    pub fn contains(&self, end: &Endpoint) -> bool {
        self.addresses.contains(end.address) && self.port.is_none_or(|port| port == end.port)
    }
}

pub struct RuleParser {
    syntax: RuleSyntax,
    state: State,
    rule: Rule,
    number: Option<usize>,
    /// The clauses given so far, one bit each.
    seen: u16,
}

/// The kind of word expected next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Verdict,
    /// The start of a clause, or the end of the input.
    Clause,
    Address(End),
    Port(End),
    Protocol,
    Tenant,
    Interface,
    Number,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Source,
    Destination,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Clause {
    Direction,
    Protocol,
    Source,
    SourcePort,
    Destination,
    Port,
    Tenant,
    Interface,
    Number,
}

/// The keywords that begin a clause. Each must be followed by a value.
const KEYWORDS: [(&str, Clause, State); 8] = [
    ("protocol", Clause::Protocol, State::Protocol),
    ("from", Clause::Source, State::Address(End::Source)),
    ("source-port", Clause::SourcePort, State::Port(End::Source)),
    ("to", Clause::Destination, State::Address(End::Destination)),
    ("port", Clause::Port, State::Port(End::Destination)),
    ("tenant", Clause::Tenant, State::Tenant),
    ("interface", Clause::Interface, State::Interface),
    ("at", Clause::Number, State::Number),
];
const ANY: &str = "any";

/// Parses the arguments of `firewall add`.
pub fn parse_rule(args: &[&str]) -> Result<NewRule, RuleParseError> {
    RuleParser::parse(RuleSyntax::Rule, args)?.finish()
}

/// Parses the arguments of `firewall test` as the first packet of a flow.
pub fn parse_packet(args: &[&str]) -> Result<PacketInfo, RuleParseError> {
    RuleParser::parse(RuleSyntax::Packet, args)?.finish_packet()
}

/// Calls `offer` with every keyword that may follow `args`.
pub fn complete(syntax: RuleSyntax, args: &[&str], offer: &mut dyn FnMut(&'static str)) {
    if let Ok(parser) = RuleParser::parse(syntax, args) {
        parser.complete(offer);
    }
}

impl RuleParser {
    fn new(syntax: RuleSyntax) -> Self {
        Self {
            syntax,
            state: match syntax {
                RuleSyntax::Rule => State::Verdict,
                RuleSyntax::Packet => State::Clause,
            },
            rule: Rule::catch_all(Verdict::Deny),
            number: None,
            seen: 0,
        }
    }

    fn parse(syntax: RuleSyntax, args: &[&str]) -> Result<Self, RuleParseError> {
        let mut parser = Self::new(syntax);
        for word in args {
            parser.feed(word)?;
        }
        Ok(parser)
    }

    /// Consumes the next word.
    fn feed(&mut self, word: &str) -> Result<(), RuleParseError> {
        use RuleParseError::*;
        let rule = &mut self.rule;
        let text = excerpt(word);
        match core::mem::replace(&mut self.state, State::Clause) {
            State::Verdict => rule.verdict = Verdict::parse(word).ok_or(InvalidVerdict(text))?,
            State::Clause => self.state = self.begin_clause(word)?,
            State::Address(end) => self.end(end).prefix = parse_prefix(self.syntax, word)?,
            State::Port(end) => self.end(end).ports = Some(parse_ports(self.syntax, word)?),
            State::Protocol => rule.protocol = Some(word.parse().or(Err(InvalidProtocol(text)))?),
            State::Tenant => rule.tenant = Some(Tenant::parse(word).ok_or(InvalidTenant(text))?),
            State::Interface => {
                let interface: u8 = word.parse().or(Err(InvalidInterface(text)))?;
                rule.interface = Some(interface.into());
            }
            State::Number => {
                let numbers = 1..=FIREWALL_RULES_MAX;
                let number = word.parse().ok().filter(|number| numbers.contains(number));
                self.number = Some(number.ok_or(InvalidNumber(text))?);
            }
        }
        Ok(())
    }

    /// Parses the first word of a clause.
    fn begin_clause(&mut self, word: &str) -> Result<State, RuleParseError> {
        if let Some(direction) = Direction::parse(word) {
            self.mark_seen(Clause::Direction, word)?;
            self.rule.direction = Some(direction);
            return Ok(State::Clause);
        }
        let known = PROTOCOLS.into_iter().find(|(name, _)| *name == word);
        if known.is_some() || (word == ANY && self.syntax == RuleSyntax::Rule) {
            self.mark_seen(Clause::Protocol, word)?;
            self.rule.protocol = known.map(|(_, number)| number);
            return Ok(State::Clause);
        }
        let mut keywords = KEYWORDS.into_iter();
        match keywords.find(|(keyword, ..)| *keyword == word) {
            Some((_, clause, state)) if self.allows(clause) => {
                self.mark_seen(clause, word)?;
                Ok(state)
            }
            _ => Err(RuleParseError::Unknown(excerpt(word))),
        }
    }

    fn allows(&self, clause: Clause) -> bool {
        clause != Clause::Number || self.syntax == RuleSyntax::Rule
    }

    fn mark_seen(&mut self, clause: Clause, word: &str) -> Result<(), RuleParseError> {
        let is_repeated = self.seen & 1 << clause as u8 != 0;
        self.seen |= 1 << clause as u8;
        match (is_repeated, clause) {
            (false, _) => Ok(()),
            (true, Clause::Port) => Err(RuleParseError::DuplicatePort),
            (true, _) => Err(RuleParseError::Duplicate(excerpt(word))),
        }
    }

    fn end(&mut self, end: End) -> &mut EndpointMatch {
        match end {
            End::Source => &mut self.rule.source,
            End::Destination => &mut self.rule.destination,
        }
    }

    /// Offers every word that may come next.
    fn complete(&self, offer: &mut dyn FnMut(&'static str)) {
        match self.state {
            State::Verdict => Verdict::NAMES.into_iter().for_each(offer),
            State::Clause => self.complete_clauses(offer),
            State::Address(_) if self.syntax == RuleSyntax::Rule => offer(ANY),
            _ => {}
        }
    }

    fn complete_clauses(&self, offer: &mut dyn FnMut(&'static str)) {
        let is_open = |clause: Clause| self.seen & 1 << clause as u8 == 0 && self.allows(clause);
        if is_open(Clause::Direction) {
            Direction::NAMES.into_iter().for_each(&mut *offer);
        }
        if is_open(Clause::Protocol) {
            PROTOCOLS.iter().for_each(|(name, _)| offer(name));
            if self.syntax == RuleSyntax::Rule {
                offer(ANY);
            }
        }
        for (keyword, clause, _) in KEYWORDS {
            if is_open(clause) {
                offer(keyword);
            }
        }
    }

    /// Returns the rule if it is complete and not contradictory.
    fn finish(self) -> Result<NewRule, RuleParseError> {
        let missing = match self.state {
            State::Clause => None,
            State::Verdict => Some(MissingRulePart::Verdict),
            State::Address(_) => Some(MissingRulePart::Address),
            State::Port(_) => Some(MissingRulePart::Port),
            State::Protocol => Some(MissingRulePart::Protocol),
            State::Tenant => Some(MissingRulePart::Tenant),
            State::Interface => Some(MissingRulePart::Interface),
            State::Number => Some(MissingRulePart::Number),
        };
        if let Some(missing) = missing {
            return Err(RuleParseError::Missing(missing));
        }
        // Reject a bare `deny`, because a rule that matches everything must say `any` explicitly.
        if self.seen == 0 {
            return Err(RuleParseError::Missing(MissingRulePart::Clause));
        }

        let rule = self.rule;
        let allows_ports = matches!(rule.protocol, None | Some(protocol::TCP | protocol::UDP));
        if rule.has_ports() && !allows_ports {
            return Err(RuleParseError::ProtocolHasNoPorts);
        }

        let family = |side: &EndpointMatch| side.prefix.map(|prefix| prefix.address.is_ipv6());
        let source = family(&rule.source);
        let destination = family(&rule.destination);
        let protocol_family = match rule.protocol {
            Some(protocol::ICMP) => Some(false),
            Some(protocol::ICMPV6) => Some(true),
            _ => None,
        };

        let differ =
            |one: Option<bool>, other: Option<bool>| one.zip(other).is_some_and(|it| it.0 != it.1);
        if differ(source, destination) {
            return Err(RuleParseError::MixedFamilies);
        }
        if differ(source.or(destination), protocol_family) {
            return Err(RuleParseError::WrongIcmpFamily);
        }

        Ok(NewRule {
            rule,
            number: self.number,
        })
    }

    fn finish_packet(self) -> Result<PacketInfo, RuleParseError> {
        let NewRule { rule, .. } = self.finish()?;
        let address = |side: &EndpointMatch, missing| match side.prefix {
            Some(prefix) => Ok(prefix.address),
            None => Err(RuleParseError::Missing(missing)),
        };
        let port = |side: &EndpointMatch| side.ports.map_or(0, |ports| ports.first);
        let missing = |missing| move || RuleParseError::Missing(missing);

        let protocol = rule
            .protocol
            .ok_or_else(missing(MissingRulePart::ProtocolName))?;
        Ok(PacketInfo {
            direction: rule
                .direction
                .ok_or_else(missing(MissingRulePart::Direction))?,
            interface: rule.interface.unwrap_or(0),
            tenant: rule.tenant.unwrap_or(Tenant::KERNEL),
            source: address(&rule.source, MissingRulePart::From)?,
            destination: address(&rule.destination, MissingRulePart::To)?,
            protocol,
            source_port: port(&rule.source),
            destination_port: port(&rule.destination),
            tcp_flags: match protocol {
                protocol::TCP => SYN,
                _ => 0,
            },
            icmp_type: match protocol {
                protocol::ICMP => icmp::ECHO_REQUEST,
                protocol::ICMPV6 => icmp::ECHO_REQUEST_V6,
                _ => 0,
            },
            quoted: None,
            bytes: 0,
        })
    }
}

/// Parses `any`, an address or a CIDR prefix.
fn parse_prefix(syntax: RuleSyntax, word: &str) -> Result<Option<Prefix>, RuleParseError> {
    if word == ANY && syntax == RuleSyntax::Rule {
        return Ok(None);
    }
    let error = || RuleParseError::InvalidAddress(excerpt(word));
    let Some((address, length)) = word.split_once('/') else {
        return word
            .parse()
            .map(Prefix::host)
            .map(Some)
            .map_err(|_| error());
    };
    if syntax == RuleSyntax::Packet {
        return Err(error());
    }
    let address: IpAddr = address.parse().map_err(|_| error())?;
    let length = length.parse().map_err(|_| error())?;
    let network = Prefix::containing(address, length).ok_or_else(error)?;
    if network.address == address {
        Ok(Some(network))
    } else {
        Err(RuleParseError::HostBitsSet {
            word: excerpt(word),
            suggestion: network,
        })
    }
}

/// Parses a port or a `first-last` range.
fn parse_ports(syntax: RuleSyntax, word: &str) -> Result<PortRange, RuleParseError> {
    let range = match word.split_once('-') {
        Some((first, last)) if syntax == RuleSyntax::Rule => (first.parse(), last.parse()),
        _ => (word.parse(), word.parse()),
    };
    match range {
        (Ok(first), Ok(last)) => PortRange::new(first, last),
        _ => None,
    }
    .ok_or_else(|| RuleParseError::InvalidPort(excerpt(word)))
}

/// The offending word, truncated for the error message.
pub(crate) type Excerpt = Text<40>;

pub(crate) fn excerpt(word: &str) -> Excerpt {
    Text::truncated(word)
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RuleParseError {
    #[error("{0}")]
    Missing(MissingRulePart),
    /// The first word is not an action.
    #[error("unknown action \"{0}\"; use allow, deny or reject")]
    InvalidVerdict(Excerpt),
    /// The word does not start a condition.
    #[error(
        "unexpected \"{0}\"; use in, out, a protocol, from, source-port, to, port, tenant, interface or at"
    )]
    Unknown(Excerpt),
    #[error("unexpected \"{0}\"; the rule already has this condition")]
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
pub enum MissingRulePart {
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
    #[error("missing rule number after \"at\"; see firewall list")]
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
