//! Starts a machine: loads and hashes its files, a piece in each tick.

use super::devices::link::Link;
use super::guest::Body;
use super::linux::{self, Loader};
use super::machine::Parts;
use super::settings::Settings;
use super::{Guests, acpi};
use crate::storage::Storage;
use crate::storage::commands::files::{is_ready, wish};
use crate::subsystem::Around;
use alloc::boxed::Box;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::failure::Failure;
use rayos_base::file_sink::FileId;
use rayos_base::log::Level;
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_base::subject::Subject;
use rayos_fat::files::{Act, Files};
use rayos_platform::memory::guest::GuestMemory;

pub struct Launch {
    by: Subject,
    reply: Option<Reply<Result<(), Failure>>>,
    /// The kernel comes first, then the RAM disk.
    files_read: usize,
    file: Option<(FileId, Answer<()>)>,
    parts: Option<Parts>,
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
            parts: None,
            loader: Loader::default(),
            hasher: Hasher::default(),
        })
    }

    /// Has it not had a step yet?
    pub const fn is_new(&self) -> bool {
        self.parts.is_none()
    }

    fn step(
        &mut self,
        around: &mut Around,
        settings: &Settings,
    ) -> Result<Option<(Parts, Digest)>, Failure> {
        let mut parts = match self.parts.take() {
            Some(parts) => parts,
            None => Parts::new(around, settings, GuestMemory::new(settings.memory_bytes)?)?,
        };
        let memory = &mut parts.board.memory;
        if !is_ready(around)
            || !self.read(&mut around.get_mut::<Storage>().files, settings, memory)?
        {
            self.parts = Some(parts);
            return Ok(None);
        }
        let tables = acpi::tables(
            linux::TABLES as u64,
            settings.processors,
            &settings.devices(),
        );
        self.loader.finish(
            memory,
            parts.processors[0].inner.state(),
            &tables,
            &settings.command_line,
        )?;
        self.hasher.update(settings.command_line.as_bytes());
        Ok(Some((parts, core::mem::take(&mut self.hasher).finish())))
    }

    /// Says whether all files are read.
    fn read(
        &mut self,
        files: &mut Files,
        settings: &Settings,
        memory: &mut GuestMemory,
    ) -> Result<bool, Failure> {
        let paths = [&settings.kernel, &settings.ram_disk];
        while let Some(path) = paths.get(self.files_read).filter(|it| !it.is_empty()) {
            let Some((id, _)) = &self.file else {
                let (bell, rung) = question();
                match files.start(wish(path, Act::Send)?, Some(bell)) {
                    Err(Files::BUSY) => {}
                    started => self.file = Some((started?, rung)),
                }
                return Ok(false);
            };
            match files.read(*id) {
                None => (self.file, self.files_read) = (None, self.files_read + 1),
                Some(Ok(piece)) if piece.is_empty() => return Ok(false),
                Some(Ok(piece)) => {
                    self.hasher.update(&piece);
                    match self.files_read {
                        0 => self.loader.add_kernel(memory, &piece)?,
                        _ => self.loader.add_ram_disk(memory, &piece)?,
                    }
                }
                Some(Err(error)) => return Err(Failure::new(format_args!("{path}: {error}"))),
            }
        }
        Ok(true)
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
        starting.min_by_key(|(_, launch)| launch.is_new())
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
        let is_scheduled = guest.settings.is_scheduled;
        guest.body = Body::Off;
        let result = loaded.and_then(|(parts, digest)| {
            let running = self.switch_on(around, &name, parts, (by, digest))?;
            if is_scheduled {
                // Switches may still send its frames to the node of the machine that it replaces.
                running.link.iter_mut().for_each(Link::announce);
            }
            Ok(())
        });
        if let Err(failure) = &result {
            self.all[index].note_end(around, Level::Warn, &failure.text);
        }
        if let Some(reply) = reply {
            reply.send(result);
        }
    }
}
