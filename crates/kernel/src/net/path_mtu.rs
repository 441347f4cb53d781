//! Path MTUs that are lower than the interface's (RFC 1191, RFC 8201).

use crate::net::limits::PATH_MTUS_MAX;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// After this time, larger packets are tried again (RFC 1191 6.3).
const LIFETIME: Duration = Duration::from_secs(600);
/// Lower bounds for a reported MTU (RFC 1191 3, RFC 8200 5).
const IPV4_MTU_MIN: usize = 576;
const IPV6_MTU_MIN: usize = 1280;

#[derive(Debug)]
struct Path {
    to: IpAddr,
    mtu: usize,
    until: Instant,
}

#[derive(Debug)]
pub struct PathMtuCache {
    /// In insertion order; the oldest is evicted first.
    paths: Vec<Path>,
}

impl PathMtuCache {
    /// Preallocates all memory.
    pub fn new() -> Self {
        Self {
            paths: Vec::with_capacity(PATH_MTUS_MAX),
        }
    }

    /// Records the MTU from an ICMP error; returns the resulting path MTU.
    pub fn on_too_big(&mut self, now: Instant, to: IpAddr, reported: usize) -> usize {
        let min = match to {
            IpAddr::V4(_) => IPV4_MTU_MIN,
            IpAddr::V6(_) => IPV6_MTU_MIN,
        };
        let mtu = reported.max(min);
        let until = now + LIFETIME;
        self.paths.retain(|path| now < path.until);
        let mut paths = self.paths.iter_mut();
        if let Some(path) = paths.find(|path| path.to == to) {
            // Only decrease: a forged message must not undo a genuine one.
            path.mtu = path.mtu.min(mtu);
            path.until = until;
            return path.mtu;
        }
        if self.paths.len() == PATH_MTUS_MAX {
            self.paths.remove(0);
        }
        self.paths.push(Path { to, mtu, until });
        mtu
    }

    pub fn get(&self, now: Instant, to: IpAddr) -> Option<usize> {
        let path = self.paths.iter().find(|path| path.to == to)?;
        (now < path.until).then_some(path.mtu)
    }

    pub fn usage(&self) -> Usage {
        usage!(PATH_MTUS_MAX, used: self.paths.len()).ring()
    }
}

impl Default for PathMtuCache {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_mtu_only_decreases_and_expires() {
        let mut paths = PathMtuCache::default();
        let (now, to) = (Instant::ZERO, "192.0.2.1".parse().unwrap());
        assert_eq!(paths.on_too_big(now, to, 1400), 1400);
        assert_eq!(paths.on_too_big(now, to, 1450), 1400);
        assert_eq!(paths.on_too_big(now, to, 0), IPV4_MTU_MIN);
        assert_eq!(paths.get(now, to), Some(IPV4_MTU_MIN));
        assert_eq!(paths.get(now + LIFETIME, to), None);
        assert_eq!(paths.on_too_big(now + LIFETIME, to, 1400), 1400);
        for host in 0..200 {
            paths.on_too_big(now, [192, 0, 3, host].into(), 1000);
        }
        assert_eq!(paths.get(now, [192, 0, 3, 199].into()), Some(1000));
        assert_eq!(paths.get(now, to), None);
    }
}
