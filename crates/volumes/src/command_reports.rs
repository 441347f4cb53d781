//! Formats the results of volume commands.

use crate::Volumes;
use crate::changes::VolumeChange;
use crate::commands::{CompletedVolumeCommand, VolumeCommand};
use crate::error::VolumeError;
use crate::objects::KeyListing;
use crate::pointer::BLOCK_BYTES;
use crate::scrub::{ScrubMode, ScrubProgress};
use alloc::boxed::Box;
use rayos_base::report::Report;
use rayos_base::report::dump_from;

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
    pub fn report(&self, completed: &CompletedVolumeCommand, report: &mut Report) {
        let (listing, bytes) = (&completed.listing, &completed.bytes);
        let value = match &completed.result {
            Ok(value) => value,
            Err(error) => return report.fail(format_args!("{error}")),
        };
        match &*completed.command {
            VolumeCommand::Change(change) => {
                report.text("").line(format_args!("{}", Done(change)));
            }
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
                dump_from(*offset, shown, report);
            }
            VolumeCommand::Write {
                volume,
                offset,
                text,
            } => drop(report.text("").line(format_args!(
                "wrote {} bytes to {volume} at offset {offset}",
                text.len()
            ))),
            VolumeCommand::Put { volume, key, text } => drop(report.text("").line(format_args!(
                "stored {key} in {volume}: {} bytes",
                text.len()
            ))),
            VolumeCommand::Get { volume, key } => {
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
                    _ => dump_from(0, shown, report),
                }
                if value.transferred as u64 != value.bytes {
                    let more = value.bytes - value.transferred as u64;
                    report.text("").line(format_args!("and {more} more bytes"));
                }
            }
            VolumeCommand::List { .. } => {
                let mut table = report.table("keys", &["key", "size_bytes"]);
                for (key, bytes) in &listing.keys {
                    table.row(&[key.as_str().into(), (*bytes).into()]);
                }
                report
                    .fields("all")
                    .count("keys", listing.count)
                    .count("size_bytes", listing.bytes);
            }
            VolumeCommand::Remove { volume, key } => drop(
                report
                    .text("")
                    .line(format_args!("deleted {key} from {volume}")),
            ),
            VolumeCommand::WriteBlock { .. } | VolumeCommand::Object { .. } => {}
            VolumeCommand::Scrub => self.report_scrub(report),
        }
    }

    fn report_scrub(&self, report: &mut Report) {
        let view = self.view();
        let (progress, state) = match (view.running, view.scrubbed) {
            (Some(running), _) if running.mode != ScrubMode::Count => (Some(running), "runs"),
            (_, ended) => (ended, "ended"),
        };
        let count = |of: fn(&ScrubProgress) -> u64| progress.as_ref().map(of);
        report
            .fields("scrub")
            .text("state", state)
            .value("checked", count(|progress| progress.checked))
            .value("repaired", count(|progress| progress.repaired))
            .value("lost", count(|progress| progress.lost));
        if state == "runs" {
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
            VolumeChange::Snapshot { volume, name } => {
                write!(f, "created snapshot {name} of {volume}")
            }
            VolumeChange::Restore { volume, snapshot } => {
                write!(f, "rolled {volume} back to {snapshot}")
            }
            VolumeChange::Clone { snapshot, name } => {
                write!(f, "created volume {name} from {snapshot}")
            }
            VolumeChange::Delete { name } => write!(f, "deleted {name}"),
            VolumeChange::Attach { volume, tenant } => {
                write!(f, "attached {volume} to tenant {tenant}")
            }
            VolumeChange::Detach { volume } => write!(f, "detached {volume}"),
            VolumeChange::Limit { volume, .. } => write!(f, "set the limits of {volume}"),
        }
    }
}
