//! A name server (RFC 1035) that asks the node for addresses.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;

use anyhow::Result;
use rayos_oci::{Event, GuestRequest};

use crate::intercept::INIT_ADDRESS;
use crate::stream::NodeStream;
use crate::{serve, spawn};

const HEADER_BYTES: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_AAAA: u8 = 28;
const SERVER_FAILURE: u8 = 2;
const NAME_ERROR: u8 = 3;
const TTL_SECONDS: u8 = 5;

pub fn start() -> Result<()> {
    let socket = Arc::new(UdpSocket::bind((INIT_ADDRESS, 53))?);
    // The container may be a name server itself.
    rustix::net::sockopt::set_socket_reuseaddr(&socket, true)?;
    let receive = move || {
        let mut query = [0; 512];
        let (length, client) = socket.recv_from(&mut query)?;
        Ok((socket.clone(), query[..length].to_vec(), client))
    };
    spawn(|| {
        serve(receive, |(socket, query, client)| {
            if let Some(response) = respond(&query) {
                socket.send_to(&response, client)?;
            }
            Ok(())
        })
    });
    Ok(())
}

fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let (header, mut rest) = query.split_first_chunk::<HEADER_BYTES>()?;
    let mut labels = Vec::new();
    while let length @ 1.. = *rest.split_off_first()? {
        labels.push(str::from_utf8(rest.split_off(..usize::from(length))?).ok()?);
    }
    let type_and_class = rest.split_off(..4)?;
    let question = &query[HEADER_BYTES..query.len() - rest.len()];
    let request = GuestRequest::Resolve(labels.join(".").to_ascii_lowercase());
    let (code, address) = match *type_and_class {
        [0, kind @ (TYPE_A | TYPE_AAAA), ..] => {
            match NodeStream::open(&request).and_then(|it| it.receive()) {
                Ok(Event::Resolved(Some(IpAddr::V4(it)))) if kind == TYPE_A => {
                    (0, Some(it.octets().to_vec()))
                }
                Ok(Event::Resolved(Some(IpAddr::V6(it)))) if kind == TYPE_AAAA => {
                    (0, Some(it.octets().to_vec()))
                }
                Ok(Event::Resolved(Some(_))) => (0, None),
                Ok(Event::Resolved(None)) => (NAME_ERROR, None),
                _ => (SERVER_FAILURE, None),
            }
        }
        _ => (0, None),
    };
    // QR and RA are set, and RD is copied.
    let flags = [0x80 | header[2] & 1, 0x80 | code];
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
