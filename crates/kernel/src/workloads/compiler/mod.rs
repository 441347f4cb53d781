//! Brings the compiler for programs of containers from the disk.
//!
//! It is used if its digest is the one that the machine was booted with, in the setting `compiler`. Without it, programs are interpreted.

use crate::storage::Storage;
use crate::subsystem::{Around, Entry, Subsystem};
use crate::workloads::containers::program::{Trouble, provide_compiler, trust};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::file_sink::FileId;
use rayos_base::heap::TryGrow;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::oneshot::{Answer, question};
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{Act, Wish};

pub const ENTRY: Entry = Entry::of(|around| Box::new(Compiler::new(around)));

/// Its file on the exchange partition.
const FILE: &str = "compiler.bin";
const FILE_BYTES_MAX: usize = 64 << 20;
/// To hash it, and to load it.
const LOAD: Duration = Duration::from_millis(200);
/// How long the disk may take to be ready.
const PATIENCE: Duration = Duration::from_secs(5);
const AGAIN: Duration = Duration::from_millis(50);

pub struct Compiler(Stage);

enum Stage {
    /// For the disk; then when it is looked at again, and how long.
    Waiting(Instant, Instant),
    Reading(FileId, Answer<()>, Vec<u8>),
    Loading(Answer<Result<(), Trouble>>),
    Settled,
}

impl Compiler {
    fn new(around: &Around) -> Self {
        trust(&around.boot().config.native);
        let now = around.now();
        Self(match around.boot().config.compiler {
            Some(_) => Stage::Waiting(now, now + PATIENCE),
            None => Stage::Settled,
        })
    }

    /// Is it clear whether programs are compiled?
    pub const fn is_settled(&self) -> bool {
        matches!(self.0, Stage::Settled)
    }

    /// The next stage, or `None` while there is nothing to do.
    fn go_on(&mut self, around: &mut Around) -> Result<Option<Stage>, Trouble> {
        let now = around.now();
        match &mut self.0 {
            Stage::Waiting(next, _) if now < *next => Ok(None),
            Stage::Waiting(_, until) => {
                let wish = Wish::new(FILE, Act::Send).map_err(|error| error.to_string())?;
                let (bell, rung) = question();
                let storage = around.get_mut::<Storage>();
                Ok(Some(match storage.files.start(wish, Some(bell)) {
                    Ok(file) => Stage::Reading(file, rung, Vec::new()),
                    // The disk may not be ready yet.
                    Err(_) if now < *until => Stage::Waiting(now + AGAIN, *until),
                    Err(trouble) => return Err(trouble.into()),
                }))
            }
            Stage::Reading(file, rung, bytes) => {
                if rung.take().is_none() {
                    return Ok(None);
                }
                match around.get_mut::<Storage>().files.read(*file) {
                    Some(Ok(piece)) => {
                        let fits = bytes.len() + piece.len() <= FILE_BYTES_MAX;
                        if !fits || bytes.try_grow(piece.len()).is_err() {
                            return Err("it is too large for this node's memory".into());
                        }
                        bytes.extend_from_slice(&piece);
                        Ok(None)
                    }
                    Some(Err(error)) => Err(error.as_str().into()),
                    None => Ok(Some(load(core::mem::take(bytes), around)?)),
                }
            }
            Stage::Loading(loaded) => match loaded.take() {
                None => Ok(None),
                Some(loaded) => {
                    loaded.map_err(|_| "it could not be loaded")??;
                    let ready = format_args!("programs of containers are compiled");
                    around.note(Level::Info, "compiler", ready);
                    Ok(Some(Stage::Settled))
                }
            },
            Stage::Settled => Ok(None),
        }
    }
}

fn load(bytes: Vec<u8>, around: &mut Around) -> Result<Stage, Trouble> {
    let trusted = around.boot().config.compiler.unwrap_or_default();
    let loaded = around.start_job(Order::long(LOAD), move || {
        provide_compiler(&bytes, &trusted)
    })?;
    Ok(Stage::Loading(loaded))
}

impl Subsystem for Compiler {
    fn step(&mut self, around: &mut Around) {
        match self.go_on(around) {
            Ok(None) => {}
            Ok(Some(stage)) => self.0 = stage,
            Err(trouble) => {
                let text = format_args!("programs are interpreted: {FILE}: {trouble}");
                around.note(Level::Warn, "compiler", text);
                self.0 = Stage::Settled;
            }
        }
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        match &self.0 {
            Stage::Waiting(next, _) => Some(*next),
            Stage::Reading(_, rung, _) => rung.has_come().then_some(Instant::ZERO),
            Stage::Loading(loaded) => loaded.has_come().then_some(Instant::ZERO),
            Stage::Settled => None,
        }
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        matches!(self.0, Stage::Settled | Stage::Waiting(..))
    }
}
