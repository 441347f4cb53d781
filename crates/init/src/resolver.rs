//! A name server (RFC 1035) that asks the node for addresses.

use std::net::UdpSocket;
use std::sync::Arc;

use anyhow::Result;
use rayos_oci::{Event, GuestRequest, answer_query};

use crate::intercept::INIT_ADDRESS;
use crate::stream::NodeStream;
use crate::{serve, spawn};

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
            if let Some(response) = answer_query(&query, resolve) {
                socket.send_to(&response, client)?;
            }
            Ok(())
        })
    });
    Ok(())
}

fn resolve(name: String) -> Option<Event> {
    let stream = NodeStream::open(&GuestRequest::Resolve(name)).ok()?;
    stream.receive().ok()
}
