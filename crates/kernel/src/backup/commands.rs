//! The `backup` command.

use super::progress::{OUTAGE_MAX, Progress};
use super::restore::record::RestoreRecord;
use super::restore::selection::RestoreOptions;
use super::{
    BackupJob, BackupTarget, Backups, LocalWork, Lookup, NO_BACKUP, NO_TARGET, TIMEOUT, backend,
    describe, find_target,
};
use crate::cluster::Cluster;
use crate::cluster::kv;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_backup::{KeyFile, Result};
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_base::sorted::SortedSet;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_config::Configuration;

const KEY_FILE_BYTES_MAX: usize = 4096;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const NAME: Argument = required("NAME", ArgumentKind::Text);
const LOCATION: Argument = required("LOCATION", ArgumentKind::Text);

type Choices = &'static [OptionSpec<BackupOptions>];

pub(super) const ACCESS: Choices = choices! { it, word;
    "--key FILE" "read backup_key from this file",
        "a file" => it.key_files.insert(word.into());
    "--credentials FILE" "read access_key and secret_key for S3 from this file",
        "a file" => it.key_files.insert(word.into());
    "--region REGION" "the region of the S3 bucket",
        "a region" => it.target.region = word.into();
    "--limit-download SIZE" "receive at most this much per second, or none",
        "a size or none" => it.target.limit_download = word.into();
};
const SCHEDULE: Choices = choices! { it, word;
    "--every TIME" "back up at this interval, or never",
        "a time or never" => it.target.every = word.into();
    "--at TIME" "the time of day, such as 03:30, or any",
        "a time or any" => it.target.at = word.into();
    "--time-zone ZONE" "that of --at, such as Europe/Berlin; UTC by default",
        "a time zone" => it.target.time_zone = word.into();
    "--keep COUNT" "how many backups to keep",
        "a number" => it.target.keep = word.parse().ok()?;
    "--node NODE" "the node that writes the backups",
        "a number" => it.target.node = word.parse().ok()?;
    "--limit-upload SIZE" "send at most this much per second, or none",
        "a size or none" => it.target.limit_upload = word.into();
    "--verify-percent NUMBER" "how much of the newest backup to read back each week",
        "a number" => it.target.verify_percent = word.parse().ok()?;
    "--layers on|off" "whether backups have the layers of Linux images",
        "on or off" => it.target.layers = parse_switch(word)?;
};
pub(super) const SELECT: Choices = choices! { it, word;
    "--id NUMBER" "which backup of backup list; by default the newest",
        "a number from backup list" => it.restore.number = Some(word.parse().ok()?);
};
const RESTORE: Choices = choices! { it, word;
    "--local-volumes" "restore local volumes",
        "" => it.restore.is_local = true;
    "--project NAME" "restore only this project",
        "a project" => it.restore.project = Some(word.into());
    "--volume NAME" "restore only this volume",
        "a volume" => it.restore.volume = Some(word.into());
    "--as NAME" "another name for the volume, or for the project of the volumes",
        "a name" => it.restore.new_name = Some(word.into());
    "--force" "overwrite existing data",
        "" => it.restore.is_forced = true;
};

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "backup",
    "back up and restore the configuration and all data",
    "LOCATION is a directory of the exchange partition, http[s]://HOST/BUCKET/PREFIX, or the name of a target. The files of --key and --credentials have lines backup_key = ..., access_key = ... and secret_key = ...; one file may hold all three.",
    actions! {
        "status" [] "list the targets, and show this node's last operation", READ_ONLY, read_only(status);
        "target add" [NAME, LOCATION, options_of!(ACCESS, SCHEDULE)] "add or change a target", ADMINISTER_FROM_FILE, mutating(add_target);
        "target remove" [NAME] "forget a target and its key; its backups stay", ADMINISTER, mutating(remove_target);
        "create" [NAME] "write a backup to a target", ADMINISTER_TO_FILE, mutating(create);
        "prune" [NAME] "remove old backups, and what failed ones left behind", ADMINISTER_TO_FILE, mutating(prune);
        "list" [LOCATION, options_of!(ACCESS)] "list backups", ADMINISTER_FROM_FILE, mutating(list);
        "verify" [LOCATION, options_of!(ACCESS, SELECT)] "read and check a backup", ADMINISTER_FROM_FILE, mutating(verify);
        "restore" [LOCATION, options_of!(ACCESS, SELECT, RESTORE)] "restore a backup", ADMINISTER_FROM_FILE, mutating(restore);
        "cancel" [] "stop this node's operation, and give up restores that have stopped", ADMINISTER, mutating(cancel);
    },
).with_examples(&["backup target add daily backups --every 24h --at 03:30 --keep 7", "backup create daily", "backup list daily"])];

#[derive(Default)]
pub(super) struct BackupOptions {
    pub target: BackupTarget,
    pub keys: KeyFile,
    key_files: SortedSet<String>,
    pub restore: RestoreOptions,
}

fn parse_switch(word: &str) -> Option<bool> {
    match word {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

fn first_argument(call: &Call) -> String {
    call.text(0).unwrap_or_default().into()
}

impl BackupOptions {
    /// Parses the options. Their defaults come from the target that the first argument names, if it is one.
    pub(super) fn parse(call: &Call, cx: &KernelContext, choices: &[Choices]) -> Result<Self> {
        let config = cx.config.current();
        let name = first_argument(call);
        let mut options = Self {
            keys: config.get(&name).unwrap_or_default(),
            target: config.get(&name).unwrap_or(BackupTarget {
                location: name,
                node: config.node(),
                ..BackupTarget::default()
            }),
            ..Self::default()
        };
        parse_options(call.rest(), choices, &mut options)?;
        if let Some((field @ "limit-download", problem)) = options.target.problem() {
            return Err(format!("invalid {field}; {problem}").into());
        }
        Ok(options)
    }

    pub(super) async fn read_keys(&mut self, task: &mut TaskContext) -> Result {
        for path in &self.key_files {
            let file = files::read_file(task, path, KEY_FILE_BYTES_MAX).await?;
            self.keys.merge(&file)?;
        }
        Ok(())
    }
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result {
    let backups = cx.get::<Backups>();
    let mut table = report.table("targets", columns![name location every keep node due]);
    for (name, state) in &backups.targets {
        let target = &state.target;
        let due = super::interval_start(cx, name).and_then(|it| state.due_secs(it));
        let due = due.map_or(String::new(), |it| WallTime::from_secs(it).to_string());
        table.row(cells! {
            name.as_str(), target.location.as_str(), target.every.as_str(), target.keep, target.node, due.as_str()
        });
    }

    let own = cx.config.current().node();
    let mut lines = Vec::from_iter(backups.warnings.iter().cloned());
    for job in BackupJob::all(cx).iter().filter(|it| it.node != own) {
        lines.push(format!(
            "node {} runs the backup to {}",
            job.node, job.target
        ));
    }
    for record in RestoreRecord::all(cx) {
        if record.runner != own && record.error.is_none() {
            lines.push(format!("node {} runs a restore", record.runner));
        }
    }

    let now = cx.now();
    if let Some(operation) = backups.operation() {
        let progress = &operation.progress;
        let mut table = report.data_table(
            "operation",
            columns![title done_bytes total_bytes bytes_per_s left_s],
        );
        table.row(cells! {
            operation.title.as_str(), progress.done_bytes(), progress.total_bytes(), progress.bytes_per_s(now), progress.left_secs(now)
        });
        lines.push(format!(
            "{} is running: {}",
            operation.title,
            progress.line(now)
        ));
    } else {
        lines.extend(backups.last.lines().map(String::from));
    }
    for line in &lines {
        report.continue_text("").line(line.as_str());
    }
    Ok(())
}

fn add_target(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = first_argument(call);
    let change = ConfigChange::by_caller(call, cx);
    let mut options = BackupOptions::parse(call, cx, &[ACCESS, SCHEDULE])?;
    options.target.location = call.text(LOCATION).unwrap_or_default().into();
    let old_key = options.keys.backup_key.clone();
    let new_key = Hex(&cx.random_bytes::<32>()).to_string();
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let mut answer = format!("saved target {name}");
        if options.keys.backup_key.is_empty() {
            answer += &format!(
                "\nbackup_key = {new_key}\nkeep this line outside the cluster: a restore needs it, and it is not shown again"
            );
            options.keys.backup_key = new_key;
        }
        backend::open(&mut task, &options.target, options.keys.clone()).await?;
        let mut edit = |config: &mut Configuration, _: &KernelContext| {
            if config.get::<KeyFile>(&name).unwrap_or_default().backup_key != old_key {
                return Err("the target was changed meanwhile; try again".into());
            }
            config.put(&name, &options.target);
            config.put(&name, &options.keys);
            Ok(answer.clone())
        };
        Ok(change.commit(&mut task, &mut edit).await?)
    }))
}

fn remove_target(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = first_argument(call);
    configure(call, cx, move |config, _| {
        if config.remove::<BackupTarget>(&name) | config.remove::<KeyFile>(&name) {
            Ok(format!("removed target {name}"))
        } else {
            Err(NO_TARGET.into())
        }
    })
}

/// Shows the progress of the running operation, and then its answer.
async fn print_answer(mut task: TaskContext, answer: Receiver<Result<String>>) -> Result {
    loop {
        task.wait_at_most(PROGRESS_INTERVAL, &|_| answer.is_ready())
            .await;
        let line =
            task.with(|cx, _| Some(cx.get::<Backups>().operation()?.progress.line(cx.now())));
        match line {
            Some(line) if !answer.is_ready() => task.set_progress(line),
            _ => break,
        }
    }

    match answer.await? {
        Ok(text) => {
            for line in text.lines() {
                task.print_line(format_args!("{line}"));
            }
            Ok(())
        }
        Err(failure) => match failure.text.split_once('\n') {
            Some((error, details)) => {
                let details = Vec::from_iter(details.lines().map(String::from));
                Err(task.fail_with_details(error.into(), &details))
            }
            None => Err(failure),
        },
    }
}

/// Runs `work` in the background, and prints its answer.
async fn run(
    mut task: TaskContext,
    title: &str,
    work: impl AsyncFnOnce(TaskContext, Rc<Progress>) -> Result<String> + 'static,
) -> Result {
    let start = |it: &mut Backups, cx: &mut KernelContext| it.start(cx, title.into(), work);
    let answer = task.with(|cx, _| cx.with(start))?;
    print_answer(task, answer).await
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let user = Some(call.subject.to_string());
    let answer =
        cx.with(|it: &mut Backups, cx| it.start_backup(cx, first_argument(call), user, None))?;
    Ok(CommandOutcome::wait(TIMEOUT, |it| print_answer(it, answer)))
}

fn prune(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = first_argument(call);
    find_target(cx, &name)?;
    let work =
        async move |mut task, progress| super::create::prune(&mut task, &name, &progress).await;
    Ok(CommandOutcome::wait(TIMEOUT, |it| run(it, "pruning", work)))
}

fn list(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    struct Row {
        number: u64,
        unix_secs: u64,
        node: u8,
        state: &'static str,
        size_bytes: u64,
        added_bytes: u64,
    }

    let mut options = BackupOptions::parse(call, cx, &[ACCESS])?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let repository = backend::open(&mut task, &options.target, options.keys).await?;

        let mut rows = Vec::new();
        let mut result = Ok(());
        let mut manifests = repository.manifests(&repository.backups().await?);
        while let Some((number, manifest)) = manifests.next().await {
            match manifest {
                Ok(None) => {}
                Err(failure) => result = result.and(Err(failure)),
                Ok(Some(manifest)) => rows.push(Row {
                    number,
                    unix_secs: manifest.unix_secs,
                    node: manifest.node,
                    state: manifest.state(number),
                    size_bytes: manifest.size_bytes(),
                    added_bytes: manifest.added_bytes,
                }),
            }
        }

        task.with_report(|report| {
            let mut table = report.table("backups", columns![id time node state size_bytes added_bytes]);
            for row in &rows {
                let time = WallTime::from_secs(row.unix_secs).text();
                table.row(cells! { row.number, time.as_str(), row.node, row.state, row.size_bytes, row.added_bytes });
            }
        });
        result
    }))
}

fn verify(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut options = BackupOptions::parse(call, cx, &[ACCESS, SELECT])?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let work = async move |task, progress| verify_backup(task, options, progress).await;
        run(task, "the verification", work).await
    }))
}

async fn verify_backup(
    mut task: TaskContext,
    options: BackupOptions,
    progress: Rc<Progress>,
) -> Result<String> {
    let BackupOptions { target, keys, .. } = options;
    let repository =
        backend::open_for_download(&mut task, &target, keys, OUTAGE_MAX, &progress).await?;
    let selected = repository.select(options.restore.number, None).await?;
    let (number, manifest) = selected.ok_or(NO_BACKUP)?;

    task.with(|cx, _| progress.begin(cx.now(), 0, manifest.size_bytes()));
    let verification = repository.verify(&manifest.sections).await?;
    match verification.first_error {
        None => Ok(describe("verified", number, &manifest)),
        Some(Failure { text, .. }) => Err(format!(
            "{text}; the next backup sends that data again if the cluster still has it\ndamaged files: {}",
            verification.damaged_count
        )
        .into()),
    }
}

fn restore(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut options = BackupOptions::parse(call, cx, &[ACCESS, SELECT, RESTORE])?;
    options.restore.check()?;
    let origin = cx.config.current().node();
    let user = call.subject.to_string();
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let BackupOptions {
            target,
            keys,
            restore,
            ..
        } = options;
        let author = user.clone();
        let begin: LocalWork = Box::new(move |mut task| {
            Box::pin(async move {
                super::restore::begin(&mut task, target, keys, restore, author).await
            })
        });
        let start =
            |it: &mut Backups, cx: &mut KernelContext| it.start_restore(cx, origin, user, begin);
        let answer = task.with(|cx, _| cx.with(start))?;
        print_answer(task, answer).await
    }))
}

fn cancel(_: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    // A restore that runs on another node is left to that node.
    let own = cx.config.current().node();
    let joined = cx.get::<Cluster>().joined_nodes();
    let mut restores = RestoreRecord::all(cx);
    restores.retain(|it| it.error.is_some() || !joined.contains(&it.runner));

    let running = cx.get_mut::<Backups>().running.take();
    let running = running.filter(|it| !it.task.is_ready());
    let title = match running {
        Some(operation) => {
            restores.clear();
            operation.title
        }
        None if !restores.is_empty() => "the restore".into(),
        None => return Err("no backup operation is running on this node".into()),
    };
    cx.with(|backups: &mut Backups, cx| backups.end_span(cx, Some("cancelled")));

    // This is an operation too, so that nothing resumes from the records before they are gone.
    let work = async move |mut task: TaskContext, _| {
        kv::update(&mut task, kv::TableUpdate::default()).await?;
        for job in task.with(|cx, _| BackupJob::all(cx)) {
            if job.node == own {
                kv::update(&mut task, job.removal()).await?;
            }
        }
        for record in task.with(|cx, _| RestoreRecord::all(cx)) {
            let is_own = record.runner == own && record.error.is_none();
            if is_own || restores.iter().any(|it| it.origin == record.origin) {
                RestoreRecord::delete(&mut task, record.origin).await?;
            }
        }
        Ok(format!("cancelled {title}"))
    };
    let answer = cx.with(|it: &mut Backups, cx| it.start(cx, "the cancellation".into(), work))?;
    Ok(CommandOutcome::wait(TIMEOUT, |it| print_answer(it, answer)))
}
