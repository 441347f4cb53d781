//! Session tickets: those that a server issues, and those that a client keeps.

use crate::cache::Cache;
use crate::provider::random::Random;
use alloc::sync::Arc;
use alloc::vec::Vec;
use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};
use core::fmt;
use core::net::SocketAddr;
use rustls::NamedGroup;
use rustls::client::{ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue};
use rustls::pki_types::ServerName;
use rustls::server::ProducesTickets;

const LIFETIME_SECS: u32 = 6 * 3600;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// The key that encrypts session tickets. It lasts as long as its `Config`. A ticket holds the whole encrypted session,
/// so the server stores nothing.
pub struct TicketKey(XChaCha20Poly1305, Random);

impl TicketKey {
    pub fn new(random: Random) -> Self {
        Self(XChaCha20Poly1305::new(&random.bytes::<32>().into()), random)
    }
}

impl ProducesTickets for TicketKey {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        LIFETIME_SECS
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let nonce = self.1.bytes::<NONCE_BYTES>();
        let mut text = session.to_vec();
        let tag = self
            .0
            .encrypt_inout_detached(&nonce.into(), &[], text.as_mut_slice().into());
        Some([&nonce[..], &text, &tag.ok()?].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = ticket.split_first_chunk::<NONCE_BYTES>()?;
        let (text, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        let mut text = text.to_vec();
        self.0
            .decrypt_inout_detached(nonce.into(), &[], text.as_mut_slice().into(), tag.into())
            .ok()?;
        Some(text)
    }
}

impl fmt::Debug for TicketKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketKey")
    }
}

pub type Tickets = Cache<(SocketAddr, ServerName<'static>), Tls13ClientSessionValue>;

/// The tickets from one server address. Tickets are kept per address because instances of a service have the same name
/// but different ticket keys.
#[derive(Debug)]
pub struct PeerTickets(pub SocketAddr, pub Arc<Tickets>);

impl ClientSessionStore for PeerTickets {
    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.1.put((self.0, name), ticket);
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.1.take(&(self.0, name.clone()))
    }

    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}
}
