//! The MAC addresses that a switch has learned on its uplinks.
//!
//! Limits: `PORT_ADDRESSES_MAX` per uplink. Nothing is evicted, so MAC flooding cannot displace known addresses.

use super::PORT_ADDRESSES_MAX;
use super::headers::Mac;
use super::port::PortPeer;
use super::switch::{UPLINKS, uplink_of};
use alloc::collections::BTreeMap;
use rayos_base::time::Instant;

#[derive(Default)]
pub struct MacTable {
    /// By VLAN and address: where and when it was last seen.
    pub entries: BTreeMap<(u16, Mac), (PortPeer, Instant)>,
    pub counts: [usize; UPLINKS],
    pub refused: u64,
}

impl MacTable {
    /// Returns whether the address has moved.
    pub fn learn(&mut self, now: Instant, key: (u16, Mac), at: PortPeer) -> bool {
        let has_moved = match self.entries.get_mut(&key) {
            Some((known, seen)) if *known == at => {
                *seen = now;
                return false;
            }
            Some((known, _)) => {
                self.counts[uplink_of(known.index())] -= 1;
                self.entries.remove(&key);
                true
            }
            None => false,
        };
        let count = &mut self.counts[uplink_of(at.index())];
        if *count < PORT_ADDRESSES_MAX {
            *count += 1;
            self.entries.insert(key, (at, now));
        } else {
            self.refused += 1;
        }
        has_moved
    }

    pub fn remove_if(&mut self, is_stale: impl Fn(PortPeer, Instant) -> bool) {
        self.entries.retain(|_, (at, seen)| {
            let is_stale = is_stale(*at, *seen);
            self.counts[uplink_of(at.index())] -= usize::from(is_stale);
            !is_stale
        });
    }
}
