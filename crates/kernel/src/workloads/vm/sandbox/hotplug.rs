//! The disks of a sandbox, which come and go while it runs.
//!
//! The root disk of a retained container is kept while the container is stopped, so that its files survive a restart.
//! Other root disks are temporary.
//!
//! Invariant: a detached disk keeps its slot and its volume until its last read or write has ended.

use super::{Sandbox, change_pool, delete_leftovers};
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::vm::devices::disk::GuestDisk;
use crate::workloads::vm::devices::served_disk::{ServedDisk, ServedRequest};
use crate::workloads::vm::guest::COPY_TIMEOUT;
use crate::workloads::vm::{Guests, Lookup};
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::subject::UserId;
use rayos_vmm::STATE_DAMAGED;
use rayos_vmm::devices::{DISK_SLOTS, DiskAddress};
use rayos_volumes::{VolumeChange, VolumeName, VolumeOwner};

const ID_BYTES: usize = 8;
const RETAINED_PREFIX: &str = "root.";
/// The maximum number of root disks that the node remembers as damaged. A damaged disk is replaced at its container's
/// next start. If the node has forgotten the disk, that start fails and marks the disk as damaged again.
const DAMAGED_ROOTS_MAX: usize = 128;

/// A handle to a container's root disk. Creating a handle does not create the volume; `prepare` does that.
///
/// A temporary root disk is deleted once all its handles are dropped and no sandbox has it attached. If a power cut
/// leaves one behind, it is deleted when the next root disk comes into use, or when the pool is read-only. A retained
/// root disk is deleted only by the scheduler, or by `prepare` if the disk is damaged.
pub struct RootDisk(Rc<VolumeName>);

#[derive(Default)]
pub(crate) struct RootDisks {
    /// The names of the root disks in use. Each `RootDisk` handle, and each `GuestDisk` that attaches the disk to a
    /// sandbox, holds a clone of the `Rc`. So a reference count of 1 means that the disk is no longer in use.
    names: Vec<Rc<VolumeName>>,
    damaged: Vec<VolumeName>,
    cleanup: Option<Receiver<Result<(), Failure>>>,
}

impl RootDisk {
    pub fn new(cx: &mut KernelContext) -> Self {
        let id: [u8; ID_BYTES] = cx.random_bytes();
        Self::named(cx, VolumeName::format(format_args!("sandbox.{}", Hex(&id))))
    }

    /// Returns a handle to the root disk `name`. Several handles may refer to the same disk.
    pub fn named(cx: &mut KernelContext, name: VolumeName) -> Self {
        if let Some(held) = cx.get::<Guests>().roots.find(&name) {
            return Self(held.clone());
        }
        let name = Rc::new(name);
        let cleanup = cx.start_task(COPY_TIMEOUT, delete_unused_roots);
        let roots = &mut cx.get_mut::<Guests>().roots;
        roots.cleanup = Some(cleanup);
        roots.names.push(name.clone());
        Self(name)
    }

    /// The volume name of a retained root disk, which is kept while its container is stopped. The name depends on the
    /// image, so a container gets a new disk when its image changes.
    pub fn retained_name(container_id: &str, image: &Digest) -> VolumeName {
        let hash = sha256(&[container_id.as_bytes(), &image[..]]);
        VolumeName::format(format_args!("{RETAINED_PREFIX}{}", Hex(&hash[..13])))
    }

    pub fn is_retained(name: &str) -> bool {
        name.starts_with(RETAINED_PREFIX)
    }

    /// Returns the names of the retained root disks that are not in use: no `RootDisk` handle or sandbox refers to
    /// them.
    pub fn idle_retained(cx: &KernelContext) -> Vec<VolumeName> {
        let mut names = unheld_roots(cx);
        names.retain(|it| Self::is_retained(it));
        names
    }

    /// Deletes the temporary root disks that are not in use.
    pub async fn delete_unused(cx: &mut TaskContext) {
        let mut unused = cx.with(|cx, _| unheld_roots(cx));
        unused.retain(|it| !Self::is_retained(it));
        delete_leftovers(cx, &unused).await;
    }

    /// Creates the disk as a clone of the image's `snapshot`. An existing disk is kept, unless it is marked as damaged.
    pub async fn prepare(
        &self,
        cx: &mut TaskContext,
        snapshot: VolumeName,
        user: Option<UserId>,
    ) -> Result<(), Failure> {
        let name = self.name().clone();
        if cx
            .with(|cx, _| volume_client::find(cx, VolumeOwner::Containers, &name))
            .is_ok()
        {
            if !cx.with(|cx, _| cx.get::<Guests>().roots.damaged.contains(&name)) {
                return Ok(());
            }
            let check_unused = |it: &KernelContext| it.get::<Guests>().check_volume_unused(&name);
            cx.wait_until(|it| check_unused(it).is_ok()).await;
            cx.with(|cx, _| check_unused(cx))?;
            change_pool(cx, VolumeChange::Delete { name: name.clone() }).await?;
        }

        cx.with(|cx, _| {
            cx.get_mut::<Guests>()
                .roots
                .damaged
                .retain(|it| *it != name)
        });
        change_pool(
            cx,
            VolumeChange::Clone {
                snapshot,
                name,
                user,
            },
        )
        .await
    }

    pub fn mark_damaged(&self, cx: &mut KernelContext) {
        let damaged = &mut cx.get_mut::<Guests>().roots.damaged;
        damaged.insert(0, self.name().clone());
        damaged.truncate(DAMAGED_ROOTS_MAX);
    }

    pub fn name(&self) -> &VolumeName {
        &self.0
    }
}

impl RootDisks {
    fn find(&self, name: &str) -> Option<&Rc<VolumeName>> {
        self.names.iter().find(|it| it.as_str() == name)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn has_unused(&self) -> bool {
        self.names.iter().any(|it| Rc::strong_count(it) == 1)
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        if self.has_unused() {
            self.names.retain(|it| Rc::strong_count(it) > 1);
            self.cleanup = Some(cx.start_task(COPY_TIMEOUT, delete_unused_roots));
        }
    }
}

fn unheld_roots(cx: &KernelContext) -> Vec<VolumeName> {
    let mut unheld = Vec::new();
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Containers, &mut |volume| {
        if cx.get::<Guests>().roots.find(volume.name).is_none() {
            unheld.push(volume.name.clone());
        }
    });
    unheld
}

async fn delete_unused_roots(mut cx: TaskContext) -> Result<(), Failure> {
    RootDisk::delete_unused(&mut cx).await;
    Ok(())
}

impl Sandbox {
    /// Attaches the volume `name` to the running sandbox, and returns its slot. The volume is a root disk or a user's
    /// volume. The first disk that is attached gets slot 0.
    pub async fn attach_disk(&self, cx: &mut TaskContext, name: &str) -> Result<usize, Failure> {
        // Wait until the volume is free, because a sandbox that is still stopping may hold it.
        cx.wait_until(|it| it.get::<Guests>().check_volume_unused(name).is_ok())
            .await;
        cx.with(|cx, _| {
            let running = cx.get_mut::<Guests>().find(&self.name)?.running_mut()?;
            let slot = self.take_slot(&running.disks)?;
            self.plug(cx, name, slot)?;
            Ok(slot)
        })
    }

    /// Attaches a disk whose requests go to `requests`, one at a time, and returns its slot. The disk stays until the
    /// sandbox ends, and must be its only one.
    pub(crate) fn attach_served_disk(
        &self,
        cx: &mut KernelContext,
        block_count: u64,
        requests: Sender<ServedRequest>,
    ) -> Result<usize, Failure> {
        let now = cx.now();
        let running = cx.get_mut::<Guests>().find(&self.name)?.running_mut()?;
        let slot = self.take_slot(&running.disks)?;
        running.served_disk = Some(ServedDisk::new(slot, block_count, requests));
        running.account.schedule_retry(now);
        Ok(slot)
    }

    /// Attaches the volume `name` to a sandbox that has migrated here, in the slot in which its guest knows the disk.
    pub fn reattach_disk(
        &self,
        cx: &mut KernelContext,
        name: &str,
        slot: usize,
    ) -> Result<(), Failure> {
        if slot >= DISK_SLOTS || self.disk(cx, slot).is_ok() {
            return Err(STATE_DAMAGED.into());
        }
        self.plug(cx, name, slot)?;
        self.disk(cx, slot)?.refresh_size();
        Ok(())
    }

    fn plug(&self, cx: &mut KernelContext, name: &str, slot: usize) -> Result<(), Failure> {
        cx.with(|guests: &mut Guests, cx| {
            guests.check_volume_unused(name)?;
            let (owner, name) = match guests.roots.find(name) {
                Some(root) => (VolumeOwner::Containers, root.clone()),
                None => (VolumeOwner::Users, Rc::new(VolumeName::truncated(name))),
            };
            let volume = volume_client::find(cx, owner, &name)?;
            let running = guests.find(&self.name)?.running_mut()?;
            let disk = GuestDisk::new(name, volume, DiskAddress::Slot(slot));
            running.disks.push(disk);
            running.account.schedule_retry(cx.now());
            Ok(())
        })
    }

    /// Picks a free slot, round robin. The guest may have failed to unplug the previous disk of a free slot, and then
    /// cannot use that slot. Always picking the lowest free slot would choose that slot again and again, and every
    /// later container start would fail.
    fn take_slot(&self, disks: &[GuestDisk]) -> Result<usize, Failure> {
        let first = self.next_slot.get();
        for slot in (first..DISK_SLOTS).chain(0..first) {
            if disks.iter().all(|it| it.address != DiskAddress::Slot(slot)) {
                self.next_slot.set(slot + 1);
                return Ok(slot);
            }
        }
        Err(
            format_args!("too many containers and volumes in one machine (at most {DISK_SLOTS})")
                .into(),
        )
    }

    /// Detaches the disk in `slot`, without the cooperation of the guest's kernel. Does nothing if the sandbox has
    /// ended.
    pub fn detach_disk(&self, cx: &mut KernelContext, slot: usize) {
        if let Ok(disk) = self.disk(cx, slot) {
            disk.is_detached = true;
        }
    }

    /// Refuses or allows further writes to the disk in `slot`. The node enforces this, so the guest's kernel cannot
    /// bypass it.
    pub fn write_protect(
        &self,
        cx: &mut KernelContext,
        slot: usize,
        is_protected: bool,
    ) -> Result<(), Failure> {
        self.disk(cx, slot)?.is_read_only = is_protected;
        Ok(())
    }

    pub(super) fn disk<'a>(
        &self,
        cx: &'a mut KernelContext,
        slot: usize,
    ) -> Result<&'a mut GuestDisk, &'static str> {
        let running = cx.get_mut::<Guests>().find(&self.name)?.running_mut()?;
        let mut disks = running.disks.iter_mut();
        let disk = disks.find(|it| it.address == DiskAddress::Slot(slot));
        disk.ok_or("the disk is not attached")
    }
}
