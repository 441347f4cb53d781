//! The flow table: lookup by endpoints, expiry when idle.
//!
//! Insertion always succeeds: a full table evicts the least recently used flow of the remote address with the most
//! flows. TCP connections survive eviction.
//!
//! Limits: the capacity scales with the machine's memory, up to `FLOWS_MAX`; a tenant may have started
//! `FLOWS_TENANT_MAX` at a time.
//! Invariant: each state has a queue of its flows, ordered by last packet, so the head of each queue expires first.

use crate::chains::Buckets;
use crate::flow::{Flow, FlowKey, FlowState, Grant};
use crate::limits::{FLOWS_MAX, FLOWS_TENANT_MAX};
use crate::shares::Shares;
use crate::tuple::SeededHash;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_socket::lists::{Links, List};
use rayos_socket::packet::Direction;

/// Machine memory per flow; gives twice as many flows as TCP has connections.
const MEMORY_PER_FLOW: u64 = 32 << 10;
/// Capacity on the smallest machines.
const FLOWS_MIN: usize = 1_024;

pub struct FlowTable {
    slots: Vec<Option<Flow>>,
    buckets: Buckets,
    seed: SeededHash,
    /// Each slot is in the queue of its flow's state, or in `free`.
    order: Links,
    by_state: [List; FlowState::ALL.len()],
    free: List,
    shares: Shares,
    counts: FlowCounts,
    high_water: usize,
}

counters! {
    /// Flow table counters.
    #[derive(Copy)]
    pub struct FlowCounts: "flows" {
        /// Flows created.
        begun,
        /// Flows removed after their idle timeout.
        expired,
        /// Flows evicted because the table was full.
        pushed_out,
        /// Flows evicted because their tenant reached its quota.
        pushed_out_for_tenant,
        /// Flows removed by a rule, an operator, or a new connection between the same endpoints.
        ended,
    }
}

impl FlowTable {
    pub(crate) fn new(seed: u64, memory_bytes: u64) -> Self {
        let flows = (memory_bytes / MEMORY_PER_FLOW) as usize;
        let flows = flows.clamp(FLOWS_MIN, FLOWS_MAX);
        let seed = SeededHash::new(seed);
        let mut table = Self {
            slots: (0..flows).map(|_| None).collect(),
            buckets: Buckets::new(flows),
            seed,
            order: Links::new(flows),
            by_state: [List::EMPTY; FlowState::ALL.len()],
            free: List::EMPTY,
            shares: Shares::new(flows, seed),
            counts: FlowCounts::default(),
            high_water: 0,
        };
        for slot in 0..flows as u16 {
            table.order.append(&mut table.free, slot);
        }
        table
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
        let flow = self.slots.get_mut(usize::from(slot));
        let Some(flow) = flow.and_then(Option::as_mut) else {
            return;
        };
        let before = flow.state() as usize;
        change(flow);
        let after = flow.state() as usize;
        match before == after {
            true => self.order.move_to_back(&mut self.by_state[after], slot),
            false => {
                self.order.remove(&mut self.by_state[before], slot);
                self.order.append(&mut self.by_state[after], slot);
            }
        }
        self.shares.touch(slot);
    }

    pub(crate) fn set_grant(&mut self, slot: u16, grant: Grant) {
        let flow = self.slots.get_mut(usize::from(slot));
        if let Some(flow) = flow.and_then(Option::as_mut) {
            flow.grant = grant;
        }
    }

    /// Tracks a new flow, evicting another if necessary.
    pub(crate) fn insert(&mut self, now: Instant, flow: Flow) {
        if let Some(old) = self.find_any(&flow.key) {
            // Expired, but not yet removed.
            self.counts.expired += 1;
            self.remove(old);
        }
        self.ensure_slot(now, &flow);
        let slot = invariant!(some self.free.first(), "a slot was just freed");
        self.counts.begun += 1;
        self.order.remove(&mut self.free, slot);
        self.order
            .append(&mut self.by_state[flow.state() as usize], slot);
        self.buckets.insert(self.hash(&flow.key), slot);
        self.shares.add(slot, flow.owner());
        self.slots[usize::from(slot)] = Some(flow);
        self.high_water = self.high_water.max(self.used());
    }

    fn ensure_slot(&mut self, now: Instant, flow: &Flow) {
        let tenant = flow.key.tenant;
        let has_quota = flow.origin == Direction::Out && tenant != Tenant::KERNEL;
        let (oldest, count) = self.shares.of_tenant(tenant);
        if let Some(oldest) = oldest.filter(|_| has_quota && count >= FLOWS_TENANT_MAX) {
            self.counts.pushed_out_for_tenant += 1;
            self.remove(oldest);
        }
        if self.free.count() == 0 {
            self.expire(now);
        }
        if self.free.count() == 0 {
            let of_tenant = || {
                let shares = Tenant::all().map(|tenant| self.shares.of_tenant(tenant));
                shares.max_by_key(|(_, count)| *count)?.0
            };
            // If all flows are outbound, evict from the tenant with the most.
            if let Some(slot) = self.shares.heaviest().or_else(of_tenant) {
                self.counts.pushed_out += 1;
                self.remove(slot);
            }
        }
    }

    /// Removes a flow before it expires.
    pub fn end(&mut self, slot: u16) {
        self.counts.ended += 1;
        self.remove(slot);
    }

    fn remove(&mut self, slot: u16) {
        let flow = self.slots.get_mut(usize::from(slot));
        let Some(flow) = flow.and_then(Option::take) else {
            return;
        };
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

    /// Remote addresses and the number of flows that each started, in descending order.
    pub fn remotes(&self) -> impl Iterator<Item = (IpAddr, usize)> {
        self.shares.iter()
    }

    pub fn count_in_state(&self, state: FlowState) -> usize {
        self.by_state[state as usize].count()
    }

    pub fn used(&self) -> usize {
        self.capacity() - self.free.count()
    }

    pub const fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub const fn counts(&self) -> FlowCounts {
        self.counts
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(
            &Usage::of("FLOWS_MAX", self.capacity())
                .used(self.used() as u64)
                .high_water(self.high_water as u64)
                .refused(self.counts.pushed_out)
                .ring(),
        );
        let tenants = Tenant::all().filter(|tenant| *tenant != Tenant::KERNEL);
        let shares = tenants.map(|tenant| self.shares.of_tenant(tenant).1);
        visit(
            &usage!(
                FLOWS_TENANT_MAX, used: shares.max().unwrap_or(0),
                refused: self.counts.pushed_out_for_tenant
            )
            .ring(),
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
        let hash = self.seed.address(key.remote.address);
        hash.address(key.local.address).word(rest)
    }
}
