//! Answers to commands on volumes.

use crate::Volumes;
use crate::changes::Change;
use crate::errands::{Served, Wish};
use crate::error::VolumeError;
use crate::objects::Listing;
use crate::pointer::BLOCK_BYTES;
use crate::scrub::{Mode, Progress};
use alloc::boxed::Box;
use rayos_base::report::Report;
use rayos_base::report::dump_from;

/// What an errand has brought, for somebody who makes no report of it.
pub struct Found {
    pub block: Box<[u8]>,
    /// Of the whole value.
    pub size_bytes: u64,
    pub listing: Listing,
}

impl Served {
    pub fn found(self) -> Result<Found, VolumeError> {
        Ok(Found {
            size_bytes: self.result?.bytes,
            block: self.bytes,
            listing: self.listing,
        })
    }
}

impl Volumes {
    pub fn report(&self, served: &Served, report: &mut Report) {
        let (listing, bytes) = (&served.listing, &served.bytes);
        let value = match &served.result {
            Ok(value) => value,
            Err(error) => return report.fail(format_args!("{error}")),
        };
        match &*served.wish {
            Wish::Change(change) => drop(report.text("").line(format_args!("{}", Done(change)))),
            Wish::Read {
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
            Wish::Write {
                volume,
                offset,
                text,
            } => drop(report.text("").line(format_args!(
                "wrote {} bytes to {volume} at offset {offset}",
                text.len()
            ))),
            Wish::Put { volume, key, text } => drop(report.text("").line(format_args!(
                "stored {key} in {volume}: {} bytes",
                text.len()
            ))),
            Wish::Get { volume, key } => {
                report
                    .fields("")
                    .text("volume", volume.as_str())
                    .text("key", key.as_str())
                    .count("size_bytes", value.bytes);
                let shown = bytes.get(..value.moved).unwrap_or_default();
                match core::str::from_utf8(shown) {
                    Ok(text) if !text.contains(|c: char| c.is_control() && c != '\n') => {
                        report.text("value").line(text);
                    }
                    _ => dump_from(0, shown, report),
                }
                if value.moved as u64 != value.bytes {
                    let more = value.bytes - value.moved as u64;
                    report.text("").line(format_args!("and {more} more bytes"));
                }
            }
            Wish::List { .. } => {
                let mut table = report.table("keys", &["key", "size_bytes"]);
                for (key, bytes) in &listing.keys {
                    table.row(&[key.as_str().into(), (*bytes).into()]);
                }
                report
                    .fields("all")
                    .count("keys", listing.count)
                    .count("size_bytes", listing.bytes);
            }
            Wish::Remove { volume, key } => drop(
                report
                    .text("")
                    .line(format_args!("deleted {key} from {volume}")),
            ),
            Wish::WriteBlock { .. } | Wish::Object { .. } => {}
            Wish::Scrub => self.report_scrub(report),
        }
    }

    fn report_scrub(&self, report: &mut Report) {
        let view = self.view();
        let (progress, state) = match (view.running, view.scrubbed) {
            (Some(running), _) if running.mode != Mode::Count => (Some(running), "runs"),
            (_, ended) => (ended, "ended"),
        };
        let count = |of: fn(&Progress) -> u64| progress.as_ref().map(of);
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

/// A change that was made.
struct Done<'a>(&'a Change);

impl core::fmt::Display for Done<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0 {
            Change::Create { name, kind, .. } => {
                write!(f, "created {} volume {name}", kind.name())
            }
            Change::Snapshot { volume, name } => write!(f, "created snapshot {name} of {volume}"),
            Change::Restore { volume, snapshot } => {
                write!(f, "rolled {volume} back to {snapshot}")
            }
            Change::Clone { snapshot, name } => {
                write!(f, "created volume {name} from {snapshot}")
            }
            Change::Delete { name } => write!(f, "deleted {name}"),
            Change::Attach { volume, tenant } => {
                write!(f, "attached {volume} to tenant {tenant}")
            }
            Change::Detach { volume } => write!(f, "detached {volume}"),
            Change::Limit { volume, .. } => write!(f, "set the limits of {volume}"),
        }
    }
}
