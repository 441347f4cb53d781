//! Serves a primary's requests from this node's images.
//!
//! Invariant: once `Open` has been answered, no request with an earlier token is running, and no other node holds a
//! lease from this replica. A boot or an unmount forgets the token, which tells the primary that unflushed writes may
//! be lost.

use super::record::{HeadContents, ReplicaRecord, VolumeRecord};
use super::{
    ImageIo, ImageOperation, SessionToken, VolumeCall, VolumeClient, VolumeFault, VolumeReply,
    VolumeRequest, VolumeResponse,
};
use crate::map::ShardMember;
use crate::quorum::ROUND_TIMEOUT;
use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::mem::{replace, take};
use rayos_base::crc32c::crc32c;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};

/// For how long after sending a request that all replicas have accepted a primary may read from just one.
pub(super) const LEASE_TIME: Duration = Duration::from_millis(200);
/// For how long a replica honours a lease. The margin allows for clocks of different rates.
const GRANT_TIME: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Fence {
    token: SessionToken,
    /// Each running request holds a clone.
    running: Rc<()>,
    /// `None` after a boot, when any node may have a lease.
    lease_holder: Option<u8>,
    granted_at: Instant,
}

impl VolumeClient<'_> {
    pub(crate) async fn serve(&self, from: u8, request: VolumeRequest) -> VolumeResponse {
        let VolumeRequest { volume, call, data } = request;
        match call {
            VolumeCall::Open(token) => self.open_replica(from, volume, token).await,
            VolumeCall::Renew(token) => {
                self.admit(from, volume, token)?;
                Ok(VolumeReply::default())
            }
            VolumeCall::Image(token, image, operation) => {
                let _running = self.admit(from, volume, token)?;
                self.image_io(token.disk, image, operation, data).await
            }
            VolumeCall::Checksum(token, image, blocks) => {
                let _running = self.admit(from, volume, token)?;
                let read = ImageOperation::Read(blocks);
                let mut reply = self.image_io(token.disk, image, read, data).await?;
                reply.checksum = crc32c(&take(&mut reply.data));
                self.node.state().counters.scrubbed += 1;
                Ok(reply)
            }
            VolumeCall::Query(snapshot, operation) => {
                let primary = self.acting_primary(volume)?;
                primary.session(self.node).ok_or(VolumeFault::Unavailable)?;
                let _permit = self
                    .state()
                    .forwarded
                    .try_acquire()
                    .ok_or(VolumeFault::Busy)?;
                Ok(primary.query(self.node, snapshot, operation).await?)
            }
            VolumeCall::Freeze(image) => Ok(self.freeze(volume, image).await?),
            VolumeCall::Thaw(image) => Ok(self.thaw(volume, image)?),
            VolumeCall::Probe(disk) => self.probe_disk(disk).await,
            VolumeCall::Fence(token) => {
                self.raise_fence(from, volume, token).await?;
                Ok(VolumeReply::default())
            }
            VolumeCall::ReportDamage { disk, is_writable } => {
                let member = ShardMember { node: from, disk };
                self.acting_primary(volume)?.on_damage(member, is_writable);
                Ok(VolumeReply::default())
            }
        }
    }

    /// Ends all sessions with this node's replicas, so that their primaries repeat the unflushed writes.
    pub fn on_unflushed_writes_lost(&self) {
        let mut state = self.state();
        state.image_requests.clear();
        for fence in state.fences.values_mut() {
            fence.token = SessionToken::default();
        }
        drop(state);
        self.node.tasks.notify();
    }

    /// Makes `token` the only one that is served. Returns the volume's record, and the previous token.
    async fn raise_fence(
        &self,
        from: u8,
        volume: u64,
        token: SessionToken,
    ) -> Result<(Rc<VolumeRecord>, SessionToken), VolumeFault> {
        self.node.catalog.refresh().await?;
        let record = self.find(volume)?;

        let (previous, running, free_at) = {
            let state = &mut *self.state();
            let fence = state.fences.entry(volume).or_default();
            if record.term != token.term || token <= fence.token {
                return Err(VolumeFault::Unavailable);
            }
            let free_at = if fence.lease_holder == Some(from) {
                Instant::ZERO
            } else {
                fence.granted_at.max(state.started_at) + GRANT_TIME
            };
            (
                replace(&mut fence.token, token),
                Rc::downgrade(&fence.running),
                free_at,
            )
        };

        // Wait until another node's lease has expired and the requests of the previous session have ended.
        let tasks = &self.node.tasks;
        tasks.timeout_at(free_at, || None::<()>).await;
        let is_drained = || (running.strong_count() <= 1).then_some(());
        let drained = tasks.timeout(ROUND_TIMEOUT, is_drained).await;
        drained.ok_or(VolumeFault::Unavailable)?;
        Ok((record, previous))
    }

    async fn open_replica(&self, from: u8, volume: u64, token: SessionToken) -> VolumeResponse {
        let (record, previous) = self.raise_fence(from, volume, token).await?;
        let _running = self.admit(from, volume, token)?;
        let run = |operation| self.image_io(token.disk, record.head, operation, Rc::default());
        let mut committed = run(ImageOperation::Commit).await;
        if let (Err(VolumeFault::NoImage), HeadContents::New { origin }) =
            (&committed, record.contents)
            && record.in_sync().any(|it| Some(it) == self.node.member())
        {
            run(ImageOperation::Create { origin }).await?;
            committed = run(ImageOperation::Commit).await;
        }
        let committed = committed?;

        let own = self.node.member().and_then(|it| record.replica(it));
        if let Some(image) = own.and_then(ReplicaRecord::image_before_resync)
            && !self.has_image(token.disk, image).await?
        {
            let origin = Some(record.head);
            let create = ImageOperation::Create { origin };
            self.image_io(token.disk, image, create, Rc::default())
                .await?;
        }

        let term = previous.term;
        Ok(VolumeReply { term, ..committed })
    }

    pub(super) async fn has_image(&self, disk: u32, image: u64) -> Result<bool, VolumeFault> {
        let probe = ImageOperation::Read(0..1);
        match self.image_io(disk, image, probe, Rc::default()).await {
            Ok(_) | Err(VolumeFault::Damaged) => Ok(true),
            Err(VolumeFault::NoImage) => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    /// Checks a request's token, and renews its sender's lease. The request must hold the result while it runs.
    fn admit(&self, from: u8, volume: u64, token: SessionToken) -> Result<Rc<()>, VolumeFault> {
        let mut state = self.state();
        let fence = state.fences.get_mut(&volume).filter(|it| it.token == token);
        let fence = fence.ok_or(VolumeFault::Unavailable)?;
        fence.lease_holder = Some(from);
        fence.granted_at = self.node.now();
        Ok(fence.running.clone())
    }

    fn submit(&self, io: ImageIo) -> Receiver<VolumeResponse> {
        let (sender, receiver) = channel();
        if io.operation.is_valid(&io.data) {
            self.state().image_requests.push_back((io, sender));
        }
        receiver
    }

    pub(super) async fn image_io(
        &self,
        disk: u32,
        image: u64,
        operation: ImageOperation,
        data: Rc<Vec<u8>>,
    ) -> VolumeResponse {
        let started_at = self.node.now();
        let receiver = self.submit(ImageIo {
            disk,
            image,
            operation,
            data,
        });
        let response = self.node.tasks.wait(receiver).await;
        if let Some(Err(VolumeFault::Damaged)) = response {
            self.node.state().counters.damaged += 1;
        }

        let mut reply = response.ok_or(VolumeFault::Unavailable)??;
        reply.disk_micros = self.node.now().since(started_at).as_micros();
        Ok(reply)
    }

    /// Deletes the images of deleted volumes and snapshots, and of replicas that have moved away.
    pub(crate) async fn collect_images(&self) {
        let Some(own) = self.node.member().filter(|_| self.knows_all_records()) else {
            return;
        };
        let map = self.node.map();
        let records = self.list();
        self.state()
            .fences
            .retain(|id, _| records.values().any(|it| it.id == *id));
        let held = records
            .values()
            .filter(|record| record.members(&map).any(|it| it == own));
        let wanted: BTreeSet<_> = held.flat_map(|it| it.images()).collect();
        let mut unwanted = self.state().images.clone();
        unwanted.retain(|it| *it < map.next_image && !wanted.contains(it));
        // All are queued at once, so that none can follow the creation of an image that is wanted again.
        let delete = |image| {
            self.submit(ImageIo {
                disk: own.disk,
                image,
                operation: ImageOperation::Delete,
                data: Rc::default(),
            })
        };
        let deletions: Vec<_> = unwanted.into_iter().map(delete).collect();
        for deletion in deletions {
            self.node.tasks.wait(deletion).await;
        }
    }
}
