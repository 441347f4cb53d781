//! Assigns Linux containers to sandboxes, and attaches their disks.
//!
//! Only one Linux kernel at a time can mount an ext4 volume, and the containers of a pod share a network namespace. So
//! containers that share a volume or a pod must run in one sandbox, although they start and stop separately. If a new
//! container needs volumes from two running sandboxes, one sandbox is closed, and its containers restart in the other.
//! A *closing* sandbox takes no new members, and has told its members to leave.
//!
//! Invariants: of the sandboxes that are not closing, at most one claims a given volume or pod. A sandbox attaches a
//! volume only when no closing sandbox still has it attached. A sandbox changes one disk at a time, in a task that no
//! member can cancel. A fence cancels that task only while it takes a volume over.

use super::fsck::check_not_repairing;
use super::member::{ContainerClaim, DiskName, Member, MemberPhase};
use super::space::SpaceNotifier;
use super::trust::TrustDomain;
use super::{INIT_LIMITS, Init, PROTOCOL_ERROR, SandboxUsage, next_event};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::Lookup;
use crate::workloads::containers::volumes::{self, DiskOptions};
use crate::workloads::loading::LOAD_TIMEOUT;
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{RootDisk, SandboxLimits};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_init_protocol::{Event, HostRequest};
use rayos_vmm::devices::vsock::VsockStream;

const CLOCK_INTERVAL: Duration = Duration::from_secs(60);
/// A sandbox gets the time at once if the node has corrected its own clock by this much since the last `SetTime`.
const CLOCK_CORRECTION_MAX: Duration = Duration::from_millis(20);
/// How long requests for a container's files may still come to this node after the container has migrated away. The
/// destination may need `PAUSE_TIMEOUT` to take the volumes over, and only then does the plan show the move.
const HANDOVER_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct SharedSandboxes {
    all: Vec<SharedSandbox>,
    unplaced: Vec<Rc<Member>>,
    /// The disks of sandboxes that have migrated away, each with the time until which only a container may claim it. A
    /// `MountedVolume` or a copy would take the volume from the migrated sandbox, or change it behind that sandbox's
    /// caches.
    handed_over: Vec<(DiskName, Instant)>,
}

struct SharedSandbox {
    init: Rc<Init>,
    members: Vec<Rc<Member>>,
    /// The attached disks. The list is shared with `task`, which updates it when it attaches or detaches a disk.
    disks: Rc<RefCell<Vec<AttachedDisk>>>,
    /// The task that boots the sandbox or applies a `DiskChange`. If it fails, the sandbox ends.
    task: Option<Receiver<Result<(), Failure>>>,
    has_booted: bool,
    /// Whether the sandbox is being emptied, because another sandbox needs its volumes or its pod. It takes no new
    /// members.
    is_closing: bool,
    /// Decides whether another container may share this sandbox's Linux kernel. It sums up the `--tenant` option, the
    /// project and the privileges of all containers that have ever joined the sandbox. `None` until the first container
    /// joins.
    trust: Option<TrustDomain>,
    space: SpaceNotifier,
    busy: Duration,
    set_clock_at: Instant,
    /// `clock_origin_ns` at the last `SetTime`.
    sent_origin_ns: u64,
    /// The stream of the last request to set the sandbox's clock. It is kept because dropping a stream discards a
    /// request that is not delivered yet.
    clock_request: Option<VsockStream>,
    /// Counts the pending requests to flush a volume: each `GuestSync` holds a clone of this `Rc`. While a flush is
    /// pending, the sandbox keeps running even if its containers are paused.
    syncs: Rc<()>,
}

/// A request to flush a volume's file system, which the sandbox has yet to answer.
pub(crate) struct GuestSync {
    stream: VsockStream,
    _token: Rc<()>,
}

struct AttachedDisk {
    name: DiskName,
    pool_name: String,
    slot: usize,
    has_writers: bool,
}

enum DiskChange {
    Attach {
        name: DiskName,
        options: DiskOptions,
        member: Weak<Member>,
    },
    AllowWrites(usize),
    RefuseWrites(usize),
    Detach(usize),
}

impl SharedSandboxes {
    pub(super) fn add(&mut self, member: Rc<Member>) {
        self.unplaced.push(member);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty() && self.unplaced.is_empty() && self.handed_over.is_empty()
    }

    /// Asks the sandbox that has the volume to flush it. Returns `None` if no sandbox has the volume.
    pub(crate) fn start_sync(&self, pool_name: &str) -> Option<GuestSync> {
        self.all.iter().find_map(|sandbox| {
            let disks = sandbox.disks.borrow();
            let slot = disks.iter().find(|it| it.pool_name == pool_name)?.slot;
            Some(GuestSync {
                stream: sandbox.init.request(&HostRequest::Sync { slot }),
                _token: sandbox.syncs.clone(),
            })
        })
    }

    /// Returns the volumes that are mounted only for a `MountedVolume`, and not for a container.
    pub(crate) fn volumes_without_container(&self) -> Vec<(Name, DiskOptions)> {
        let mut volumes = Vec::new();
        for sandbox in &self.all {
            for member in sandbox.live_members().filter(|it| it.container.is_none()) {
                if let Some(disk) = member.disks.first()
                    && let DiskName::Volume(name) = &disk.name
                    && member.phase.get() == MemberPhase::Attached
                    && sandbox
                        .members
                        .iter()
                        .filter(|it| it.uses(&disk.name))
                        .count()
                        == 1
                {
                    volumes.push((name.clone(), member.disk_options));
                }
            }
        }
        volumes
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if !self.unplaced.is_empty() {
            return Some(Instant::ZERO);
        }
        self.all
            .iter()
            .filter_map(SharedSandbox::next_deadline)
            .chain(self.handed_over.iter().map(|(_, until)| *until))
            .min()
    }

    /// Pauses the sandboxes that have a fenced member, and resumes the others.
    pub(crate) fn apply_fences(&mut self, cx: &mut KernelContext) {
        for sandbox in &mut self.all {
            sandbox.apply_fence(cx);
        }
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        self.handed_over.retain(|(_, until)| cx.now() < *until);
        while let Some(member) = self.unplaced.pop() {
            if let Err(why) = self.place(cx, &member) {
                member.fail(why);
                cx.wake_all();
            }
        }
        let mut taken = Vec::new();
        for sandbox in self.all.iter().filter(|it| it.is_closing) {
            taken.extend(sandbox.disks.borrow().iter().map(|it| it.name.clone()));
        }
        self.all.retain_mut(|sandbox| {
            match sandbox.step(cx, &taken) {
                Ok(()) if sandbox.is_needed() => return true,
                Ok(()) => {}
                Err(why) => sandbox.members.iter().for_each(|it| it.fail(&why.text)),
            }
            cx.wake_all();
            false
        });
    }

    fn find(&self, init: &Rc<Init>) -> Option<&SharedSandbox> {
        self.all.iter().find(|it| Rc::ptr_eq(&it.init, init))
    }

    /// Returns the init of the sandbox that is to migrate. Fails unless its containers are exactly `members`.
    pub(super) fn leaving_init(&self, members: &[Rc<Member>]) -> Result<Rc<Init>, Failure> {
        let init = members.first().ok_or("it has no containers")?.init()?;
        let sandbox = self.find(&init).filter(|it| !it.is_closing);
        let sandbox = sandbox.ok_or("its machine is being replaced")?;
        if sandbox.containers().any(|it| it.is_on_lan) {
            return Err("a container in its machine has an address on the LAN".into());
        }

        let mut count = 0;
        for own in sandbox.members.iter().filter(|it| it.container.is_some()) {
            if !members.iter().any(|it| Rc::ptr_eq(it, own)) {
                return Err("another container or docker cp is using its machine".into());
            }
            count += 1;
        }
        if count < members.len() {
            return Err("the containers that share its volumes run in several machines".into());
        }
        Ok(init)
    }

    /// Whether the sandbox has exactly the disks that its members need.
    pub(super) fn is_settled(&self, init: &Rc<Init>) -> bool {
        self.find(init).is_some_and(|sandbox| {
            let disks = sandbox.disks.borrow();
            sandbox.task.is_none() && disks.iter().all(|it| sandbox.is_used(&it.name))
        })
    }

    pub(super) fn trust_of(&self, init: &Rc<Init>) -> Option<&TrustDomain> {
        self.find(init)?.trust.as_ref()
    }

    /// Forgets a sandbox that has migrated away, without unmounting its disks.
    pub(super) fn hand_over(&mut self, now: Instant, init: &Rc<Init>) {
        for sandbox in self.all.extract_if(.., |it| Rc::ptr_eq(&it.init, init)) {
            for disk in sandbox.disks.take() {
                self.handed_over.push((disk.name, now + HANDOVER_TIME));
            }
        }
    }

    /// Adds a sandbox that has migrated here, and attaches the disks of its `members` in their slots.
    pub(super) fn adopt(
        &mut self,
        cx: &mut KernelContext,
        init: Rc<Init>,
        members: Vec<Rc<Member>>,
        trust: TrustDomain,
    ) -> Result<(), Failure> {
        let mut sandbox = SharedSandbox::new(cx, init);
        for claim in members.iter().flat_map(|it| &it.disks) {
            if sandbox.slot_of(&claim.name).is_some() {
                continue;
            }
            let disk = AttachedDisk {
                name: claim.name.clone(),
                pool_name: claim.name.pool_name(),
                slot: claim.slot.get(),
                has_writers: members.iter().any(|it| it.writes(&claim.name)),
            };
            let init = &sandbox.init;
            init.sandbox.reattach_disk(cx, &disk.pool_name, disk.slot)?;
            sandbox.disks.borrow_mut().push(disk);
        }

        self.handed_over
            .retain(|(name, _)| sandbox.slot_of(name).is_none());
        sandbox.members = members;
        sandbox.trust = Some(trust);
        sandbox.has_booted = true;
        // The guest's clock has stood still during the pause.
        sandbox.set_clock_at = cx.now();
        self.all.push(sandbox);
        Ok(())
    }

    /// Adds `member` to a suitable sandbox or to a new one, and closes the other sandboxes that have its volumes or its
    /// pod.
    fn place(&mut self, cx: &mut KernelContext, member: &Rc<Member>) -> Result<(), &'static str> {
        if member.container.is_some() && !member.is_copy {
            // The scheduler starts a container with these disks only once the migrated sandbox has ended.
            self.handed_over.retain(|(name, _)| !member.uses(name));
        } else if self.handed_over.iter().any(|(name, _)| member.uses(name)) {
            return Err("the container is migrating; try again");
        }

        let open = || self.all.iter().enumerate().filter(|(_, it)| !it.is_closing);
        // All sandboxes that share a volume or a pod with the member will be merged into one. Check first that their
        // containers may share a kernel, so that none is stopped in vain.
        let mut trust = member.container.as_ref().map(|it| it.trust.clone());
        for (_, sandbox) in open().filter(|(_, it)| it.is_tied_to(member)) {
            sandbox.check_locations(member)?;
            if sandbox.containers().next().is_some() {
                trust = sandbox.trust_with(trust.as_ref())?;
            }
        }
        let chosen = open()
            .filter(|(_, it)| it.is_tied_to(member) || it.has_group_of(member))
            .filter(|(_, it)| it.trust_with(trust.as_ref()).is_ok())
            .max_by_key(|(_, it)| (it.containers().count(), it.is_tied_to(member)));
        let mut sandbox = match chosen.map(|(index, _)| index) {
            Some(index) => self.all.swap_remove(index),
            None => SharedSandbox::boot(cx, member),
        };
        sandbox.trust = sandbox.trust_with(trust.as_ref())?;
        sandbox.members.push(member.clone());
        for other in self.all.iter_mut().filter(|it| it.is_tied_to(member)) {
            self.unplaced.extend(other.close());
        }
        self.all.push(sandbox);
        Ok(())
    }
}

impl SharedSandbox {
    fn boot(cx: &mut KernelContext, first: &Member) -> Self {
        let owner = first
            .container
            .as_ref()
            .map_or("files", |it| it.group.as_str());
        let init = Rc::new(Init::new(cx, owner, first.limits.get()));
        let booting = init.clone();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            booting.boot(&mut cx).await
        });
        Self {
            task: Some(task),
            ..Self::new(cx, init)
        }
    }

    fn new(cx: &KernelContext, init: Rc<Init>) -> Self {
        Self {
            init,
            members: Vec::new(),
            disks: Rc::default(),
            task: None,
            has_booted: false,
            is_closing: false,
            trust: None,
            space: SpaceNotifier::default(),
            busy: Duration::ZERO,
            set_clock_at: cx.now() + CLOCK_INTERVAL,
            sent_origin_ns: clock_origin_ns(cx),
            clock_request: None,
            syncs: Rc::default(),
        }
    }

    fn live_members(&self) -> impl Iterator<Item = &Rc<Member>> {
        self.members.iter().filter(|it| !it.has_ended())
    }

    fn containers(&self) -> impl Iterator<Item = &ContainerClaim> {
        self.live_members().filter_map(|it| it.container.as_ref())
    }

    fn slot_of(&self, name: &DiskName) -> Option<usize> {
        let disks = self.disks.borrow();
        disks.iter().find(|it| it.name == *name).map(|it| it.slot)
    }

    fn is_used(&self, name: &DiskName) -> bool {
        self.members.iter().any(|it| it.uses(name))
    }

    /// Whether this sandbox has one of the disks, or the pod, of `member`.
    fn is_tied_to(&self, member: &Member) -> bool {
        let pod = member.container.as_ref().and_then(|it| it.pod.as_ref());
        let has_pod = pod.is_some() && self.containers().any(|it| it.pod.as_ref() == pod);
        let mut names = member.disks.iter().map(|it| &it.name);
        has_pod || names.any(|it| self.is_used(it) || self.slot_of(it).is_some())
    }

    /// Whether this sandbox runs a container of the same group as `member`. A group is a set of services that share
    /// pods or volumes, directly or indirectly. For example, A and C are in one group if each shares a volume with B,
    /// even before B starts. Putting A and C into one sandbox now avoids restarting one of them when B starts.
    fn has_group_of(&self, member: &Member) -> bool {
        let group = member.container.as_ref().map(|it| &it.group);
        self.containers().any(|it| Some(&it.group) == group)
    }

    fn trust_with(&self, other: Option<&TrustDomain>) -> Result<Option<TrustDomain>, &'static str> {
        match (self.trust.as_ref(), other) {
            (Some(own), Some(other)) => own.join(other).map(Some),
            (own, other) => Ok(own.or(other).cloned()),
        }
    }

    /// Fails if `member` wants a volume to be distributed (replicated across nodes) while a current member uses it as a
    /// local volume, or the other way round. The conflict must be caught here, because the storage is consulted only
    /// when a volume is first attached to the sandbox.
    fn check_locations(&self, member: &Member) -> Result<(), &'static str> {
        for other in &self.members {
            let differs = other.disk_options.is_distributed != member.disk_options.is_distributed;
            if differs && other.disks.iter().any(|it| member.uses(&it.name)) {
                return Err("a volume cannot be both local and distributed; choose another name");
            }
        }
        Ok(())
    }

    /// Tells the sandbox's members to leave. Removes and returns those that still wait for their disks, which can be
    /// placed in another sandbox at once.
    fn close(&mut self) -> Vec<Rc<Member>> {
        self.is_closing = true;
        let waiting = self
            .members
            .extract_if(.., |it| it.phase.get() == MemberPhase::Waiting);
        let waiting = Vec::from_iter(waiting);
        for member in &self.members {
            member.is_evicted.set(true);
            member.wake_flag.set(true);
        }
        waiting
    }

    fn has_holders(&self) -> bool {
        // A member counts until the container or task that created it drops it, even if its processes have ended. The
        // node may still be reading data from the container's network connections, which needs the sandbox.
        self.members.iter().any(|it| !it.is_abandoned())
    }

    /// Whether the sandbox must keep running: a container or task still holds the `Member` that it created, or a volume
    /// or retained root disk is still attached and must be unmounted cleanly. Otherwise the caller ends the sandbox,
    /// which is the fastest way to kill any processes that the dropped members have left running.
    fn is_needed(&self) -> bool {
        self.has_holders() || self.disks.borrow().iter().any(AttachedDisk::is_kept)
    }

    fn must_end(&self) -> bool {
        self.members.iter().any(|it| it.ends_sandbox.get())
    }

    /// Pauses or resumes the sandbox. A sandbox that must end stays paused until it has ended. A boot is not paused,
    /// because the sandbox has neither disks nor containers then.
    fn apply_fence(&mut self, cx: &mut KernelContext) {
        let is_wanted = self.must_end() || self.members.iter().any(|it| it.is_fenced.get());
        if self.has_booted && self.init.is_fenced.get() != is_wanted {
            self.init.is_fenced.set(is_wanted);
            self.init.sandbox.set_fenced(cx, is_wanted);
        }

        // The volume may soon belong to a member's successor. The disk change begins anew when the sandbox resumes.
        if is_wanted && self.init.is_taking_over.take() {
            self.task = None;
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        let is_fenced = self.init.is_fenced.get();
        let has_work = match &self.task {
            Some(task) => task.is_ready(),
            None => !is_fenced && self.members.iter().any(Member::waits_for_disk_change),
        };
        if self.must_end() || has_work || !self.is_needed() {
            return Some(Instant::ZERO);
        }
        if is_fenced {
            return None;
        }
        let abandoned = self.live_members().filter(|it| it.is_abandoned());
        abandoned
            .map(|it| it.kill_deadline.get().unwrap_or(Instant::ZERO))
            .min()
    }

    /// Advances the sandbox. `taken` lists the disks of closing sandboxes, which cannot be attached yet.
    fn step(&mut self, cx: &mut KernelContext, taken: &[DiskName]) -> Result<(), Failure> {
        self.end_members(cx)?;
        if let Some(result) = self.task.as_ref().and_then(Receiver::try_recv) {
            self.task = None;
            result??;
            self.has_booted = true;
        }
        if !self.has_booted {
            return Ok(());
        }

        self.apply_fence(cx);
        if self.init.is_fenced.get() {
            // A request to set the clock may be waiting in the sandbox. Its time will be old when the sandbox resumes,
            // so send another request then.
            self.set_clock_at = cx.now();
        } else if self.task.is_none() {
            match self.next_change(taken) {
                Some(change) => self.begin(cx, change),
                None => self.on_settled(cx),
            }
        }
        self.supervise(cx)
    }

    fn end_members(&mut self, cx: &KernelContext) -> Result<(), Failure> {
        if self.must_end() {
            return Err(
                "its virtual machine was ended, because the node has lost its lease".into(),
            );
        }
        let is_shutting_down = cx.get::<Guests>().is_shutting_down();
        if is_shutting_down || self.is_closing || self.init.departure().is_some() {
            for member in self.members.extract_if(.., |it| it.container.is_none()) {
                member.fail("the volume is being unmounted; try again");
            }
        }
        for member in self.live_members().filter(|it| it.is_abandoned()) {
            if self.init.is_fenced.get() {
                // The init cannot confirm a kill now. The kill begins anew when the sandbox resumes.
                member.kill_deadline.set(None);
            } else {
                member.step_kill(cx.now())?;
            }
        }
        Ok(())
    }

    fn next_change(&self, taken: &[DiskName]) -> Option<DiskChange> {
        let is_ending = self.live_members().next().is_none();
        for disk in self.disks.borrow_mut().iter_mut() {
            if !self.is_used(&disk.name) {
                // If the sandbox is about to end, do not bother to unmount a temporary root disk, whose contents are
                // discarded anyway.
                if is_ending && !disk.is_kept() {
                    continue;
                }
                return Some(DiskChange::Detach(disk.slot));
            }
            let has_writers = self.members.iter().any(|it| it.writes(&disk.name));
            if has_writers != disk.has_writers {
                disk.has_writers = has_writers;
                return Some(if has_writers {
                    DiskChange::AllowWrites(disk.slot)
                } else {
                    DiskChange::RefuseWrites(disk.slot)
                });
            }
        }

        for member in self.live_members() {
            let mut names = member.disks.iter().map(|it| &it.name);
            if let Some(name) = names.find(|it| self.slot_of(it).is_none() && !taken.contains(it)) {
                return Some(DiskChange::Attach {
                    name: name.clone(),
                    options: member.disk_options,
                    member: Rc::downgrade(member),
                });
            }
        }
        None
    }

    fn begin(&mut self, cx: &mut KernelContext, change: DiskChange) {
        if let DiskChange::Attach { name, options, .. } = &change {
            let is_takeover = options.is_distributed && matches!(name, DiskName::Volume(_));
            self.init.is_taking_over.set(is_takeover);
        }

        let init = self.init.clone();
        let disks = self.disks.clone();
        self.space = SpaceNotifier::default();
        self.task = Some(cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            change.apply(&mut cx, &init, &disks).await
        }));
    }

    /// Runs when no disk has to be attached, detached or write-protected. Drops the members that have ended, and moves
    /// the members that waited for such a disk change to their next phase.
    fn on_settled(&mut self, cx: &mut KernelContext) {
        let count = self.members.len();
        self.members
            .retain(|it| !it.has_ended() || !it.is_abandoned());
        if self.members.len() < count {
            cx.wake_all();
        }
        for member in &self.members {
            let next = match member.phase.get() {
                MemberPhase::Waiting if self.maybe_assign_slots(member) => MemberPhase::Attached,
                MemberPhase::Mounted => MemberPhase::Running,
                _ => continue,
            };
            member.init.get_or_init(|| Rc::downgrade(&self.init));
            member.phase.set(next);
            cx.wake_all();
        }
        let disks = self.disks.borrow();
        let volumes = disks.iter().filter(|it| it.is_volume());
        let volumes = volumes.map(|it| (it.slot, it.pool_name.as_str()));
        if let Err(why) = self.space.step(cx, &self.init, volumes) {
            cx.write_log(Level::Warn, "containers", format_args!("{}", why.text));
        }
    }

    fn maybe_assign_slots(&self, member: &Member) -> bool {
        for claim in &member.disks {
            let Some(slot) = self.slot_of(&claim.name) else {
                return false;
            };
            claim.slot.set(slot);
        }
        true
    }

    fn supervise(&mut self, cx: &mut KernelContext) -> Result<(), Failure> {
        let limits = self.members.iter().map(|it| it.limits.get());
        let mut limits = limits.reduce(SandboxLimits::plus).unwrap_or(INIT_LIMITS);
        let is_syncing = Rc::strong_count(&self.syncs) > 1;
        // Give the sandbox at least one core during a boot, a disk change, a sync or a kill, or these could time out.
        if self.task.is_some() || is_syncing || self.members.iter().any(Member::is_abandoned) {
            limits.is_paused = false;
            limits.cpu_percent = limits.cpu_percent.map(|it| it.max(100));
        }

        let init = &self.init;
        init.limits.set(limits);
        init.sandbox
            .set_tenants(self.containers().map(|it| it.tenant));
        let (busy, memory_bytes) = init.sandbox.supervise(cx, limits)?;

        let has_received = init.sandbox.vsock.take_has_received();
        if has_received || busy != self.busy || memory_bytes != init.usage.get().memory_bytes {
            for member in &self.members {
                member.wake_flag.set(true);
            }
        }

        let is_shared = self.members.len() > 1;
        let mut unclaimed_ns = busy.as_nanos().saturating_sub(self.busy.as_nanos());
        if is_shared {
            unclaimed_ns += init.usage.get().unclaimed_ns;
        }
        self.busy = busy;
        init.usage.set(SandboxUsage {
            unclaimed_ns,
            memory_bytes,
            is_shared,
        });

        let now = cx.now();
        let origin_ns = clock_origin_ns(cx);
        let is_corrected =
            origin_ns.abs_diff(self.sent_origin_ns) > CLOCK_CORRECTION_MAX.as_nanos();
        if !limits.is_paused
            && !init.is_fenced.get()
            && (now >= self.set_clock_at || (is_corrected && self.has_booted))
            && let Some(time) = cx.clock.at(now)
        {
            self.clock_request
                .replace(init.request(&HostRequest::SetTime(time.as_nanos())));
            self.set_clock_at = now + CLOCK_INTERVAL;
            self.sent_origin_ns = origin_ns;
        }
        Ok(())
    }
}

/// The wall time minus the time since boot. Only corrections of the wall clock change it.
fn clock_origin_ns(cx: &KernelContext) -> u64 {
    let now = cx.now();
    let time_ns = cx.clock.at(now).map_or(0, WallTime::as_nanos);
    time_ns.saturating_sub(now.as_nanos())
}

impl GuestSync {
    /// Returns whether the sync has finished.
    pub(crate) fn poll(&self) -> Result<bool, Failure> {
        match next_event(&self.stream)? {
            None => Ok(false),
            Some(Event::Exited(0)) => Ok(true),
            Some(_) => Err(PROTOCOL_ERROR.into()),
        }
    }
}

impl AttachedDisk {
    /// Whether the disk's contents outlast the sandbox, so that it must be unmounted cleanly.
    fn is_kept(&self) -> bool {
        self.is_volume() || RootDisk::is_retained(&self.pool_name)
    }

    const fn is_volume(&self) -> bool {
        matches!(self.name, DiskName::Volume(_))
    }
}

impl DiskChange {
    async fn apply(
        self,
        cx: &mut TaskContext,
        init: &Init,
        disks: &RefCell<Vec<AttachedDisk>>,
    ) -> Result<(), Failure> {
        match self {
            Self::Attach {
                name,
                options,
                member,
            } => {
                let Err(why) = Box::pin(attach(cx, init, disks, &name, options)).await else {
                    return Ok(());
                };

                // Attaching the disk has failed. Pass the error to the member only if the member still waits for its
                // disks. It may have been moved to another sandbox and started there meanwhile.
                if let Some(member) = member.upgrade().filter(|it| it.init.get().is_none()) {
                    member.fail(&match &name {
                        DiskName::Volume(volume) => format!("volume {volume}: {}", why.text),
                        DiskName::Root(_) => why.text,
                    });
                }

                let slot = disks
                    .borrow()
                    .iter()
                    .find(|it| it.name == name)
                    .map(|it| it.slot);
                if let Some(slot) = slot {
                    detach(cx, init, disks, slot).await?;
                }
            }
            Self::AllowWrites(slot) => {
                cx.with(|cx, _| init.sandbox.write_protect(cx, slot, false))?;
                init.call(cx, HostRequest::Mount { slot }).await?;
            }
            // No member writes to the volume, so remount it read-only and write-protect the disk. The remount can fail,
            // for example while a deleted file is still open. The disk then stays writable, and only the containers'
            // read-only mounts protect it.
            Self::RefuseWrites(slot) => {
                let is_protected = init
                    .call(cx, HostRequest::MakeReadOnly { slot })
                    .await
                    .is_ok();
                cx.with(|cx, _| init.sandbox.write_protect(cx, slot, is_protected))?;
            }
            Self::Detach(slot) => detach(cx, init, disks, slot).await?,
        }
        Ok(())
    }
}

async fn attach(
    cx: &mut TaskContext,
    init: &Init,
    disks: &RefCell<Vec<AttachedDisk>>,
    name: &DiskName,
    options: DiskOptions,
) -> Result<(), Failure> {
    let pool_name: String = match name {
        DiskName::Root(root) => root.as_str().into(),
        DiskName::Volume(volume) => {
            let prepared = volumes::prepare_disk(cx, volume, options).await;
            init.is_taking_over.set(false);
            prepared?
        }
    };
    cx.with(|cx, _| check_not_repairing(cx, &pool_name))?;
    let slot = init.sandbox.attach_disk(cx, &pool_name).await?;
    disks.borrow_mut().push(AttachedDisk {
        name: name.clone(),
        pool_name,
        slot,
        has_writers: true,
    });
    if matches!(name, DiskName::Volume(_)) {
        mount_volume(cx, init, slot).await?;
    }
    Ok(())
}

async fn mount_volume(cx: &mut TaskContext, init: &Init, slot: usize) -> Result<(), Failure> {
    let stream = init.request(&HostRequest::Mount { slot });
    let Event::Plugged(device) = init.wait(cx, || next_event(&stream)).await? else {
        return Err(PROTOCOL_ERROR.into());
    };
    cx.with(|cx, _| init.sandbox.set_device_name(cx, slot, &device));

    match init.wait(cx, || next_event(&stream)).await? {
        Event::Exited(0) => cx.with(|cx, _| init.sandbox.clear_damage(cx, slot)),
        // If Linux has mounted the volume, its containers start, because they may never touch the damaged part.
        Event::Damaged { is_mounted } => {
            let why = cx.with(|cx, _| init.sandbox.on_damage_reported(cx, slot));
            if !is_mounted {
                return Err(why);
            }
        }
        _ => return Err(PROTOCOL_ERROR.into()),
    }
    Ok(())
}

async fn detach(
    cx: &mut TaskContext,
    init: &Init,
    disks: &RefCell<Vec<AttachedDisk>>,
    slot: usize,
) -> Result<(), Failure> {
    init.call(cx, HostRequest::Unplug { slot }).await?;
    cx.with(|cx, _| init.sandbox.detach_disk(cx, slot));
    disks.borrow_mut().retain(|it| it.slot != slot);
    Ok(())
}
