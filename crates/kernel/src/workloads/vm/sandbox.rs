//! Sandboxes: the machines in which Linux containers run.
//!
//! Invariant: dropping a [`Sandbox`] kills its machine and deletes its root disk. Root disks that a power cut has left
//! are deleted when the next sandbox starts or ends.

use super::guest::{
    COPY_TIMEOUT, Guest, GuestPhase, assemble, change_volumes, next_tick, with_guests,
};
use super::settings::VmSettings;
use super::zones::{VmPolicy, VmQuota};
use super::{Guests, Lookup};
use crate::handlers::Resource;
use crate::storage::commands::files::stream_with_size;
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::code_bytes_max;
use crate::workloads::name::Name;
use crate::workloads::support_files;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hasher, Hex};
use rayos_base::heap::TryGrow;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_boot::BundledFile;
use rayos_oci::RUNTIME_SIGNATURE;
use rayos_platform::memory::guest::{GuestMemory, PAGE_BYTES};
use rayos_vmm::devices::vsock::Vsock;
use rayos_vmm::{LinuxLoader, VmParts};
use rayos_volumes::{VolumeChange, VolumeName, VolumeOwner};

/// Whatever a machine with one small container does not need is off, to save time and memory.
const COMMAND_LINE: &str = "console=ttyS0 quiet panic=-1 pci=off cryptomgr.notests tsc=reliable \
    transparent_hugepage=never init_on_alloc=0 lsm=landlock audit=0 8250.nr_uarts=1";
/// A runtime from an image is cached only if it takes at most this share of the spare heap.
const CACHE_HEAP_DIVISOR: usize = 4;
/// How much of the cached runtime one tick copies.
const COPY_BYTES: usize = 256 << 10;
const ROOT_PREFIX: &str = "sandbox.";
const ID_BYTES: usize = 8;
pub(super) const OF_CONTAINER: &str = "that machine runs a container; see help containers";
const DAMAGED: &str = "the image linux-runtime is damaged; delete it, and pull it again";

pub struct Sandbox {
    name: Name,
    /// The name of the root disk, which the owner creates.
    pub root: VolumeName,
    pub vsock: Vsock,
}

/// The file with the kernel and the init.
pub struct LinuxRuntime {
    pub digest: Digest,
    /// `None` for the runtime that came with the node's kernel.
    pub image_path: Option<String>,
}

pub struct SandboxOptions {
    pub runtime: LinuxRuntime,
    pub memory_bytes: usize,
    pub volumes: Vec<String>,
}

#[derive(Clone, Copy)]
pub struct SandboxLimits {
    /// The tenant whose quotas apply.
    pub tenant: Tenant,
    pub cpu_percent: u64,
    pub is_paused: bool,
}

#[derive(Default)]
pub(super) struct Sandboxes {
    all: Vec<Rc<Sandbox>>,
    /// The verified runtime, while there are sandboxes. It saves reading and hashing the file again.
    runtime: Option<Rc<CachedRuntime>>,
    /// Alive while a sandbox reads the bundled runtime.
    reading: Weak<()>,
    cleanup: Option<Receiver<Result<(), Failure>>>,
}

struct CachedRuntime {
    digest: Digest,
    bytes: Vec<u8>,
}

impl Sandbox {
    pub fn new(cx: &mut KernelContext, owner: &str) -> Rc<Self> {
        let id: [u8; ID_BYTES] = cx.random_bytes();
        let sandbox = Rc::new(Self {
            // No machine of a user has a dot in its name.
            name: Name::format(format_args!("{owner:.25}.{}", Hex(&id[..3]))),
            root: VolumeName::format(format_args!("{ROOT_PREFIX}{}", Hex(&id))),
            vsock: Vsock::default(),
        });
        let cleanup = cx.start_task(COPY_TIMEOUT, delete_unused_roots);
        let sandboxes = &mut cx.get_mut::<Guests>().sandboxes;
        sandboxes.cleanup = Some(cleanup);
        sandboxes.all.push(sandbox.clone());
        sandbox
    }

    pub async fn boot(&self, cx: &mut TaskContext, options: SandboxOptions) -> Result<(), Failure> {
        // A predecessor may still hold the memory and the volumes.
        cx.wait_until(|it| it.get::<Guests>().sandboxes.dropped().next().is_none())
            .await;
        let mut settings = VmSettings {
            name: self.name.clone(),
            memory_bytes: options.memory_bytes / PAGE_BYTES * PAGE_BYTES,
            volume: self.root.as_str().into(),
            data_volumes: options.volumes,
            command_line: COMMAND_LINE.into(),
            processors: 1,
            is_scheduled: true,
            is_sandbox: true,
            ..VmSettings::default()
        };
        let parts = load(cx, &settings, &options.runtime).await?;
        let digest = options.runtime.digest;
        with_guests(cx, |guests, cx| {
            settings.assign_mac(cx.random_bytes());
            guests.add(cx.now(), settings)?;
            let running = guests.power_on(cx, &self.name, parts, Subject::KERNEL, digest)?;
            running.vsock = Some(self.vsock.clone());
            Ok(())
        })
    }

    /// Refuses all further writes to these disks, whatever the guest's kernel does.
    pub fn write_protect(&self, cx: &mut KernelContext, disks: &[usize]) -> Result<(), Failure> {
        let running = cx.get_mut::<Guests>().find(&self.name)?.running_mut()?;
        for (index, disk) in running.disks.iter_mut().enumerate() {
            disk.is_read_only = disks.contains(&index);
        }
        Ok(())
    }

    /// Applies the limits. Returns the processor time and the memory that the machine has used, or why it has ended.
    pub fn supervise(
        &self,
        cx: &mut KernelContext,
        limits: SandboxLimits,
    ) -> Result<(Duration, usize), Failure> {
        let mut quotas = [VmQuota::Default; Resource::ALL.len()];
        for quota in cx.handlers.quotas(limits.tenant) {
            quotas[quota.resource as usize] = VmQuota::Set(quota.limit);
        }
        let processor_percent = (limits.cpu_percent < 100).then_some(limits.cpu_percent);
        cx.with(|guests: &mut Guests, cx| {
            let guest = guests.find(&self.name)?;
            let GuestPhase::On(running) = &mut guest.phase else {
                let mut why = format!("its virtual machine ended: {}", guest.stop_reason);
                guest.console_log.visit_lines(usize::MAX, |line| {
                    if line.contains("Kernel panic") && line.contains("EXT4-fs") {
                        why = "a disk has failed, or the pool is full; see storage status".into();
                    } else if let Some(at) = line.find("Kernel panic") {
                        why = line[at..].into();
                    }
                });
                return Err(why.into());
            };
            for (name, disk) in guest.settings.volumes().zip(&running.disks) {
                if disk.volume.id.is_distributed() {
                    volume_client::find(cx, VolumeOwner::Users, name)?;
                }
            }
            running.is_paused = limits.is_paused;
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

async fn load(
    cx: &mut TaskContext,
    settings: &VmSettings,
    runtime: &LinuxRuntime,
) -> Result<VmParts, Failure> {
    let mut parts =
        cx.with(|cx, _| assemble(cx, settings, GuestMemory::new(settings.memory_bytes)?))?;
    let mut loader = LinuxLoader::default();
    let mut kernel_bytes = None;
    let memory = &mut parts.board.memory;
    read_runtime(cx, runtime, |mut chunk| {
        if kernel_bytes.is_none() && !chunk.is_empty() {
            let header = chunk
                .strip_prefix(RUNTIME_SIGNATURE)
                .and_then(<[u8]>::split_first_chunk);
            let (length, rest) = header.ok_or(DAMAGED)?;
            kernel_bytes = Some(u32::from_le_bytes(*length) as usize);
            chunk = rest;
        }
        if let Some(left) = &mut kernel_bytes {
            let (kernel, initrd) = chunk.split_at(chunk.len().min(*left));
            *left -= kernel.len();
            loader.add_kernel(memory, kernel)?;
            if !initrd.is_empty() {
                loader.add_initrd(memory, initrd)?;
            }
        }
        Ok(())
    })
    .await?;
    loader.prepare_boot(&mut parts, &settings.devices(), COMMAND_LINE)?;
    Ok(parts)
}

/// Passes the runtime to `consume` in chunks, and fails unless it matches its digest.
async fn read_runtime(
    cx: &mut TaskContext,
    runtime: &LinuxRuntime,
    mut consume: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let digest = &runtime.digest;
    let cached = match (cached_runtime(cx, digest), &runtime.image_path) {
        (Some(cached), _) => cached,
        (None, None) => cache_bundled_runtime(cx, *digest).await?,
        (None, Some(path)) => return read_runtime_image(cx, path, digest, consume).await,
    };
    for chunk in cached.bytes.chunks(COPY_BYTES) {
        consume(chunk)?;
        next_tick(cx, Duration::ZERO).await?;
    }
    Ok(())
}

fn cached_runtime(cx: &mut TaskContext, digest: &Digest) -> Option<Rc<CachedRuntime>> {
    let cached = with_guests(cx, |it, _| it.sandboxes.runtime.clone());
    cached.filter(|it| it.digest == *digest)
}

/// Of sandboxes that start together, only one reads the file, so that there is only one copy in memory.
async fn cache_bundled_runtime(
    cx: &mut TaskContext,
    digest: Digest,
) -> Result<Rc<CachedRuntime>, Failure> {
    let is_free = |cx: &KernelContext| cx.get::<Guests>().sandboxes.reading.strong_count() == 0;
    cx.poll_each_tick(|cx| is_free(cx).then_some(())).await;
    if let Some(cached) = cached_runtime(cx, &digest) {
        return Ok(cached);
    }
    let claim = Rc::new(());
    with_guests(cx, |it, _| it.sandboxes.reading = Rc::downgrade(&claim));
    let file = BundledFile::LinuxRuntime;
    let bytes_max = cx.with(|cx, _| code_bytes_max(cx));
    let bytes = support_files::read_bundled(cx, file, digest, bytes_max).await;
    let bytes = bytes.map_err(|why| format!("{}: {why}", file.name()))?;
    let cached = Rc::new(CachedRuntime { digest, bytes });
    with_guests(cx, |it, _| it.sandboxes.runtime = Some(cached.clone()));
    Ok(cached)
}

async fn read_runtime_image(
    cx: &mut TaskContext,
    path: &str,
    digest: &Digest,
    mut consume: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut hasher = Hasher::default();
    let mut copy = Some(Vec::new());
    cx.wait_until(|it| it.get::<Storage>().files.has_free_slot())
        .await;
    stream_with_size(cx, path, async |cx, chunk, size| {
        let bytes_max = cx.with(|it, _| it.spare_heap_bytes() / CACHE_HEAP_DIVISOR);
        if let Some(bytes) = &mut copy
            && bytes.is_empty()
        {
            let has_room = if size <= bytes_max {
                bytes.try_grow_exact(size).is_ok()
            } else {
                false
            };
            if !has_room {
                copy = None;
            }
        }
        if let Some(bytes) = &mut copy {
            bytes.extend_from_slice(&chunk);
        }
        hasher.update(&chunk);
        consume(&chunk)
    })
    .await?;
    if hasher.finish() != *digest {
        return Err(DAMAGED.into());
    }
    with_guests(cx, |it, _| {
        it.sandboxes.runtime = copy.map(|bytes| {
            Rc::new(CachedRuntime {
                digest: *digest,
                bytes,
            })
        })
    });
    Ok(())
}

/// Changes the root disks or the images, as soon as the pool has room for the request.
pub async fn change_pool(cx: &mut TaskContext, change: VolumeChange) -> Result<(), Failure> {
    cx.wait_until(|it| it.get::<Storage>().volumes.can_submit_change())
        .await;
    change_volumes(cx, VolumeOwner::Containers, change).await
}

async fn delete_unused_roots(mut cx: TaskContext) -> Result<(), Failure> {
    let mut unused = Vec::new();
    with_guests(&mut cx, |guests, cx| {
        cx.get::<Storage>()
            .volumes
            .visit_volumes(VolumeOwner::Containers, &mut |volume| {
                if guests
                    .sandboxes
                    .all
                    .iter()
                    .all(|it| it.root != *volume.name)
                {
                    unused.push(volume.name.clone());
                }
            });
    });
    for name in unused {
        // An earlier run may be deleting it already.
        let _ = change_pool(&mut cx, VolumeChange::Delete { name }).await;
    }
    Ok(())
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
    /// Returns a dropped sandbox whose machine can be killed or removed now.
    pub(super) fn dropped_sandbox(&self) -> Option<Rc<Sandbox>> {
        let mut dropped = self.sandboxes.dropped();
        dropped
            .find(|sandbox| !self.get(&sandbox.name).is_ok_and(Guest::is_stopping))
            .cloned()
    }

    pub(super) fn step_sandboxes(&mut self, cx: &mut KernelContext) {
        let Some(sandbox) = self.dropped_sandbox() else {
            return;
        };
        sandbox.vsock.close();
        if self.maybe_unschedule(&sandbox.name, false) {
            self.sandboxes.all.retain(|it| !Rc::ptr_eq(it, &sandbox));
            if self.sandboxes.all.is_empty() {
                self.sandboxes.runtime = None;
            }
            self.sandboxes.cleanup = Some(cx.start_task(COPY_TIMEOUT, delete_unused_roots));
        }
    }
}
