//! Starts a machine: reads its files while another core loads and hashes them.

use super::guest::Body;
use super::linux::{self, Loader};
use super::machine::Parts;
use super::settings::Settings;
use super::{Guests, acpi};
use crate::base::digest::{Digest, Hasher};
use crate::base::file_sink::FileId;
use crate::base::job::Order;
use crate::base::log::Level;
use crate::base::subject::Subject;
use crate::base::time::Duration;
use crate::memory::guest::GuestMemory;
use crate::storage::Storage;
use crate::storage::commands::files::{is_ready, wish};
use crate::storage::files::{Act, Files};
use crate::subsystem::{Answer, Around, Failure, Reply, question};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Pieces of files that wait for the other core.
const PIECES_MAX: usize = 16;
const LOADING: Duration = Duration::from_millis(5);

pub struct Launch {
    by: Subject,
    reply: Option<Reply<Result<(), Failure>>>,
    /// The kernel comes first, then the RAM disk.
    files_read: usize,
    file: Option<(FileId, Answer<()>)>,
    /// Each with the number of its file.
    pieces: Vec<(usize, Vec<u8>)>,
    loaded: Option<Box<Loaded>>,
    job: Option<Answer<Result<Box<Loaded>, &'static str>>>,
    /// It has not had a step yet.
    pub is_new: bool,
}

struct Loaded {
    parts: Parts,
    loader: Loader,
    hasher: Hasher,
}

impl Launch {
    pub fn new(by: Subject, reply: Option<Reply<Result<(), Failure>>>) -> Box<Self> {
        Box::new(Self {
            by,
            reply,
            files_read: 0,
            file: None,
            pieces: Vec::new(),
            loaded: None,
            job: None,
            is_new: true,
        })
    }

    fn step(
        &mut self,
        around: &mut Around,
        settings: &Settings,
    ) -> Result<Option<(Parts, Digest)>, Failure> {
        if core::mem::take(&mut self.is_new) {
            let parts = Parts::new(around, settings, GuestMemory::new(settings.memory_bytes)?)?;
            self.loaded = Some(Box::new(Loaded {
                parts,
                loader: Loader::default(),
                hasher: Hasher::default(),
            }));
        }
        if let Some(loaded) = self.job.as_ref().and_then(Answer::take) {
            (self.loaded, self.job) = (Some(loaded??), None);
        }
        // Before, to make room; afterwards, for what is new.
        self.maybe_load(around)?;
        let is_read =
            is_ready(around) && self.read(&mut around.get_mut::<Storage>().files, settings)?;
        self.maybe_load(around)?;
        let Some(loaded) = self.loaded.take_if(|_| is_read && self.pieces.is_empty()) else {
            return Ok(None);
        };
        let Loaded {
            mut parts,
            loader,
            mut hasher,
        } = *loaded;
        let tables = acpi::tables(
            linux::TABLES as u64,
            settings.processors,
            &settings.devices(),
        );
        loader.finish(
            &mut parts.board.memory,
            parts.processors[0].inner.state(),
            &tables,
            &settings.command_line,
        )?;
        hasher.update(settings.command_line.as_bytes());
        Ok(Some((parts, hasher.finish())))
    }

    /// Says whether all files are read.
    fn read(&mut self, files: &mut Files, settings: &Settings) -> Result<bool, Failure> {
        while self.pieces.len() < PIECES_MAX {
            let paths = [&settings.kernel, &settings.ram_disk];
            let Some(path) = paths.get(self.files_read).filter(|it| !it.is_empty()) else {
                return Ok(true);
            };
            let Some((id, _)) = &self.file else {
                let (bell, rung) = question();
                match files.start(wish(path, Act::Send)?, Some(bell)) {
                    Err(Files::BUSY) => {}
                    started => self.file = Some((started?, rung)),
                }
                break;
            };
            match files.read(*id) {
                None => (self.file, self.files_read) = (None, self.files_read + 1),
                Some(Ok(piece)) if piece.is_empty() => break,
                Some(Ok(piece)) => self.pieces.push((self.files_read, piece)),
                Some(Err(error)) => return Err(Failure::new(format_args!("{path}: {error}"))),
            }
        }
        Ok(false)
    }

    fn maybe_load(&mut self, around: &mut Around) -> Result<(), &'static str> {
        let Some(mut loaded) = self
            .loaded
            .take_if(|_| !self.pieces.is_empty() && around.jobs.has_room())
        else {
            return Ok(());
        };
        let pieces = core::mem::take(&mut self.pieces);
        self.job = Some(around.start_job(Order::usual(LOADING), move || {
            for (file, piece) in pieces {
                let add = if file == 0 {
                    Loader::add_kernel
                } else {
                    Loader::add_ram_disk
                };
                add(&mut loaded.loader, &mut loaded.parts.board.memory, &piece)?;
                loaded.hasher.update(&piece);
            }
            Ok(loaded)
        })?);
        Ok(())
    }
}

impl Guests {
    /// Machines start one after the other.
    pub(super) fn next_launch(&self) -> Option<(usize, &Launch)> {
        let starting = self
            .all
            .iter()
            .enumerate()
            .filter_map(|(index, guest)| match &guest.body {
                Body::Starting(launch) => Some((index, &**launch)),
                _ => None,
            });
        starting.min_by_key(|(_, launch)| launch.is_new)
    }

    pub(super) fn step_launch(&mut self, around: &mut Around) {
        let Some((index, _)) = self.next_launch() else {
            return;
        };
        let guest = &mut self.all[index];
        let Body::Starting(launch) = &mut guest.body else {
            return;
        };
        let Some(loaded) = launch.step(around, &guest.settings).transpose() else {
            return;
        };
        let (name, by, reply) = (guest.settings.name.clone(), launch.by, launch.reply.take());
        guest.body = Body::Off;
        let result = loaded.and_then(|(parts, digest)| {
            self.switch_on(around, &name, parts, (by, digest)).map(drop)
        });
        if let Err(failure) = &result {
            self.all[index].note_end(around, Level::Warn, &failure.text);
        }
        if let Some(reply) = reply {
            reply.send(result);
        }
    }
}
