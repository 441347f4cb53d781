//! The template: a booted Linux VM, of which all sandboxes are clones.
//!
//! Booting Linux for each container would be slow. So the node boots it once, freezes the VM when its init process is
//! ready and idle, and starts each sandbox from that state. The clones share the template's pages copy-on-write.
//!
//! Invariant: the template's VM has never had a disk or served a request, and never runs again once it is frozen. The
//! template is only memory and a saved state, so a node that shuts down has no VM to stop for it.

use super::{LinuxRuntime, Sandbox};
use crate::storage::Storage;
use crate::storage::commands::files::stream_chunks;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::code_bytes_max;
use crate::workloads::support_files;
use crate::workloads::vm::guest::{assemble, next_tick, with_guests};
use crate::workloads::vm::running::RunningVm;
use crate::workloads::vm::settings::VmSettings;
use crate::workloads::vm::{Guests, Lookup};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::task::LocalSemaphore;
use rayos_base::time::{Duration, Instant};
use rayos_boot::BundledFile;
use rayos_init_protocol::{GuestRequest, RUNTIME_SIGNATURE, VERSION, encode};
use rayos_platform::memory::guest::{GuestMemory, PAGE_BYTES};
use rayos_vmm::{LinuxLoader, SliceOutcome, VmParts};

/// The Linux command line of a sandbox. It turns off features that a sandbox with one small container does not need, to
/// save time and memory. It also expedites RCU grace periods, because adding a disk, a namespace or a cgroup waits for
/// them.
///
/// A sandbox is nominally almost as large as the node, but its real memory use must not grow with that size. Each page
/// of the template that a sandbox writes to gets copied, so the remaining options keep writes close together. The
/// `*hash_entries` options give Linux's hash tables fixed sizes. `movablecore` makes processes take pages from a small
/// memory zone first, so that Linux writes to only a small part of its array of `struct page`.
///
/// The clock source is the paravirtual one, because it keeps its speed on a node whose TSC has another rate. The
/// lockup detector and the pressure statistics would wake a sleeping sandbox; the node itself notices one that hangs.
const COMMAND_LINE: &str = "console=ttyS0 quiet panic=-1 pci=noearly cryptomgr.notests tsc=reliable \
    transparent_hugepage=never init_on_alloc=0 lsm=landlock audit=0 8250.nr_uarts=1 rcupdate.rcu_expedited=1 \
    movablecore=12% swiotlb=noforce dhash_entries=65536 ihash_entries=32768 thash_entries=8192 \
    clocksource=kvm-clock nowatchdog psi=0";
/// How many bytes of the runtime are copied into the VM's memory in one pass of the control loop. This applies to the
/// runtime that came with the node's kernel.
const COPY_BYTES: usize = 256 << 10;
/// How long the template is kept after the last sandbox has gone, so that the next container still starts quickly.
const LINGER: Duration = Duration::from_secs(300);
/// While no sandbox exists, the template is dropped early if less than 1/`FREE_MEMORY_DIVISOR` of the node's memory is
/// free. The memory of a VM that is about to start does not count as free.
const FREE_MEMORY_DIVISOR: u64 = 8;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DAMAGED: &str = "the image linux-runtime is damaged; delete it, and pull it again";

pub(super) struct SandboxTemplate {
    digest: Digest,
    settings: VmSettings,
    memory: RefCell<GuestMemory>,
    saved: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct TemplateCache {
    current: Option<Rc<SandboxTemplate>>,
    /// Lets only one task at a time boot a template. If that task is cancelled, a waiting task boots the template.
    booting: LocalSemaphore<1>,
    unused_since: Option<Instant>,
    pub check_at: Option<Instant>,
}

pub(super) async fn get_or_boot(
    cx: &mut TaskContext,
    settings: &VmSettings,
    runtime: &LinuxRuntime,
) -> Result<Rc<SandboxTemplate>, Failure> {
    let acquire = |cx: &mut KernelContext| cx.get::<Guests>().template.booting.try_acquire();
    let _permit = cx.poll_each_tick(acquire).await;
    if let Some(template) = with_guests(cx, |it, _| it.template.current.clone())
        && template.digest == runtime.digest
        && template.settings == *settings
    {
        return Ok(template);
    }
    with_guests(cx, |guests, _| guests.retire_template());
    let template = Rc::new(Box::pin(SandboxTemplate::boot(cx, settings, runtime)).await?);
    with_guests(cx, |it, _| it.template.current = Some(template.clone()));
    Ok(template)
}

impl SandboxTemplate {
    async fn boot(
        cx: &mut TaskContext,
        settings: &VmSettings,
        runtime: &LinuxRuntime,
    ) -> Result<Self, Failure> {
        let parts = Box::pin(load(cx, settings, runtime)).await?;
        let sandbox = cx.with(|cx, _| Sandbox::new(cx, "template"));
        sandbox.power_on(cx, settings, parts, runtime.digest)?;
        let stream = sandbox.wait(cx, |_, _| sandbox.vsock.accept()).await?;
        let ready = encode(&GuestRequest::Ready { version: VERSION });
        sandbox.expect_message(cx, stream, &ready).await?;
        let mut memory = GuestMemory::new(PAGE_BYTES)?;
        let freeze_when_idle = |running: &mut RunningVm, now: Instant| {
            // Freeze the VM only when it is idle. Otherwise every clone would repeat the work that is left.
            let is_due = running.next_due().is_some_and(|(due, _)| due <= now);
            if is_due || running.is_suspended() || sandbox.vsock.has_packets() {
                return None;
            }
            try_freeze(running, &mut memory)
        };
        let saved = sandbox.wait(cx, freeze_when_idle).await?;
        Ok(Self {
            digest: runtime.digest,
            settings: settings.clone(),
            memory: RefCell::new(memory),
            saved,
        })
    }

    pub(super) async fn clone_vm(&self, cx: &mut TaskContext) -> Result<VmParts, Failure> {
        let mut parts = with_guests(cx, |guests, cx| guests.new_parts(cx, &self.settings))?;
        let batches = self.memory.borrow().batches(false);
        for batch in batches {
            self.memory
                .borrow_mut()
                .share(&batch, &mut parts.board.memory)?;
            next_tick(cx, Duration::ZERO).await?;
        }
        parts.restore(&self.saved)?;
        Ok(parts)
    }
}

/// Freezes the VM: stops it, moves its memory into `memory`, and returns the saved state of its vCPUs and devices.
/// Returns `None` if a vCPU is running or the VM's lock is taken. The stopping VM gets the previous value of `memory`
/// in exchange, so its devices can no longer write to the template's pages.
fn try_freeze(running: &mut RunningVm, memory: &mut GuestMemory) -> Option<Vec<u8>> {
    let machine = running.machine.clone();
    let processors = running.processors()?;
    let mut board = machine.try_lock()?;
    let saved = board.save(processors)?;
    core::mem::swap(&mut board.memory, memory);
    running.stop_reason = Some(SliceOutcome::Killed);
    Some(saved)
}

async fn load(
    cx: &mut TaskContext,
    settings: &VmSettings,
    runtime: &LinuxRuntime,
) -> Result<VmParts, Failure> {
    let mut parts = cx.with(|cx, _| {
        assemble(
            cx,
            settings,
            GuestMemory::elastic(settings.spec.memory_bytes)?,
        )
    })?;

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

    loader.prepare_boot(&mut parts, COMMAND_LINE)?;
    Ok(parts)
}

/// Passes the runtime's file to `consume` in chunks. Fails if the file does not match `runtime.digest`.
async fn read_runtime(
    cx: &mut TaskContext,
    runtime: &LinuxRuntime,
    mut consume: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(path) = &runtime.image_path else {
        let file = BundledFile::LinuxRuntime;
        let bytes_max = cx.with(|cx, _| code_bytes_max(cx));
        let bytes = support_files::read_bundled(cx, file, runtime.digest, bytes_max).await;
        let bytes = bytes.map_err(|why| format!("{}: {why}", file.name()))?;
        for chunk in bytes.chunks(COPY_BYTES) {
            consume(chunk)?;
            next_tick(cx, Duration::ZERO).await?;
        }
        return Ok(());
    };
    let mut hasher = Hasher::default();
    cx.wait_until(|it| it.get::<Storage>().files.has_free_slot())
        .await;
    stream_chunks(cx, path, async |_, chunk| {
        hasher.update(chunk);
        consume(chunk)
    })
    .await?;
    if hasher.finish() != runtime.digest {
        return Err(DAMAGED.into());
    }
    Ok(())
}

impl Guests {
    /// Drops the template. Erasing its pages is slow, so they are added to `copies`, from which `clear_abandoned` frees
    /// them in a job.
    fn retire_template(&mut self) {
        if let Some(template) = self.template.current.take() {
            self.copies
                .push(template.memory.borrow().retired_pages().clone());
        }
    }

    /// Drops the template if no sandbox has used it for a while, or if its memory is needed.
    pub(crate) fn step_template(&mut self, cx: &KernelContext) {
        if self.template.current.is_none() || !self.sandboxes.is_empty() {
            self.template.unused_since = None;
            self.template.check_at = None;
            return;
        }
        let now = cx.now();
        let launch_bytes = match self.next_launch() {
            Some((index, launch)) if launch.is_new() => {
                self.all[index].settings.spec.memory_bytes as u64
            }
            _ => 0,
        };
        if launch_bytes == 0 && self.template.check_at.is_some_and(|at| now < at) {
            return;
        }
        self.template.check_at = Some(now + CHECK_INTERVAL);
        let unused_since = *self.template.unused_since.get_or_insert(now);
        let memory = cx.memory();
        let is_short = memory.free_bytes < launch_bytes + memory.total_bytes / FREE_MEMORY_DIVISOR;
        if is_short && launch_bytes > 0 {
            // An ordinary VM is about to reserve its memory, later in this pass of the control loop. So free the
            // template's pages at once. `retire_template` would free them in a job, which is too late.
            self.template.current = None;
        } else if is_short || now >= unused_since + LINGER {
            self.retire_template();
        }
    }
}
