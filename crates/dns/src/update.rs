//! Updates of TXT records over TCP (RFC 2136), signed with TSIG (RFC 8945).
//!
//! Invariant: a reply without a valid signature can only lead to an error.

use crate::exchange::LENGTH_BYTES;
use crate::limits::DNS_MESSAGE_MAX;
use crate::message::{
    CLASS_IN, DnsReplyError, DomainName, HEADER, NO_ERROR, NO_SUCH_NAME, OPCODE, REFUSED, Reader,
    TYPE_CNAME, TYPE_SOA, read_name, read_record,
};
use alloc::string::String;
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use hmac::{Hmac, KeyInit, Mac};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use sha2::{Sha256, Sha512};

const OPCODE_UPDATE: u16 = 5 << 11;
const TYPE_TXT: u16 = 16;
const TYPE_TSIG: u16 = 250;
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
const NOT_AUTHORITATIVE: u16 = 9;
const BAD_TIME: u16 = 18;
const ADDITIONAL_COUNT_OFFSET: usize = 10;
/// How far the server's clock may differ (RFC 8945, 10).
const FUDGE_SECS: u16 = 300;
/// The records are short-lived, and a cached one would hide the next.
const TTL_SECS: u32 = 1;
const TIMEOUT: Duration = Duration::from_secs(10);

pub struct TxtRecord {
    pub zone: DomainName,
    pub name: DomainName,
    pub text: String,
}

#[derive(Clone, Copy)]
pub enum UpdateRequest<'a> {
    /// Asks for the SOA record of the zone that contains a name.
    FindZone(&'a DomainName),
    Add(&'a TxtRecord),
    /// Deletes one record, and leaves the others of its name (RFC 2136, 2.5.4).
    Delete(&'a TxtRecord),
}

impl UpdateRequest<'_> {
    fn encode(self, id: u16) -> Vec<u8> {
        match self {
            Self::FindZone(name) => soa_question([id, 0, 1, 0, 0, 0], name),
            Self::Add(record) => record.encode_update(id, CLASS_IN, TTL_SECS),
            Self::Delete(record) => record.encode_update(id, CLASS_NONE, 0),
        }
    }
}

impl TxtRecord {
    fn encode_update(&self, id: u16, class: u16, ttl_secs: u32) -> Vec<u8> {
        let mut data = Vec::<u8>::new();
        for chunk in self.text.as_bytes().chunks(255) {
            data.push(chunk.len() as u8);
            data.extend(chunk);
        }
        let mut message = soa_question([id, OPCODE_UPDATE, 1, 0, 1, 0], &self.zone);
        put_name(&mut message, &self.name);
        put_words(&mut message, &[TYPE_TXT, class]);
        message.extend(ttl_secs.to_be_bytes());
        put_with_length(&mut message, &data);
        message
    }
}

pub struct SignedRequest {
    pub bytes: Vec<u8>,
    mac: Vec<u8>,
}

/// Computes a MAC from a secret and a message.
type MacFunction = fn(&[u8], &[u8]) -> Vec<u8>;

pub struct TsigKey {
    name: DomainName,
    algorithm: DomainName,
    function: MacFunction,
    secret: Vec<u8>,
}

impl TsigKey {
    /// Reads a key statement of BIND: `key "NAME" { algorithm hmac-sha256; secret "BASE64"; };`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const INVALID: &str = "expected one TSIG key, as tsig-keygen prints it";
        let words = text.split(|it: char| it.is_whitespace() || "\"{};".contains(it));
        let words = Vec::from_iter(words.filter(|it| !it.is_empty()));
        let ["key", name, "algorithm", algorithm, "secret", secret] = words[..] else {
            return Err(INVALID);
        };
        let algorithm = DomainName::parse(algorithm).ok_or(INVALID)?;
        let function: MacFunction = match algorithm.as_str() {
            "hmac-sha256" => compute_mac::<Hmac<Sha256>>,
            "hmac-sha512" => compute_mac::<Hmac<Sha512>>,
            _ => return Err("the key's algorithm is not hmac-sha256 or hmac-sha512"),
        };
        Ok(Self {
            name: DomainName::parse(name).ok_or(INVALID)?,
            algorithm,
            function,
            secret: Base64::decode_vec(secret).map_err(|_| INVALID)?,
        })
    }

    pub fn sign(&self, request: UpdateRequest<'_>, id: u16, unix_secs: u64) -> SignedRequest {
        let mut bytes = request.encode(id);
        let timers = ((unix_secs << 16) | u64::from(FUDGE_SECS)).to_be_bytes();
        let mac = self.mac(bytes.clone(), timers);
        let mut data = Vec::<u8>::new();
        put_name(&mut data, &self.algorithm);
        data.extend(timers);
        put_with_length(&mut data, &mac);
        put_words(&mut data, &[id, NO_ERROR, 0]);
        bytes[ADDITIONAL_COUNT_OFFSET..HEADER].copy_from_slice(&[0, 1]);
        put_name(&mut bytes, &self.name);
        put_words(&mut bytes, &[TYPE_TSIG, CLASS_ANY, 0, 0]);
        put_with_length(&mut bytes, &data);
        SignedRequest { bytes, mac }
    }

    /// Checks that `bytes` is a signed reply that reports success. For `FindZone`, returns the zone.
    pub fn verify(
        &self,
        request: &SignedRequest,
        bytes: &[u8],
    ) -> Result<Option<DomainName>, &'static str> {
        let reply = UpdateReply::parse(bytes).map_err(|_| "the reply is malformed")?;
        let tsig = reply.tsig.ok_or("the reply is not signed")?;
        match tsig.error {
            NO_ERROR => {}
            BAD_TIME => return Err("the server rejected the time; check both clocks"),
            _ => return Err("the server rejected the TSIG key"),
        }

        // The MAC covers that of the request, so an old reply fails whatever its time. For the same reason, the
        // comparison need not take constant time: a forger has only one try for each MAC.
        let mut signed = Vec::<u8>::new();
        put_with_length(&mut signed, &request.mac);
        signed.extend(&bytes[..ADDITIONAL_COUNT_OFFSET]);
        put_words(&mut signed, &[tsig.index]);
        signed.extend(&bytes[HEADER..tsig.offset]);
        if self.mac(signed, tsig.timers) != tsig.mac {
            return Err("the reply has a wrong signature");
        }

        match reply.flags & 0xf {
            // Servers silently ignore a record that is added beside a CNAME (RFC 2136, 3.4.2.2).
            _ if reply.has_alias => Err("the name is a CNAME; delegate it with an NS record"),
            NO_ERROR => Ok(reply.zone),
            NO_SUCH_NAME if reply.flags & OPCODE == 0 => Ok(reply.zone),
            REFUSED | NOT_AUTHORITATIVE => {
                Err("the server refused; check its zones and its update policy")
            }
            _ => Err("the server failed; see its log"),
        }
    }

    /// Computes the MAC of a message and the TSIG variables (RFC 8945, 4.3.3).
    fn mac(&self, mut message: Vec<u8>, timers: [u8; 8]) -> Vec<u8> {
        put_name(&mut message, &self.name);
        put_words(&mut message, &[CLASS_ANY, 0, 0]);
        put_name(&mut message, &self.algorithm);
        message.extend(timers);
        put_words(&mut message, &[NO_ERROR, 0]);
        (self.function)(&self.secret, &message)
    }
}

struct UpdateReply<'a> {
    flags: u16,
    zone: Option<DomainName>,
    has_alias: bool,
    tsig: Option<TsigRecord<'a>>,
}

struct TsigRecord<'a> {
    offset: usize,
    /// The index in the additional section.
    index: u16,
    /// The time of signing, and the fudge.
    timers: [u8; 8],
    mac: &'a [u8],
    error: u16,
}

impl<'a> UpdateReply<'a> {
    fn parse(bytes: &'a [u8]) -> Result<Self, DnsReplyError> {
        let mut reader = Reader::over(bytes);
        let _id = reader.u16()?;
        let mut reply = Self {
            flags: reader.u16()?,
            zone: None,
            has_alias: false,
            tsig: None,
        };

        let questions = reader.u16()?;
        let answers = u32::from(reader.u16()?);
        let authorities = u32::from(reader.u16()?);
        let additional = reader.u16()?;
        for _ in 0..questions {
            read_name(&mut reader, bytes)?;
            let _type_and_class = reader.u32()?;
        }

        for _ in 0..answers + authorities {
            let record = read_record(&mut reader, bytes)?;
            match record.record_type {
                TYPE_SOA => reply.zone = Some(record.owner),
                TYPE_CNAME => reply.has_alias = true,
                _ => {}
            }
        }

        // Only the last record of a message may be its TSIG record.
        for index in 0..additional {
            let offset = bytes.len() - reader.0.len();
            let record = read_record(&mut reader, bytes)?;
            if record.record_type == TYPE_TSIG && index + 1 == additional {
                let mut data = record.data_reader;
                let _algorithm = read_name(&mut data, bytes)?;
                let timers = data.array()?;
                let mac_bytes = data.u16()?;
                let mac = data.bytes(mac_bytes.into())?;
                let _original_id = data.u16()?;
                let error = data.u16()?;
                reply.tsig = Some(TsigRecord {
                    offset,
                    index,
                    timers,
                    mac,
                    error,
                });
            }
        }
        Ok(reply)
    }
}

/// The bytes of a reply, or why there is none.
pub type UpdateResult = Result<Vec<u8>, &'static str>;

/// One request and its reply, on a connection of their own.
pub struct UpdateExchange {
    pub deadline: Instant,
    server: Endpoint,
    stream: Option<StreamId>,
    unsent: Vec<u8>,
    received: Vec<u8>,
}

impl UpdateExchange {
    pub fn new(now: Instant, server: Endpoint, request: &SignedRequest) -> Self {
        let mut unsent = Vec::new();
        put_with_length(&mut unsent, &request.bytes);
        Self {
            deadline: now + TIMEOUT,
            server,
            stream: None,
            unsent,
            received: Vec::new(),
        }
    }

    /// Advances as far as possible without blocking. After a result, the caller must call `close`.
    pub fn step(&mut self, now: Instant, streams: &mut dyn Streams) -> Option<UpdateResult> {
        if self.stream.is_none() {
            self.stream = streams.connect(self.server).ok();
        }
        let Some(id) = self.stream else {
            return Some(Err("cannot connect to the server"));
        };

        if !self.unsent.is_empty() && streams.state(id) == StreamState::Open {
            let written = streams.write(id, &self.unsent);
            self.unsent.drain(..written);
        }

        while let count @ 1.. = streams.readable(id).len() {
            if self.received.len() + count > LENGTH_BYTES + DNS_MESSAGE_MAX {
                return Some(Err("the reply is too long"));
            }
            self.received.extend(streams.readable(id));
            streams.consume(id, count);
        }

        if let Some((length, rest)) = self.received.split_first_chunk::<LENGTH_BYTES>()
            && let Some(reply) = rest.get(..usize::from(u16::from_be_bytes(*length)))
        {
            return Some(Ok(reply.to_vec()));
        }

        let has_ended = matches!(streams.state(id), StreamState::Ended | StreamState::Closed);
        if has_ended || now >= self.deadline {
            return Some(Err(streams
                .failure(id)
                .unwrap_or("the server did not reply")));
        }
        None
    }

    pub fn close(self, streams: &mut dyn Streams) {
        if let Some(id) = self.stream {
            streams.abort(id);
            streams.release(id);
        }
    }
}

fn compute_mac<M: Mac + KeyInit>(secret: &[u8], message: &[u8]) -> Vec<u8> {
    let Ok(mut mac) = <M as KeyInit>::new_from_slice(secret) else {
        unreachable!("HMAC takes keys of any length");
    };
    mac.update(message);
    mac.finalize().into_bytes().to_vec()
}

/// Starts a message. The zone section of an update has the form of a question (RFC 2136, 2.3).
fn soa_question(header: [u16; 6], name: &DomainName) -> Vec<u8> {
    let mut message = Vec::new();
    put_words(&mut message, &header);
    put_name(&mut message, name);
    put_words(&mut message, &[TYPE_SOA, CLASS_IN]);
    message
}

fn put_name(out: &mut Vec<u8>, name: &DomainName) {
    for label in name.labels() {
        out.push(label.len() as u8);
        out.extend(label.bytes());
    }
    out.push(0);
}

fn put_words(out: &mut Vec<u8>, words: &[u16]) {
    out.extend(words.iter().flat_map(|it| it.to_be_bytes()));
}

fn put_with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    put_words(out, &[bytes.len() as u16]);
    out.extend(bytes);
}
