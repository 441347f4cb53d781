//! Reads programs and support files, and runs the jobs that check them.

use crate::storage::Storage;
use crate::subsystem::{KernelContext, TaskContext, uses};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::job::JobOptions;
use rayos_base::time::Duration;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileOwner, FileTask};

uses!(Storage);

/// Estimated time to validate a program.
pub(super) const CHECK_ESTIMATE: Duration = Duration::from_millis(5);
/// The timeout of a loading task. It is in effect unlimited, because compiling may take very long.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);
/// A disk that is not ready within this time counts as missing.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// Retry interval while the disk or the file system is busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const CHECK_FAILED: &str = "internal error while validating the program; see log";

/// The size limit for compiled code. It is half of the spare heap, because the WebAssembly engine copies the code.
pub(super) fn code_bytes_max(cx: &KernelContext) -> usize {
    cx.spare_heap_bytes() / 2
}

/// Runs `work` as a long-running job, as soon as the job queue has room for it.
pub(super) async fn run_job<T: Send + 'static>(
    cx: &mut TaskContext,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    cx.poll_each_tick(|it| it.jobs.has_capacity().then_some(()))
        .await;
    let options = JobOptions::long_running(CHECK_ESTIMATE);
    let job = cx.with(|kernel, _| kernel.start_job(options, work))?;
    job.await.map_err(|_| CHECK_FAILED)?
}

/// Reads a file from the exchange partition (the FAT file system for the user's files). Returns `None` if the file does
/// not exist.
pub(super) async fn read_file(
    cx: &mut TaskContext,
    path: &str,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, String> {
    let deadline = cx.with(|kernel, _| kernel.now() + DISK_TIMEOUT);
    let open = |kernel: &mut KernelContext| -> Result<_, String> {
        let storage = kernel.get_mut::<Storage>();
        if storage.is_preparing() {
            return Err("the disk is not ready".into());
        }
        Ok(FileTask::read(
            &mut storage.files,
            FileOwner::KERNEL,
            path,
            FileAction::Send,
            bytes_max,
        )?)
    };
    let file = cx.retry(RETRY_INTERVAL, deadline, open).await?;
    match run_file_task(cx, file).await {
        Err(FileError::Fat(FatError::NotFound)) => Ok(None),
        bytes => Ok(Some(bytes?)),
    }
}

/// Runs a file operation to its end.
pub(super) async fn run_file_task(
    cx: &mut TaskContext,
    mut file: FileTask,
) -> Result<Vec<u8>, FileError> {
    cx.poll_each_tick(|kernel| file.step(&mut kernel.get_mut::<Storage>().files))
        .await
}
