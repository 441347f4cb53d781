//! `storage check` and `storage repair`.

use super::{FsckFrame, FsckJob, FsckReport, FsckRequest};
use crate::cluster::streams::{self, NodeStream, StreamService, unexpected_frame};
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::commands::volumes::{VOLUME, name_argument};
use crate::subsystem::*;
use crate::workloads::containers::storage_names;
use crate::workloads::containers::volumes::catalog::key_of_storage;
use crate::workloads::vm::sandbox::damage_message;
use crate::workloads::volumes::{Lookup, writer_or_self};
use alloc::format;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_init_protocol::fsck::{FsckMode, FsckProgress, FsckVerdict, PASSES};
use rayos_planner::state::NodeNumber;
use rayos_volumes::commands::TIMEOUT;
use rayos_volumes::{VolumeError, VolumeOwner};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "check" [VOLUME] "check the file system of a Linux container's volume, even while it is in use",
            DISK_READ, mutating(|call, cx, _| start(call, cx, FsckMode::Check));
        "repair" [VOLUME] "take a snapshot of such a volume, and repair it with e2fsck",
            DISK_WRITE, mutating(|call, cx, _| start(call, cx, FsckMode::Repair));
    },
)];

/// The node that does the work.
struct VolumeHome {
    node: NodeNumber,
    is_distributed: bool,
}

fn start(call: &Call, cx: &KernelContext, mode: FsckMode) -> CommandResult {
    // Both `data` and `ext4.data` name the volume.
    let name = name_argument(call, VOLUME)?;
    let key = key_of_storage(&name).unwrap_or(name.as_str());
    let [wasm, volume] = storage_names(key);
    if name.as_str() == wasm {
        return Err("only the volumes of Linux containers have an ext4 file system".into());
    }
    let user = cx.charged_user(call.subject);
    let has_quota = cx.has_quota(call.subject);

    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let home = find_home(&mut cx, &volume).await?;
        let job = FsckJob {
            volume,
            is_distributed: home.is_distributed,
            mode,
            user: user.map(|it| it.name().into()),
            has_quota,
        };
        let report = follow(&mut cx, home.node, &job).await?;
        show(&mut cx, home.node, &job, report)
    }))
}

async fn find_home(cx: &mut TaskContext, volume: &str) -> Result<VolumeHome, Failure> {
    cx.wait_until(is_storage_ready).await;
    if let Some(home) = cx.with(|cx, _| known_home(cx, volume)) {
        return Ok(home);
    }

    let request = FsckRequest::Find(volume.into());
    let found = streams::ask_all::<FsckFrame>(cx, StreamService::Fscks, &request).await;
    let mut homes = Vec::new();
    for (node, answer) in found.answers {
        if matches!(answer, FsckFrame::IsHome(true)) {
            homes.push(node);
        }
    }

    match (homes.as_slice(), found.unanswered.first()) {
        (&[node], _) => Ok(VolumeHome {
            node,
            is_distributed: false,
        }),
        ([first, second, ..], _) => Err(format!(
            "nodes {first} and {second} each have a volume {volume}; run this on one of them"
        )
        .into()),
        ([], Some(node)) => Err(format!("no such volume, unless it is on node {node}").into()),
        ([], None) => Err(VolumeError::NoVolume.into()),
    }
}

/// Returns `None` unless the volume is distributed, or in this node's pool.
fn known_home(cx: &KernelContext, volume: &str) -> Option<VolumeHome> {
    let volumes = &cx.get::<Storage>().volumes;
    let id = volumes.volume_named(VolumeOwner::Users, volume).ok()?;
    Some(VolumeHome {
        node: writer_or_self(cx, volume),
        is_distributed: id.is_distributed(),
    })
}

/// Has the node `home` run the job, and shows its progress.
async fn follow(
    cx: &mut TaskContext,
    home: NodeNumber,
    job: &FsckJob,
) -> Result<FsckReport, Failure> {
    let request = FsckRequest::Run(job.clone());
    let stream: NodeStream<FsckFrame> =
        cx.with(|cx, _| streams::open(cx, home, StreamService::Fscks, &request));
    cx.set_progress(format!("starting e2fsck on node {home}"));

    loop {
        match stream.receive(cx).await? {
            FsckFrame::Progress(FsckProgress { pass: 0, .. }) => {
                cx.set_progress("e2fsck: reading the journal".into());
            }
            FsckFrame::Progress(FsckProgress { pass, percent }) => {
                cx.set_progress(format!("e2fsck: pass {pass} of {PASSES}, {percent} %"));
            }
            FsckFrame::Done(report) => return Ok(report),
            FsckFrame::Refused(why) => return Err(why.into()),
            FsckFrame::IsHome(_) => return Err(unexpected_frame()),
        }
    }
}

fn show(
    cx: &mut TaskContext,
    home: NodeNumber,
    job: &FsckJob,
    outcome: FsckReport,
) -> Result<(), Failure> {
    let volume = job.volume.as_str();
    let mut lines = outcome.output;
    if let Some(snapshot) = &outcome.snapshot {
        let full_name = if job.is_distributed {
            format!("{volume}@{snapshot}")
        } else {
            snapshot.clone()
        };
        lines.push(format!(
            "to undo the repair, run on node {home}: storage restore {volume} {snapshot}"
        ));
        lines.push(format!(
            "to keep it, and free the snapshot's space: storage delete {full_name}"
        ));
    }

    let result = match (outcome.verdict, job.mode) {
        (Ok(FsckVerdict::Clean), _) => Ok("clean"),
        (Ok(FsckVerdict::Repaired), _) => Ok("repaired"),
        (Ok(FsckVerdict::Damaged), FsckMode::Check) => Err(damage_message(volume)),
        (Ok(FsckVerdict::Damaged), FsckMode::Repair) => Err(format!(
            "{volume} is not repaired; try again, or restore an older snapshot or a backup"
        )),
        (Err(why), FsckMode::Check) => Err(why),
        (Err(why), FsckMode::Repair) => Err(format!("{volume} is not repaired: {why}")),
    };
    let result = result.map_err(|error| cx.fail_with_details(error, &lines))?;

    cx.with_report(|report: &mut Report| {
        let mut fields = report.fields("e2fsck");
        fields.text("volume", volume).value("node", home);
        fields.text("result", result);
        if let Some(snapshot) = &outcome.snapshot {
            fields.text("snapshot", snapshot);
        }
    });
    for line in &lines {
        cx.print_line(format_args!("{line}"));
    }
    Ok(())
}
