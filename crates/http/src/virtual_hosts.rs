//! Virtual hosts: names on ports 80 and 443 that another server answers.
//!
//! The HTTP server reads a request only as far as its `Host` header, and then hands the stream over. The other server
//! validates the request, including its host.

use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::sorted::SortedSet;
use rayos_socket::stream::{StreamId, Streams};
use rayos_tls::acme::CHALLENGE_PATH;

pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;
/// The port at which to accept TLS connections whose server name is a virtual host. Nobody can listen on it.
pub const VIRTUAL_HOSTS_BACKLOG: u16 = 0;
/// At this address the HTTP server answers nothing itself. It is for clients that may reach only virtual hosts.
pub const HOSTS_ONLY_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

pub const fn is_web_port(port: u16) -> bool {
    matches!(port, HTTP_PORT | HTTPS_PORT)
}

/// Host names, compared without regard to case. Clones share the memory.
#[derive(Clone, Default)]
pub struct HostSet(Rc<SortedSet<String>>);

impl HostSet {
    pub fn new(names: impl Iterator<Item = impl AsRef<str>>) -> Self {
        let names = names.map(|it| it.as_ref().to_ascii_lowercase());
        Self(Rc::new(names.collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, host: &str) -> bool {
        self.0.contains(&host.to_ascii_lowercase())
    }

    /// Whether the set has the host, or a wildcard for it.
    pub fn covers(&self, host: &str) -> bool {
        let has_wildcard = |(_, parent)| self.contains(&["*.", parent].concat());
        self.contains(host) || host.split_once('.').is_some_and(has_wildcard)
    }

    /// Whether the request that starts with `bytes` goes to one of the hosts, or `None` until that is known.
    pub fn takes_request(&self, bytes: &[u8]) -> Option<bool> {
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let mut lines = lines.filter_map(|line| line.strip_suffix(b"\n"));
        let target = lines.next()?.split(|byte| *byte == b' ').nth(1);
        // Whoever answers a challenge gets a certificate, so only the node does.
        if target.is_none_or(|it| it.starts_with(CHALLENGE_PATH.as_bytes())) {
            return Some(false);
        }
        for line in lines {
            let mut parts = line.split(|byte| *byte == b':');
            let (Some(name), Some(value)) = (parts.next(), parts.next()) else {
                return Some(false);
            };
            if name.eq_ignore_ascii_case(b"host") {
                return Some(str::from_utf8(value.trim_ascii()).is_ok_and(|it| self.contains(it)));
            }
        }
        None
    }
}

/// A stream with a request for a virtual host.
pub struct Handover {
    pub stream: StreamId,
    /// What was consumed of the request's head. This is never the whole head.
    pub consumed: Vec<u8>,
}

#[derive(Default)]
pub struct VirtualHosts {
    pub names: HostSet,
    /// The owner of the server must take these after each step.
    pub handovers: Vec<Handover>,
}

impl VirtualHosts {
    /// Like [`HostSet::takes_request`], for a stream on any port.
    pub(crate) fn takes_request(
        &self,
        stream: StreamId,
        streams: &dyn Streams,
        bytes: &[u8],
    ) -> Option<bool> {
        if self.names.is_empty() || !streams.local(stream).is_some_and(|it| is_web_port(it.port)) {
            return Some(false);
        }
        self.names.takes_request(bytes)
    }

    pub(crate) fn hand_over(&mut self, stream: StreamId, consumed: &[u8]) {
        let consumed = consumed.to_vec();
        self.handovers.push(Handover { stream, consumed });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        let names = HostSet::new(["*.example.org"].iter());
        assert!(names.covers("Shop.Example.org"));
        assert!(!names.covers("example.org"));
        assert!(!names.covers("a.shop.example.org"));
    }
}
