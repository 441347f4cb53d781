//! Live migration of a sandbox: what it needs beyond that of any VM.
//!
//! The source copies a sandbox with the pre-copy loop of `OutgoingMigration`. Both nodes go through the steps one by
//! one, because the containers in the sandbox have work to do in between. The destination opens the stream, and only
//! when the scheduler has told it to, so no other node can send it a sandbox.
//!
//! A root disk is copied block by block, including its image, because two nodes do not unpack an image into the same
//! blocks. Distributed volumes are not copied. The source flushes them, and the destination attaches them after the
//! commit. Disk requests that the source has begun end before the state is saved, and all others wait in the guest's
//! queues for the destination.

use super::limits::CacheNotifier;
use super::{RootDisk, Sandbox, change_pool};
use crate::storage::Storage;
use crate::storage::volume_client::{self, VolumeTransfer};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::vm::guest::{VmClaim, submit_transfer, with_guests};
use crate::workloads::vm::migration::{
    MigrationReceiver, MigrationStream, OutgoingMigration, OwnedRecord, bulk_streams,
};
use crate::workloads::vm::pressure::RECLAIMING;
use crate::workloads::vm::records::{FORMAT, VmRecordBuffer, VmRecordKind};
use crate::workloads::vm::settings::{PROCESSORS_MAX, VmSettings};
use crate::workloads::vm::{Guests, Lookup};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::subject::UserId;
use rayos_platform::memory::guest::{BYTES_MAX, PAGE_BYTES};
use rayos_service_spec::VmSpec;
use rayos_transport::bulk::BulkService;
use rayos_vmm::STATE_DAMAGED;
use rayos_vmm::devices::vsock::{SavedVsock, VsockStream};
use rayos_vmm::devices::{DISK_SLOTS, DiskAddress};
use rayos_volumes::{BLOCK_BYTES, VolumeOperation, VolumeOwner};
use serde::{Deserialize, Serialize};

/// The first record of the stream.
#[derive(Serialize, Deserialize)]
struct SandboxOffer {
    /// The version of the protocol that the sandbox's init speaks.
    init_version: u32,
    /// The number that the scheduler has given to the migration.
    migration: u32,
    runtime: Digest,
    memory_bytes: usize,
    used_bytes: usize,
    processors: usize,
    /// The CPUID feature bits, so that an older processor refuses the sandbox before anything is copied.
    features: [u32; 7],
    mac: Option<[u8; 6]>,
    /// The size of each root disk.
    root_blocks: Vec<u64>,
    /// The space that all root disks take.
    root_bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct SavedSandbox {
    board: Vec<u8>,
    vsock: SavedVsock,
    next_slot: usize,
    read_only_slots: Vec<usize>,
    /// How far the sandbox is below its memory limit. The limit itself would be too low at the destination, where the
    /// sandbox no longer shares pages with a template.
    headroom_bytes: usize,
    containers: Vec<u8>,
}

pub(crate) struct OutgoingSandbox {
    pub migration: OutgoingMigration,
    /// The state of the vCPUs and devices, once the sandbox is suspended.
    board: Vec<u8>,
}

impl OutgoingSandbox {
    /// Begins the migration `number` if `node` has opened its stream in this tick. `root_slots` has the slot of each
    /// container's root disk.
    pub(crate) fn accept(
        cx: &mut KernelContext,
        node: u8,
        number: u32,
        sandbox: &Sandbox,
        root_slots: &[usize],
    ) -> Result<Option<Self>, Failure> {
        let Some(id) = bulk_streams(cx)?.accept(BulkService::Containers) else {
            return Ok(None);
        };
        let stream = MigrationStream::new(cx, id);
        if id.node != node {
            return Ok(None);
        }

        let claim = VmClaim::of_any(cx, &sandbox.name)?;
        let mut disks = Vec::new();
        let mut root_bytes = 0;
        for &slot in root_slots {
            let volume = sandbox.disk(cx, slot)?.volume;
            let volumes = &cx.get::<Storage>().volumes;
            root_bytes += volumes.referenced_bytes(volume.id).unwrap_or(0);
            disks.push((DiskAddress::Slot(slot), volume));
        }

        let features = claim.running(cx.get_mut::<Guests>())?.features;
        let offer = SandboxOffer {
            init_version: rayos_init_protocol::VERSION,
            migration: number,
            runtime: claim.digest,
            memory_bytes: claim.settings.spec.memory_bytes,
            used_bytes: cx.get::<Guests>().get(&sandbox.name)?.statistics.used_bytes,
            processors: claim.settings.spec.processors,
            features,
            mac: claim.settings.spec.mac,
            root_blocks: disks.iter().map(|(_, it)| it.blocks).collect(),
            root_bytes,
        };
        let mut unsent = VmRecordBuffer::default();
        let bytes = postcard::to_vec(&offer).unwrap_or_default();
        unsent.put_record(VmRecordKind::Offer, FORMAT, &bytes);
        Ok(Some(Self {
            migration: OutgoingMigration::with_stream(cx, claim, stream, disks, unsent),
            board: Vec::new(),
        }))
    }

    /// Suspends the sandbox, sends the last round, and makes all writes to its volumes durable.
    pub(crate) async fn stop(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.board = self.migration.suspend(cx).await?;
        let claim = &self.migration.claim;
        let volumes = with_guests(cx, |guests, _| {
            let disks = claim.running(guests)?.disks.iter();
            Ok::<_, Failure>(Vec::from_iter(disks.map(|it| it.volume.id)))
        })?;
        let mut commits = Vec::new();
        for volume in volumes.into_iter().filter(|it| it.is_distributed()) {
            // A flush would take the report of lost writes, which the guest needs if it goes on here.
            let commit = VolumeTransfer::new(volume, VolumeOperation::Commit, &(0..0));
            commits.push(submit_transfer(cx, commit, &[]).await?);
        }

        self.migration.send_round(cx).await?;
        for commit in commits {
            commit.await??;
        }
        Ok(())
    }

    /// Queues the state of the stopped sandbox, with that of its `containers`. The vsock streams `kept` go on at the
    /// destination, and all others are reset.
    pub(crate) fn put_state(
        &mut self,
        cx: &mut KernelContext,
        sandbox: &Sandbox,
        kept: &[&VsockStream],
        containers: Vec<u8>,
    ) -> Result<(), Failure> {
        let guests = cx.get_mut::<Guests>();
        let used_bytes = guests.get(&sandbox.name)?.statistics.used_bytes;
        let running = self.migration.claim.running(guests)?;
        let mut read_only_slots = Vec::new();
        for disk in running.disks.iter().filter(|it| it.is_read_only) {
            let (DiskAddress::Fixed(slot) | DiskAddress::Slot(slot)) = disk.address;
            read_only_slots.push(slot);
        }

        let limit_bytes = running.memory_quota.limit_bytes.unwrap_or(0);
        let saved = SavedSandbox {
            board: core::mem::take(&mut self.board),
            vsock: sandbox.vsock.save(kept),
            next_slot: sandbox.next_slot.get(),
            read_only_slots,
            headroom_bytes: limit_bytes.saturating_sub(used_bytes),
            containers,
        };
        let bytes = postcard::to_vec(&saved).unwrap_or_default();
        let unsent = &mut self.migration.unsent;
        unsent.put_record(VmRecordKind::State, 0, &bytes);
        Ok(())
    }

    /// Waits until the destination has accepted the state.
    pub(crate) async fn wait_for_destination(
        &mut self,
        cx: &mut TaskContext,
    ) -> Result<(), Failure> {
        self.migration.sync(cx).await?;
        self.migration.forward_frames(cx).await
    }
}

/// A sandbox that is complete, and paused without disks.
pub(crate) struct ReceivedSandbox {
    /// The digest of the Linux kernel and the init that the sandbox has booted.
    pub runtime: Digest,
    /// The copies of the root disks. They are temporary, so that no container ever starts with half a copy.
    pub roots: Vec<RootDisk>,
    pub streams: Vec<VsockStream>,
    pub containers: Vec<u8>,
}

pub(crate) struct IncomingSandbox {
    pub receiver: MigrationReceiver,
    read_only_slots: Vec<usize>,
}

impl IncomingSandbox {
    pub(crate) fn connect(
        cx: &mut KernelContext,
        node: u8,
        pool_reserve_bytes: u64,
    ) -> Result<Self, Failure> {
        let now = cx.now();
        let id = bulk_streams(cx)?.open(now, node, BulkService::Containers)?;
        Ok(Self {
            receiver: MigrationReceiver::new(cx, id, pool_reserve_bytes),
            read_only_slots: Vec::new(),
        })
    }

    /// Receives the VM of the migration `number` into `sandbox`. `users` has the user whose quota each root disk counts
    /// against.
    pub(crate) async fn receive(
        &mut self,
        cx: &mut TaskContext,
        number: u32,
        sandbox: &Sandbox,
        users: &[Option<UserId>],
    ) -> Result<ReceivedSandbox, Failure> {
        let offer = SandboxOffer::parse(&self.receiver.next_record(cx, None).await?)?;
        if offer.migration != number || offer.root_blocks.len() != users.len() {
            return Err("the two nodes follow different plans".into());
        }
        let settings = VmSettings {
            spec: VmSpec {
                memory_bytes: offer.memory_bytes,
                processors: offer.processors,
                mac: offer.mac,
                ..VmSpec::default()
            },
            is_scheduled: true,
            is_sandbox: true,
            ..VmSettings::default()
        };
        let mut parts = with_guests(cx, |guests, kernel| {
            self.receiver.check_free_space(kernel, offer.root_bytes)?;
            offer.check_memory(guests, kernel)?;
            guests.new_parts(kernel, &settings)
        })?;
        parts.check_features(offer.features)?;

        let mut roots = Vec::new();
        for (blocks, user) in offer.root_blocks.iter().zip(users) {
            let root = cx.with(|kernel, _| RootDisk::new(kernel));
            let bytes = blocks.saturating_mul(BLOCK_BYTES as u64);
            change_pool(cx, volume_client::creation(root.name(), bytes, *user)).await?;
            let owner = VolumeOwner::Containers;
            let volume = cx.with(|kernel, _| volume_client::find(kernel, owner, root.name()))?;
            self.receiver.disks.push(volume);
            roots.push(root);
        }

        let memory = &mut parts.board.memory;
        let state = self.receiver.receive_rounds(cx, memory).await?;
        let saved: SavedSandbox = postcard::from_bytes(&state).map_err(|_| STATE_DAMAGED)?;
        parts.restore(&saved.board)?;
        let used_bytes = parts.board.memory.used_bytes();
        let streams = sandbox.vsock.restore(saved.vsock);
        sandbox.next_slot.set(saved.next_slot.min(DISK_SLOTS));
        self.read_only_slots = saved.read_only_slots;

        // Nothing is awaited from here on, so the VM is paused before it gets its first slice.
        sandbox.power_on(cx, &settings, parts, offer.runtime)?;
        with_guests(cx, |guests, _| {
            let running = guests.find(&sandbox.name)?.running_mut()?;
            running.is_fenced = true;
            running.memory_quota.limit_bytes =
                Some(used_bytes.saturating_add(saved.headroom_bytes));
            Ok::<_, Failure>(())
        })?;
        Ok(ReceivedSandbox {
            runtime: offer.runtime,
            roots,
            streams,
            containers: saved.containers,
        })
    }

    /// Lets the sandbox run, and tells the source. All its disks must be attached.
    pub(crate) fn resume(&self, cx: &mut KernelContext, sandbox: &Sandbox) -> Result<(), Failure> {
        for &slot in &self.read_only_slots {
            sandbox.write_protect(cx, slot, true)?;
        }
        let caches = CacheNotifier::connect(&sandbox.vsock, cx.now());
        sandbox.caches.replace(Some(caches));
        sandbox.set_fenced(cx, false);

        // Ignore errors, because the sandbox no longer depends on the source.
        let _ = self.receiver.answer(cx, VmRecordKind::Done, "");
        Ok(())
    }
}

impl SandboxOffer {
    fn parse(record: &OwnedRecord) -> Result<Self, &'static str> {
        if record.kind != VmRecordKind::Offer || record.number != FORMAT {
            return Err("its version of RayOS saves machines in another format");
        }
        let offer: Self = postcard::from_bytes(&record.bytes).map_err(|_| STATE_DAMAGED)?;
        if offer.init_version != rayos_init_protocol::VERSION {
            return Err("its version of RayOS needs another Linux runtime");
        }
        if offer.memory_bytes < PAGE_BYTES || !(1..=PROCESSORS_MAX).contains(&offer.processors) {
            return Err(STATE_DAMAGED);
        }
        Ok(offer)
    }

    fn check_memory(&self, guests: &mut Guests, cx: &KernelContext) -> Result<(), &'static str> {
        match guests.check_free_memory(cx.now(), self.used_bytes.min(BYTES_MAX)) {
            // The other sandboxes shrink their caches while the memory arrives.
            Err(RECLAIMING) => Ok(()),
            result => result,
        }
    }
}
