//! The `backup` command.

use super::operations;
use super::selection::RestoreOptions;
use super::{
    BackupTarget, Backups, Lookup, NO_TARGET, TIMEOUT, backend, find_target, record_result,
};
use crate::cluster::timeline::EventKind;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_backup::{KeyFile, Result};
use rayos_base::digest::Hex;
use rayos_base::oneshot::Receiver;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::{ByteCount, Report};
use rayos_base::sorted::SortedSet;
use rayos_base::wall_time::WallTime;
use rayos_config::Configuration;

const KEY_FILE_BYTES_MAX: usize = 4096;
const NAME: Argument = required("NAME", ArgumentKind::Text);
const LOCATION: Argument = required("LOCATION", ArgumentKind::Text);

type Choices = &'static [OptionSpec<BackupOptions>];

const ACCESS: Choices = choices! { it, word;
    "--key FILE" "read backup_key from this file",
        "a file" => it.key_files.insert(word.into());
    "--credentials FILE" "read access_key and secret_key for S3 from this file",
        "a file" => it.key_files.insert(word.into());
    "--region REGION" "the region of the S3 bucket",
        "a region" => it.target.region = word.into();
};
const SCHEDULE: Choices = choices! { it, word;
    "--every TIME" "back up at this interval, or never",
        "a time or never" => it.target.every = word.into();
    "--keep COUNT" "how many backups to keep",
        "a number" => it.target.keep = word.parse().ok()?;
    "--node NODE" "the node that writes the backups",
        "a number" => it.target.node = word.parse().ok()?;
};
const SELECT: Choices = choices! { it, word;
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
        "cancel" [] "stop the operation that is running on this node", ADMINISTER, mutating(cancel);
    },
).with_examples(&["backup target add daily backups --every 24h --keep 7", "backup create daily", "backup list daily"])];

#[derive(Default)]
struct BackupOptions {
    target: BackupTarget,
    keys: KeyFile,
    key_files: SortedSet<String>,
    restore: RestoreOptions,
}

fn first_argument(call: &Call) -> String {
    call.text(0).unwrap_or_default().into()
}

impl BackupOptions {
    /// Parses the options. Their defaults come from the target that the first argument names, if it is one.
    fn parse(call: &Call, cx: &KernelContext, choices: &[Choices]) -> Result<Self> {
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
        Ok(options)
    }

    async fn read_keys(&mut self, task: &mut TaskContext) -> Result {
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
    for (name, super::TargetState { target, .. }) in &backups.targets {
        let due = super::interval_start(cx, name).zip(target.interval_secs());
        let due = due.map_or(String::new(), |it| {
            WallTime::from_secs(it.0 + it.1).to_string()
        });
        table.row(cells! {
            name.as_str(), target.location.as_str(), target.every.as_str(), target.keep, target.node, due.as_str()
        });
    }
    let running = backups.running.as_ref().filter(|it| !it.1.is_ready());
    let progress = ByteCount(backups.transferred_bytes);
    let running = running.map(|it| format!("{} is running: {progress} transferred", it.0));
    for line in running.as_ref().unwrap_or(&backups.last).lines() {
        report.continue_text("").line(line);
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

async fn print_answer(mut task: TaskContext, answer: Receiver<Result<String>>) -> Result {
    for line in answer.await??.lines() {
        task.print_line(format_args!("{line}"));
    }
    Ok(())
}

/// Reads the key files in the caller's session, runs `work` in the background, and prints its answer.
fn run(
    title: &'static str,
    mut options: BackupOptions,
    work: impl AsyncFnOnce(TaskContext, BackupOptions) -> Result<String> + 'static,
) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let work = async move |task| work(task, options).await;
        let start = |it: &mut Backups, cx: &mut KernelContext| it.start(cx, title.into(), work);
        let answer = task.with(|cx, _| cx.with(start))?;
        print_answer(task, answer).await
    }))
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let user = Some(call.subject.to_string());
    let answer = cx.with(|it: &mut Backups, cx| it.start_backup(cx, first_argument(call), user))?;
    Ok(CommandOutcome::wait(TIMEOUT, |it| print_answer(it, answer)))
}

fn prune(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = first_argument(call);
    let (target, keys) = find_target(cx, &name)?;
    run(
        "pruning",
        BackupOptions::default(),
        async move |mut task, _| {
            operations::change_and_prune(&mut task, &name, &target, keys, async |_, it| {
                if it.has_other_writer() {
                    return Err("another node has locked the backups; try again later".into());
                }
                Ok("removed unused data".into())
            })
            .await
        },
    )
}

fn list(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut options = BackupOptions::parse(call, cx, &[ACCESS])?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        options.read_keys(&mut task).await?;
        let mut repository = backend::open(&mut task, &options.target, options.keys).await?;
        let mut rows = alloc::vec::Vec::new();
        for number in repository.backups().await? {
            let Some(manifest) = repository.listed_manifest(number).await.transpose() else {
                continue;
            };
            rows.push((
                number,
                manifest.map(|it| (it.unix_secs, it.node, it.size_bytes, it.added_bytes)),
            ));
        }
        task.with_report(|report| {
            let mut table = report.table("backups", columns![id time node size_bytes added_bytes]);
            for (number, row) in &rows {
                if let Ok((secs, node, size, added)) = *row {
                    table.row(cells! { *number, WallTime::from_secs(secs).text().as_str(), node, size, added });
                }
            }
        });
        rows.into_iter().try_for_each(|it| it.1.map(drop))
    }))
}

fn verify(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let options = BackupOptions::parse(call, cx, &[ACCESS, SELECT])?;
    run("the verification", options, async |mut task, options| {
        let repository = backend::open(&mut task, &options.target, options.keys.clone()).await?;
        operations::verify(repository, options.restore.number).await
    })
}

fn restore(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let options = BackupOptions::parse(call, cx, &[ACCESS, SELECT, RESTORE])?;
    options.restore.check()?;
    let change = ConfigChange::by_caller(call, cx);
    let user = Some(call.subject.to_string());
    run("the restore", options, async move |mut task, options| {
        let result = match backend::open(&mut task, &options.target, options.keys.clone()).await {
            Ok(repository) => {
                operations::restore(&mut task, repository, options.restore, change).await
            }
            Err(failure) => Err(failure),
        };
        let kinds = [EventKind::RestoreDone, EventKind::RestoreFailed];
        record_result(&mut task, kinds, "backup", user, &result);
        result
    })
}

fn cancel(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let running = cx.get_mut::<Backups>().running.take();
    let (title, _) = running
        .filter(|it| !it.1.is_ready())
        .ok_or("no backup operation is running on this node")?;
    cx.with(|backups: &mut Backups, cx| backups.end_span(cx, Some("cancelled")));
    report.text("").line(format_args!("cancelled {title}"));
    Ok(CommandOutcome::Done)
}
