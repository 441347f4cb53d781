//! Loads a program from disk and validates it on a worker core.
//!
//! Compiled code is cached next to the module, with a tag that binds it to this node, the compiler and the module.

use super::container::Container;
use super::disk_key::{DiskKey, DiskKeyLookup};
use super::images::{SHORT_DIGEST_BYTES, code_path_of, path_of};
use super::program::{Program, ProgramError};
use super::{ContainerTable, Containers};
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::compiler::Compiler;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes, Hex};
use rayos_base::failure::Failure;
use rayos_base::heap::TryGrow;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileTask};

/// Maximum program size; a web server in Go is about 10 MiB.
pub(super) const PROGRAM_BYTES_MAX: usize = 32 << 20;
/// Estimated time to validate a program.
pub(super) const CHECK_ESTIMATE: Duration = Duration::from_millis(5);
/// Retry interval while the disk, the file system or all cores are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// A disk that is not ready within this time counts as missing.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a loading task. It is in effect unlimited, because compiling may take very long.
pub(crate) const LOAD_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

const CHECK_FAILED: &str = "internal error while validating the program; see log";

/// Loads the programs that containers are waiting for, one at a time.
#[derive(Default)]
pub(super) struct ProgramLoader(Option<RunningLoad>);

struct RunningLoad {
    digest: Digest,
    result: Receiver<Result<Program, ProgramError>>,
    _task: Receiver<Result<(), Failure>>,
}

impl ProgramLoader {
    pub(super) const fn is_idle(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether a load has finished or a new one can start. A load starts only once the disk key, the compiler
    /// and the saved networks are ready.
    pub(super) fn is_due(
        &self,
        table: &ContainerTable,
        key: &DiskKeyLookup,
        cx: &KernelContext,
    ) -> bool {
        if let Some(load) = &self.0 {
            return load.result.is_ready();
        }
        table.all.iter().any(Container::is_awaiting_program)
            && cx.machine.are_devices_started()
            && !key.is_pending()
            && cx.get::<Compiler>().is_done()
    }

    pub(super) fn step(
        &mut self,
        table: &mut ContainerTable,
        key: &DiskKeyLookup,
        cx: &mut KernelContext,
    ) {
        if !self.is_due(table, key, cx) {
            return;
        }
        let now = cx.now();
        if let Some(load) = self.0.take() {
            let result = load.result.try_recv().and_then(Result::ok);
            let mut result = result.unwrap_or_else(|| Err(CHECK_FAILED.into()));
            if let Ok(Some(code)) = result.as_ref().map(Program::code_digest) {
                let measured = cx.get_mut::<Security>().measure_program(now, &code);
                result = measured.map_err(ProgramError::from).and(result);
            }
            table.on_loaded(now, load.digest, &result);
        } else if let Some(first) = table.all.iter().find(|it| it.is_awaiting_program()) {
            let digest = first.settings.digest;
            let mut users = table.all.iter().filter(|it| it.settings.digest == digest);
            if let Some(program) = users.find_map(|it| it.program.clone()) {
                return table.on_loaded(now, digest, &Ok(program));
            }
            // Compiled code is not cached for scheduled containers, which move between nodes.
            let key = key.key().unwrap_or_default();
            let key = key.filter(|_| !first.settings.is_scheduled);
            let both = key.zip(cx.boot_view().config.compiler);
            let load = Load {
                digest,
                disk_deadline: now + DISK_TIMEOUT,
                budget_bytes: table.load_budget_bytes(cx),
                key: both
                    .map(|(key, compiler)| key.derive(b"code").derive(&compiler).derive(&digest)),
            };
            let (sender, result) = channel();
            let _task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                sender.send(load.run(&mut cx).await);
                Ok(())
            });
            self.0 = Some(RunningLoad {
                digest,
                result,
                _task,
            });
        }
    }
}

impl ContainerTable {
    fn on_loaded(&mut self, now: Instant, digest: Digest, result: &Result<Program, ProgramError>) {
        for container in &mut self.all {
            if container.settings.digest != digest || !container.is_awaiting_program() {
                continue;
            }
            match result {
                Ok(program) => container.program = Some(program.clone()),
                Err(error) => container.finish_start(now, Err(error.clone())),
            }
        }
    }
}

struct Load {
    digest: Digest,
    disk_deadline: Instant,
    /// Heap budget for the program's file and for the interpreter's translation of it.
    budget_bytes: usize,
    /// The key that authenticates cached code, if code is cached.
    key: Option<DiskKey>,
}

/// A program, and any new code to cache.
type CheckResult = Result<(Program, Option<Vec<u8>>), ProgramError>;

impl Load {
    async fn run(&self, cx: &mut TaskContext) -> Result<Program, ProgramError> {
        if self.key.is_some()
            && let Ok(cached) = self.read_and_check(cx, self.key).await
        {
            match cached {
                Ok((program, _)) => return Ok(program),
                Err(why) => self.warn(cx, &why),
            }
        }
        let (program, code) = self.read_and_check(cx, None).await??;
        if let Some(file) = code.and_then(|code| self.tag(cx, &program, code))
            && let Err(why) = files::write_file(cx, &code_path_of(&self.digest), &file).await
        {
            self.warn(cx, &why.text);
        }
        Ok(program)
    }

    /// Loads the cached code if `key` is given, and otherwise the module. Fails if the file cannot be read.
    async fn read_and_check(
        &self,
        cx: &mut TaskContext,
        key: Option<DiskKey>,
    ) -> Result<CheckResult, ProgramError> {
        loop {
            let open = |kernel: &mut KernelContext| self.open(kernel, key.is_some());
            let file = cx.retry(RETRY_INTERVAL, self.disk_deadline, open).await?;
            let bytes = match run_file_task(cx, file).await {
                Err(FileError::Fat(FatError::NotFound)) if key.is_none() => {
                    // If somebody has deleted the file, this fetches it again.
                    cx.with(|kernel, _| {
                        kernel
                            .get_mut::<Containers>()
                            .programs
                            .stored
                            .remove(&self.digest)
                    });
                    return Err("the image has not reached this node; try again, or pull it".into());
                }
                bytes => bytes?,
            };
            match cx.with(|kernel, _| self.check(kernel, key, bytes)) {
                Some(checked) => {
                    return Ok(checked.await.unwrap_or_else(|_| Err(CHECK_FAILED.into())));
                }
                None => cx.sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn open(&self, cx: &mut KernelContext, is_cache: bool) -> Result<FileTask, ProgramError> {
        let (path, max_bytes) = match is_cache {
            true => (code_path_of(&self.digest), cx.spare_heap_bytes() / 2),
            false => (path_of(&self.digest), PROGRAM_BYTES_MAX),
        };
        let storage = cx.get_mut::<Storage>();
        match storage.is_preparing() {
            true => Err("the disk is not ready".into()),
            false => Ok(FileTask::read(
                &mut storage.files,
                &path,
                FileAction::Send,
                max_bytes,
            )?),
        }
    }

    /// Starts a job that validates the program. Returns `None` if the job queue is full.
    fn check(
        &self,
        cx: &mut KernelContext,
        key: Option<DiskKey>,
        bytes: Vec<u8>,
    ) -> Option<Receiver<CheckResult>> {
        let digest = self.digest;
        let budget_bytes = self
            .budget_bytes
            .saturating_sub(bytes.len())
            .min(cx.spare_heap_bytes());
        let checked = cx.start_job(
            JobOptions::long_running(CHECK_ESTIMATE),
            move || -> CheckResult {
                if let Some(key) = key {
                    let code = key
                        .verify(&bytes)
                        .ok_or("built by another node or compiler")?;
                    return Ok((Program::from_trusted_code(code)?, None));
                }
                let file = HashedBytes::new(&bytes);
                match file.digest() == digest {
                    true => Program::load(file, budget_bytes),
                    false => Err("the image is damaged on the disk; pull it again".into()),
                }
            },
        );
        checked.ok()
    }

    /// Logs that the program was compiled. Returns the code with an authentication tag appended, or `None` if it cannot
    /// be cached.
    fn tag(&self, cx: &mut TaskContext, program: &Program, mut code: Vec<u8>) -> Option<Vec<u8>> {
        let text = format_args!(
            "compiled {} to {} bytes",
            Hex(&self.digest[..SHORT_DIGEST_BYTES]),
            code.len()
        );
        cx.with(|kernel, _| kernel.write_log(Level::Info, "compiler", text));
        let tag = self.key?.tag(&program.code_digest()?);
        code.try_grow_exact(tag.len()).ok()?;
        code.extend(tag);
        Some(code)
    }

    /// Logs a cache error; the program can run without cached code.
    fn warn(&self, cx: &mut TaskContext, why: &str) {
        let text = format_args!(
            "cached code of {}: {why}",
            Hex(&self.digest[..SHORT_DIGEST_BYTES])
        );
        cx.with(|kernel, _| kernel.write_log(Level::Warn, "compiler", text));
    }
}

/// Runs a file operation to its end.
pub(crate) async fn run_file_task(
    cx: &mut TaskContext,
    mut file: FileTask,
) -> Result<Vec<u8>, FileError> {
    cx.poll_each_tick(|kernel| file.step(&mut kernel.get_mut::<Storage>().files))
        .await
}
