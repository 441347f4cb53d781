//! Leaves out a replica whose disk stays much slower than the others.
//!
//! Every request waits for all linked replicas, so one slow disk slows the whole volume. Each replica reports how long
//! its disk took. A reply is *late* if a majority of other replicas needed only a small part of that time for the same
//! request. So a slow network, equally slow disks, and a load on all disks make no reply late.
//!
//! The time that requests wait for late replies adds up to the replica's *delay*, and prompt flushes lower it. When the
//! delay reaches its limit, the replica is evicted like a failed one, and the record lists it as slow. It joins again
//! when its disk passes a *probe*, for which no request waits, or as soon as the other replicas do not suffice.

use super::session::{Link, Session, SessionPhase};
use super::{
    ImageOperation, VolumeCall, VolumeClient, VolumeFault, VolumeRecord, VolumeReply,
    VolumeRequest, VolumeResponse,
};
use crate::error::ObjectStoreResult;
use crate::map::ShardMember;
use crate::quorum::ROUND_TIMEOUT;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::task::LocalSemaphore;
use rayos_base::time::{Duration, Instant};

/// No quicker reply is late, so that a hard disk can work beside SSDs.
const LATE_MICROS_MIN: u64 = 500_000;
/// A late reply has taken more than this many times as long as the replies of a majority.
const LATE_FACTOR: u64 = 8;
/// The delay at which a replica is left out. A shorter burst of load on one disk is waited for.
const DELAY_MICROS_MAX: u64 = 30_000_000;
/// The delay with which a slow replica returns, so that it leaves sooner if it is still slow.
const RETURN_DELAY_MICROS: u64 = 20_000_000;
/// What a prompt flush takes off the delay.
const FLUSH_CREDIT_MICROS: u64 = 100_000;
/// The time from an eviction to the first probe, and between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(300);
/// How often the time to the first probe doubles. A disk may pass every probe, and be slow only under load.
const RELAPSE_BACKOFF_MAX: u32 = 4;
/// For how long a node answers the probes of all volumes with one measurement.
const PROBE_VALID_FOR: Duration = Duration::from_secs(60);
/// The image that a probe creates. No volume has this number, so the image is collected if a probe leaves it behind.
const PROBE_IMAGE: u64 = 0;

/// What a primary knows about a replica that has been late.
#[derive(Default)]
pub(super) struct Lateness {
    delay_micros: u64,
    /// The end of the last wait in `delay_micros`. Concurrent requests wait at the same time, which counts once.
    counted_until: Instant,
    eviction_count: u32,
    probe_at: Instant,
}

/// The latest probe of this node's disk.
#[derive(Default)]
pub(super) struct DiskProbe {
    running: LocalSemaphore<1>,
    disk_micros: u64,
    valid_until: Instant,
}

const fn is_late(disk_micros: u64, majority_micros: u64) -> bool {
    disk_micros > LATE_MICROS_MIN && disk_micros / LATE_FACTOR > majority_micros
}

/// The disk time within which `quorum` of the replies were ready. `None` if there are too few replies.
fn majority_micros<'a>(
    replies: impl Iterator<Item = &'a VolumeReply> + Clone,
    quorum: usize,
) -> Option<u64> {
    let times = replies.map(|it| it.disk_micros);
    let is_enough = |limit: &u64| times.clone().filter(|it| it <= limit).count() >= quorum;
    times.clone().filter(is_enough).min()
}

impl Session {
    /// Updates the delays after a round of `replicate`, and evicts the replicas that have reached the limit.
    pub(super) fn evict_slow(
        &self,
        operation: &ImageOperation,
        sent_at: Instant,
        replies: &[(Link, VolumeReply)],
        unanswered: &[Link],
    ) -> ObjectStoreResult<()> {
        if self.state().phase != SessionPhase::Serving {
            return Ok(());
        }
        let record = self.record()?;
        let quorum = record.quorum(&self.node.map());
        let is_commit = matches!(operation, ImageOperation::Commit);
        let is_flush = is_commit || matches!(operation, ImageOperation::Flush);

        // A replica that is being filled has far more to commit than the others.
        let comparable = replies
            .iter()
            .filter(|(link, _)| !is_commit || record.is_whole_on(link.member));
        let answered = comparable.map(|(link, reply)| (*link, reply.disk_micros));

        // A timeout has evicted its replica already, but without a delay the replica would be back within seconds.
        let has_timed_out = self.node.now() >= sent_at + ROUND_TIMEOUT;
        let timed_out = unanswered
            .iter()
            .filter(|it| has_timed_out && self.node.is_up(it.member))
            .map(|it| (*it, ROUND_TIMEOUT.as_micros()));

        for (link, disk_micros) in answered.chain(timed_out) {
            let others = replies
                .iter()
                .filter(|(other, _)| other.is_in_sync && other.member != link.member);
            let Some(majority_micros) = majority_micros(others.map(|it| &it.1), quorum) else {
                continue;
            };

            if is_late(disk_micros, majority_micros) {
                self.on_late_reply(&record, link, sent_at);
            } else if is_flush {
                self.on_prompt_flush(link.member);
            }
        }
        Ok(())
    }

    fn on_prompt_flush(&self, member: ShardMember) {
        if let Some(lateness) = self.data.shared.lateness.borrow_mut().get_mut(&member) {
            lateness.delay_micros = lateness.delay_micros.saturating_sub(FLUSH_CREDIT_MICROS);
        }
    }

    fn on_late_reply(&self, record: &VolumeRecord, link: Link, sent_at: Instant) {
        let now = self.node.now();
        let map = self.node.map();
        let mut all = self.data.shared.lateness.borrow_mut();
        all.retain(|member, _| record.members(&map).any(|it| it == *member));

        let lateness = all.entry(link.member).or_default();
        let waited = now.since(sent_at.max(lateness.counted_until));
        lateness.delay_micros = DELAY_MICROS_MAX.min(lateness.delay_micros + waited.as_micros());
        lateness.counted_until = now;
        if lateness.delay_micros < DELAY_MICROS_MAX || !self.can_spare(record, link.member) {
            return;
        }

        // A replica that has kept up for a long time since its return has not relapsed.
        if now >= lateness.probe_at + PROBE_INTERVAL.doubled(RELAPSE_BACKOFF_MAX) {
            lateness.eviction_count = 0;
        }
        lateness.probe_at = now + PROBE_INTERVAL.doubled(lateness.eviction_count);
        lateness.eviction_count = RELAPSE_BACKOFF_MAX.min(lateness.eviction_count + 1);
        lateness.delay_micros = RETURN_DELAY_MICROS;

        self.evict(link);
        // The record must list the replica as slow, even if the replica was not in sync.
        self.state().version += 1;
    }

    /// Whether the other replicas suffice: a majority of them is whole and works, and nothing else needs `member`.
    fn can_spare(&self, record: &VolumeRecord, member: ShardMember) -> bool {
        // The replica may have the last copy of a block.
        if record.has_lost_blocks {
            return false;
        }

        // A replica that moves away is dropped only after all remaining replicas are whole.
        let map = self.node.map();
        let is_placed = |other: ShardMember| record.placement(&map).any(|it| it == other);
        let is_leaving = |other: ShardMember| !is_placed(other) && self.node.is_up(other);
        if is_placed(member) && record.members(&map).any(is_leaving) {
            return false;
        }

        let bad_images = self.data.shared.bad_images.borrow();
        let is_sound = |link: &Link| {
            link.is_in_sync
                && record.is_whole_on(link.member)
                && self.node.is_writable(link.member)
                && bad_images.iter().all(|it| it.0 != link.member)
        };
        let others = self.links().into_iter().filter(|it| it.member != member);
        others.filter(is_sound).count() >= record.quorum(&map)
    }

    /// The slow replicas whose next probe is not due yet. The record may not list them yet.
    pub(super) fn deferred_members(&self) -> Vec<ShardMember> {
        let now = self.node.now();
        let all = self.data.shared.lateness.borrow();
        let deferred = all.iter().filter(|it| now < it.1.probe_at);
        deferred.map(|it| *it.0).collect()
    }

    /// Whether a replica without a link must not join, because it is slow and not needed.
    pub(super) fn is_left_out(&self, record: &VolumeRecord, member: ShardMember) -> bool {
        let is_slow =
            record.slow_members.contains(&member) || self.deferred_members().contains(&member);
        is_slow && self.can_spare(record, member)
    }

    /// Whether a session that waits for a slow replica should begin anew, because a replica in sync has returned.
    pub(super) fn has_quicker_start(&self, target: Link) -> ObjectStoreResult<bool> {
        let record = self.record()?;
        let working_count = self.node.volumes().working_count(&record);
        let state = self.state();
        Ok(state.phase == SessionPhase::Opening
            && record.slow_members.contains(&target.member)
            && working_count > state.initial_working_count)
    }

    /// Compares the disk of a slow replica with those in sync. If it keeps up, the replica is no longer slow.
    pub(super) async fn probe(&self, member: ShardMember) -> ObjectStoreResult<()> {
        let in_sync = self.holders(self.data.head)?;
        let members = in_sync.iter().map(|it| it.member).chain([member]);
        let request = |disk| VolumeRequest::new(self.data.volume, VolumeCall::Probe(disk));
        let calls: Vec<_> = members.map(|it| (it.node, request(it.disk))).collect();
        let mut responses = self.node.volumes().call_all(&calls).await;

        let probed = responses.pop().and_then(Result::ok);
        let majority_micros = majority_micros(responses.iter().flatten(), self.quorum()?);
        if probed.is_none_or(|it| is_late(it.disk_micros, majority_micros.unwrap_or(0))) {
            let mut all = self.data.shared.lateness.borrow_mut();
            all.entry(member).or_default().probe_at = self.node.now() + PROBE_INTERVAL;
            return Ok(());
        }

        let cleared = self.edit(move |_, record| {
            record.slow_members.retain(|it| *it != member);
            Ok(())
        });
        cleared.await
    }
}

impl VolumeClient<'_> {
    /// Measures how long this node's disk takes to create an empty image, which is a small durable write.
    pub(super) async fn probe_disk(&self, disk: u32) -> VolumeResponse {
        let permit = self.state().probe.running.try_acquire();
        let _permit = permit.ok_or(VolumeFault::Busy)?;

        if self.node.now() >= self.state().probe.valid_until {
            let run = |operation| self.image_io(disk, PROBE_IMAGE, operation, Rc::default());
            let created = run(ImageOperation::Create { origin: None }).await?;
            run(ImageOperation::Delete).await?;

            let probe = &mut self.state().probe;
            probe.disk_micros = created.disk_micros;
            probe.valid_until = self.node.now() + PROBE_VALID_FOR;
        }

        Ok(VolumeReply {
            disk_micros: self.state().probe.disk_micros,
            ..VolumeReply::default()
        })
    }

    /// The running nodes whose disks are slow, each with the number of volumes whose replica there is out of sync.
    pub fn slow_nodes(&self) -> SortedMap<u8, usize> {
        let map = self.node.map();
        let mut counts = SortedMap::new();
        for record in self.list().values() {
            for &member in &record.slow_members {
                if self.node.is_up(member) && record.members(&map).any(|it| it == member) {
                    *counts.entry(member.node).or_default() += 1;
                }
            }
        }
        counts
    }
}
