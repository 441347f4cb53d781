//! The members of a sandbox: containers, copies and mounted volumes.
//!
//! A `Member` is a request for a place in a sandbox. It lists the disks that it needs, which are called its *claims*.
//!
//! A member is shared by its sandbox and its *holder*, the container or task that created it. The holder may be
//! cancelled at any time, so the sandbox does all the cleanup. Once the holder drops the member, the member is
//! *abandoned*: the sandbox kills the member's processes, releases its disks, and drops it too.

use super::sharing;
use super::trust::TrustDomain;
use super::{INIT_LIMITS, INIT_TIMEOUT, Init, NO_ANSWER, PROTOCOL_ERROR, check_event, receive};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::volumes::{DiskOptions, storage_names};
use crate::workloads::containers::wakeup::WakeFlag;
use crate::workloads::containers::{ContainerSettings, Containers, Lookup};
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{RootDisk, SandboxLimits};
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, OnceCell};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{ContainerCommand, Event, HostRequest, PORT, encode};
use rayos_vmm::devices::vsock::{Vsock, VsockStream};
use rayos_volumes::VolumeName;

/// How long the init has to confirm that a container has ended.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq)]
pub(super) enum DiskName {
    Root(VolumeName),
    Volume(Name),
}

impl DiskName {
    /// The name of the disk's block volume.
    pub(super) fn pool_name(&self) -> String {
        match self {
            Self::Root(root) => root.as_str().into(),
            Self::Volume(volume) => {
                let [_, linux] = storage_names(volume);
                linux
            }
        }
    }
}

pub(super) struct DiskClaim {
    pub name: DiskName,
    is_written: bool,
    /// Where the disk is attached in the sandbox. It is valid from `MemberPhase::Attached` on.
    pub slot: Cell<usize>,
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum MemberPhase {
    Waiting,
    /// The member's disks are attached. In this phase even read-only volumes are writable, because the init may have to
    /// create mount points in a volume, or copy the image's files into a new volume.
    Attached,
    /// The container has mounted its volumes. Before it runs, it waits for the node to write-protect the volumes that
    /// all members use read-only.
    Mounted,
    Running,
    /// The member has no processes, and needs its disks no longer.
    Ended,
}

pub(super) struct ContainerClaim {
    pub root: RootDisk,
    pub pod: Option<Name>,
    pub group: Name,
    pub trust: TrustDomain,
    pub tenant: Tenant,
    pub is_on_lan: bool,
}

pub(crate) struct Member {
    /// What a container needs besides disks. `None` for a `MountedVolume`, which only keeps a volume mounted.
    pub(super) container: Option<ContainerClaim>,
    /// For `docker diff`, a fresh clone of the image to compare the root disk with.
    pub(super) image: Option<RootDisk>,
    /// Whether the member belongs to a `FileCopy`, and runs no program.
    pub(super) is_copy: bool,
    pub(super) disks: Vec<DiskClaim>,
    pub(super) disk_options: DiskOptions,
    pub(super) limits: Cell<SandboxLimits>,
    pub(super) phase: Cell<MemberPhase>,
    /// The init of the member's sandbox. It is set from `MemberPhase::Attached` on.
    pub(super) init: OnceCell<Weak<Init>>,
    /// The stream of the `HostRequest::Start`, which carries the container's events and commands.
    pub(super) events: OnceCell<VsockStream>,
    /// Whether the member must leave its sandbox, because another sandbox needs its volumes.
    pub(super) is_evicted: Cell<bool>,
    /// Whether the member's container must not act. Its whole sandbox is then paused, because the init is not trusted
    /// to pause a single container.
    pub(super) is_fenced: Cell<bool>,
    pub(super) ends_sandbox: Cell<bool>,
    pub(super) kill_deadline: Cell<Option<Instant>>,
    pub(super) failure: OnceCell<String>,
    /// Wakes the member's container, if it has one.
    pub(super) wake_flag: WakeFlag,
}

/// Keeps a volume mounted and writable.
pub(crate) struct MountedVolume {
    pub slot: usize,
    vsock: Vsock,
    member: Rc<Member>,
}

/// Mounts a volume in the sandbox that already has it, or else in a new one. Creates the volume if necessary.
///
/// A distributed (replicated) volume is attached to one node at a time, and this call may take it away from another
/// node. So the caller must make sure that no other node is using the volume.
pub(crate) async fn mount_in_sandbox(
    cx: &mut TaskContext,
    volume: &Name,
    options: DiskOptions,
) -> Result<MountedVolume, Failure> {
    cx.with(|cx, _| cx.machine.check_virtualization())?;
    let name = DiskName::Volume(volume.clone());
    let mut member = Member::new(options, INIT_LIMITS);
    member.claim(name.clone(), true);
    let member = Rc::new(member);
    member.join(cx).await?;
    Ok(MountedVolume {
        slot: member.slot_of(&name)?,
        vsock: member.init()?.sandbox.vsock.clone(),
        member,
    })
}

impl MountedVolume {
    pub(crate) fn is_revoked(&self) -> bool {
        self.member.is_evicted.get() || self.member.has_ended()
    }

    /// Sends a request to the init, and returns the stream for the answer. The request fails if the sandbox has ended,
    /// or has given up the volume to another sandbox.
    pub(crate) fn request(&self, request: &HostRequest) -> VsockStream {
        let stream = self.vsock.connect(PORT);
        stream.write_all(&encode(request));
        stream
    }
}

impl Member {
    fn new(disk_options: DiskOptions, limits: SandboxLimits) -> Self {
        Self {
            container: None,
            image: None,
            is_copy: false,
            disks: Vec::new(),
            disk_options,
            limits: Cell::new(limits),
            phase: Cell::new(MemberPhase::Waiting),
            init: OnceCell::new(),
            events: OnceCell::new(),
            is_evicted: Cell::new(false),
            is_fenced: Cell::new(false),
            ends_sandbox: Cell::new(false),
            kill_deadline: Cell::new(None),
            failure: OnceCell::new(),
            wake_flag: WakeFlag::default(),
        }
    }

    pub(super) fn of_container(
        cx: &KernelContext,
        settings: &ContainerSettings,
        root: RootDisk,
        tenant: Tenant,
        limits: SandboxLimits,
    ) -> Self {
        let mut member = Self::new(DiskOptions::of(cx, settings), limits);
        member.claim(DiskName::Root(root.name().clone()), true);
        for mount in &settings.spec.mounts.volumes {
            member.claim(DiskName::Volume(mount.volume.clone()), !mount.is_read_only);
        }
        member.container = Some(ContainerClaim {
            root,
            pod: settings.spec.placement.pod.clone(),
            group: sharing::sandbox_group(cx.config.current(), settings),
            trust: TrustDomain::of(settings),
            tenant,
            is_on_lan: settings.spec.network.lan.is_some(),
        });
        member
    }

    pub(super) fn claim_image(&mut self, disk: RootDisk) {
        self.claim(DiskName::Root(disk.name().clone()), true);
        self.image = Some(disk);
    }

    fn claim(&mut self, name: DiskName, is_written: bool) {
        match self.disks.iter_mut().find(|it| it.name == name) {
            Some(claim) => claim.is_written |= is_written,
            None => self.disks.push(DiskClaim {
                name,
                is_written,
                slot: Cell::new(0),
            }),
        }
    }

    pub(super) fn root(&self) -> Result<&VolumeName, &'static str> {
        let container = self
            .container
            .as_ref()
            .ok_or("a mounted volume has no root disk")?;
        Ok(container.root.name())
    }

    pub(super) fn slot_of(&self, name: &DiskName) -> Result<usize, &'static str> {
        let claim = self.disks.iter().find(|it| it.name == *name);
        Ok(claim.ok_or("a disk is missing")?.slot.get())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.phase.get() == MemberPhase::Ended
    }

    pub(super) fn uses(&self, name: &DiskName) -> bool {
        !self.has_ended() && self.disks.iter().any(|it| it.name == *name)
    }

    pub(super) fn writes(&self, name: &DiskName) -> bool {
        let is_written = self
            .disks
            .iter()
            .any(|it| it.name == *name && it.is_written);
        self.uses(name) && (is_written || self.phase.get() < MemberPhase::Mounted)
    }

    /// Asks for a place in a sandbox, and waits until the member's disks are attached.
    pub(super) async fn join(self: &Rc<Self>, cx: &mut TaskContext) -> Result<(), Failure> {
        cx.with(|cx, _| cx.get_mut::<Containers>().table.sandboxes.add(self.clone()));
        self.wait_for_phase(cx, MemberPhase::Attached).await
    }

    /// Waits until the member has reached `phase`, or has failed. This needs no timeout, because the steps that it
    /// waits for, such as booting the sandbox and attaching a disk, have their own timeouts.
    pub(super) async fn wait_for_phase(
        &self,
        cx: &mut TaskContext,
        phase: MemberPhase,
    ) -> Result<(), Failure> {
        cx.with(|cx, _| cx.wake_all());
        cx.poll_each_tick(|_| (self.phase.get() >= phase).then_some(()))
            .await;
        // Do not go on with the start if the node is shutting down. The shutdown stops only the containers that were
        // running when it began, so it would miss this one.
        cx.with(|cx, _| cx.get::<Guests>().check_node_stays_on())?;
        self.check()
    }

    pub(super) async fn expect_event(
        &self,
        cx: &mut TaskContext,
        is_expected: fn(&Event) -> bool,
    ) -> Result<(), Failure> {
        let mut deadline = cx.with(|cx, _| cx.now() + INIT_TIMEOUT);
        let poll = |cx: &mut KernelContext| match self.next_event() {
            Ok(None) if self.is_sandbox_fenced() => {
                deadline = cx.now() + INIT_TIMEOUT;
                None
            }
            Ok(None) if cx.now() >= deadline => Some(Err(Failure::from(NO_ANSWER))),
            result => result.transpose(),
        };
        if !is_expected(&cx.poll_each_tick(poll).await?) {
            return Err(PROTOCOL_ERROR.into());
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Failure> {
        self.failure.get().map_or(Ok(()), |why| Err(why.into()))
    }

    /// Returns the init of the member's sandbox. The caller must drop the returned `Rc` soon, because the sandbox
    /// cannot be freed while the `Rc` exists.
    pub(super) fn init(&self) -> Result<Rc<Init>, Failure> {
        self.check()?;
        let init = self.init.get().and_then(Weak::upgrade);
        Ok(init.ok_or("its virtual machine has ended")?)
    }

    pub(super) fn send(&self, command: &ContainerCommand) {
        if let Some(events) = self.events.get() {
            events.write_all(&encode(command));
        }
    }

    pub(super) fn next_event(&self) -> Result<Option<Event>, Failure> {
        self.check()?;
        let event = receive(self.events.get().ok_or("it has not started")?)?;
        if matches!(event, Some(Event::Exited(_) | Event::Failed(_))) {
            self.phase.set(MemberPhase::Ended);
        }
        check_event(event)
    }

    /// Marks the member as ended with an error. This kills no process, so call it only if the member has no processes
    /// or its sandbox is ending.
    pub(super) fn fail(&self, why: &str) {
        self.failure.get_or_init(|| why.into());
        self.wake_flag.set(true);
        self.phase.set(MemberPhase::Ended);
    }

    /// Requests the end of the member's whole sandbox, with all containers in it. This stops the container for certain,
    /// whereas the init is not trusted and might ignore or delay a request to kill the container.
    pub(super) fn end_sandbox(&self) {
        self.ends_sandbox.set(true);
    }

    pub(super) fn set_fenced(&self, is_fenced: bool) {
        self.is_fenced.set(is_fenced);
    }

    /// Whether the member's sandbox is paused for this member or for another.
    pub(super) fn is_sandbox_fenced(&self) -> bool {
        let init = self.init.get().and_then(Weak::upgrade);
        init.is_some_and(|it| it.is_fenced.get())
    }

    /// Whether the container or task that created the member has dropped it, so that only its sandbox refers to it.
    pub(super) fn is_abandoned(self: &Rc<Self>) -> bool {
        Rc::strong_count(self) == 1
    }

    /// Whether the sandbox has yet to write-protect or release the member's disks.
    pub(super) fn waits_for_disk_change(self: &Rc<Self>) -> bool {
        self.phase.get() == MemberPhase::Mounted || (self.has_ended() && self.is_abandoned())
    }

    /// Kills the processes of a member that its creator has dropped. Fails if the init does not confirm their end in
    /// time.
    pub(super) fn step_kill(&self, now: Instant) -> Result<(), &'static str> {
        if self.events.get().is_none() {
            self.phase.set(MemberPhase::Ended);
            return Ok(());
        }
        if self.kill_deadline.get().is_none() {
            self.send(&ContainerCommand::Kill);
            // A container that is still starting gets a longer timeout. The init may be copying the image's files into
            // a new volume, and reads no commands meanwhile. Waiting is safe, because none of the container's code is
            // running yet.
            let has_run = self.phase.get() == MemberPhase::Running;
            let timeout = if has_run { KILL_TIMEOUT } else { INIT_TIMEOUT };
            self.kill_deadline.set(Some(now + timeout));
        }
        while let Ok(Some(_)) = self.next_event() {}
        if !self.has_ended() && self.kill_deadline.get().is_some_and(|at| now >= at) {
            return Err("its virtual machine was ended, because it did not kill a container");
        }
        Ok(())
    }
}
