//! The flow table, which finds flows by endpoints and expires idle flows.
//!
//! Each flow has one owner, which is the remote address or local tenant that started it.
//!
//! Insertion always succeeds. A full table picks the remote address that owns the most flows, and evicts its least
//! recently used flow. Outbound flows are evicted last, because remote hosts cannot create more of them. TCP
//! connections survive eviction.
//!
//! All hash table operations except walking a bucket take constant time, as does the accounting of owners.
//!
//! Limits: [`FlowLimits`].
//!
//! Invariants: each state and each owner has a queue of flows, ordered by the time of their last packet. The head of a
//! state's queue therefore expires first. A remote address's rank equals its number of flows.

use crate::conntrack::{Flow, FlowGrant, FlowKey, FlowState};
use crate::limits::FLOWS_MAX;
use crate::tuple::SeededHash;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::limits::TENANTS_MAX;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_socket::address::network_of;
use rayos_socket::lists::{LinkTable, List};
use rayos_socket::packet::Direction;

#[derive(Clone, Copy, Debug)]
pub struct FlowLimits {
    pub total: usize,
    /// The flows that one tenant may start. It gets at most half of the table.
    pub per_tenant: usize,
}

impl FlowLimits {
    /// The limits of the smallest machines.
    pub const MIN: Self = Self {
        total: 1024,
        per_tenant: 128,
    };
}

/// The null slot index.
pub(crate) const NONE: u16 = u16::MAX;

pub struct FlowTable {
    /// Grows when `free` is empty, so memory is only touched on demand.
    slots: Vec<Option<Flow>>,
    capacity: usize,
    tenant_quota: usize,
    buckets: Buckets,
    seed: SeededHash,
    /// Each slot is in the queue of its flow's state, or in `free`.
    order: LinkTable,
    by_state: [List; FlowState::ALL.len()],
    free: List,
    shares: FlowsByOwner,
    counts: FlowCounts,
    high_water: usize,
}

counters! {
    /// Flow table counters.
    #[derive(Copy)]
    pub struct FlowCounts: "flows" {
        /// The number of flows created.
        created,
        /// The number of flows removed after their idle timeout.
        expired,
        /// The number of flows evicted because the table was full.
        evicted,
        /// The number of flows evicted because their tenant reached its quota.
        evicted_for_tenant,
        /// The number of flows removed by a rule, an operator, or a new connection with the same endpoints.
        ended,
    }
}

impl FlowTable {
    pub(crate) fn new(seed: u64, limits: FlowLimits) -> Self {
        let flows = limits.total.clamp(FlowLimits::MIN.total, FLOWS_MAX);
        let seed = SeededHash::new(seed);
        Self {
            slots: Vec::with_capacity(flows),
            capacity: flows,
            tenant_quota: limits.per_tenant.min(flows / 2),
            buckets: Buckets::new(flows),
            seed,
            order: LinkTable::new(flows),
            by_state: [List::EMPTY; FlowState::ALL.len()],
            free: List::EMPTY,
            shares: FlowsByOwner::new(flows, seed),
            counts: FlowCounts::default(),
            high_water: 0,
        }
    }

    /// The slot of a flow that is tracked and has not expired.
    pub fn find(&self, now: Instant, key: &FlowKey) -> Option<u16> {
        let slot = self.find_any(key)?;
        self.get(slot)
            .is_some_and(|flow| now < flow.expires_at())
            .then_some(slot)
    }

    pub(crate) fn get(&self, slot: u16) -> Option<&Flow> {
        self.slots.get(usize::from(slot))?.as_ref()
    }

    /// Modifies a flow and marks it as recently used.
    pub(crate) fn update(&mut self, slot: u16, change: impl FnOnce(&mut Flow)) {
        let flow = invariant!(some self.slots[usize::from(slot)].as_mut(), "the slot is in use");
        let before = flow.state() as usize;
        change(flow);
        let after = flow.state() as usize;
        if before == after {
            self.order.move_to_back(&mut self.by_state[after], slot);
        } else {
            self.order.remove(&mut self.by_state[before], slot);
            self.order.append(&mut self.by_state[after], slot);
        }
        self.shares.touch(slot);
    }

    pub(crate) fn set_grant(&mut self, slot: u16, grant: FlowGrant) {
        let flow = self.slots.get_mut(usize::from(slot));
        if let Some(flow) = flow.and_then(Option::as_mut) {
            flow.grant = grant;
        }
    }

    /// Tracks a new flow, evicting another if necessary.
    pub(crate) fn insert(&mut self, now: Instant, flow: Flow) {
        if let Some(old) = self.find_any(&flow.key) {
            // The existing flow has expired, but has not been removed yet.
            self.counts.expired += 1;
            self.remove(old);
        }
        self.ensure_slot(now, &flow);
        let slot = invariant!(some self.free.first(), "a slot was just freed");
        self.counts.created += 1;
        self.order.remove(&mut self.free, slot);
        self.order
            .append(&mut self.by_state[flow.state() as usize], slot);
        self.buckets.insert(self.hash(&flow.key), slot);
        self.shares.add(slot, flow.owner());
        self.slots[usize::from(slot)] = Some(flow);
        self.high_water = self.high_water.max(self.flow_count());
    }

    fn ensure_slot(&mut self, now: Instant, flow: &Flow) {
        let tenant = flow.key.tenant;
        let has_quota = flow.origin == Direction::Out && tenant != Tenant::KERNEL;
        let (oldest, count) = self.shares.of_tenant(tenant);
        if let Some(oldest) = oldest.filter(|_| has_quota && count >= self.tenant_quota) {
            self.counts.evicted_for_tenant += 1;
            self.remove(oldest);
        }
        if self.free.count() == 0 && self.slots.len() < self.capacity {
            self.order.append(&mut self.free, self.slots.len() as u16);
            self.slots.push(None);
        }
        if self.free.count() == 0 {
            self.expire(now);
        }
        if self.free.count() == 0 {
            let of_tenant = || {
                let shares = Tenant::all().map(|tenant| self.shares.of_tenant(tenant));
                shares.max_by_key(|(_, count)| *count)?.0
            };
            // If all flows are outbound, evict from the tenant that has the most flows.
            if let Some(slot) = self.shares.eviction_candidate().or_else(of_tenant) {
                self.counts.evicted += 1;
                self.remove(slot);
            }
        }
    }

    /// Removes a flow before it expires.
    pub(crate) fn end(&mut self, slot: u16) {
        self.counts.ended += 1;
        self.remove(slot);
    }

    fn remove(&mut self, slot: u16) {
        let flow = invariant!(some self.slots[usize::from(slot)].take(), "the slot is in use");
        self.buckets.remove(self.hash(&flow.key), slot);
        self.shares.remove(slot);
        self.order
            .remove(&mut self.by_state[flow.state() as usize], slot);
        self.order.append(&mut self.free, slot);
    }

    /// Removes expired flows.
    pub(crate) fn expire(&mut self, now: Instant) {
        for state in FlowState::ALL {
            while let Some(slot) = self.by_state[state as usize].first()
                && self.get(slot).is_some_and(|flow| flow.expires_at() <= now)
            {
                self.counts.expired += 1;
                self.remove(slot);
            }
        }
    }

    /// When the next flow expires.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let heads = self
            .by_state
            .iter()
            .filter_map(|state| self.get(state.first()?));
        heads.map(Flow::expires_at).min()
    }

    /// All flows, least recently used first.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &Flow)> {
        let mut heads = self.by_state.map(|state| state.first());
        core::iter::from_fn(move || {
            let flows = heads.iter_mut();
            let flows = flows.filter_map(|head| Some((self.get((*head)?)?, head)));
            let (flow, head) = flows.min_by_key(|(flow, _)| flow.last_at)?;
            let slot = (*head)?;
            *head = self.order.next(slot);
            Some((slot, flow))
        })
    }

    /// Returns each remote address with the number of flows that it started, highest count first.
    pub fn flows_per_remote(&self) -> impl Iterator<Item = (IpAddr, usize)> {
        self.shares.iter()
    }

    pub fn count_in_state(&self, state: FlowState) -> usize {
        self.by_state[state as usize].count()
    }

    pub fn flow_count(&self) -> usize {
        self.slots.len() - self.free.count()
    }

    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    /// All slots that may be in use.
    pub(crate) const fn indexes(&self) -> core::ops::Range<u16> {
        0..self.slots.len() as u16
    }

    pub const fn counts(&self) -> FlowCounts {
        self.counts
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(
            &Usage::of("FLOWS_MAX", self.capacity())
                .used(self.flow_count() as u64)
                .high_water(self.high_water as u64)
                .refused(self.counts.evicted)
                .evicting(),
        );
        let tenants = Tenant::all().filter(|tenant| *tenant != Tenant::KERNEL);
        let shares = tenants.map(|tenant| self.shares.of_tenant(tenant).1);
        visit(
            &Usage::of("FLOWS_TENANT_MAX", self.tenant_quota)
                .used(shares.max().unwrap_or(0) as u64)
                .refused(self.counts.evicted_for_tenant)
                .evicting(),
        );
    }

    fn find_any(&self, key: &FlowKey) -> Option<u16> {
        let is_match = |slot: usize| {
            self.slots[slot]
                .as_ref()
                .is_some_and(|flow| flow.key == *key)
        };
        self.buckets.find(self.hash(key), is_match)
    }

    fn hash(&self, key: &FlowKey) -> SeededHash {
        let rest = u64::from(key.local.port) << 16
            | u64::from(key.remote.port)
            | u64::from(key.protocol) << 32
            | (key.tenant.index() as u64) << 40
            | (key.interface as u64) << 48;
        let hash = self.seed.mix_address(key.remote.address);
        hash.mix_address(key.local.address).mix(rest)
    }
}

/// A chained hash table. It stores the first slot of each bucket and the successor of each slot.
pub(crate) struct Buckets {
    first: Vec<u16>,
    next: Vec<u16>,
}

impl Buckets {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            first: alloc::vec![NONE; slots],
            next: alloc::vec![NONE; slots],
        }
    }

    /// The first slot in the bucket of `hash` that satisfies `is_match`.
    pub(crate) fn find(&self, hash: SeededHash, is_match: impl Fn(usize) -> bool) -> Option<u16> {
        let mut slot = self.first[hash.bucket(self.first.len())];
        while slot != NONE && !is_match(usize::from(slot)) {
            slot = self.next[usize::from(slot)];
        }
        (slot != NONE).then_some(slot)
    }

    pub(crate) fn insert(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        self.next[usize::from(slot)] = core::mem::replace(&mut self.first[bucket], slot);
    }

    pub(crate) fn remove(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        let next = self.next[usize::from(slot)];
        if self.first[bucket] == slot {
            self.first[bucket] = next;
            return;
        }
        let mut current = self.first[bucket];
        while current != NONE && self.next[usize::from(current)] != slot {
            current = self.next[usize::from(current)];
        }
        invariant!(current != NONE, "a slot is not in the bucket of its hash");
        self.next[usize::from(current)] = next;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlowOwner {
    Tenant(Tenant),
    Remote(IpAddr),
}

pub(crate) struct FlowsByOwner {
    /// The slots of all owners. The tenants come first, followed by the remote addresses.
    owners: Vec<Slot>,
    buckets: Buckets,
    seed: SeededHash,
    /// The remote addresses, grouped by flow count. `ranks[n]` lists the addresses with n flows, least recently used
    /// first. `ranks[0]` lists the free slots.
    ranks: Vec<List>,
    order: LinkTable,
    /// No rank above this one is in use.
    highest: usize,
    /// The owner slot of each flow.
    owner_of: Vec<u16>,
    /// Links for each owner's queue of flows.
    flows: LinkTable,
}

#[derive(Clone, Copy)]
struct Slot {
    address: IpAddr,
    flows: List,
}

const EMPTY_SLOT: Slot = Slot {
    address: IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    flows: List::EMPTY,
};

impl FlowsByOwner {
    pub(crate) fn new(flows: usize, seed: SeededHash) -> Self {
        let slots = TENANTS_MAX + flows;
        let mut owners = Vec::with_capacity(slots);
        owners.resize(TENANTS_MAX, EMPTY_SLOT);
        Self {
            owners,
            buckets: Buckets::new(slots),
            seed,
            ranks: alloc::vec![List::EMPTY; flows + 1],
            order: LinkTable::new(slots),
            highest: 0,
            owner_of: alloc::vec![NONE; flows],
            flows: LinkTable::new(flows),
        }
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
            self.buckets.remove(self.seed.mix_address(address), slot);
        }
    }

    /// Finds the remote address with the most flows, and returns its least recently used flow.
    pub(crate) fn eviction_candidate(&self) -> Option<u16> {
        let heaviest = self.ranks[self.highest].first()?;
        self.owners[usize::from(heaviest)].flows.first()
    }

    /// Returns the least recently used flow that a tenant started, and the tenant's number of flows.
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
    fn rank(&mut self, slot: u16, change: impl FnOnce(&mut LinkTable, &mut List)) {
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

    /// Returns the slot of a remote address, allocating a slot if the address is new.
    fn slot_for(&mut self, address: IpAddr) -> u16 {
        let hash = self.seed.mix_address(address);
        let is_match = |slot: usize| self.owners[slot].address == address;
        if let Some(slot) = self.buckets.find(hash, is_match) {
            return slot;
        }
        let slot = self.ranks[0].first().unwrap_or_else(|| {
            let slot = self.owners.len() as u16;
            self.owners.push(EMPTY_SLOT);
            self.order.append(&mut self.ranks[0], slot);
            slot
        });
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

    #[test]
    fn removal_leaves_the_rest_of_a_bucket_intact() {
        let mut buckets = Buckets::new(8);
        // Use a single hash, so that all entries land in the same bucket.
        let hash = SeededHash::new(3);
        for slot in 0..8 {
            buckets.insert(hash, slot);
        }
        for removed in [3, 0, 7, 4] {
            buckets.remove(hash, removed);
            assert_eq!(
                buckets.find(hash, |slot| slot == usize::from(removed)),
                None
            );
        }
        for slot in [1, 2, 5, 6] {
            let found = buckets.find(hash, |other| other == usize::from(slot));
            assert_eq!(found, Some(slot));
        }
    }

    fn owner(number: u64) -> FlowOwner {
        match number {
            0 => FlowOwner::Tenant(Tenant::KERNEL),
            1 => FlowOwner::Tenant(Tenant::new(3).unwrap()),
            _ => FlowOwner::Remote(core::net::Ipv4Addr::from_bits(number as u32).into()),
        }
    }

    #[test]
    fn eviction_order_agrees_with_a_reference_model() {
        let mut shares = FlowsByOwner::new(usize::from(FLOWS), SeededHash::new(1));
        // Flows and their owners in LRU order.
        let mut list: Vec<(u16, u64)> = Vec::new();
        let mut prng = Prng::new(2);

        for _ in 0..100_000 {
            let flow = prng.below(u64::from(FLOWS)) as u16;
            match list.iter().position(|(own, _)| *own == flow) {
                Some(index) => {
                    let entry = list.remove(index);
                    if prng.one_in(2) {
                        shares.remove(flow)
                    } else {
                        shares.touch(flow);
                        list.push(entry);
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
            let heaviest = shares.eviction_candidate();
            let number = list.iter().find(|(own, _)| Some(*own) == heaviest);
            let number = number.map(|(_, number)| *number);
            assert_eq!(number.map(count).unwrap_or_default(), max);
            let oldest = |number| list.iter().find(|(_, own)| *own == number);
            assert_eq!(heaviest, number.and_then(oldest).map(|(flow, _)| *flow));

            let oldest = oldest(1).map(|(flow, _)| *flow);
            let count = count(1);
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
        let mut shares = FlowsByOwner::new(4, SeededHash::new(1));
        let remote = |address: &str| FlowOwner::Remote(address.parse().unwrap());
        shares.add(0, remote("10.0.0.1"));
        shares.add(1, remote("fd00::1"));
        shares.add(2, remote("fd00::ffff:2"));
        shares.add(3, remote("fd00:0:0:1::2"));
        assert_eq!(shares.eviction_candidate(), Some(1));
        let network = "fd00::".parse().unwrap();
        assert_eq!(shares.iter().next(), Some((network, 2)));
    }
}
