//! Loads a program from disk and validates it on a worker core.
//!
//! Compiled code is cached next to the module, with a tag that binds it to this node, the compiler and the module.

use super::disk_key::DiskKey;
use super::image_commands::SHOWN_BYTES;
use super::images::{code_path_of, path_of};
use super::program::{Program, ProgramError};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hashed, Hex};
use rayos_base::heap::TryGrow;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::FileAction;
use rayos_fat::files::FileTask;

/// Maximum program size; a web server in Go is about 10 MiB.
pub const PROGRAM_BYTES_MAX: usize = 32 << 20;
/// Estimated time to validate a program.
pub const CHECK_ESTIMATE: Duration = Duration::from_millis(5);
/// Retry interval while the disk, the file system or all cores are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// A disk that is not ready within this time counts as missing.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

pub struct ProgramLoader {
    pub digest: Digest,
    began: Instant,
    /// Heap budget for the file and its footprint.
    budget_bytes: usize,
    /// The key that authenticates cached code, if code is cached.
    key: Option<DiskKey>,
    /// The cached code is tried first, then the module.
    is_trying_cache: bool,
    stage: Stage,
}

/// A program, and any new code to cache.
type CheckResult = Result<(Program, Option<Vec<u8>>), ProgramError>;

enum Stage {
    Waiting(Instant),
    Reading(FileTask),
    Checking(Receiver<CheckResult>),
    Caching(FileTask, Program),
}

impl ProgramLoader {
    pub fn new(
        digest: Digest,
        cx: &KernelContext,
        key: Option<DiskKey>,
        budget_bytes: usize,
    ) -> Self {
        let both = key.zip(cx.boot().config.compiler);
        let key = both.map(|(key, compiler)| key.derive(b"code").derive(&compiler).derive(&digest));
        Self {
            digest,
            began: cx.now(),
            budget_bytes,
            key,
            is_trying_cache: key.is_some(),
            stage: Stage::Waiting(cx.now()),
        }
    }

    /// Returns the result once loading has finished.
    pub fn step(&mut self, cx: &mut KernelContext) -> Option<Result<Program, ProgramError>> {
        let result = self.advance(cx).transpose()?;
        let (Err(why), true) = (&result, self.is_trying_cache) else {
            return Some(result);
        };
        if matches!(self.stage, Stage::Checking(_)) {
            self.warn(cx, why);
        }
        (self.is_trying_cache, self.stage) = (false, Stage::Waiting(cx.now()));
        None
    }

    fn advance(&mut self, cx: &mut KernelContext) -> Result<Option<Program>, ProgramError> {
        if matches!(self.stage, Stage::Waiting(at) if at <= cx.now()) {
            self.stage = self.read(cx)?;
        }
        if let Stage::Reading(work) = &mut self.stage
            && let Some(bytes) = work.step(&mut cx.get_mut::<Storage>().files)
        {
            self.stage = self.check(cx, bytes?);
        }
        if let Stage::Checking(receiver) = &self.stage
            && let Some(checked) = receiver.try_recv()
        {
            let (program, code) = checked.map_err(|_| "the program could not be checked")??;
            match code.and_then(|code| self.cache(cx, &program, code)) {
                Some(work) => self.stage = Stage::Caching(work, program),
                None => return Ok(Some(program)),
            }
        }
        if let Stage::Caching(work, program) = &mut self.stage
            && let Some(written) = work.step(&mut cx.get_mut::<Storage>().files)
        {
            let program = program.clone();
            if let Err(why) = written {
                self.warn(cx, &why);
            }
            return Ok(Some(program));
        }
        Ok(None)
    }

    fn read(&self, cx: &mut KernelContext) -> Result<Stage, ProgramError> {
        let (path, max_bytes) = match self.is_trying_cache {
            true => (code_path_of(&self.digest), cx.spare_bytes() / 2),
            false => (path_of(&self.digest), PROGRAM_BYTES_MAX),
        };
        let (now, storage) = (cx.now(), cx.get_mut::<Storage>());
        let work = match storage.is_preparing() {
            true => Err("the disk is not ready".into()),
            false => FileTask::read(&mut storage.files, &path, FileAction::Send, max_bytes),
        };
        match work {
            Err(_) if now.since(self.began) < DISK_TIMEOUT => {
                Ok(Stage::Waiting(now + RETRY_INTERVAL))
            }
            work => work.map(Stage::Reading),
        }
    }

    fn check(&self, cx: &mut KernelContext, bytes: Vec<u8>) -> Stage {
        let (digest, key) = (self.digest, self.key.filter(|_| self.is_trying_cache));
        let budget_bytes = self
            .budget_bytes
            .saturating_sub(bytes.len())
            .min(cx.spare_bytes());
        let checked = cx.start_job(JobOptions::long(CHECK_ESTIMATE), move || -> CheckResult {
            if let Some(key) = key {
                let code = key
                    .verify(&bytes)
                    .ok_or("not from this node and compiler")?;
                return Ok((Program::of_trusted(code)?, None));
            }
            let file = Hashed::new(&bytes);
            match file.digest() == digest {
                true => Program::of(file, budget_bytes),
                false => Err("the image is damaged on the disk; pull it again".into()),
            }
        });
        checked.map_or(Stage::Waiting(cx.now() + RETRY_INTERVAL), Stage::Checking)
    }

    fn cache(
        &self,
        cx: &mut KernelContext,
        program: &Program,
        mut code: Vec<u8>,
    ) -> Option<FileTask> {
        let text = format_args!(
            "compiled {} to {} bytes",
            Hex(&self.digest[..SHOWN_BYTES]),
            code.len()
        );
        cx.write_log(Level::Info, "compiler", text);
        let tag = self.key?.tag(&program.code()?);
        code.try_grow_exact(tag.len()).ok()?;
        code.extend(tag);
        let files = &mut cx.get_mut::<Storage>().files;
        let work = FileTask::write(
            files,
            &code_path_of(&self.digest),
            FileAction::Receive,
            code,
        );
        work.inspect_err(|why| self.warn(cx, why)).ok()
    }

    /// Logs a cache error; the program can run without cached code.
    fn warn(&self, cx: &mut KernelContext, why: &str) {
        let text = format_args!("kept code of {}: {why}", Hex(&self.digest[..SHOWN_BYTES]));
        cx.write_log(Level::Warn, "compiler", text);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting(at) => Some(*at),
            // Disk completion triggers a tick by itself.
            Stage::Reading(_) | Stage::Caching(..) => None,
            Stage::Checking(receiver) => receiver.is_ready().then_some(Instant::ZERO),
        }
    }
}
