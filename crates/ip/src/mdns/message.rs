//! Reads and writes the messages of multicast DNS (RFC 6762, 18).

use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_dns::message::{DnsReplyError, Reader, read_name};
use rayos_dns::{DnsRecordType, DomainName};

/// The TTL of host name records (RFC 6762, 10).
pub const TTL_SECS: u32 = 120;
const IS_REPLY: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
/// The header bits for the opcode and the error code, which must all be 0.
const UNUSED: u16 = 0x780f;
const CLASS_IN: u16 = 1;
/// The top bit of the class: "unicast response" in a question, "cache flush" in a record.
const TOP_BIT: u16 = 0x8000;
const TYPE_NSEC: u16 = 47;
const TYPE_ANY: u16 = 255;
/// A compression pointer to the name right after the header.
const FIRST_NAME: [u8; 2] = [0xc0, 12];

/// A record's type and data. Records compare in the order that breaks ties between simultaneous probes (RFC 6762, 8.2).
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Record {
    pub kind: u16,
    pub data: Vec<u8>,
}

pub fn address_record(address: &IpAddr) -> Record {
    match address {
        IpAddr::V4(address) => Record {
            kind: DnsRecordType::A.number(),
            data: address.octets().into(),
        },
        IpAddr::V6(address) => Record {
            kind: DnsRecordType::Aaaa.number(),
            data: address.octets().into(),
        },
    }
}

#[derive(Default)]
pub struct MdnsMessage {
    pub is_reply: bool,
    /// The record types queried for this node's name.
    pub queried_types: Vec<u16>,
    pub wants_unicast: bool,
    /// Whether a question asks for this node's preferred name, with or without a conflict suffix.
    pub queries_own_label: bool,
    /// The answer and additional records, each with its TTL. In a query, these are the sender's known answers.
    pub records: Vec<(Record, u32)>,
    /// The authority records of a probe, which the sender wants to claim.
    pub proposed: Vec<Record>,
}

pub fn parse(bytes: &[u8], own: &DomainName, label: &str) -> Result<MdnsMessage, DnsReplyError> {
    let mut reader = Reader::over(bytes);
    let _id = reader.u16()?;
    let flags = reader.u16()?;
    if flags & UNUSED != 0 {
        return Err(DnsReplyError::Malformed);
    }

    let counts = [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?];
    let mut message = MdnsMessage {
        is_reply: flags & IS_REPLY != 0,
        ..MdnsMessage::default()
    };

    for _ in 0..counts[0] {
        let name = any_name(&mut reader, bytes)?;
        let kind = reader.u16()?;
        let class = reader.u16()?;
        let rest = name
            .as_str()
            .strip_suffix(".local")
            .and_then(|it| it.strip_prefix(label));
        message.queries_own_label |= rest.is_some_and(|it| it.is_empty() || it.starts_with('-'));
        if name == *own {
            message.queried_types.push(kind);
            message.wants_unicast |= class & TOP_BIT != 0;
        }
    }

    for (section, count) in counts.into_iter().enumerate().skip(1) {
        for _ in 0..count {
            let name = any_name(&mut reader, bytes)?;
            let kind = reader.u16()?;
            let class = reader.u16()?;
            let ttl_secs = reader.u32()?;
            let length = reader.u16()?;
            let data = reader.bytes(length.into())?;
            if name != *own || class & !TOP_BIT != CLASS_IN || kind == TYPE_NSEC {
                continue;
            }

            let record = Record {
                kind,
                data: data.into(),
            };
            let is_authority = section == 2;
            if is_authority {
                message.proposed.push(record);
            } else {
                message.records.push((record, ttl_secs));
            }
        }
    }
    Ok(message)
}

/// Reads a domain name. Returns the root name in place of anything that is not a valid host name, such as a printer's
/// name with spaces.
fn any_name<'a>(reader: &mut Reader<'a>, message: &'a [u8]) -> Result<DomainName, DnsReplyError> {
    let start = reader.0;
    read_name(reader, message).or_else(|_| {
        reader.0 = start;
        loop {
            match reader.u8()? {
                0 => return Ok(DomainName::root()),
                length @ 1..64 => reader.bytes(length.into())?,
                _ => return reader.bytes(1).map(|_| DomainName::root()),
            };
        }
    })
}

/// Builds a probe for `name`, with the proposed records.
pub fn build_probe(name: &DomainName, records: &[Record]) -> Vec<u8> {
    let mut out = start([0, 0, 1, 0, records.len() as u16, 0], name);
    out.extend([TYPE_ANY, CLASS_IN].map(u16::to_be_bytes).concat());
    for record in records {
        out.extend(FIRST_NAME);
        put(record, CLASS_IN, &mut out);
    }
    out
}

/// Builds a response with all addresses, and an NSEC record that lists their types (6.1).
pub fn build_answer(name: &DomainName, records: &[Record]) -> Vec<u8> {
    let mut out = start(
        [0, IS_REPLY | AUTHORITATIVE, 0, records.len() as u16, 0, 1],
        name,
    );
    let mut types = Vec::new();
    for record in records {
        put(record, TOP_BIT | CLASS_IN, &mut out);
        out.extend(FIRST_NAME);
        let byte = usize::from(record.kind / 8);
        types.resize(types.len().max(byte + 1), 0);
        types[byte] |= 0x80 >> (record.kind % 8);
    }
    let data = [&FIRST_NAME[..], &[0, types.len() as u8], &types].concat();
    put(
        &Record {
            kind: TYPE_NSEC,
            data,
        },
        TOP_BIT | CLASS_IN,
        &mut out,
    );
    out
}

fn start(header: [u16; 6], name: &DomainName) -> Vec<u8> {
    let mut out = header.map(u16::to_be_bytes).concat();
    for label in name.labels() {
        out.push(label.len() as u8);
        out.extend(label.bytes());
    }
    out.push(0);
    out
}

fn put(Record { kind, data }: &Record, class: u16, out: &mut Vec<u8>) {
    out.extend([*kind, class].map(u16::to_be_bytes).concat());
    out.extend(TTL_SECS.to_be_bytes());
    out.extend((data.len() as u16).to_be_bytes());
    out.extend(data);
}
