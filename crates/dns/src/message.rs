//! DNS messages: writes and parses queries and replies (RFC 1035, section 4).
//!
//! Replies are untrusted. Name pointers must point backwards, so that parsing terminates. Records must lie within the
//! message, and record counts are treated only as upper bounds.

use crate::limits::{DNS_ADDRESSES_MAX, DNS_NAME_MAX};
use crate::view::DnsRecordType;
use core::fmt;
use core::net::IpAddr;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};
use rayos_base::fixed::{Text, Vec};

pub(crate) const HEADER: usize = 12;
/// The maximum size of a query: a header, the longest encoded name, a type and a class.
pub(crate) const QUERY_MAX: usize = HEADER + DNS_NAME_MAX + 2 + 4;
/// Maximum length of a CNAME chain within one reply.
const ALIASES_MAX: usize = 8;
pub(crate) const CLASS_IN: u16 = 1;
pub(crate) const TYPE_CNAME: u16 = 5;
pub(crate) const TYPE_SOA: u16 = 6;
const RECURSION_DESIRED: u16 = 0x0100;
const IS_REPLY: u16 = 0x8000;
pub(crate) const OPCODE: u16 = 0x7800;
const TRUNCATED: u16 = 0x0200;
const AUTHORITATIVE: u16 = 0x0400;
pub(crate) const NO_ERROR: u16 = 0;
pub(crate) const NO_SUCH_NAME: u16 = 3;
pub(crate) const REFUSED: u16 = 5;

/// Maximum length of a label in bytes (RFC 1035, 2.3.4).
pub(crate) const LABEL_MAX: usize = 63;

pub type Query = Vec<u8, QUERY_MAX>;

pub fn build_query(id: u16, name: &DomainName, kind: DnsRecordType) -> Query {
    let mut query = Query::new();
    let mut add = |bytes: &[u8]| {
        let pushed = query.extend_from_slice(bytes);
        invariant!(
            pushed.is_ok(),
            "a checked name does not fit into a question"
        );
    };
    for word in [id, RECURSION_DESIRED, 1, 0, 0, 0] {
        add(&word.to_be_bytes());
    }
    for label in name.labels() {
        // A label has at most 63 bytes.
        add(&[label.len() as u8]);
        add(label.as_bytes());
    }
    add(&[0]);
    add(&kind.number().to_be_bytes());
    add(&CLASS_IN.to_be_bytes());
    query
}

/// A query that a client has sent to this node.
pub struct DnsQuestion<'a> {
    pub name: DomainName,
    id: u16,
    flags: u16,
    record_type: u16,
    /// The question section as received. The reply repeats it exactly, because clients check its letter case.
    echo: &'a [u8],
}

/// This node's answer for a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DnsVerdict {
    Address {
        address: IpAddr,
        ttl_secs: u32,
    },
    NoSuchName,
    /// The name is in another domain.
    Refused,
}

impl<'a> DnsQuestion<'a> {
    /// Parses a standard query with one question. Returns `None` for any other message. In particular, answering a
    /// reply could start an endless loop.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::over(bytes);
        let id = reader.u16().ok()?;
        let flags = reader.u16().ok()?;
        let count = reader.u16().ok()?;
        reader.0 = bytes.get(HEADER..)?;
        let name = read_name(&mut reader, bytes).ok()?;
        let record_type = reader.u16().ok()?;
        let class = reader.u16().ok()?;
        let echo = bytes.get(HEADER..bytes.len() - reader.0.len())?;
        let is_query = flags & (IS_REPLY | OPCODE) == 0 && count == 1 && class == CLASS_IN;
        is_query.then_some(Self {
            name,
            id,
            flags,
            record_type,
            echo,
        })
    }

    pub fn reply(&self, verdict: DnsVerdict) -> alloc::vec::Vec<u8> {
        let (code, record) = match verdict {
            DnsVerdict::Address { address, ttl_secs } => {
                let (kind, octets) = match address {
                    IpAddr::V4(address) => (DnsRecordType::A, address.octets().to_vec()),
                    IpAddr::V6(address) => (DnsRecordType::Aaaa, address.octets().to_vec()),
                };
                let is_queried_type = kind.number() == self.record_type;
                (AUTHORITATIVE, is_queried_type.then_some((ttl_secs, octets)))
            }
            DnsVerdict::NoSuchName => (AUTHORITATIVE | NO_SUCH_NAME, None),
            DnsVerdict::Refused => (REFUSED, None),
        };
        let flags = IS_REPLY | self.flags & RECURSION_DESIRED | code;
        let header = [self.id, flags, 1, record.is_some().into(), 0, 0];
        let mut reply = header.map(u16::to_be_bytes).concat();
        reply.extend(self.echo);
        if let Some((ttl_secs, octets)) = record {
            let name_pointer = 0xc000 | HEADER as u16;
            reply.extend(
                [name_pointer, self.record_type, CLASS_IN]
                    .map(u16::to_be_bytes)
                    .concat(),
            );
            reply.extend(ttl_secs.to_be_bytes());
            reply.extend((octets.len() as u16).to_be_bytes());
            reply.extend(octets);
        }
        reply
    }
}

/// A parsed reply to our query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DnsReply {
    Addresses {
        name: DomainName,
        addresses: Vec<IpAddr, DNS_ADDRESSES_MAX>,
        omitted: usize,
        ttl_secs: u32,
    },
    /// A CNAME whose target needs another query.
    Alias {
        name: DomainName,
        ttl_secs: u32,
    },
    /// The name does not exist (NXDOMAIN). The TTL, if the server gave one, says how long this may be cached.
    NoSuchName {
        ttl_secs: Option<u32>,
    },
    NoAddress {
        ttl_secs: Option<u32>,
    },
    /// The reply did not fit into a datagram.
    Truncated,
    /// The server failed or refused to answer.
    Refused,
}

/// Why a message is not a valid reply to our query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DnsReplyError {
    WrongId,
    WrongQuestion,
    Malformed,
}

/// Parses the reply to the query with this `id`.
pub fn parse(
    bytes: &[u8],
    id: u16,
    queried: &DomainName,
    kind: DnsRecordType,
) -> Result<DnsReply, DnsReplyError> {
    let mut reader = Reader::over(bytes);
    if reader.u16()? != id {
        return Err(DnsReplyError::WrongId);
    }
    let flags = reader.u16()?;
    let [questions, answers, authorities, _] =
        [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?];
    if flags & IS_REPLY == 0 || flags & OPCODE != 0 {
        return Err(DnsReplyError::WrongQuestion);
    }

    let is_refused = !matches!(flags & 0xf, NO_ERROR | NO_SUCH_NAME);
    if questions == 0 && is_refused {
        // Some servers omit the question from an error reply.
        return Ok(DnsReply::Refused);
    }

    let name = read_name(&mut reader, bytes)?;
    let question = (name, reader.u16()?, reader.u16()?);
    if questions != 1 || question != (queried.clone(), kind.number(), CLASS_IN) {
        return Err(DnsReplyError::WrongQuestion);
    }

    if flags & TRUNCATED != 0 {
        return Ok(DnsReply::Truncated);
    }
    if is_refused {
        return Ok(DnsReply::Refused);
    }

    let section = Section {
        start: bytes.len() - reader.0.len(),
        count: answers,
    };
    let found = section.follow(bytes, queried, kind)?;
    if !matches!(found, DnsReply::NoAddress { .. }) {
        return Ok(found);
    }

    // The authority section says how long a negative answer may be cached (RFC 2308).
    let ttl_secs = section.negative_ttl(bytes, authorities)?;
    Ok(match flags & 0xf {
        NO_SUCH_NAME => DnsReply::NoSuchName { ttl_secs },
        _ => DnsReply::NoAddress { ttl_secs },
    })
}

/// The answer section, which is rescanned for each alias.
struct Section {
    start: usize,
    count: u16,
}

impl Section {
    /// Follows the CNAME chain to the addresses, whatever the order of the records.
    fn follow(
        &self,
        bytes: &[u8],
        queried: &DomainName,
        kind: DnsRecordType,
    ) -> Result<DnsReply, DnsReplyError> {
        let mut name = queried.clone();
        let mut ttl_secs = u32::MAX;
        for _ in 0..=ALIASES_MAX {
            let mut addresses = Vec::new();
            let mut omitted = 0;
            let mut alias = None;
            let mut reader = Reader::over(&bytes[self.start..]);
            for _ in 0..self.count {
                let record = read_record(&mut reader, bytes)?;
                if record.class != CLASS_IN || record.owner != name {
                    continue;
                }
                if let Some(address) = record.address(kind) {
                    omitted += usize::from(addresses.push(address).is_err());
                    ttl_secs = ttl_secs.min(record.ttl_secs);
                } else if record.record_type == TYPE_CNAME {
                    let mut target = record.data_reader;
                    alias = Some(read_name(&mut target, bytes)?);
                    ttl_secs = ttl_secs.min(record.ttl_secs);
                }
            }

            if !addresses.is_empty() {
                return Ok(DnsReply::Addresses {
                    name,
                    addresses,
                    omitted,
                    ttl_secs,
                });
            }

            match alias {
                Some(target) => name = target,
                None if name == *queried => return Ok(DnsReply::NoAddress { ttl_secs: None }),
                None => {
                    return Ok(DnsReply::Alias { name, ttl_secs });
                }
            }
        }

        // The CNAME chain loops or is too long.
        Err(DnsReplyError::Malformed)
    }

    /// The TTL of a negative answer (RFC 2308, 5).
    fn negative_ttl(&self, bytes: &[u8], authorities: u16) -> Result<Option<u32>, DnsReplyError> {
        let mut reader = Reader::over(&bytes[self.start..]);
        for _ in 0..self.count {
            read_record(&mut reader, bytes)?;
        }
        for _ in 0..authorities {
            let record = read_record(&mut reader, bytes)?;
            if record.record_type == TYPE_SOA && record.class == CLASS_IN {
                let mut data = record.data_reader;
                read_name(&mut data, bytes)?;
                read_name(&mut data, bytes)?;
                data.bytes(16)?;
                return Ok(Some(data.u32()?.min(record.ttl_secs)));
            }
        }
        Ok(None)
    }
}

pub(crate) struct Record<'a> {
    pub owner: DomainName,
    pub record_type: u16,
    class: u16,
    ttl_secs: u32,
    data: &'a [u8],
    /// A reader from the start of `data` to the end of the message, used to read compressed names.
    pub data_reader: Reader<'a>,
}

impl Record<'_> {
    fn address(&self, kind: DnsRecordType) -> Option<IpAddr> {
        if self.record_type != kind.number() {
            return None;
        }
        match kind {
            DnsRecordType::A => <[u8; 4]>::try_from(self.data).ok().map(IpAddr::from),
            DnsRecordType::Aaaa => <[u8; 16]>::try_from(self.data).ok().map(IpAddr::from),
        }
    }
}

/// The unread part of a message.
pub type Reader<'a> = ByteReader<'a, DnsReplyError, BIG_ENDIAN>;

impl ReadError for DnsReplyError {
    const TRUNCATED: Self = Self::Malformed;
}

/// Reads a possibly compressed name; each pointer must lead further back than the last.
///
/// `reader` must cover a suffix of `message`.
pub fn read_name<'a>(
    reader: &mut Reader<'a>,
    message: &'a [u8],
) -> Result<DomainName, DnsReplyError> {
    let mut name = DomainName::root();
    let mut limit = message.len() - reader.0.len();
    let mut rest = None;
    loop {
        match usize::from(reader.u8()?) {
            0 => break,
            length @ 1..=LABEL_MAX => {
                if !name.push_label(reader.bytes(length)?) {
                    return Err(DnsReplyError::Malformed);
                }
            }
            high @ 0xc0.. => {
                let target = (high & 0x3f) << 8 | usize::from(reader.u8()?);
                if target >= limit {
                    return Err(DnsReplyError::Malformed);
                }
                rest = rest.or(Some(reader.0));
                limit = target;
                reader.0 = &message[target..];
            }
            _ => return Err(DnsReplyError::Malformed),
        }
    }
    reader.0 = rest.unwrap_or(reader.0);
    Ok(name)
}

pub(crate) fn read_record<'a>(
    reader: &mut Reader<'a>,
    message: &'a [u8],
) -> Result<Record<'a>, DnsReplyError> {
    let owner = read_name(reader, message)?;
    let record_type = reader.u16()?;
    let class = reader.u16()?;
    let ttl_secs = reader.u32()?;
    let length = usize::from(reader.u16()?);
    Ok(Record {
        owner,
        record_type,
        class,
        // A TTL with the top bit set counts as 0 (RFC 2181, 8).
        ttl_secs: if ttl_secs >> 31 == 0 { ttl_secs } else { 0 },
        data_reader: reader.clone(),
        data: reader.bytes(length)?,
    })
}

/// Dot-separated labels without a trailing dot; empty for the root.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainName(Text<DNS_NAME_MAX>);

impl DomainName {
    /// Parses a host or service name of letters, digits, hyphens and underscores.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim_suffix('.');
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
