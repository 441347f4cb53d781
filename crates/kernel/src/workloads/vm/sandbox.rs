//! Sandboxes: the virtual machines in which Linux containers run.
//!
//! RayOS is not Linux, so a Linux container needs a Linux kernel in a VM. Unlike an ordinary VM, a sandbox must start
//! quickly, and no user chooses its size. So a sandbox is cloned from a VM that has already booted. Its nominal size is
//! almost the node's whole memory, but it takes pages from the node only as it uses them. Disks are attached while it
//! runs.
//!
//! Invariants: dropping a `Sandbox` kills its VM. All sandboxes that start on a node are clones of one template, but
//! each gets its own random seed and the current time before it serves any request.

mod damage;
mod hotplug;
mod limits;
mod migration;
mod template;

pub(super) use self::damage::DamagedVolume;
pub(crate) use self::damage::{damage_message, is_damage_message};
pub use self::hotplug::RootDisk;
pub(super) use self::hotplug::RootDisks;
pub use self::limits::{SandboxLimits, with_overhead, worker_count};
pub(crate) use self::migration::{IncomingSandbox, OutgoingSandbox, ReceivedSandbox};
pub(super) use self::template::TemplateCache;

use self::limits::{CacheNotifier, nominal_size};
use super::guest::{Guest, GuestPhase, change_volumes, with_guests};
use super::running::RunningVm;
use super::settings::VmSettings;
use super::zones::{VmPolicy, VmQuota};
use super::{Guests, Lookup};
use crate::handlers::Resource;
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::name::Name;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::digest::{Digest, Hex};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_init_protocol::{Event, HostRequest, INIT_FAILED, PORT, encode};
use rayos_service_spec::VmSpec;
use rayos_vmm::VmParts;
use rayos_vmm::devices::vsock::{Vsock, VsockStream};
use rayos_volumes::limits::VOLUME_CHANGES_MAX;
use rayos_volumes::{VolumeChange, VolumeName, VolumeOwner};

const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const ID_BYTES: usize = 3;
pub(super) const OF_CONTAINER: &str = "that machine runs a container; see help containers";

pub struct Sandbox {
    name: Name,
    next_slot: Cell<usize>,
    pub vsock: Vsock,
    /// The connection over which the node tells the init how much memory Linux may use for caches. `None` until the VM
    /// has booted.
    caches: RefCell<Option<CacheNotifier>>,
    tenants: RefCell<Vec<Tenant>>,
    /// The sandboxes that mount a path from this one, and so shut down first when the node does.
    clients: RefCell<Vec<Name>>,
}

/// Identifies the file with the Linux kernel and the init process that a sandbox boots.
pub struct LinuxRuntime {
    pub digest: Digest,
    /// The path of the runtime's file, or `None` for the runtime that came with the node's kernel.
    pub image_path: Option<String>,
}

#[derive(Default)]
pub(super) struct Sandboxes {
    all: Vec<Rc<Sandbox>>,
}

impl Sandbox {
    pub fn new(cx: &mut KernelContext, owner: &str) -> Rc<Self> {
        let id: [u8; ID_BYTES] = cx.random_bytes();
        let sandbox = Rc::new(Self {
            // The name contains a dot. Users cannot put a dot in a VM's name, so this name never collides with one of
            // theirs.
            name: Name::format(format_args!("{owner:.25}.{}", Hex(&id))),
            next_slot: Cell::new(0),
            vsock: Vsock::default(),
            caches: RefCell::new(None),
            tenants: RefCell::default(),
            clients: RefCell::default(),
        });
        cx.get_mut::<Guests>().sandboxes.all.push(sandbox.clone());
        sandbox
    }

    /// Starts the sandbox's VM, without disks. The guest's init process takes requests once this has returned.
    pub async fn boot(&self, cx: &mut TaskContext, runtime: LinuxRuntime) -> Result<(), Failure> {
        // The VM of a dropped `Sandbox` is killed and removed in the background. Wait until all such VMs are gone,
        // because they may still hold memory that this sandbox needs.
        cx.wait_until(|it| it.get::<Guests>().sandboxes.dropped().next().is_none())
            .await;
        let (memory_bytes, processors) = cx.with(|cx, _| nominal_size(cx));
        let settings = VmSettings {
            spec: VmSpec {
                memory_bytes,
                processors,
                ..VmSpec::default()
            },
            is_scheduled: true,
            is_sandbox: true,
            ..VmSettings::default()
        };
        let template = template::get_or_boot(cx, &settings, &runtime).await?;
        let parts = template.clone_vm(cx).await?;
        self.power_on(cx, &settings, parts, runtime.digest)?;
        let request = cx.with(|cx, _| HostRequest::Resume {
            seed: cx.random_bytes(),
            time_ns: cx.clock.at(cx.now()).map(WallTime::as_nanos),
        });
        let stream = self.vsock.connect(PORT);
        stream.write_all(&encode(&request));
        self.expect_message(cx, stream, &encode(&Event::Started))
            .await?;
        let now = cx.with(|cx, _| cx.now());
        self.caches
            .replace(Some(CacheNotifier::connect(&self.vsock, now)));
        Ok(())
    }

    /// Keeps this sandbox running during the node's shutdown until the sandbox `client` has ended.
    pub fn shut_down_after(&self, client: Name) {
        self.clients.borrow_mut().push(client);
    }

    /// The name of the sandbox's VM.
    pub const fn name(&self) -> &Name {
        &self.name
    }

    /// The MAC address of the sandbox's network card.
    pub fn mac(&self, cx: &KernelContext) -> Result<[u8; 6], Failure> {
        let guest = cx.get::<Guests>().get(&self.name)?;
        Ok(guest.settings.spec.mac.unwrap_or_default())
    }

    fn power_on(
        &self,
        cx: &mut TaskContext,
        settings: &VmSettings,
        parts: VmParts,
        digest: Digest,
    ) -> Result<(), Failure> {
        let mut settings = settings.clone();
        settings.name = self.name.clone();
        with_guests(cx, |guests, cx| {
            if settings.spec.mac.is_none() {
                settings.spec.assign_mac(cx.random_bytes());
            }
            guests.add(cx.now(), settings)?;
            let running = guests.power_on(cx, &self.name, parts, Subject::KERNEL, digest)?;
            running.vsock = Some(self.vsock.clone());
            running.shared_workers = Some(worker_count(cx));
            Ok(())
        })
    }

    /// Calls `poll` in every pass of the control loop until `poll` returns a value. Fails if the VM stops, or after
    /// `BOOT_TIMEOUT`.
    async fn wait<T>(
        &self,
        cx: &mut TaskContext,
        mut poll: impl FnMut(&mut RunningVm, Instant) -> Option<T>,
    ) -> Result<T, Failure> {
        let deadline = cx.with(|cx, _| cx.now() + BOOT_TIMEOUT);
        let mut attempt = |cx: &mut KernelContext| -> Result<Option<T>, Failure> {
            let now = cx.now();
            let guest = cx.get_mut::<Guests>().find(&self.name)?;
            match &mut guest.phase {
                _ if now >= deadline => Err("its virtual machine does not answer".into()),
                GuestPhase::On(running) => Ok(poll(running, now)),
                _ => Err(end_reason(guest)),
            }
        };
        cx.poll_each_tick(|cx| attempt(cx).transpose()).await
    }

    /// Fails unless the init sends `expected` and closes the stream.
    async fn expect_message(
        &self,
        cx: &mut TaskContext,
        stream: VsockStream,
        expected: &[u8],
    ) -> Result<(), Failure> {
        self.wait(cx, |_, _| stream.is_peer_finished().then_some(()))
            .await?;
        let mut is_expected = false;
        stream.read(|bytes| {
            is_expected = bytes == expected;
            bytes.len()
        });
        if !is_expected {
            return Err("the Linux runtime is for another version of RayOS; install an update that has one, or replace the image linux-runtime".into());
        }
        Ok(())
    }

    /// Pauses the VM because the node has lost its lease, or resumes it. The VM must have booted.
    pub fn set_fenced(&self, cx: &mut KernelContext, is_fenced: bool) {
        // If the VM has ended, `supervise` reports that.
        cx.get_mut::<Guests>()
            .maybe_set_fenced(&self.name, is_fenced);
    }

    pub fn set_tenants(&self, tenants: impl Iterator<Item = Tenant>) {
        let mut own = self.tenants.borrow_mut();
        own.clear();
        own.extend(tenants);
    }

    /// Returns the VM's quota for each resource, such as disk writes per second. Each container in the sandbox has a
    /// tenant, an identity with its own quotas. The node cannot tell which container has caused a device request, so
    /// the VM gets the lowest quota among these tenants.
    fn quotas(&self, cx: &KernelContext) -> [VmQuota; Resource::ALL.len()] {
        let tenants = self.tenants.borrow();
        let fallback = tenants.is_empty().then_some(Tenant::KERNEL);
        let mut limits = [None::<u64>; Resource::ALL.len()];
        for tenant in tenants.iter().copied().chain(fallback) {
            for quota in cx.handlers.quotas(tenant) {
                let limit = &mut limits[quota.resource as usize];
                *limit = [*limit, quota.limit].into_iter().flatten().min();
            }
        }
        limits.map(VmQuota::Set)
    }

    /// Applies `limits` to the sandbox's VM. Returns the VM's processor time and memory use, or an error that says why
    /// the VM has ended.
    pub fn supervise(
        &self,
        cx: &mut KernelContext,
        limits: SandboxLimits,
    ) -> Result<(Duration, usize), Failure> {
        let quotas = self.quotas(cx);
        cx.with(|guests: &mut Guests, cx| {
            let cache_bytes = guests.pressure.cache_bytes;
            let guest = guests.find(&self.name)?;
            let GuestPhase::On(running) = &mut guest.phase else {
                let why = end_reason(guest);
                if let Some(volume) = guest.damaged_volume.clone() {
                    guests.add_damaged(cx, volume);
                }
                return Err(why);
            };

            if let Some(caches) = &mut *self.caches.borrow_mut() {
                let is_oom_victim = running.memory_quota.is_oom_victim;
                caches.step(&self.vsock, cx.now(), limits, cache_bytes, is_oom_victim);
                if let Some(bytes) = caches.take_reclaimable_bytes() {
                    guest.statistics.reclaimable_bytes = bytes;
                }
            }

            for disk in &running.disks {
                if disk.volume.id.is_distributed() && !disk.is_detached {
                    volume_client::find(cx, VolumeOwner::Users, &disk.name)?;
                }
            }

            running.is_paused = limits.is_paused;
            limits.update_quota(&mut running.memory_quota, guest.settings.spec.memory_bytes);
            let percent_max = 100 * guest.settings.spec.processors as u64;
            let processor_percent = limits.cpu_percent.filter(|it| *it < percent_max);
            if running.policy.quotas != quotas
                || running.policy.processor_percent != processor_percent
            {
                running.try_apply_policy(
                    cx,
                    VmPolicy {
                        quotas,
                        processor_percent,
                        ..VmPolicy::from_rules([].iter())
                    },
                );
            }

            Ok((guest.statistics.busy, guest.statistics.used_bytes))
        })
    }
}

fn end_reason(guest: &Guest) -> Failure {
    if let Some(volume) = &guest.damaged_volume {
        return volume.message().into();
    }

    let mut why = format!("its virtual machine ended: {}", guest.stop_reason);
    guest.console_log.visit_lines(usize::MAX, |line| {
        if line.contains("Kernel panic") && line.contains("EXT4-fs") {
            why = damage::DISK_FAILED.into();
        } else if line.starts_with(INIT_FAILED) {
            why = line.into();
        } else if let Some(at) = line.find("Kernel panic")
            && !why.starts_with(INIT_FAILED)
        {
            why = line[at..].into();
        }
    });
    why.into()
}

/// Creates, clones, snapshots or deletes a volume that holds a container's image or root disk, as `change` says. First
/// waits until the node's storage pool can take the request.
pub async fn change_pool(cx: &mut TaskContext, change: VolumeChange) -> Result<(), Failure> {
    cx.wait_until(|it| it.get::<Storage>().volumes.can_submit_change())
        .await;
    change_volumes(cx, VolumeOwner::Containers, change).await
}

/// Deletes root disks or unpacked images that nothing uses. Several share a transaction, because a read-only pool walks
/// all its block maps after each transaction with a deletion.
pub async fn delete_leftovers(cx: &mut TaskContext, names: &[VolumeName]) {
    for batch in names.chunks(VOLUME_CHANGES_MAX / 2) {
        let mut completions = Vec::new();
        for name in batch {
            cx.wait_until(|it| it.get::<Storage>().volumes.can_submit_change())
                .await;
            let deletion = VolumeChange::Delete { name: name.clone() };
            completions.push(with_guests(cx, |guests, kernel| {
                let client = &mut guests.volume_client;
                client.submit_change(kernel, VolumeOwner::Containers, deletion)
            }));
        }

        for completion in completions {
            // Ignore errors, because another task may be deleting the volume, and a leftover only wastes space.
            let _ = completion.await;
        }
    }
}

impl Sandboxes {
    fn dropped(&self) -> impl Iterator<Item = &Rc<Sandbox>> {
        self.all.iter().filter(|it| Rc::strong_count(it) == 1)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

impl Guests {
    /// Returns the VMs of the sandboxes that have a client which still runs; see `Sandbox::shut_down_after`.
    pub(super) fn sandboxes_with_clients(&self) -> Vec<Name> {
        let is_running = |name: &Name| self.get(name).is_ok_and(|it| it.running().is_some());
        let mut names = Vec::new();
        for sandbox in &self.sandboxes.all {
            if sandbox.clients.borrow().iter().any(is_running) {
                names.push(sandbox.name.clone());
            }
        }
        names
    }

    /// Returns a sandbox that nobody uses any more, so that the caller can kill or remove its VM. Skips sandboxes whose
    /// VM is still in the middle of stopping.
    pub(super) fn dropped_sandbox(&self) -> Option<Rc<Sandbox>> {
        let mut dropped = self.sandboxes.dropped();
        dropped
            .find(|sandbox| !self.get(&sandbox.name).is_ok_and(Guest::is_stopping))
            .cloned()
    }

    pub(super) fn step_sandboxes(&mut self) {
        let Some(sandbox) = self.dropped_sandbox() else {
            return;
        };
        sandbox.vsock.close();
        if self.maybe_unschedule(&sandbox.name, false) {
            self.sandboxes.all.retain(|it| !Rc::ptr_eq(it, &sandbox));
        }
    }
}
