//! `storage join`, `storage degraded`, and the pool in `storage status`.

use super::disk::disk_argument;
use crate::storage::pool::MountDecision;
use crate::storage::{Lookup, Storage};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_partition::{DiskContents, DiskState};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "join" [required("DISK", ArgumentKind::Text)] "mirror the pool to another disk",
            DISK_WRITE, mutating(join);
        "degraded" [] "start the pool without its missing disks; what only they have is lost",
            ADMINISTER, mutating(degraded);
    },
)];

/// The reason why the pool is not mounted. Its text includes the remedy.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum PoolProblem {
    #[error("the volumes log on disk{disk} is damaged; see storage accept-loss volumes")]
    Damaged { disk: usize },
    #[error(
        "the volumes log on disk{disk} cannot be read; connect its mirror, or if it has none, start without volumes with storage degraded"
    )]
    Unreadable { disk: usize },
    #[error(
        "{missing} of {members} disks are missing and may have newer data; connect them, or start without them with storage degraded"
    )]
    MissingDisks { missing: u32, members: u8 },
    #[error("every connected disk is out of date; connect the disk that has the newest data")]
    AllStale,
    #[error(
        "two mirrors were used separately and have diverged; disconnect the one to discard and format it again"
    )]
    Diverged,
}

impl PoolProblem {
    pub(crate) fn of(storage: &Storage) -> Option<Self> {
        if storage.volumes.is_mounted() {
            return None;
        }
        if let Some(disk) = storage.pool.damaged_disk() {
            return Some(Self::Damaged { disk });
        }
        if storage.system_disk.layout().is_none()
            && let Some(disk) = storage.pool.unreadable_disk(&storage.volumes)
        {
            return Some(Self::Unreadable { disk });
        }
        match storage.pool.mount_decision() {
            MountDecision::NoPool | MountDecision::Mount { .. } => None,
            MountDecision::MissingDisks { missing, members } => {
                Some(Self::MissingDisks { missing, members })
            }
            MountDecision::AllStale => Some(Self::AllStale),
            MountDecision::SplitBrain => Some(Self::Diverged),
        }
    }

    const fn state(self) -> &'static str {
        match self {
            Self::Damaged { .. } => "damaged",
            Self::Unreadable { .. }
            | Self::MissingDisks { .. }
            | Self::AllStale
            | Self::Diverged => "waiting",
        }
    }
}

/// Reports the pool, mounted or not, for `storage status`.
pub(crate) fn report_pool(storage: &Storage, report: &mut Report) {
    if storage.volumes.is_mounted() {
        super::volumes::report_mounted_pool(&storage.volumes, report);
    } else if let Some(problem) = PoolProblem::of(storage) {
        report
            .fields("pool")
            .text("state", problem.state())
            .value("reason", format_args!("{problem}"));
    }
}

fn join(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let disk = disk_argument(call, cx)?;
    let name = call.excerpt(0);
    Ok(CommandOutcome::wait(
        Duration::from_secs(1),
        async move |mut cx| {
            // A disk that has just been formatted is still being read.
            cx.wait_until(|kernel| {
                let Storage { layouts, pool, .. } = kernel.get();
                match layouts.state(disk) {
                    DiskState::Known(DiskContents::Ours { .. }) => pool.has_read_log(disk),
                    state => matches!(state, DiskState::Known(_)),
                }
            })
            .await;
            cx.with(|kernel, _| add_disk(kernel.get_mut(), disk, &name))?;
            cx.print_line(format_args!(
                "mirroring the pool to {name}; see storage status"
            ));
            Ok(())
        },
    ))
}

fn add_disk(storage: &mut Storage, disk: usize, name: &str) -> Result<(), Failure> {
    if storage.is_encrypted() && storage.layouts.unlocked_disks().all(|it| it != disk) {
        return Err(format_args!(
            "the pool is encrypted; first run storage format {name} --encrypt"
        )
        .into());
    }
    Ok(storage.pool.add_disk(disk, &mut storage.volumes)?)
}

fn degraded(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let storage = cx.get_mut::<Storage>();
    storage.pool.allow_degraded(&storage.volumes)?;
    report
        .text("")
        .line("starting the pool without its missing disks");
    Ok(CommandOutcome::Done)
}
