//! Flow counts per owner, for fair eviction from a full table.
//!
//! A flow is charged to its initiator: a remote address or a local tenant. The remote address with the most flows is
//! evicted from first. Outbound flows are protected, because remote hosts cannot create more of them.
//!
//! Limits: one owner per flow. Every call takes constant time.
//! Invariant: the rank of a remote address equals its number of flows, and each owner's flows are ordered by last
//! packet.

use crate::chains::{Buckets, NONE};
use crate::tuple::SeededHash;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::limits::TENANTS_MAX;
use rayos_base::tenant::Tenant;
use rayos_socket::address::network_of;
use rayos_socket::lists::{Links, List};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlowOwner {
    Tenant(Tenant),
    Remote(IpAddr),
}

pub(crate) struct Shares {
    /// First the tenants, then remote addresses.
    owners: Vec<Slot>,
    buckets: Buckets,
    seed: SeededHash,
    /// `ranks[n]` holds the remote addresses with n flows in LRU order; `ranks[0]` holds the free slots.
    ranks: Vec<List>,
    order: Links,
    /// No rank above this one is in use.
    highest: usize,
    /// The owner slot of each flow.
    owner_of: Vec<u16>,
    /// Links for each owner's queue of flows.
    flows: Links,
}

#[derive(Clone, Copy)]
struct Slot {
    address: IpAddr,
    flows: List,
}

impl Shares {
    pub(crate) fn new(flows: usize, seed: SeededHash) -> Self {
        let slots = TENANTS_MAX + flows;
        let empty = Slot {
            address: IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            flows: List::EMPTY,
        };
        let mut shares = Self {
            owners: alloc::vec![empty; slots],
            buckets: Buckets::new(slots),
            seed,
            ranks: alloc::vec![List::EMPTY; flows + 1],
            order: Links::new(slots),
            highest: 0,
            owner_of: alloc::vec![NONE; flows],
            flows: Links::new(flows),
        };
        for slot in TENANTS_MAX..slots {
            shares.order.append(&mut shares.ranks[0], slot as u16);
        }
        shares
    }

    /// Charges a new flow to `owner`.
    pub(crate) fn add(&mut self, flow: u16, owner: FlowOwner) {
        let slot = match owner {
            FlowOwner::Tenant(tenant) => tenant.index() as u16,
            FlowOwner::Remote(address) => self.slot_for(network_of(address)),
        };
        self.owner_of[usize::from(flow)] = slot;
        self.rank(slot, |links, flows| links.append(flows, flow));
    }

    /// Marks a flow as recently used.
    pub(crate) fn touch(&mut self, flow: u16) {
        let slot = self.owner_of[usize::from(flow)];
        self.rank(slot, |links, flows| links.move_to_back(flows, flow));
    }

    pub(crate) fn remove(&mut self, flow: u16) {
        let slot = self.owner_of[usize::from(flow)];
        self.rank(slot, |links, flows| links.remove(flows, flow));
        let Slot { address, flows } = self.owners[usize::from(slot)];
        if flows.count() == 0 && is_remote(slot) {
            self.buckets.remove(self.seed.address(address), slot);
        }
    }

    /// The least recently used flow of the remote address with the most flows.
    pub(crate) fn heaviest(&self) -> Option<u16> {
        let heaviest = self.ranks[self.highest].first()?;
        self.owners[usize::from(heaviest)].flows.first()
    }

    /// The least recently used flow that a tenant started, and its number of flows.
    pub(crate) fn of_tenant(&self, tenant: Tenant) -> (Option<u16>, usize) {
        let flows = self.owners[tenant.index()].flows;
        (flows.first(), flows.count())
    }

    /// Remote addresses and their flow counts, in descending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (IpAddr, usize)> {
        let ranks = (1..=self.highest).rev();
        ranks.flat_map(move |rank| {
            let slots = self.order.iter(&self.ranks[rank]);
            slots.map(move |slot| (self.owners[usize::from(slot)].address, rank))
        })
    }

    /// Modifies an owner's flows and moves the owner to the back of its new rank.
    fn rank(&mut self, slot: u16, change: impl FnOnce(&mut Links, &mut List)) {
        let flows = &mut self.owners[usize::from(slot)].flows;
        let before = flows.count();
        change(&mut self.flows, flows);
        let after = flows.count();
        if !is_remote(slot) {
            return;
        }
        if before == after {
            self.order.move_to_back(&mut self.ranks[after], slot);
            return;
        }
        self.order.remove(&mut self.ranks[before], slot);
        self.order.append(&mut self.ranks[after], slot);
        self.highest = self.highest.max(after);
        if self.ranks[self.highest].count() == 0 {
            // The last owner in the top rank moved down by one.
            self.highest = after;
        }
    }

    /// The slot of a remote address; a new address gets a free one.
    fn slot_for(&mut self, address: IpAddr) -> u16 {
        let hash = self.seed.address(address);
        let is_match = |slot: usize| self.owners[slot].address == address;
        if let Some(slot) = self.buckets.find(hash, is_match) {
            return slot;
        }
        let slot = invariant!(some self.ranks[0].first(), "every flow can have its own owner");
        self.owners[usize::from(slot)].address = address;
        self.buckets.insert(hash, slot);
        slot
    }
}

const fn is_remote(slot: u16) -> bool {
    slot as usize >= TENANTS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::vec::Vec;

    const FLOWS: u16 = 60;

    fn owner(number: u64) -> FlowOwner {
        match number {
            0 => FlowOwner::Tenant(Tenant::KERNEL),
            1 => FlowOwner::Tenant(Tenant::new(3).unwrap()),
            _ => FlowOwner::Remote(core::net::Ipv4Addr::from_bits(number as u32).into()),
        }
    }

    #[test]
    fn eviction_order_agrees_with_a_reference_model() {
        let mut shares = Shares::new(usize::from(FLOWS), SeededHash::new(1));
        // Flows and their owners in LRU order.
        let mut list: Vec<(u16, u64)> = Vec::new();
        let mut prng = Prng::new(2);
        for _ in 0..100_000 {
            let flow = prng.below(u64::from(FLOWS)) as u16;
            match list.iter().position(|(own, _)| *own == flow) {
                Some(index) => {
                    let entry = list.remove(index);
                    match prng.one_in(2) {
                        true => shares.remove(flow),
                        false => {
                            shares.touch(flow);
                            list.push(entry);
                        }
                    }
                }
                None => {
                    // Skew the choice towards a few owners.
                    let limit = 1 + prng.below(12);
                    let number = prng.below(limit);
                    shares.add(flow, owner(number));
                    list.push((flow, number));
                }
            }
            let count = |number| list.iter().filter(|(_, own)| *own == number).count();
            let max = (2..12).map(count).max().unwrap();
            let heaviest = shares.heaviest();
            let number = list.iter().find(|(own, _)| Some(*own) == heaviest);
            let number = number.map(|(_, number)| *number);
            assert_eq!(number.map(count).unwrap_or_default(), max);
            let oldest = |number| list.iter().find(|(_, own)| *own == number);
            assert_eq!(heaviest, number.and_then(oldest).map(|(flow, _)| *flow));
            let (oldest, count) = (oldest(1).map(|(flow, _)| *flow), count(1));
            assert_eq!(shares.of_tenant(Tenant::new(3).unwrap()), (oldest, count));
            assert!(
                shares
                    .iter()
                    .is_sorted_by_key(|(_, count)| usize::MAX - count)
            );
        }
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let mut shares = Shares::new(4, SeededHash::new(1));
        let remote = |address: &str| FlowOwner::Remote(address.parse().unwrap());
        shares.add(0, remote("10.0.0.1"));
        shares.add(1, remote("fd00::1"));
        shares.add(2, remote("fd00::ffff:2"));
        shares.add(3, remote("fd00:0:0:1::2"));
        assert_eq!(shares.heaviest(), Some(1));
        let network = "fd00::".parse().unwrap();
        assert_eq!(shares.iter().next(), Some((network, 2)));
    }
}
