//! Reads and writes the messages of multicast DNS (RFC 6762, 18).

use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_dns::message::{DnsReplyError, Reader};
use rayos_dns::{DnsRecordType, DomainName};

/// Of records with a host's name (10).
pub const TTL_SECS: u32 = 120;
const IS_REPLY: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x0400;
/// The opcode and the error code, which must be 0.
const UNUSED: u16 = 0x780f;
const CLASS_IN: u16 = 1;
/// In a question's class it asks for a unicast reply; in a record's it replaces what caches have.
const TOP_BIT: u16 = 0x8000;
const TYPE_NSEC: u16 = 47;
const TYPE_ANY: u16 = 255;
/// Points to the name behind the header.
const FIRST_NAME: [u8; 2] = [0xc0, 12];

/// Its type and its data. The order is that of the tie-break (8.2).
pub type Record = (u16, Vec<u8>);

pub fn record(address: &IpAddr) -> Record {
    match address {
        IpAddr::V4(address) => (DnsRecordType::A.number(), address.octets().into()),
        IpAddr::V6(address) => (DnsRecordType::Aaaa.number(), address.octets().into()),
    }
}

#[derive(Default)]
pub struct MdnsMessage {
    pub is_reply: bool,
    /// The types that are asked for.
    pub queried_types: Vec<u16>,
    pub wants_unicast: bool,
    /// Somebody asks for the name, or for one that a conflict would lead to.
    pub queries_own_label: bool,
    /// With their seconds to live. In a query, these are the answers that the asker has already.
    pub records: Vec<(Record, u32)>,
    /// What the sender wants to claim.
    pub proposed: Vec<Record>,
}

pub fn parse(bytes: &[u8], own: &DomainName, label: &str) -> Result<MdnsMessage, DnsReplyError> {
    let mut reader = Reader { bytes, at: 2 };
    let flags = reader.word()?;
    if flags & UNUSED != 0 {
        return Err(DnsReplyError::Malformed);
    }
    let counts = [
        reader.word()?,
        reader.word()?,
        reader.word()?,
        reader.word()?,
    ];
    let mut message = MdnsMessage {
        is_reply: flags & IS_REPLY != 0,
        ..MdnsMessage::default()
    };
    for _ in 0..counts[0] {
        let (name, kind, class) = (any_name(&mut reader)?, reader.word()?, reader.word()?);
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
            let (name, kind, class) = (any_name(&mut reader)?, reader.word()?, reader.word()?);
            let (ttl_secs, length) = (reader.long()?, reader.word()?);
            let data = reader.take(length.into())?;
            match (
                name == *own && class & !TOP_BIT == CLASS_IN && kind != TYPE_NSEC,
                section,
            ) {
                (true, 2) => message.proposed.push((kind, data.into())),
                (true, _) => message.records.push(((kind, data.into()), ttl_secs)),
                (false, _) => {}
            }
        }
    }
    Ok(message)
}

/// The root stands for a name that no host can have, such as a printer's with spaces.
fn any_name(reader: &mut Reader<'_>) -> Result<DomainName, DnsReplyError> {
    let start = reader.at;
    reader.name().or_else(|_| {
        reader.at = start;
        loop {
            match reader.take(1)?[0] {
                0 => return Ok(DomainName::root()),
                length @ 1..64 => reader.take(length.into())?,
                _ => return reader.take(1).map(|_| DomainName::root()),
            };
        }
    })
}

/// Asks whether somebody has the name, and says what we would answer.
pub fn probe(name: &DomainName, records: &[Record]) -> Vec<u8> {
    let mut out = start([0, 0, 1, 0, records.len() as u16, 0], name);
    out.extend([TYPE_ANY, CLASS_IN].map(u16::to_be_bytes).concat());
    for record in records {
        out.extend(FIRST_NAME);
        put(record, CLASS_IN, &mut out);
    }
    out
}

/// All addresses, and a record that says which types there are (6.1).
pub fn answer(name: &DomainName, records: &[Record]) -> Vec<u8> {
    let mut out = start(
        [0, IS_REPLY | AUTHORITATIVE, 0, records.len() as u16, 0, 1],
        name,
    );
    let mut types = Vec::new();
    for record in records {
        put(record, TOP_BIT | CLASS_IN, &mut out);
        out.extend(FIRST_NAME);
        let byte = usize::from(record.0 / 8);
        types.resize(types.len().max(byte + 1), 0);
        types[byte] |= 0x80 >> (record.0 % 8);
    }
    let data = [&FIRST_NAME[..], &[0, types.len() as u8], &types].concat();
    put(&(TYPE_NSEC, data), TOP_BIT | CLASS_IN, &mut out);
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

fn put((kind, data): &Record, class: u16, out: &mut Vec<u8>) {
    out.extend([*kind, class].map(u16::to_be_bytes).concat());
    out.extend(TTL_SECS.to_be_bytes());
    out.extend((data.len() as u16).to_be_bytes());
    out.extend(data);
}
