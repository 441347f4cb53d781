//! Live migration of the Linux containers that share a sandbox.
//!
//! The destination prepares each container as for a start, but runs no process. The source's containers become
//! placeholders as soon as the sandbox has left. The sandbox itself moves as `OutgoingSandbox` describes.
//!
//! Of the streams between the node and the sandbox's init, only those of the containers' main processes move. So `exec`
//! commands end, and the destination opens the streams for reports anew.
//!
//! Invariants: a placeholder never runs. The source keeps the containers after any failure before the commit, and
//! never after it. The destination takes the volumes over only after the commit, and not while it lacks its lease.

use super::container::{LinuxContainer, Stage};
use super::failpoint::{self, MigrationStep};
use super::member::{DiskName, Member, MemberPhase};
use super::stdio::FlowControl;
use super::trust::TrustDomain;
use super::{INIT_LIMITS, Init, LinuxProcess, rootfs};
use crate::net::Network;
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::container::{Container, Role};
use crate::workloads::containers::images::linux_image;
use crate::workloads::containers::migration::MigrationTicket;
use crate::workloads::containers::probe::SavedProbe;
use crate::workloads::containers::runtime::Migration;
use crate::workloads::containers::{ContainerTable, Containers, Lookup, volumes};
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{
    IncomingSandbox, OutgoingSandbox, ReceivedSandbox, RootDisk, change_pool,
};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;
use rayos_base::digest::Digest;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::ContainerResources;
use rayos_planner::state::{MigrationOutcome, MigrationStats};
use rayos_reconciler::{Exit, Outcome, SavedLifecycle, State};
use rayos_vmm::STATE_DAMAGED;
use rayos_vmm::devices::vsock::VsockStream;
use rayos_volumes::{DistributedAction, VolumeChange, VolumeName, VolumeOwner};
use serde::{Deserialize, Serialize};

/// It is long enough to move gigabytes over a slow network.
pub(crate) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(3600);
/// The longest time for which a migration may keep the containers paused.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a destination that has accepted the sandbox ignores a cancellation. The source may have given the sandbox
/// up already, and its commit is then on the way.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
const ENDED: &str = "the container has stopped";
const NO_LEASE: &str = "the node has lost its lease";
const CHANGED: &str = "its service has changed since the container started";

type MigrationTask = Receiver<Result<MigrationOutcome, Failure>>;

/// This node's side of a migration.
struct SandboxMigration {
    transfer: Rc<SandboxTransfer>,
    task: Option<MigrationTask>,
    cancellation: Option<String>,
    has_lost_lease: bool,
}

/// The part of a `SandboxMigration` that its task shares.
pub(super) struct SandboxTransfer {
    ticket: MigrationTicket,
    /// At the destination, this is set once it has accepted the sandbox's state.
    pub paused_at: Cell<Option<Instant>>,
    /// Whether the source has given the sandbox up, as far as this node knows.
    is_committed: Cell<bool>,
}

#[derive(Serialize, Deserialize)]
struct SavedMembers {
    next_container: u32,
    /// What `TrustDomain` remembers of all containers that have ever run in the sandbox.
    application: Option<String>,
    is_privileged: bool,
    containers: Vec<SavedContainer>,
}

#[derive(Serialize, Deserialize)]
struct SavedContainer {
    name: String,
    image: Digest,
    /// The volume and the slot of each of the member's disks. The root disk has no name.
    disks: Vec<(String, usize)>,
    gateway_mac: [u8; 6],
    /// The secret of the container's credential, which the program still has in its environment.
    secret: Option<String>,
    id: u32,
    reported_cpu_us: u64,
    resources: ContainerResources,
    stop_signal: Option<i32>,
    is_stop_requested: bool,
    flow: FlowControl,
    lifecycle: SavedLifecycle,
    probes: Vec<SavedProbe>,
}

/// At the destination, the placeholders must have been added and started.
pub(in crate::workloads::containers) fn begin(ticket: MigrationTicket) -> Box<dyn Migration> {
    let transfer = SandboxTransfer {
        ticket,
        paused_at: Cell::new(None),
        is_committed: Cell::new(false),
    };
    Box::new(SandboxMigration {
        transfer: Rc::new(transfer),
        task: None,
        cancellation: None,
        has_lost_lease: false,
    })
}

impl Containers {
    /// Returns the names of the containers that run on another Linux kernel or init than this node would start.
    pub(crate) fn with_outdated_linux(cx: &KernelContext) -> Vec<&str> {
        let containers = cx.get::<Self>().table.listed();
        let outdated = containers.filter(|it| it.has_outdated_linux());
        outdated.map(|it| it.settings.name.as_str()).collect()
    }
}

impl SandboxTransfer {
    /// When the destination has accepted the sandbox's state. The source gets `None`.
    fn accepted_at(&self) -> Option<Instant> {
        self.paused_at.get().filter(|_| !self.ticket.is_source)
    }
}

/// Dropping it cancels the task. That resumes a sandbox that the source has kept, and ends one that has not arrived.
impl Migration for SandboxMigration {
    fn step(
        &mut self,
        table: &mut ContainerTable,
        cx: &mut KernelContext,
    ) -> Option<MigrationOutcome> {
        let why = match self.advance(table, cx) {
            Ok(outcome) => return outcome,
            Err(failure) => failure.text,
        };
        Some(if !self.transfer.ticket.is_source {
            MigrationOutcome::Missed(why)
        } else if self.transfer.is_committed.get() {
            MigrationOutcome::Left(None)
        } else {
            MigrationOutcome::Kept(why)
        })
    }

    /// Has no effect after the commit.
    fn cancel(&mut self, why: String) {
        self.cancellation.get_or_insert(why);
    }

    /// Ends the migration, even at a destination that has the commit. The cluster may give the volumes to another node
    /// now, and a container without a restart policy gets no fence that would keep it from taking them.
    fn on_lease_lost(&mut self) {
        self.has_lost_lease = true;
    }

    fn has_accepted(&self) -> bool {
        !self.has_lost_lease && self.transfer.accepted_at().is_some()
    }

    fn is_filling_memory(&self) -> bool {
        !self.transfer.ticket.is_source && self.task.is_some()
    }
}

impl SandboxMigration {
    /// Returns the outcome once the migration has succeeded.
    fn advance(
        &mut self,
        table: &ContainerTable,
        cx: &mut KernelContext,
    ) -> Result<Option<MigrationOutcome>, Failure> {
        let transfer = self.transfer.clone();
        if let Some(result) = self.task.as_ref().and_then(Receiver::try_recv) {
            return result?.map(Some);
        }
        let is_committed = transfer.is_committed.get();
        let accepted_at = transfer.accepted_at();
        let awaits_commit = accepted_at.is_some_and(|at| cx.now() < at + COMMIT_TIMEOUT);
        if !is_committed
            && !awaits_commit
            && let Some(why) = self.cancellation.take()
        {
            return Err(why.into());
        }
        let has_left = is_committed && transfer.ticket.is_source;
        if self.has_lost_lease && !has_left {
            return Err(NO_LEASE.into());
        }
        let paused_at = transfer.paused_at.get();
        if paused_at.is_some_and(|at| cx.now() >= at + PAUSE_TIMEOUT) {
            return Err("the pause has taken too long".into());
        }

        let ticket = &transfer.ticket;
        if !ticket.is_source {
            let are_prepared = check_placeholders(table, ticket)?;
            if are_prepared && self.task.is_none() {
                self.task = Some(cx.start_task(MIGRATION_TIMEOUT, async move |mut cx| {
                    Box::pin(receive(&mut cx, &transfer)).await
                }));
            }
        } else if !is_committed {
            let members = leaving_members(table, ticket)?;
            let init = table.sandboxes.leaving_init(&members)?;
            if self.task.is_none() {
                self.task = maybe_begin_sending(cx, transfer, init, &members)?;
            }
        }
        Ok(None)
    }
}

fn with_table<R>(
    cx: &mut TaskContext,
    work: impl FnOnce(&mut ContainerTable, &mut KernelContext) -> R,
) -> R {
    cx.with(|kernel, _| kernel.with(|own: &mut Containers, kernel| work(&mut own.table, kernel)))
}

fn running<'a>(
    table: &'a ContainerTable,
    name: &str,
) -> Result<(&'a Container, &'a LinuxProcess), &'static str> {
    let container = table.get(name).ok_or(ENDED)?;
    if container.is_fenced() || container.lifecycle.is_frozen() {
        return Err(NO_LEASE);
    }
    let process = container.linux_process();
    let process = process.filter(|_| container.state() == State::Running);
    Ok((container, process.ok_or(ENDED)?))
}

/// Fails unless all containers run.
fn leaving_members(
    table: &ContainerTable,
    ticket: &MigrationTicket,
) -> Result<Vec<Rc<Member>>, &'static str> {
    let mut members = Vec::new();
    for name in &ticket.names {
        let (_, process) = running(table, name)?;
        members.push(process.member.clone());
    }
    Ok(members)
}

/// Starts the source's task if the destination has just connected.
fn maybe_begin_sending(
    cx: &mut KernelContext,
    transfer: Rc<SandboxTransfer>,
    init: Rc<Init>,
    members: &[Rc<Member>],
) -> Result<Option<MigrationTask>, Failure> {
    let mut root_slots = Vec::new();
    for member in members {
        root_slots.push(member.slot_of(&DiskName::Root(member.root()?.clone()))?);
    }
    let node = transfer.ticket.other_node;
    let number = transfer.ticket.number;
    let Some(outgoing) = OutgoingSandbox::accept(cx, node, number, &init.sandbox, &root_slots)?
    else {
        return Ok(None);
    };

    init.departure.replace(Rc::downgrade(&transfer));
    let task = cx.start_task(MIGRATION_TIMEOUT, async move |mut cx| {
        Box::pin(send(&mut cx, &transfer, &init, outgoing)).await
    });
    Ok(Some(task))
}

async fn send(
    cx: &mut TaskContext,
    transfer: &SandboxTransfer,
    init: &Rc<Init>,
    mut outgoing: OutgoingSandbox,
) -> Result<MigrationOutcome, Failure> {
    let ticket = &transfer.ticket;
    outgoing.migration.pre_copy(cx).await?;
    failpoint::pass(cx, MigrationStep::Copied).await;
    let is_settled = |it: &KernelContext| it.get::<Containers>().table.sandboxes.is_settled(init);
    cx.wait_until(is_settled).await;
    if !cx.with(|kernel, _| is_settled(kernel)) {
        return Err("its machine is still changing its disks".into());
    }

    transfer.paused_at.set(Some(cx.with(|it, _| it.now())));
    outgoing.stop(cx).await?;
    with_table(cx, |table, kernel| {
        save(table, kernel, ticket, init, &mut outgoing)
    })?;
    outgoing.wait_for_destination(cx).await?;
    failpoint::pass(cx, MigrationStep::Saved).await;

    let connections = with_table(cx, |table, kernel| {
        // A container may have been stopped or fenced in this very tick.
        let members = leaving_members(table, ticket)?;
        table.sandboxes.leaving_init(&members)?;
        let mac = init.sandbox.mac(kernel)?;
        outgoing.migration.give_up(kernel.get_mut())?;
        transfer.is_committed.set(true);

        let node = ticket.other_node;
        let counts = kernel
            .with(|network: &mut Network, kernel| network.hand_over_sandbox(kernel, mac, node));
        on_left(table, kernel, ticket, init);
        Ok::<_, Failure>(counts)
    })?;
    failpoint::pass(cx, MigrationStep::GivenUp).await;
    let stats = outgoing
        .migration
        .commit(cx, connections.reset as u64)
        .await?;

    Ok(MigrationOutcome::Left(Some(MigrationStats {
        pause_ns: stats.downtime.as_nanos(),
        sent_bytes: stats.sent_bytes as u64,
        connections: connections.moved,
    })))
}

fn save(
    table: &ContainerTable,
    cx: &mut KernelContext,
    ticket: &MigrationTicket,
    init: &Rc<Init>,
    outgoing: &mut OutgoingSandbox,
) -> Result<(), Failure> {
    let mut containers = Vec::new();
    let mut streams = Vec::new();
    for name in &ticket.names {
        let (container, process) = running(table, name)?;
        streams.push(process.member.events.get().ok_or(ENDED)?);
        containers.push(SavedContainer {
            name: name.clone(),
            image: container.settings.digest,
            disks: disks_of(&process.member),
            gateway_mac: container
                .network
                .endpoint
                .as_ref()
                .ok_or(ENDED)?
                .borrow()
                .gateway_mac,
            secret: container.credential.as_ref().map(|it| it.secret.clone()),
            id: process.id,
            reported_cpu_us: process.reported_cpu_us,
            resources: process.resources,
            stop_signal: process.stop_signal,
            is_stop_requested: process.is_stop_requested,
            flow: process.flow,
            lifecycle: container.lifecycle.save(cx.now()),
            probes: container.probes.save(),
        });
    }

    let trust = table.sandboxes.trust_of(init).ok_or(ENDED)?;
    let saved = SavedMembers {
        next_container: init.next_container.get(),
        application: trust.application.clone(),
        is_privileged: trust.is_privileged,
        containers,
    };
    let bytes = postcard::to_vec(&saved).unwrap_or_default();
    outgoing.put_state(cx, &init.sandbox, &streams, bytes)
}

fn disks_of(member: &Member) -> Vec<(String, usize)> {
    let mut disks = Vec::new();
    for claim in &member.disks {
        let volume = match &claim.name {
            DiskName::Root(_) => "",
            DiskName::Volume(name) => name.as_str(),
        };
        disks.push((volume.into(), claim.slot.get()));
    }
    disks
}

/// Turns the source's containers into placeholders.
fn on_left(
    table: &mut ContainerTable,
    cx: &KernelContext,
    ticket: &MigrationTicket,
    init: &Rc<Init>,
) {
    let node = ticket.other_node;
    table.sandboxes.hand_over(cx.now(), init);
    for name in &ticket.names {
        if let Ok(container) = table.find(name) {
            container.role = Role::Placeholder;
            let why = format_args!("migrated to node {node}");
            container.end(cx.now(), Exit::new(Outcome::Stopped, None, why));
        }
    }
}

/// Fails if a placeholder at the destination has ended or is fenced. Returns whether all are ready for the sandbox.
fn check_placeholders(table: &ContainerTable, ticket: &MigrationTicket) -> Result<bool, Failure> {
    let mut are_prepared = true;
    for name in &ticket.names {
        let container = table.get(name).ok_or(ENDED)?;
        if container.is_fenced() {
            return Err(NO_LEASE.into());
        } else if container.state() != State::Starting || container.lifecycle.is_blocked() {
            return Err(format!("at the destination: {}", container.lifecycle.reason()).into());
        }
        let linux = container.process_as::<LinuxContainer>();
        are_prepared &= linux.is_some_and(|it| matches!(it.stage, Stage::Arriving));
    }
    Ok(are_prepared)
}

/// What the destination has built from the source's state, and installs after the commit.
struct ArrivingMembers {
    trust: TrustDomain,
    containers: Vec<(LinuxProcess, SavedContainer)>,
    /// The copies of retained root disks, each with the name that it gets.
    renames: Vec<(RootDisk, VolumeName)>,
    /// The names of the distributed volumes in the pool.
    volumes: Vec<String>,
}

async fn receive(
    cx: &mut TaskContext,
    transfer: &SandboxTransfer,
) -> Result<MigrationOutcome, Failure> {
    let ticket = &transfer.ticket;
    let runtime = Box::pin(linux_image::runtime(cx)).await?;
    let mut users = Vec::new();
    let mut retained_roots = Vec::new();
    for name in &ticket.names {
        let root = with_table(cx, |table, kernel| {
            let settings = &table.get(name).ok_or(ENDED)?.settings;
            users.push(volumes::user_of(kernel, settings));
            Ok::<_, Failure>(rootfs::retained_disk(kernel, settings))
        })?;
        if let Some(root) = &root {
            delete_old_root(cx, root.name()).await?;
        }
        retained_roots.push(root);
    }

    let owner = ticket.names.first().ok_or(ENDED)?;
    let init = Rc::new(cx.with(|kernel, _| Init::new(kernel, owner, INIT_LIMITS)));
    // Containers are killed when the pool falls below its reserve, so the copies must leave room above that.
    let reserve_bytes = 2 * init.pool_reserve_bytes;
    let mut incoming =
        cx.with(|kernel, _| IncomingSandbox::connect(kernel, ticket.other_node, reserve_bytes))?;
    let received = incoming
        .receive(cx, ticket.number, &init.sandbox, &users)
        .await;
    let restored = with_table(cx, |table, kernel| {
        let received = received?;
        init.is_outdated.set(received.runtime != runtime.digest);
        restore(table, kernel, ticket, &init, received, retained_roots)
    });
    let arriving = match restored {
        Ok(arriving) => arriving,
        Err(failure) => {
            cx.with(|kernel, _| incoming.receiver.refuse(kernel, &failure.text));
            return Err(failure);
        }
    };

    transfer.paused_at.set(Some(cx.with(|it, _| it.now())));
    let sandbox_name = init.sandbox.name();
    let broken = incoming.receiver.wait_for_commit(cx, sandbox_name).await? as usize;
    transfer.is_committed.set(true);
    failpoint::pass(cx, MigrationStep::Committed).await;
    take_disks_over(cx, &arriving).await?;
    failpoint::pass(cx, MigrationStep::Attached).await;

    with_table(cx, |table, kernel| {
        check_placeholders(table, ticket)?;
        let members = arriving.containers.iter().map(|(it, _)| it.member.clone());
        let sandboxes = &mut table.sandboxes;
        sandboxes.adopt(kernel, init.clone(), members.collect(), arriving.trust)?;
        incoming.resume(kernel, &init.sandbox)?;
        for (process, saved) in arriving.containers {
            let container = table.find(&saved.name)?;
            container.on_arrived(kernel.now(), process, &saved);
        }
        Ok(MigrationOutcome::Arrived { broken })
    })
}

/// Deletes the root disk that a container has left behind when it last ran on this node.
async fn delete_old_root(cx: &mut TaskContext, name: &VolumeName) -> Result<(), Failure> {
    let exists =
        |it: &KernelContext| volume_client::find(it, VolumeOwner::Containers, name).is_ok();
    if !cx.with(|kernel, _| exists(kernel)) {
        return Ok(());
    }
    let result = change_pool(cx, VolumeChange::Delete { name: name.clone() }).await;
    // The scheduler deletes such disks too, and may have been faster.
    if cx.with(|kernel, _| exists(kernel)) {
        return result;
    }
    Ok(())
}

/// Does all that can fail before the commit, while the source can still keep the containers.
fn restore(
    table: &mut ContainerTable,
    cx: &mut KernelContext,
    ticket: &MigrationTicket,
    init: &Rc<Init>,
    received: ReceivedSandbox,
    retained_roots: Vec<Option<RootDisk>>,
) -> Result<ArrivingMembers, Failure> {
    check_placeholders(table, ticket)?;
    let saved: SavedMembers =
        postcard::from_bytes(&received.containers).map_err(|_| STATE_DAMAGED)?;
    let names = saved.containers.iter().map(|it| &it.name);
    if !names.eq(&ticket.names) || received.streams.len() != ticket.names.len() {
        return Err("the two nodes follow different plans".into());
    }
    init.next_container.set(saved.next_container);

    let first = ticket.names.first().and_then(|it| table.get(it));
    let mut arriving = ArrivingMembers {
        trust: TrustDomain::of(&first.ok_or(ENDED)?.settings),
        containers: Vec::new(),
        renames: Vec::new(),
        volumes: Vec::new(),
    };
    arriving.trust.application = saved.application;
    arriving.trust.is_privileged = saved.is_privileged;

    let roots = received.roots.into_iter().zip(retained_roots);
    let containers = saved.containers.into_iter().zip(received.streams);
    for ((saved, events), (copy, retained)) in containers.zip(roots) {
        let root = match retained {
            Some(root) => {
                arriving.renames.push((copy, root.name().clone()));
                root
            }
            None => copy,
        };
        let process = restore_process(table, cx, init, &saved, root, events)?;
        for claim in &process.member.disks {
            let name = claim.name.pool_name();
            if matches!(claim.name, DiskName::Volume(_)) && !arriving.volumes.contains(&name) {
                arriving.volumes.push(name);
            }
        }
        arriving.containers.push((process, saved));
    }

    for name in &arriving.volumes {
        let volume = cx.get::<Storage>().volumes.find_distributed(name);
        if volume.is_none_or(|it| it.writer != ticket.other_node) {
            return Err(format!("it cannot take the volume {name} over").into());
        }
        cx.get::<Guests>().check_volume_unused(name)?;
    }
    Ok(arriving)
}

fn restore_process(
    table: &mut ContainerTable,
    cx: &mut KernelContext,
    init: &Rc<Init>,
    saved: &SavedContainer,
    root: RootDisk,
    events: VsockStream,
) -> Result<LinuxProcess, Failure> {
    let has_name = |it: &Container| it.is_placeholder() && it.settings.name.as_str() == saved.name;
    let index = table.all.iter().position(has_name).ok_or(ENDED)?;
    let endpoint = table.add_endpoint(index, cx)?;
    endpoint.borrow_mut().card = Some(init.sandbox.mac(cx)?);
    endpoint.borrow_mut().gateway_mac = saved.gateway_mac;

    let container = &mut table.all[index];
    if let Some(secret) = &saved.secret {
        container.issue_credential(secret, cx);
    }

    let settings = &container.settings;
    let limits = container.initial_limits(cx);
    let mut member = Member::of_container(cx, settings, root, container.tenant(), limits);
    member.wake_flag = container.wakeup.flag.clone();
    for (claim, (_, slot)) in member.disks.iter().zip(&saved.disks) {
        claim.slot.set(*slot);
    }
    if settings.digest != saved.image || disks_of(&member) != saved.disks {
        return Err(CHANGED.into());
    }
    member.phase.set(MemberPhase::Running);
    member.init.get_or_init(|| Rc::downgrade(init));
    member.events.get_or_init(|| events);

    Ok(LinuxProcess {
        reported_cpu_us: saved.reported_cpu_us,
        stop_signal: saved.stop_signal,
        is_stop_requested: saved.is_stop_requested,
        flow: saved.flow,
        ..LinuxProcess::new(init, saved.id, Rc::new(member), saved.resources)
    })
}

/// Attaches the volumes to this node, which fences the source, and makes the copies of the root disks permanent. All
/// changes run at once, because the containers are paused.
async fn take_disks_over(cx: &mut TaskContext, arriving: &ArrivingMembers) -> Result<(), Failure> {
    let mut attachments = Vec::new();
    for name in &arriving.volumes {
        attachments.push(cx.with(|kernel, _| {
            let volumes = &mut kernel.get_mut::<Storage>().volumes;
            volumes.change_distributed(VolumeName::truncated(name), DistributedAction::Attach)
        })?);
    }
    for (copy, name) in &arriving.renames {
        let rename = VolumeChange::Rename {
            volume: copy.name().clone(),
            name: name.clone(),
        };
        change_pool(cx, rename).await?;
    }

    for (attachment, name) in attachments.into_iter().zip(&arriving.volumes) {
        attachment.await??;
        cx.wait_until(|it| volume_client::find(it, VolumeOwner::Users, name).is_ok())
            .await;
    }
    Ok(())
}

impl Container {
    /// Lets a placeholder go on with the run that the source has begun.
    fn on_arrived(&mut self, now: Instant, process: LinuxProcess, saved: &SavedContainer) {
        let Some(linux) = self.process_as_mut::<LinuxContainer>() else {
            return;
        };
        linux.member = Rc::downgrade(&process.member);
        linux.stage = Stage::Running(Box::new(process));

        self.role = Role::Own;
        self.finish_start(now, Ok(()));
        self.lifecycle.on_migrated(now, saved.lifecycle);
        self.probes.restore(now, &saved.probes);
    }

    /// Whether the container has migrated here with another Linux kernel or init than this node would start.
    fn has_outdated_linux(&self) -> bool {
        let init = self.linux_process().and_then(|it| it.member.init().ok());
        init.is_some_and(|it| it.is_outdated.get())
    }
}
