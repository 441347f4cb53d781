//! Starts a VM: loads and hashes its boot files, one chunk per tick.

use super::devices::link::GuestLink;
use super::guest::GuestPhase;
use super::linux::{self, LinuxLoader};
use super::machine::VmParts;
use super::settings::VmSettings;
use super::{Guests, acpi};
use crate::storage::Storage;
use crate::storage::commands::files::{is_ready, request};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::failure::Failure;
use rayos_base::file_sink::FileId;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::subject::Subject;
use rayos_fat::files::{FileAction, FileError, Files};
use rayos_platform::memory::guest::GuestMemory;

pub struct VmLaunch {
    by: Subject,
    reply: Option<Sender<Result<(), Failure>>>,
    /// The kernel comes first, then the RAM disk.
    files_read: usize,
    file: Option<(FileId, Receiver<()>)>,
    parts: Option<VmParts>,
    loader: LinuxLoader,
    hasher: Hasher,
}

impl VmLaunch {
    pub fn new(by: Subject, reply: Option<Sender<Result<(), Failure>>>) -> Box<Self> {
        Box::new(Self {
            by,
            reply,
            files_read: 0,
            file: None,
            parts: None,
            loader: LinuxLoader::default(),
            hasher: Hasher::default(),
        })
    }

    /// Whether the launch has yet to take its first step.
    pub const fn is_new(&self) -> bool {
        self.parts.is_none()
    }

    fn step(
        &mut self,
        cx: &mut KernelContext,
        settings: &VmSettings,
    ) -> Result<Option<(VmParts, Digest)>, Failure> {
        let mut parts = match self.parts.take() {
            Some(parts) => parts,
            None => VmParts::new(cx, settings, GuestMemory::new(settings.memory_bytes)?)?,
        };
        let memory = &mut parts.board.memory;
        if !is_ready(cx) || !self.read(&mut cx.get_mut::<Storage>().files, settings, memory)? {
            self.parts = Some(parts);
            return Ok(None);
        }
        let tables = acpi::tables(
            linux::ACPI_TABLES as u64,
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

    /// Continues reading; returns whether all files are loaded.
    fn read(
        &mut self,
        files: &mut Files,
        settings: &VmSettings,
        memory: &mut GuestMemory,
    ) -> Result<bool, Failure> {
        let paths = [&settings.kernel, &settings.initrd];
        while let Some(path) = paths.get(self.files_read).filter(|it| !it.is_empty()) {
            let Some((id, _)) = &self.file else {
                let (notifier, notified) = channel();
                match files.start(request(path, FileAction::Send)?, Some(notifier)) {
                    Err(FileError::Busy) => {}
                    started => self.file = Some((started?, notified)),
                }
                return Ok(false);
            };
            match files.read(*id) {
                None => (self.file, self.files_read) = (None, self.files_read + 1),
                Some(Ok(chunk)) if chunk.is_empty() => return Ok(false),
                Some(Ok(chunk)) => {
                    self.hasher.update(&chunk);
                    match self.files_read {
                        0 => self.loader.add_kernel(memory, &chunk)?,
                        _ => self.loader.add_initrd(memory, &chunk)?,
                    }
                }
                Some(Err(error)) => return Err(format_args!("{path}: {error}").into()),
            }
        }
        Ok(true)
    }
}

impl Guests {
    /// The launch to advance; VMs start one at a time.
    pub(super) fn next_launch(&self) -> Option<(usize, &VmLaunch)> {
        let starting =
            self.all
                .iter()
                .enumerate()
                .filter_map(|(index, guest)| match &guest.phase {
                    GuestPhase::Starting(launch) => Some((index, &**launch)),
                    _ => None,
                });
        starting.min_by_key(|(_, launch)| launch.is_new())
    }

    pub(super) fn step_launch(&mut self, cx: &mut KernelContext) {
        let Some((index, _)) = self.next_launch() else {
            return;
        };
        let guest = &mut self.all[index];
        let GuestPhase::Starting(launch) = &mut guest.phase else {
            return;
        };
        let Some(loaded) = launch.step(cx, &guest.settings).transpose() else {
            return;
        };
        let (name, by, reply) = (guest.settings.name.clone(), launch.by, launch.reply.take());
        let is_scheduled = guest.settings.is_scheduled;
        guest.phase = GuestPhase::Off;
        let result = loaded.and_then(|(parts, digest)| {
            let running = self.power_on(cx, &name, parts, by, digest)?;
            if is_scheduled {
                // Announce the VM, because switches may still send its frames to the node where its predecessor ran.
                running.link.iter_mut().for_each(GuestLink::announce);
            }
            Ok(())
        });
        if let Err(failure) = &result {
            self.all[index].record_stop(cx, Level::Warn, &failure.text);
        }
        if let Some(reply) = reply {
            reply.send(result);
        }
    }
}
