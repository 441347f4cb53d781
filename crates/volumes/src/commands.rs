//! Commands on volumes, from the shell.
//!
//! Limits: `VOLUME_COMMANDS_MAX` at the same time, a block of memory each.

use crate::Volumes;
use crate::changes::{ChangeId, VolumeChange};
use crate::error::VolumeError;
use crate::limits::VOLUME_COMMANDS_MAX;
use crate::objects::{KeyListing, KeyOperation, KeyOutcome, VolumeKey};
use crate::owner::VolumeOwner;
use crate::page::BLOCK_BYTES;
use crate::request::{VolumeCaller, VolumeCompletion, VolumeOperation, VolumeRequest};
use crate::row::VolumeName;
use crate::scrub::{ScrubMode, ScrubProgress};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::report::{Report, hex_dump_from};
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;

/// The timeout of a volume command. It allows time for a full pool to free the blocks of deleted trees first.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command waits for a scrub, which then continues in the background.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(50);
pub(crate) const BUSY: &str = "too many storage commands are running; try again";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeCommand {
    Change(VolumeChange),
    /// Reads a byte range within one block.
    Read {
        volume: VolumeName,
        offset: u64,
        bytes: usize,
    },
    Write {
        volume: VolumeName,
        offset: u64,
        text: Box<str>,
    },
    Scrub,
    /// Writes a whole block of raw bytes.
    WriteBlock {
        volume: VolumeName,
        offset: u64,
        bytes: Box<[u8]>,
        is_synced: bool,
    },
    /// Runs an operation on a key, or on a prefix for `List`. `bytes` is the data of a `Put`.
    Object {
        volume: VolumeName,
        key: VolumeKey,
        operation: KeyOperation,
        bytes: Box<[u8]>,
    },
}

#[derive(Default)]
pub(crate) struct VolumeCommands {
    slots: Box<[Slot; VOLUME_COMMANDS_MAX]>,
    high_water: usize,
    refused: u64,
    /// The slot of the command that has exclusive use of the object directory.
    directory_owner: Option<usize>,
    /// The number of commands started since boot.
    count: u64,
}

#[derive(Default)]
struct Slot {
    buffer: Option<Buffer>,
    state: SlotState,
    reply: Option<Sender<CompletedVolumeCommand>>,
    command: Option<Box<VolumeCommand>>,
    /// Whose names the command uses.
    owner: VolumeOwner,
    /// Sequence number, which orders access to the directory.
    number: u64,
    /// Result of a `List` command.
    listing: KeyListing,
}

impl Slot {
    fn fill(&mut self, bytes: &[u8]) {
        if let Some(buffer) = &mut self.buffer {
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        }
    }
}

#[derive(Default)]
enum SlotState {
    #[default]
    Free,
    /// Waiting for the pool or for another command.
    Starting,
    Changing(ChangeId),
    Reading,
    Writing,
    ObjectOperation,
    /// The command is waiting for a scrub. Holds the deadline for the reply.
    Scrubbing(Instant),
}

/// A completed command and its result.
pub struct CompletedVolumeCommand {
    pub(crate) command: Box<VolumeCommand>,
    pub(crate) result: Result<KeyOutcome, VolumeError>,
    pub(crate) listing: KeyListing,
    /// The block that was read.
    pub(crate) bytes: Box<[u8]>,
}

impl VolumeCommands {
    /// Whether a command older than the one in slot `index` is waiting for the directory.
    fn has_earlier(&self, index: usize) -> bool {
        let own = self.slots[index].number;
        let waits = |slot: &Slot| {
            matches!(slot.state, SlotState::Starting)
                && matches!(slot.command.as_deref(), Some(VolumeCommand::Object { .. }))
        };
        let mut slots = self.slots.iter();
        slots.any(|slot| slot.number < own && waits(slot))
    }

    pub(crate) fn needs_memory(&self) -> bool {
        self.slots.iter().any(|slot| slot.buffer.is_none())
    }

    /// Adds the buffer of one command slot. Called once per slot, when the first pool is mounted.
    pub(crate) fn add_buffer(&mut self, buffer: Buffer) {
        let mut slots = self.slots.iter_mut();
        if let Some(slot) = slots.find(|slot| slot.buffer.is_none()) {
            slot.buffer = Some(buffer);
        }
    }

    fn used(&self) -> usize {
        let is_used = |slot: &&Slot| !matches!(slot.state, SlotState::Free);
        self.slots.iter().filter(is_used).count()
    }

    /// Returns the earliest deadline of the commands that are waiting for a scrub. At its deadline, a command replies
    /// that the scrub is still running.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.slots.iter().map(|slot| match slot.state {
            SlotState::Scrubbing(until) => Some(until),
            _ => None,
        });
        deadlines.flatten().min()
    }

    fn finish(&mut self, index: usize, result: Result<KeyOutcome, VolumeError>) {
        let slot = &mut self.slots[index];
        slot.state = SlotState::Free;
        let listing = core::mem::take(&mut slot.listing);
        if let (Some(reply), Some(command)) = (slot.reply.take(), slot.command.take()) {
            let bytes = match (&*command, &slot.buffer) {
                (VolumeCommand::Read { .. } | VolumeCommand::Object { .. }, Some(buffer)) => {
                    buffer.bytes().into()
                }
                _ => Box::default(),
            };
            reply.send(CompletedVolumeCommand {
                command,
                result,
                listing,
                bytes,
            });
        }
    }

    /// Whether a `Write` command is in progress on the block at `offset`.
    fn is_writing_block(&self, volume: &VolumeName, offset: u64) -> bool {
        let block = |offset: u64| offset / BLOCK_BYTES as u64;
        let is_match = |slot: &Slot| {
            matches!(slot.state, SlotState::Reading | SlotState::Writing)
                && matches!(slot.command.as_deref(), Some(VolumeCommand::Write { volume: other, offset: at, .. })
                    if other == volume && block(*at) == block(offset))
        };
        self.slots.iter().any(is_match)
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(
            VOLUME_COMMANDS_MAX, used: self.used(), high_water: self.high_water,
            refused: self.refused
        )
    }

    #[cfg(not(target_os = "none"))]
    pub(crate) fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        self.slots.into_iter().filter_map(|slot| slot.buffer)
    }
}

/// Raw output of a command, for callers that need no report.
pub struct VolumeOutput {
    pub block: Box<[u8]>,
    /// Size of the whole value.
    pub size_bytes: u64,
    pub listing: KeyListing,
}

impl CompletedVolumeCommand {
    pub fn into_output(self) -> Result<VolumeOutput, VolumeError> {
        Ok(VolumeOutput {
            size_bytes: self.result?.bytes,
            block: self.bytes,
            listing: self.listing,
        })
    }
}

impl Volumes {
    pub fn can_start_command(&self) -> bool {
        self.commands.used() < VOLUME_COMMANDS_MAX
    }

    pub fn start_command(
        &mut self,
        owner: VolumeOwner,
        reply: Sender<CompletedVolumeCommand>,
        command: Box<VolumeCommand>,
    ) -> Result<(), &'static str> {
        self.drop_abandoned();
        let is_free = |slot: &Slot| matches!(slot.state, SlotState::Free);
        let Some(index) = self.commands.slots.iter().position(is_free) else {
            self.commands.refused += 1;
            return Err(BUSY);
        };
        self.commands.count += 1;
        let slot = &mut self.commands.slots[index];
        slot.number = self.commands.count;
        slot.owner = owner;
        slot.reply = Some(reply);
        slot.command = Some(command);
        slot.state = SlotState::Starting;
        self.commands.high_water = self.commands.high_water.max(self.commands.used());
        self.begin_command(index);
        // Request another step, or the command would wait for the next unrelated wake-up.
        self.has_more_work = true;
        Ok(())
    }

    /// Drops commands whose caller has gone, unless they have I/O in flight.
    fn drop_abandoned(&mut self) {
        let mut abandoned = Vec::new();
        for slot in self.commands.slots.iter_mut() {
            if slot.reply.take_if(|reply| reply.is_closed()).is_none() {
                continue;
            }
            match slot.state {
                SlotState::Starting | SlotState::Scrubbing(_) => slot.state = SlotState::Free,
                SlotState::Changing(change) => {
                    abandoned.push(change);
                    slot.state = SlotState::Free;
                }
                _ => {}
            }
        }
        for change in abandoned {
            self.forget_change(change);
        }
    }

    pub(crate) fn advance_commands(&mut self) -> bool {
        self.drop_abandoned();
        let mut has_progressed = false;

        if let Some(index) = self.commands.directory_owner
            && let Some((task, result)) = self.objects.completed.take()
        {
            has_progressed = true;
            self.commands.directory_owner = None;
            let slot = &mut self.commands.slots[index];
            slot.buffer = task.data;
            slot.listing = task.listing;
            self.commands.finish(index, result);
        }

        for index in 0..self.commands.slots.len() {
            match self.commands.slots[index].state {
                SlotState::Starting => has_progressed |= self.begin_command(index),
                SlotState::Changing(id) => {
                    if let Some(result) = self.poll_change(id) {
                        has_progressed = true;
                        self.commands
                            .finish(index, result.map(|()| KeyOutcome::default()));
                    }
                }
                SlotState::Scrubbing(until) if self.pool.now >= until || self.scrub.is_over() => {
                    has_progressed = true;
                    let result = self.pool.check_ready().map(|()| KeyOutcome::default());
                    self.commands.finish(index, result);
                }
                _ => {}
            }
        }
        has_progressed
    }

    /// Starts a command, unless it must wait for the pool or the directory.
    fn begin_command(&mut self, index: usize) -> bool {
        if matches!(self.pool.check_ready(), Err(VolumeError::Mounting)) {
            return false;
        }
        let command = self.commands.slots[index].command.take();
        let command = invariant!(some command, "a slot in use has a command");
        let result = self.try_command(index, &command);
        self.commands.slots[index].command = Some(command);
        match result {
            Ok(state) => self.commands.slots[index].state = state,
            Err(VolumeError::Busy) => return false,
            Err(error) => self.commands.finish(index, Err(error)),
        }
        true
    }

    fn try_command(
        &mut self,
        index: usize,
        command: &VolumeCommand,
    ) -> Result<SlotState, VolumeError> {
        match command {
            VolumeCommand::Change(change) => {
                let owner = self.commands.slots[index].owner;
                self.submit_change(owner, change.clone())
                    .map(SlotState::Changing)
            }
            VolumeCommand::Read { volume, offset, .. } => {
                self.submit_command_io(index, volume, *offset, VolumeOperation::Read)
            }
            // This is a read-modify-write, so writes to one block are serialised.
            VolumeCommand::Write { volume, offset, .. } => {
                if self.commands.is_writing_block(volume, *offset) {
                    return Err(VolumeError::Busy);
                }
                self.submit_command_io(index, volume, *offset, VolumeOperation::Read)
            }
            VolumeCommand::WriteBlock {
                volume,
                offset,
                bytes,
                is_synced,
            } => {
                self.commands.slots[index].fill(bytes);
                let is_synced = *is_synced;
                self.submit_command_io(index, volume, *offset, VolumeOperation::Write { is_synced })
            }
            VolumeCommand::Object {
                volume,
                key,
                operation,
                bytes,
            } => {
                self.commands.slots[index].fill(bytes);
                self.submit_command_object(index, volume, key, operation.clone())
            }
            VolumeCommand::Scrub => {
                // If a scrub is already running, wait for that one.
                match self.start_scrub() {
                    Ok(()) | Err(VolumeError::Scrubbing) => {}
                    Err(error) => return Err(error),
                }
                Ok(SlotState::Scrubbing(self.pool.now + SCRUB_TIMEOUT))
            }
        }
    }

    fn submit_command_object(
        &mut self,
        index: usize,
        volume: &VolumeName,
        key: &VolumeKey,
        operation: KeyOperation,
    ) -> Result<SlotState, VolumeError> {
        let volume = self.volume_named(self.commands.slots[index].owner, volume)?;
        if self.commands.directory_owner.is_some() || self.commands.has_earlier(index) {
            return Err(VolumeError::Busy);
        }
        let data = self.commands.slots[index].buffer.take();
        match self.start_object(volume, key.clone(), operation, data) {
            Ok(()) => {
                self.commands.directory_owner = Some(index);
                Ok(SlotState::ObjectOperation)
            }
            Err((error, data)) => {
                self.commands.slots[index].buffer = data;
                Err(error)
            }
        }
    }

    fn submit_command_io(
        &mut self,
        index: usize,
        volume: &VolumeName,
        offset: u64,
        operation: VolumeOperation,
    ) -> Result<SlotState, VolumeError> {
        let volume = self.volume_named(self.commands.slots[index].owner, volume)?;
        let request = VolumeRequest {
            volume,
            caller: VolumeCaller::Command,
            tag: index as u64,
            operation,
            block: offset / BLOCK_BYTES as u64,
            blocks: 1,
            data: self.commands.slots[index].buffer.take(),
            priority: IoPriority::DEFAULT,
        };
        match self.submit(request) {
            Ok(()) if operation == VolumeOperation::Read => Ok(SlotState::Reading),
            Ok(()) => Ok(SlotState::Writing),
            Err((error, request)) => {
                self.commands.slots[index].buffer = request.data;
                Err(error)
            }
        }
    }

    pub(crate) fn on_command_io(&mut self, done: VolumeCompletion) {
        let index = done.request.tag as usize;
        let slot = &mut self.commands.slots[index];
        slot.buffer = done.request.data;

        let is_read = matches!(slot.state, SlotState::Reading);
        let command = invariant!(some slot.command.take(), "a command outlives its request");
        let result = match (done.result, &*command) {
            (
                Ok(()),
                VolumeCommand::Write {
                    volume,
                    offset,
                    text,
                },
            ) if is_read => {
                let at = (*offset % BLOCK_BYTES as u64) as usize;
                if let Some(buffer) = &mut slot.buffer {
                    buffer.bytes_mut()[at..at + text.len()].copy_from_slice(text.as_bytes());
                }
                let write = VolumeOperation::Write { is_synced: true };
                self.submit_command_io(index, volume, *offset, write)
                    .map(Some)
            }
            (result, _) => result.map(|()| None),
        };

        self.commands.slots[index].command = Some(command);
        match result {
            Ok(Some(state)) => self.commands.slots[index].state = state,
            Ok(None) => self.commands.finish(index, Ok(KeyOutcome::default())),
            Err(error) => self.commands.finish(index, Err(error)),
        }
    }

    pub fn report_command(&self, completed: &CompletedVolumeCommand, report: &mut Report) {
        let listing = &completed.listing;
        let bytes = &completed.bytes;
        let value = match &completed.result {
            Ok(value) => value,
            Err(error) => return report.fail(format_args!("{error}")),
        };

        let mut line = |text: core::fmt::Arguments<'_>| {
            report.text("").line(text);
        };
        match &*completed.command {
            VolumeCommand::Change(change) => line(format_args!("{}", Done(change))),
            VolumeCommand::Read {
                volume,
                offset,
                bytes: count,
            } => {
                report
                    .fields("")
                    .text("volume", volume.as_str())
                    .count("offset_bytes", *offset);
                let at = (*offset % BLOCK_BYTES as u64) as usize;
                let shown = bytes.get(at..at + count).unwrap_or_default();
                hex_dump_from(*offset, shown, report);
            }
            VolumeCommand::Write {
                volume,
                offset,
                text,
            } => line(format_args!(
                "wrote {} bytes to {volume} at offset {offset}",
                text.len()
            )),
            VolumeCommand::Object {
                volume,
                key,
                operation,
                ..
            } => match operation {
                KeyOperation::Put { bytes, .. } => {
                    line(format_args!("stored {key} in {volume}: {bytes} bytes"))
                }
                KeyOperation::Get { .. } => {
                    report
                        .fields("")
                        .text("volume", volume.as_str())
                        .text("key", key.as_str())
                        .count("size_bytes", value.bytes);
                    let shown = bytes.get(..value.transferred).unwrap_or_default();
                    match core::str::from_utf8(shown) {
                        Ok(text) if !text.contains(|c: char| c.is_control() && c != '\n') => {
                            report.text("value").line(text);
                        }
                        _ => hex_dump_from(0, shown, report),
                    }

                    if value.transferred as u64 != value.bytes {
                        let more = value.bytes - value.transferred as u64;
                        report.text("").line(format_args!("and {more} more bytes"));
                    }
                }
                KeyOperation::List => {
                    let mut table = report.table("keys", &["key", "size_bytes"]);
                    for (key, bytes) in &listing.keys {
                        table.row(&[key.as_str().into(), (*bytes).into()]);
                    }
                    report
                        .fields("all")
                        .count("keys", listing.count)
                        .count("size_bytes", listing.bytes);
                }
                KeyOperation::Remove => line(format_args!("deleted {key} from {volume}")),
            },
            VolumeCommand::WriteBlock { .. } => {}
            VolumeCommand::Scrub => self.report_scrub(report),
        }
    }

    fn report_scrub(&self, report: &mut Report) {
        let view = self.view();
        let running = view.running.filter(|it| it.mode != ScrubMode::Count);
        let is_running = running.is_some();
        let progress = running.or(view.scrubbed);
        let count = |of: fn(&ScrubProgress) -> u64| progress.as_ref().map(of);
        report
            .fields("scrub")
            .text("state", if is_running { "runs" } else { "ended" })
            .value("checked", count(|progress| progress.checked))
            .value("repaired", count(|progress| progress.repaired))
            .value("lost", count(|progress| progress.lost));
        if is_running {
            report
                .text("")
                .line("the scrub continues in the background; see storage status");
        }
    }
}

/// Displays a completed change.
struct Done<'a>(&'a VolumeChange);

impl core::fmt::Display for Done<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0 {
            VolumeChange::Create { name, kind, .. } => {
                write!(f, "created {} volume {name}", kind.name())
            }
            VolumeChange::Snapshot { volume, name, .. } => {
                write!(f, "created snapshot {name} of {volume}")
            }
            VolumeChange::Restore { volume, snapshot } => {
                write!(f, "rolled {volume} back to {snapshot}")
            }
            VolumeChange::Clone { snapshot, name, .. } => {
                write!(f, "created volume {name} from {snapshot}")
            }
            VolumeChange::Copy { volume, name, .. } => write!(f, "copied {volume} to {name}"),
            VolumeChange::Fork { from, name } => write!(f, "copied {from} to {name}"),
            VolumeChange::Rename { volume, name } => write!(f, "renamed {volume} to {name}"),
            VolumeChange::Publish { name, .. } => write!(f, "created volume {name}"),
            VolumeChange::Replace { target, .. } => write!(f, "replaced {target}"),
            VolumeChange::Grow { volume, .. } => write!(f, "resized {volume}"),
            VolumeChange::Delete { name } => write!(f, "deleted {name}"),
            VolumeChange::Attach { volume, tenant } => {
                write!(f, "attached {volume} to tenant {tenant}")
            }
            VolumeChange::Detach { volume } => write!(f, "detached {volume}"),
            VolumeChange::Erase { volume } => write!(f, "erased {volume}"),
            VolumeChange::Limit { volume, .. } => write!(f, "set the limits of {volume}"),
        }
    }
}
