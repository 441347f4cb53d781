//! Loads the compiler for container programs from disk.
//!
//! The compiler is used only if its digest matches the boot setting `compiler`. Without it, programs are interpreted.

use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use crate::workloads::containers::program::{ProgramError, install_compiler, trust};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::file_sink::FileId;
use rayos_base::heap::TryGrow;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileRequest};

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage"],
    ..SubsystemEntry::of(|cx| Box::new(Compiler::new(cx)))
};

/// The compiler's file on the exchange partition.
const FILE: &str = "compiler.bin";
const FILE_BYTES_MAX: usize = 64 << 20;
/// Estimated time to hash and load the compiler.
const LOAD_ESTIMATE: Duration = Duration::from_millis(200);
/// How long the disk may take to be ready.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub struct Compiler(Stage);

enum Stage {
    /// Waiting for the disk: the time of the next attempt, and the deadline.
    Waiting(Instant, Instant),
    Reading(FileId, Receiver<()>, Vec<u8>),
    Loading(Receiver<Result<(), ProgramError>>),
    Done,
}

impl Compiler {
    fn new(cx: &KernelContext) -> Self {
        trust(&cx.boot().config.native);
        let now = cx.now();
        Self(match cx.boot().config.compiler {
            Some(_) => Stage::Waiting(now, now + DISK_TIMEOUT),
            None => Stage::Done,
        })
    }

    /// Whether loading has finished, with or without a compiler.
    pub const fn is_done(&self) -> bool {
        matches!(self.0, Stage::Done)
    }

    /// The next stage, or `None` while there is nothing to do.
    fn advance(&mut self, cx: &mut KernelContext) -> Result<Option<Stage>, ProgramError> {
        let now = cx.now();
        match &mut self.0 {
            Stage::Waiting(next, _) if now < *next => Ok(None),
            Stage::Waiting(_, until) => {
                let request =
                    FileRequest::new(FILE, FileAction::Send).map_err(|error| error.to_string())?;
                let (notifier, notification) = channel();
                let storage = cx.get_mut::<Storage>();
                Ok(Some(match storage.files.start(request, Some(notifier)) {
                    Ok(file) => Stage::Reading(file, notification, Vec::new()),
                    // The disk may not be ready yet.
                    Err(_) if now < *until => Stage::Waiting(now + RETRY_INTERVAL, *until),
                    Err(error) => return Err(error.into()),
                }))
            }
            Stage::Reading(file, notification, bytes) => {
                if notification.try_recv().is_none() {
                    return Ok(None);
                }
                match cx.get_mut::<Storage>().files.read(*file) {
                    Some(Ok(chunk)) => {
                        let fits = bytes.len() + chunk.len() <= FILE_BYTES_MAX;
                        if !fits || bytes.try_grow(chunk.len()).is_err() {
                            return Err("it is too large for this node's memory".into());
                        }
                        bytes.extend_from_slice(&chunk);
                        Ok(None)
                    }
                    Some(Err(error)) => Err(error.as_str().into()),
                    None => Ok(Some(load(core::mem::take(bytes), cx)?)),
                }
            }
            Stage::Loading(loaded) => match loaded.try_recv() {
                None => Ok(None),
                Some(loaded) => {
                    loaded.map_err(|_| "it could not be loaded")??;
                    let ready = format_args!("programs of containers are compiled");
                    cx.write_log(Level::Info, "compiler", ready);
                    Ok(Some(Stage::Done))
                }
            },
            Stage::Done => Ok(None),
        }
    }
}

fn load(bytes: Vec<u8>, cx: &mut KernelContext) -> Result<Stage, ProgramError> {
    let trusted = cx.boot().config.compiler.unwrap_or_default();
    let loaded = cx.start_job(JobOptions::long(LOAD_ESTIMATE), move || {
        install_compiler(&bytes, &trusted)
    })?;
    Ok(Stage::Loading(loaded))
}

impl Subsystem for Compiler {
    fn step(&mut self, cx: &mut KernelContext) {
        match self.advance(cx) {
            Ok(None) => {}
            Ok(Some(stage)) => self.0 = stage,
            Err(error) => {
                let text = format_args!("programs are interpreted: {FILE}: {error}");
                cx.write_log(Level::Warn, "compiler", text);
                self.0 = Stage::Done;
            }
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        match &self.0 {
            Stage::Waiting(next, _) => Some(*next),
            Stage::Reading(_, notification, _) => notification.is_ready().then_some(Instant::ZERO),
            Stage::Loading(loaded) => loaded.is_ready().then_some(Instant::ZERO),
            Stage::Done => None,
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        matches!(self.0, Stage::Done | Stage::Waiting(..))
    }
}
