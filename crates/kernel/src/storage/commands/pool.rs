//! `storage join`, `storage degraded`, and the pool in `storage status`.

use super::disk::disk_of;
use crate::storage::Storage;
use crate::storage::pool::{Change, Choice};
use crate::subsystem::*;
use core::fmt;
use rayos_base::report::Report;

pub const ROWS: Rows = &[more(
    "storage",
    actions! {
        "join" [required("DISK", Word::Text)] "mirror the pool to another disk",
            DISK_WRITE, change(join);
        "degraded" [] "start the pool without its missing disks; what only they have is lost",
            ADMINISTER, change(degraded);
    },
)];

/// Why the volumes are not in use, and what to do.
#[derive(Clone, Copy)]
pub enum Trouble {
    Damaged { disk: usize },
    Waits { missing: u32, members: u8 },
    NoneWhole,
    Torn,
}

impl Trouble {
    pub fn of(storage: &Storage) -> Option<Self> {
        if storage.volumes.is_mounted() {
            return None;
        }
        if let Some(disk) = storage.pool.damaged_disk() {
            return Some(Self::Damaged { disk });
        }
        match storage.pool.choice() {
            Choice::Nothing | Choice::Mount { .. } => None,
            Choice::Waits { missing, members } => Some(Self::Waits { missing, members }),
            Choice::NoneWhole => Some(Self::NoneWhole),
            Choice::Torn => Some(Self::Torn),
        }
    }

    const fn state(self) -> &'static str {
        match self {
            Self::Damaged { .. } => "damaged",
            Self::Waits { .. } | Self::NoneWhole | Self::Torn => "waits",
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { disk } => write!(
                f,
                "the volumes log on disk{disk} is damaged; see storage accept-loss volumes"
            ),
            Self::Waits { missing, members } => write!(
                f,
                "{missing} of {members} disks are missing and may have newer data; connect them, or start without them with storage degraded"
            ),
            Self::NoneWhole => f.write_str(
                "every connected disk is out of date; connect the disk that has the newest data",
            ),
            Self::Torn => f.write_str(
                "two disks were used without each other and now differ; disconnect the one to give up and format it again",
            ),
        }
    }
}

/// The pool, in use or not: part of `storage status`.
pub fn view(storage: &Storage, report: &mut Report) {
    if storage.volumes.is_mounted() {
        super::volumes::pool(&storage.volumes, report);
    } else if let Some(trouble) = Trouble::of(storage) {
        report
            .fields("pool")
            .text("state", trouble.state())
            .value("reason", format_args!("{trouble}"));
    }
}

fn join(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let disk = disk_of(call, around)?;
    let name = call.text(0).unwrap_or_default();
    apply(around, Change::Join { disk })?;
    report.text("").line(format_args!(
        "mirroring the pool to {name}; see storage status"
    ));
    Ok(Then::Done)
}

fn degraded(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    apply(around, Change::Degraded)?;
    report
        .text("")
        .line("starting the pool without its missing disks");
    Ok(Then::Done)
}

fn apply(around: &mut Around, change: Change) -> Result<(), &'static str> {
    let storage = around.get_mut::<Storage>();
    storage.pool.apply(change, &mut storage.volumes)
}
