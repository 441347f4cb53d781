//! Brings a program from the disk, and has another core check it.
//!
//! What the compiler makes of it is kept beside it, with a tag that binds it to this node, the compiler and the module.

use super::disk_key::DiskKey;
use super::image_commands::SHOWN_BYTES;
use super::images::{code_path_of, path_of};
use super::program::{Program, Trouble};
use crate::storage::Storage;
use crate::subsystem::Around;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hashed, Hex};
use rayos_base::heap::TryGrow;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::oneshot::Answer;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::Act;
use rayos_fat::files::FileWork;

/// The largest program that is taken; a web server in Go has about 10 MiB.
pub const PROGRAM_BYTES_MAX: usize = 32 << 20;
/// About what it takes to check a program.
pub const CHECK: Duration = Duration::from_millis(5);
/// When it is tried again while the disk, its files or all cores are busy.
const AGAIN: Duration = Duration::from_millis(10);
/// A disk that is not in use by then is missing.
const PATIENCE: Duration = Duration::from_secs(10);

pub struct Loader {
    pub digest: Digest,
    began: Instant,
    /// For the file and its footprint.
    budget_bytes: usize,
    /// Of the tag, if code is kept.
    key: Option<DiskKey>,
    /// It tries the kept code first, and then the module.
    is_at_code: bool,
    stage: Stage,
}

/// A program, and maybe code to keep.
type Checked = Result<(Program, Option<Vec<u8>>), Trouble>;

enum Stage {
    Waiting(Instant),
    Reading(FileWork),
    Checking(Answer<Checked>),
    Keeping(FileWork, Program),
}

impl Loader {
    pub fn new(digest: Digest, around: &Around, key: Option<DiskKey>, budget_bytes: usize) -> Self {
        let both = key.zip(around.boot().config.compiler);
        let key = both.map(|(key, compiler)| key.derive(b"code").derive(&compiler).derive(&digest));
        Self {
            digest,
            began: around.now(),
            budget_bytes,
            key,
            is_at_code: key.is_some(),
            stage: Stage::Waiting(around.now()),
        }
    }

    /// The program, once it is here.
    pub fn step(&mut self, around: &mut Around) -> Option<Result<Program, Trouble>> {
        let result = self.advance(around).transpose()?;
        let (Err(why), true) = (&result, self.is_at_code) else {
            return Some(result);
        };
        if matches!(self.stage, Stage::Checking(_)) {
            self.warn(around, why);
        }
        (self.is_at_code, self.stage) = (false, Stage::Waiting(around.now()));
        None
    }

    fn advance(&mut self, around: &mut Around) -> Result<Option<Program>, Trouble> {
        if matches!(self.stage, Stage::Waiting(at) if at <= around.now()) {
            self.stage = self.read(around)?;
        }
        if let Stage::Reading(work) = &mut self.stage
            && let Some(bytes) = work.step(&mut around.get_mut::<Storage>().files)
        {
            self.stage = self.check(around, bytes?);
        }
        if let Stage::Checking(answer) = &self.stage
            && let Some(checked) = answer.take()
        {
            let (program, code) = checked.map_err(|_| "the program could not be checked")??;
            match code.and_then(|code| self.keep(around, &program, code)) {
                Some(work) => self.stage = Stage::Keeping(work, program),
                None => return Ok(Some(program)),
            }
        }
        if let Stage::Keeping(work, program) = &mut self.stage
            && let Some(written) = work.step(&mut around.get_mut::<Storage>().files)
        {
            let program = program.clone();
            if let Err(why) = written {
                self.warn(around, &why);
            }
            return Ok(Some(program));
        }
        Ok(None)
    }

    fn read(&self, around: &mut Around) -> Result<Stage, Trouble> {
        let (path, most) = match self.is_at_code {
            true => (code_path_of(&self.digest), around.spare_bytes() / 2),
            false => (path_of(&self.digest), PROGRAM_BYTES_MAX),
        };
        let (now, storage) = (around.now(), around.get_mut::<Storage>());
        let work = match storage.is_preparing() {
            true => Err("the disk is not ready".into()),
            false => FileWork::read(&mut storage.files, &path, Act::Send, most),
        };
        match work {
            Err(_) if now.since(self.began) < PATIENCE => Ok(Stage::Waiting(now + AGAIN)),
            work => work.map(Stage::Reading),
        }
    }

    fn check(&self, around: &mut Around, bytes: Vec<u8>) -> Stage {
        let (digest, key) = (self.digest, self.key.filter(|_| self.is_at_code));
        let budget_bytes = self
            .budget_bytes
            .saturating_sub(bytes.len())
            .min(around.spare_bytes());
        let checked = around.start_job(Order::long(CHECK), move || -> Checked {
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
        checked.map_or(Stage::Waiting(around.now() + AGAIN), Stage::Checking)
    }

    fn keep(&self, around: &mut Around, program: &Program, mut code: Vec<u8>) -> Option<FileWork> {
        let text = format_args!(
            "compiled {} to {} bytes",
            Hex(&self.digest[..SHOWN_BYTES]),
            code.len()
        );
        around.note(Level::Info, "compiler", text);
        let tag = self.key?.tag(&program.code()?);
        code.try_grow_exact(tag.len()).ok()?;
        code.extend(tag);
        let files = &mut around.get_mut::<Storage>().files;
        let work = FileWork::write(files, &code_path_of(&self.digest), Act::Receive, code);
        work.inspect_err(|why| self.warn(around, why)).ok()
    }

    /// The program runs without its kept code, too.
    fn warn(&self, around: &mut Around, why: &str) {
        let text = format_args!("kept code of {}: {why}", Hex(&self.digest[..SHOWN_BYTES]));
        around.note(Level::Warn, "compiler", text);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting(at) => Some(*at),
            // The disk's answer is news by itself.
            Stage::Reading(_) | Stage::Keeping(..) => None,
            Stage::Checking(answer) => answer.has_come().then_some(Instant::ZERO),
        }
    }
}
