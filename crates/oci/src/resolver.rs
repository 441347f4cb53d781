//! The messages of the container's name server (RFC 1035 4.1).

use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::Event;

const HEADER_BYTES: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_AAAA: u8 = 28;
const NO_ERROR: u8 = 0;
const SERVER_FAILURE: u8 = 2;
const NAME_ERROR: u8 = 3;
const TTL_SECONDS: u8 = 5;

/// Returns the response to a DNS query, or `None` if it is malformed. `resolve` asks the node about a name.
pub fn answer_query(
    query: &[u8],
    resolve: impl FnOnce(String) -> Option<Event>,
) -> Option<Vec<u8>> {
    let (header, mut rest) = query.split_first_chunk::<HEADER_BYTES>()?;
    let mut labels = Vec::new();
    while let length @ 1.. = *rest.split_off_first()? {
        labels.push(str::from_utf8(rest.split_off(..usize::from(length))?).ok()?);
    }
    let type_and_class = rest.split_off(..4)?;
    let question = &query[HEADER_BYTES..query.len() - rest.len()];
    let (code, address) = match *type_and_class {
        [0, kind @ (TYPE_A | TYPE_AAAA), ..] => {
            match resolve(labels.join(".").to_ascii_lowercase()) {
                Some(Event::Resolved(Some(IpAddr::V4(it)))) if kind == TYPE_A => {
                    (NO_ERROR, Some(it.octets().to_vec()))
                }
                Some(Event::Resolved(Some(IpAddr::V6(it)))) if kind == TYPE_AAAA => {
                    (NO_ERROR, Some(it.octets().to_vec()))
                }
                Some(Event::Resolved(Some(_))) => (NO_ERROR, None),
                Some(Event::Resolved(None)) => (NAME_ERROR, None),
                _ => (SERVER_FAILURE, None),
            }
        }
        _ => (NO_ERROR, None),
    };
    // QR and RA are set, and RD is copied.
    let flags = [0x80 | (header[2] & 1), 0x80 | code];
    let counts = [0, 1, 0, address.is_some().into(), 0, 0, 0, 0];
    let mut response = [&header[..2], &flags, &counts, question].concat();
    if let Some(address) = address {
        response.extend([0xc0, HEADER_BYTES as u8]);
        response.extend(type_and_class);
        response.extend([0, 0, 0, TTL_SECONDS, 0, address.len() as u8]);
        response.extend(address);
    }
    Some(response)
}
