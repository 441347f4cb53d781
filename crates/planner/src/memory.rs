//! The memory that Linux containers use, which decides where they can move.
//!
//! Most Linux containers reserve a few MiB and borrow hundreds. A node that runs out of memory kills its largest
//! borrower, so a container that moves by its reservation alone can kill another one. The containers of a sandbox move
//! together. Terms:
//!
//! - A replica's *need* is its share of its sandbox's memory, without the caches that Linux can drop.
//! - A node's *room* is the memory that all its Linux replicas could use together.
//! - A service is *short* while it has fewer replicas than it wants.
//!
//! The nodes measure needs and room, and report them. The plan keeps each service's need for the time in which no
//! replica runs. A version that has not run has no need, and is placed by its reservation.

use super::colocation::ColocationGroup;
use super::placement::PlacementRequest;
use super::state::{LinuxMemory, NodeNumber, Plan, Replica, ReplicaId, ScheduleState};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

/// Needs are rounded up to this step, so that noise does not change the report.
const NEED_STEP_BYTES: u64 = 4 << 20;
/// A smaller change of a node's room is not reported.
const ROOM_STEP_BYTES: u64 = 8 << 20;
/// How long a need stays at its peak. A program that has just started takes a while to grow to its former size.
const PEAK_DURATION: Duration = Duration::from_secs(120);
/// While no replica moves, a smaller change of a need is not worth a new plan.
const RECORD_STEP_BYTES: u64 = 32 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemoryReport {
    pub room_bytes: u64,
    pub needs: SortedMap<ReplicaId, u64>,
}

/// What the plan remembers of the need of a service's replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemoryRecord {
    revision: u32,
    bytes: u64,
    /// While the service is short, the node on which it has lost a replica.
    last_node: Option<NodeNumber>,
}

/// Turns a node's measurements into a report that seldom changes.
#[derive(Default)]
pub struct MemoryMeter {
    room_bytes: u64,
    peaks: SortedMap<ReplicaId, Peak>,
}

struct Peak {
    bytes: u64,
    expiry: Instant,
}

impl MemoryMeter {
    /// `measured` has the current needs of the replicas that run, and `available_bytes` is what they could take beyond.
    pub fn update(
        &mut self,
        now: Instant,
        node: NodeNumber,
        state: &ScheduleState,
        measured: &SortedMap<ReplicaId, u64>,
        available_bytes: u64,
    ) {
        let mut before = core::mem::take(&mut self.peaks);
        let expiry = now + PEAK_DURATION;
        let has_run = |it: &&Replica| measured.contains_key(&it.id) || before.contains_key(&it.id);
        let replicas = Vec::from_iter(state.plan.replicas_on(node).filter(has_run));

        for (replica, share_bytes) in share_sandboxes(&state.plan, replicas, measured) {
            let mut peak = before.remove(&replica.id).unwrap_or_else(|| Peak {
                bytes: state.replica_need(replica).unwrap_or(0),
                expiry,
            });

            // The last replica to leave a sandbox would count the memory of those that have left before it.
            let bytes = share_bytes.next_multiple_of(NEED_STEP_BYTES);
            if !replica.is_leaving() && (bytes >= peak.bytes || now >= peak.expiry) {
                peak = Peak { bytes, expiry };
            }
            self.peaks.insert(replica.id, peak);
        }

        let used_bytes: u64 = self.peaks.keys().filter_map(|id| measured.get(id)).sum();
        let room_bytes = available_bytes + used_bytes;
        if room_bytes.abs_diff(self.room_bytes) >= ROOM_STEP_BYTES {
            self.room_bytes = room_bytes;
        }
    }

    pub fn report(&self) -> MemoryReport {
        let needs = self.peaks.iter().map(|(id, peak)| (*id, peak.bytes));
        MemoryReport {
            room_bytes: self.room_bytes,
            needs: needs.collect(),
        }
    }
}

/// Divides each sandbox's memory among its replicas, including those that are between two runs. Each gets its
/// reservation, because it counts with at least that, and an equal part of the rest.
fn share_sandboxes<'a>(
    plan: &'a Plan,
    mut replicas: Vec<&'a Replica>,
    measured: &SortedMap<ReplicaId, u64>,
) -> Vec<(&'a Replica, u64)> {
    let reservation_of = |it: &Replica| it.needs.resources.memory_bytes;
    let mut shares = Vec::new();
    while let Some(first) = replicas.pop() {
        let sandbox = ColocationGroup::with_dormant(plan, &[&first.needs]);
        let mut members = Vec::from_iter(replicas.extract_if(.., |it| sandbox.contains(&it.needs)));
        members.push(first);

        let used_bytes: u64 = members.iter().filter_map(|it| measured.get(&it.id)).sum();
        let reserved_bytes: u64 = members.iter().map(|it| reservation_of(it)).sum();
        let part_bytes = used_bytes.saturating_sub(reserved_bytes) / members.len() as u64;
        for member in members {
            shares.push((member, reservation_of(member) + part_bytes));
        }
    }
    shares
}

impl ScheduleState {
    fn reported_need(&self, replica: &Replica) -> Option<u64> {
        let reports = replica.nodes().filter_map(|node| self.reports.get(&node));
        let needs = reports.filter_map(|it| it.memory.needs.get(&replica.id));
        needs.copied().max()
    }

    fn memory_record(&self, service: &str, revision: u32) -> Option<MemoryRecord> {
        let record = self.plan.rollouts.get(service)?.memory?;
        (record.revision == revision).then_some(record)
    }

    /// The need of a new replica: that of the largest one that runs, or else the recorded one.
    fn service_need(&self, service: &str, revision: u32) -> Option<u64> {
        let replicas = self.plan.replicas_of(service);
        let alike = replicas.filter(|it| it.revision == revision);
        let reported = alike.filter_map(|it| self.reported_need(it)).max();
        reported.or_else(|| Some(self.memory_record(service, revision)?.bytes))
    }

    pub(crate) fn replica_need(&self, replica: &Replica) -> Option<u64> {
        if !replica.needs.features().has_elastic_memory {
            return None;
        }
        let reported = self.reported_need(replica);
        reported.or_else(|| self.service_need(&replica.service, replica.revision))
    }

    /// The memory that a replica takes on its node, or will take once it has arrived.
    pub(crate) fn expected_bytes(&self, replica: &Replica) -> u64 {
        let need_bytes = self.replica_need(replica).unwrap_or(0);
        need_bytes.max(replica.needs.resources.memory_bytes)
    }

    pub fn is_short(&self, service: &str) -> bool {
        let staying = self.plan.staying_replicas(service);
        let running = staying.filter(|it| !self.is_completed(it));
        running.count() < self.wanted_running(service)
    }

    /// If a service cannot start or move a replica because no node has enough memory available, returns how much its
    /// sandbox needs.
    pub fn memory_shortage(&self, service: &str) -> Option<u64> {
        let target = &self.plan.rollouts.get(service)?.target;
        let wanted = self.desired.services.get(service)?.replicas;
        let replicas = self.plan.replicas_of(service);
        let current = replicas.filter(|it| self.is_current(it));
        if self.plan.is_dormant(service) || current.count() >= wanted {
            return None;
        }
        PlacementRequest::for_template(service, target).memory_shortage(self, &|_| true)
    }

    /// Whether a replica on a drained node must not move yet, because another sandbox is stopping in order to move.
    /// That sandbox holds no room on its next node until it has stopped.
    pub(crate) fn awaits_other_move(&self, replica: &Replica) -> bool {
        let is_moving = |it: &Replica| {
            self.desired.drained.contains(&it.node) && self.replica_need(it).is_some()
        };
        if !is_moving(replica) {
            return false;
        }

        let sandbox = ColocationGroup::with_dormant(&self.plan, &[&replica.needs]);
        let mut leaving = self.plan.replicas.iter().filter(|it| it.is_leaving());
        leaving.any(|it| {
            let is_own = it.service == replica.service || sandbox.contains(&it.needs);
            !is_own && is_moving(it) && self.is_short(&it.service)
        })
    }
}

/// Copies the needs from the reports to the plan, and forgets those of stopped services and replaced versions.
pub(crate) fn record_needs(state: &mut ScheduleState) {
    let names = state.plan.rollouts.keys();
    let records = Vec::from_iter(names.map(|name| next_record(state, name)));
    for (rollout, record) in state.plan.rollouts.values_mut().zip(records) {
        rollout.memory = record;
    }
}

fn next_record(state: &ScheduleState, service: &str) -> Option<MemoryRecord> {
    let target = &state.plan.rollouts.get(service)?.target;
    let revision = target.revision;
    let is_job = state.desired.jobs.contains(service);
    if !target.needs.features().has_elastic_memory || is_job || state.wanted_running(service) == 0 {
        return None;
    }

    let bytes = state.service_need(service, revision)?;
    let mut record = state
        .memory_record(service, revision)
        .unwrap_or(MemoryRecord {
            revision,
            bytes,
            last_node: None,
        });

    let mut replicas = state.plan.replicas_of(service);
    let leaving = replicas.clone().find(|it| it.is_leaving());
    let is_moving = leaving.is_some() || replicas.any(|it| it.migration.is_some());
    let is_typical = (record.bytes / 2..=record.bytes + record.bytes / 4).contains(&bytes);
    if is_moving || (!is_typical && bytes.abs_diff(record.bytes) > RECORD_STEP_BYTES) {
        record.bytes = bytes;
    }

    if !state.is_short(service) {
        record.last_node = None;
    } else if let Some(replica) = leaving {
        record.last_node = Some(replica.node);
    }
    Some(record)
}

/// The sandbox in which a replica is to run.
pub(crate) struct SandboxNeed<'a> {
    state: &'a ScheduleState,
    request: PlacementRequest<'a>,
    /// Its services that are to run and have a need, each with the memory that a new replica would take.
    members: SortedMap<&'a str, u64>,
}

impl<'a> SandboxNeed<'a> {
    pub(crate) fn new(state: &'a ScheduleState, request: PlacementRequest<'a>) -> Self {
        let mut requests = Vec::new();
        if request.needs.features().has_elastic_memory {
            requests.push(request);
            let sandbox = ColocationGroup::with_dormant(&state.plan, &[request.needs]);
            for (name, rollout) in &state.plan.rollouts {
                let is_member = name != request.service && sandbox.contains(&rollout.target.needs);
                if is_member && state.wanted_running(name) > 0 {
                    requests.push(PlacementRequest::for_template(name, &rollout.target));
                }
            }
        }

        let mut members = SortedMap::new();
        for member in requests {
            if let Some(bytes) = state.service_need(member.service, member.revision) {
                let reserved_bytes = member.needs.resources.memory_bytes;
                members.insert(member.service, bytes.max(reserved_bytes));
            }
        }
        Self {
            state,
            request,
            members,
        }
    }

    /// Orders sandboxes for placement: those that are down come first, and then the largest. The services of one
    /// sandbox follow each other, so that no other sandbox takes their room in between.
    pub(crate) fn order(&self) -> (Reverse<(bool, u64)>, Option<&'a str>) {
        let mut services = self.members.keys().copied();
        let first = services.clone().next();
        let is_down = services.any(|it| self.state.is_short(it));
        let bytes = self.members.values().copied().fold(0, u64::saturating_add);
        (Reverse((is_down, bytes)), first)
    }

    /// The memory that the sandbox would add to `node`, if the `ignored` replicas moved.
    pub(crate) fn added_bytes(&self, node: NodeNumber, ignored: &dyn Fn(&Replica) -> bool) -> u64 {
        let mut added_bytes: u64 = 0;
        for (&service, &bytes) in &self.members {
            let mut staying = self.state.plan.staying_replicas(service);
            let is_added = if service == self.request.service {
                !staying.any(|it| it.node == node && ignored(it))
            } else {
                staying.all(|it| it.node != node && ignored(it))
            };
            if is_added {
                added_bytes = added_bytes.saturating_add(bytes);
            }
        }
        added_bytes
    }

    /// Whether a missing replica that fits on no node may start on `node` nevertheless. Its need may be that of a leak,
    /// and must not keep it down for ever. No container may be there that has not already run beside it.
    pub(crate) fn may_overfill(&self, node: NodeNumber) -> bool {
        let state = self.state;
        let service = self.request.service;
        let last_node_of = |service, revision| state.memory_record(service, revision)?.last_node;
        let last_node = last_node_of(service, self.request.revision);

        let is_returning = last_node == Some(node);
        let expects_other_node = last_node.is_some_and(|last| {
            let is_away = state.gone.contains(&last) && !state.long_gone.contains(&last);
            is_away || state.desired.rebooting == Some(last)
        });
        if !state.is_short(service) || expects_other_node {
            return false;
        }

        let neighbours = state.plan.replicas_on(node);
        let mut neighbours = neighbours.filter(|it| state.replica_need(it).is_some());
        neighbours.all(|it| {
            let is_member = self.members.contains_key(it.service.as_str());
            let has_returned = last_node_of(&it.service, it.revision) == Some(node);
            it.service != service && (is_member || (is_returning && has_returned))
        })
    }
}

impl ScheduleState {
    /// Returns a node whose containers would not fit in the memory of the other nodes if it failed.
    pub fn node_without_spare_room(&self) -> Option<NodeNumber> {
        let mut present = self.reports.keys().filter(|it| !self.gone.contains(*it));
        let fits = |node, is_elastic| {
            let sizes = self.group_sizes(node, is_elastic);
            can_pack(sizes, self.available_elsewhere(node, is_elastic))
        };
        let node = present.find(|node| !fits(**node, true) || !fits(**node, false))?;
        Some(*node)
    }

    pub(crate) fn containers_on(&self, node: NodeNumber) -> impl Iterator<Item = &Replica> {
        let replicas = self.plan.replicas_on(node);
        replicas.filter(move |it| {
            it.target_node() == node && !it.is_leaving() && !it.needs.is_machine()
        })
    }

    /// The memory of each group of containers that must leave `node` together, either with elastic memory or without.
    fn group_sizes(&self, node: NodeNumber, is_elastic: bool) -> Vec<u64> {
        let mut rest = Vec::from_iter(self.containers_on(node));
        rest.retain(|it| it.needs.features().has_elastic_memory == is_elastic);

        let mut sizes = Vec::new();
        while let Some(last) = rest.pop() {
            let group = ColocationGroup::with_dormant(&self.plan, &[&last.needs]);
            let others = rest.extract_if(.., |it| group.contains(&it.needs));
            let members = others.chain([last]).map(|it| self.expected_bytes(it));
            sizes.push(members.fold(0, u64::saturating_add));
        }
        sizes
    }

    /// The memory that each node except `failed` has available for containers with elastic memory, or without.
    fn available_elsewhere(&self, failed: NodeNumber, is_elastic: bool) -> Vec<u64> {
        let mut available = Vec::new();
        for (&node, report) in &self.reports {
            if node == failed || self.gone.contains(&node) || self.desired.drained.contains(&node) {
                continue;
            }

            let mut bytes = if is_elastic {
                report.memory.room_bytes
            } else {
                report.capacity.memory_bytes
            };
            for replica in self.containers_on(node) {
                let taken_bytes = if replica.needs.features().has_elastic_memory == is_elastic {
                    self.expected_bytes(replica)
                } else if !is_elastic && report.linux_memory == LinuxMemory::Shared {
                    replica.needs.resources.memory_bytes
                } else {
                    0
                };
                bytes = bytes.saturating_sub(taken_bytes);
            }
            available.push(bytes);
        }
        available
    }
}

/// Puts each item where the most is available, and the largest first, as the planner does by default.
fn can_pack(mut sizes: Vec<u64>, mut available: Vec<u64>) -> bool {
    sizes.sort_indirect();
    while let Some(size) = sizes.pop() {
        match available.iter_mut().max() {
            Some(bytes) if *bytes >= size => *bytes -= size,
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ReplicaPhase;
    use rayos_service_spec::runtime::RuntimeKind;

    const MIB: u64 = 1 << 20;

    /// Node 1 is to run replica 7, whose predecessor needed 200 MiB.
    fn state() -> ScheduleState {
        let mut state = ScheduleState::default();
        state.plan.replicas.push(Replica {
            id: 7,
            service: "db".into(),
            node: 1,
            ..Replica::default()
        });
        state.plan.replicas[0].needs.runtime = RuntimeKind::Linux;
        let rollout = state.plan.rollouts.entry("db".into()).or_default();
        rollout.target.needs.runtime = RuntimeKind::Linux;
        rollout.memory = Some(MemoryRecord {
            revision: 0,
            bytes: 200 * MIB,
            last_node: None,
        });
        state
    }

    fn measure(meter: &mut MemoryMeter, seconds: u64, need: u64, available: u64) -> MemoryReport {
        let now = Instant::ZERO + Duration::from_secs(seconds);
        meter.update(now, 1, &state(), &[(7, need * MIB)].into(), available * MIB);
        meter.report()
    }

    #[test]
    fn a_replica_counts_with_its_former_need_until_it_has_had_time_to_grow() {
        let meter = &mut MemoryMeter::default();
        assert_eq!(measure(meter, 500, 30, 370).needs[&7], 200 * MIB);
        assert_eq!(measure(meter, 600, 50, 350).needs[&7], 200 * MIB);
        assert_eq!(measure(meter, 620, 60, 340).needs[&7], 60 * MIB);
    }

    /// Adds replica 8 to the sandbox of replica 7, which reserves `reservation` and has no former need.
    fn state_with_two_members(reservation: u64) -> ScheduleState {
        let mut state = state();
        state.plan.rollouts.clear();
        let replicas = &mut state.plan.replicas;
        replicas[0].needs.volumes.push("files".into());
        replicas.push(Replica {
            id: 8,
            service: "web".into(),
            ..replicas[0].clone()
        });
        replicas[0].needs.resources.memory_bytes = reservation * MIB;
        state
    }

    fn needs(meter: &mut MemoryMeter, state: &ScheduleState, sizes: &[(u32, u64)]) -> Vec<u64> {
        let measured = sizes.iter().map(|&(id, size)| (id, size * MIB));
        meter.update(Instant::ZERO, 1, state, &measured.collect(), 0);
        Vec::from_iter(meter.report().needs.values().map(|it| it / MIB))
    }

    #[test]
    fn a_large_reservation_counts_only_for_its_own_replica() {
        let meter = &mut MemoryMeter::default();
        let state = state_with_two_members(800);
        assert_eq!(needs(meter, &state, &[(7, 500), (8, 500)]), [900, 100]);
    }

    #[test]
    fn a_sandbox_does_not_grow_when_its_members_end_one_after_another() {
        let meter = &mut MemoryMeter::default();
        let mut state = state_with_two_members(0);
        assert_eq!(needs(meter, &state, &[(7, 500), (8, 500)]), [500, 500]);
        assert_eq!(needs(meter, &state, &[(7, 1000)]), [500, 500]);

        state.plan.replicas.pop();
        state.plan.replicas[0].phase = ReplicaPhase::Leaving(1);
        assert_eq!(needs(meter, &state, &[(7, 1000)]), [500]);
    }

    #[test]
    fn the_plan_records_growth_and_a_large_fall_but_no_ordinary_swing() {
        let recorded = |size: u64| {
            let mut state = state();
            let service = state.desired.services.entry("db".into()).or_default();
            service.replicas = 1;
            let report = state.reports.entry(1).or_default();
            report.memory.needs.insert(7, size * MIB);
            next_record(&state, "db").unwrap().bytes / MIB
        };
        assert_eq!([90, 120, 240, 260].map(recorded), [90, 200, 200, 260]);
    }

    #[test]
    fn growth_is_reported_at_once_and_noise_is_not() {
        let meter = &mut MemoryMeter::default();
        let first = measure(meter, 0, 299, 101);
        assert_eq!(first.room_bytes, 400 * MIB);
        assert_eq!(first.needs[&7], 300 * MIB);

        for seconds in 1..500 {
            let need = 290 + seconds % 10;
            assert_eq!(
                measure(meter, seconds, need, 397 - need + seconds % 7),
                first
            );
        }
    }
}
