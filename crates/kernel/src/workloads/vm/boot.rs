//! Loads what a VM boots: a Linux kernel with its RAM disk, or the BIOS.

use super::Lookup;
use super::guest::{NO_TIMEOUT, assemble};
use super::settings::VmSettings;
use crate::storage::Storage;
use crate::storage::commands::files::{is_storage_ready, stream_chunks};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::support_files;
use alloc::boxed::Box;
use rayos_base::digest::{Digest, HashedBytes, Hasher};
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_platform::memory::guest::GuestMemory;
use rayos_service_spec::VmSpec;
use rayos_vmm::{BIOS_BYTES, LinuxLoader, VmParts, load_bios};

const BIOS_FILE: &str = "vm-bios.bin";
const BIOS_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of chunks of a boot file that one tick loads.
const CHUNKS_PER_TICK: usize = 4;

/// The result of a boot task: the VM, ready to run, and the digest of what it boots. Dropping this cancels the task.
pub(super) type BootTask = Receiver<Result<(VmParts, Digest), Failure>>;

/// Starts the task that creates a VM's memory, vCPUs and devices, and loads its boot files.
pub(super) fn start(cx: &mut KernelContext, settings: VmSettings) -> BootTask {
    let has_kernel = !settings.spec.kernel.is_empty();
    let timeout = if has_kernel { NO_TIMEOUT } else { BIOS_TIMEOUT };

    cx.start_task(timeout, async move |mut cx| {
        let memory = GuestMemory::new(settings.spec.memory_bytes)?;
        let mut parts = cx.with(|kernel, _| assemble(kernel, &settings, memory))?;
        let digest = if has_kernel {
            load_linux(&mut cx, &settings.spec, &mut parts).await?
        } else {
            Box::pin(load_firmware(&mut cx, &mut parts)).await?
        };
        Ok((parts, digest))
    })
}

async fn load_firmware(cx: &mut TaskContext, parts: &mut VmParts) -> Result<Digest, Failure> {
    cx.poll_each_tick(|it| is_storage_ready(it).then_some(()))
        .await;
    let bios = support_files::read(cx, BIOS_FILE).await?;
    if bios.len() != BIOS_BYTES {
        return Err(format_args!("{BIOS_FILE} is not SeaBIOS's bios-microvm.bin").into());
    }
    load_bios(parts, &bios)?;
    Ok(HashedBytes::new(&bios).digest())
}

/// The task reads the files with the rights of the RayOS kernel, and not with those of a user. This is safe because the
/// paths come from the VM's configuration. When a user configured a path, it was checked against that user's role.
async fn load_linux(
    cx: &mut TaskContext,
    spec: &VmSpec,
    parts: &mut VmParts,
) -> Result<Digest, Failure> {
    let mut loader = LinuxLoader::default();
    let mut hasher = Hasher::default();
    let memory = &mut parts.board.memory;
    read_boot_file(cx, &spec.kernel, |chunk| {
        hasher.update(chunk);
        loader.add_kernel(memory, chunk)
    })
    .await?;
    if !spec.initrd.is_empty() {
        read_boot_file(cx, &spec.initrd, |chunk| {
            hasher.update(chunk);
            loader.add_initrd(memory, chunk)
        })
        .await?;
    }

    loader.prepare_boot(parts, &spec.command_line)?;
    hasher.update(spec.command_line.as_bytes());
    Ok(hasher.finish())
}

async fn read_boot_file(
    cx: &mut TaskContext,
    path: &str,
    mut consume: impl FnMut(&[u8]) -> Result<(), &'static str>,
) -> Result<(), Failure> {
    let is_ready =
        |it: &KernelContext| is_storage_ready(it) && it.get::<Storage>().files.has_free_slot();
    cx.poll_each_tick(|it| is_ready(it).then_some(())).await;

    let mut count = 0_usize;
    stream_chunks(cx, path, async |cx, chunk| {
        count += 1;
        if !count.is_multiple_of(CHUNKS_PER_TICK) {
            // Let the file system fetch the next chunk now, instead of in the next tick.
            cx.with(|kernel, _| {
                let now = kernel.now();
                let Storage { files, queues, .. } = kernel.get_mut();
                files.step(now, queues);
            });
        }
        Ok(consume(chunk)?)
    })
    .await
}
