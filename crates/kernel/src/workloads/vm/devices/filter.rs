//! The packet rules of one machine, checked on the core that runs it.
//!
//! Invariant: a frequently hit rule moves ahead only of rules with the same verdict, so reordering never changes a
//! decision.

use super::packet::{ETHERNET_BYTES, ip_header};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::tenant::Tenant;
use rayos_firewall::{Rule, Tuple, Verdict};
use rayos_socket::packet::Direction;
use rayos_socket::packet::protocol::{TCP, UDP};

/// The rules are re-sorted after this many packets.
const SORT_EVERY: u64 = 256;
const ARP: [u8; 2] = [8, 6];

#[derive(Clone, Copy, Default)]
pub struct FilterLoad {
    pub packets: u64,
    pub denied: u64,
    pub comparisons: u64,
}

#[derive(Default)]
pub struct GuestFilter {
    /// Rules and their recent hit counts.
    rules: Vec<(Rule, u32)>,
    pub load: FilterLoad,
}

impl GuestFilter {
    pub fn set(&mut self, rules: &[Rule]) {
        self.rules = rules.iter().map(|rule| (*rule, 0)).collect();
    }

    /// The first matching rule decides. Frames that cannot be inspected, such as VLAN frames, are denied.
    pub fn allows(&mut self, frame: &[u8], direction: Direction) -> bool {
        if self.rules.is_empty() || frame.get(12..ETHERNET_BYTES) == Some(&ARP) {
            return true;
        }
        let is_allowed = tuple(frame, direction).is_some_and(|tuple| {
            let found = self.rules.iter().position(|(rule, _)| rule.matches(&tuple));
            self.load.comparisons += found.map_or(self.rules.len(), |index| index + 1) as u64;
            found.is_none_or(|index| {
                self.rules[index].1 += 1;
                self.rules[index].0.verdict == Verdict::Allow
            })
        });
        self.load.packets += 1;
        self.load.denied += u64::from(!is_allowed);
        if self.load.packets.is_multiple_of(SORT_EVERY) {
            for run in self
                .rules
                .chunk_by_mut(|one, other| one.0.verdict == other.0.verdict)
            {
                run.sort_unstable_by_key(|(_, hits)| Reverse(*hits));
                run.iter_mut().for_each(|(_, hits)| *hits /= 2);
            }
        }
        is_allowed
    }
}

fn tuple(frame: &[u8], direction: Direction) -> Option<Tuple> {
    let ip = ip_header(frame)?;
    let has_ports = matches!(ip.protocol, TCP | UDP) && ip.fragment.is_none_or(|it| it.offset == 0);
    let payload = frame[ETHERNET_BYTES..].get(ip.payload_start..ip.end)?;
    let ports = if has_ports {
        u32::from_be_bytes(*payload.first_chunk()?)
    } else {
        0
    };
    Some(Tuple {
        direction,
        interface: 0,
        tenant: Tenant::KERNEL,
        source: ip.source,
        destination: ip.destination,
        protocol: ip.protocol,
        source_port: (ports >> 16) as u16,
        destination_port: ports as u16,
    })
}
