//! `config`: the whole configuration as one file, and its history.

use super::confirmation;
use super::{Lookup, SettingsStore};
use crate::security::users::{describe_revived, exclude_revoked, keep_closed_sockets};
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::{ByteCount, Report};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_config::{CONFIG_BYTES_MAX, ConfigFile, Configuration, Revision, Scope, Visibility};

/// A file is larger than the stored resources because of its comments and indentation.
const FILE_BYTES_MAX: usize = 2 * CONFIG_BYTES_MAX;
const CONFIRM_RANGE: core::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(24 * 3600);
/// The number of resources that a row of the history names.
const NAMES_PER_ROW: usize = 3;

const NO_REVISION: &str = "no such revision; see config history";

const FILE: Argument = required("FILE", ArgumentKind::File);
const OPTION: Argument = options_of!(OPTIONS);

#[derive(Default)]
struct ApplyOptions {
    confirm: Option<Duration>,
    is_local: bool,
}

const OPTIONS: &[OptionSpec<ApplyOptions>] = choices! { options, word;
    "--confirm TIME" "undo the change unless config confirm follows within TIME",
        "a time from 1s to 24h" => options.confirm = Some(rayos_base::quantity::parse_duration(word).filter(|it| CONFIRM_RANGE.contains(it))?);
    "--local" "change only this node, which needs no quorum",
        "" => options.is_local = true;
};

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "config",
    "export, apply and roll back the whole configuration",
    "Every command that changes a setting makes a revision. The file is TOML; apply removes what it does not mention, except secrets.",
    actions! {
        "status" [] "show the revision, and resources that are not in force on this node", READ_ONLY, read_only(status);
        "kinds" [] "list the kinds of resources", READ_ONLY, read_only(kinds);
        "export" [] "show the configuration as a file", ADMINISTER_READ, read_only(export);
        "save" [FILE] "write the configuration to a file", ADMINISTER_TO_FILE, mutating(save);
        "diff" [FILE] "check a file, and show what applying it would change", ADMINISTER_FROM_FILE, mutating(diff);
        "apply" [FILE, OPTION] "replace the configuration by a file, completely or not at all", ADMINISTER_FROM_FILE, mutating(apply);
        "confirm" [] "keep a change that was made with --confirm", ADMINISTER, mutating(confirm);
        "history" [] "list who has changed what", AUDIT, read_only(history);
        "show" [required("REVISION", ArgumentKind::Number { min: 1, max: u32::MAX as u64 })] "show what a revision has changed", ADMINISTER_READ, read_only(show);
        "rollback" [optional("REVISION", ArgumentKind::Text), OPTION] "undo the last change, or all after REVISION", ADMINISTER, mutating(rollback);
    },
).with_examples(&["config save cluster.toml", "config diff cluster.toml", "config apply cluster.toml", "config history"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let config = &cx.config;
    let mut fields = report.fields("configuration");
    fields
        .count("revision", config.replica.revision())
        .count(
            "unpublished_revisions",
            config.replica.pending().len() as u64,
        )
        .count("size_bytes", config.current().size_bytes() as u64)
        .text("disk", config.disk.name());
    if let Some(deadline) = cx.get::<SettingsStore>().confirmation.deadline() {
        fields.value("rollback_in_ns", deadline.since(cx.now()));
    }
    let sizes = config.current().bytes_by_owner();
    if !sizes.is_empty() {
        let mut table = report.table("shares", columns![user size_bytes]);
        for (user, bytes) in &sizes {
            table.row(cells! { user.as_str(), *bytes });
        }
    }
    if config.errors().next().is_some() {
        let mut table = report.table("not in force", columns![resource reason]);
        for error in config.errors() {
            table.row(cells! { error.key.to_string().as_str(), error.failure.text.as_str() });
        }
    }
    Ok(())
}

fn kinds(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("kinds", columns![table scope secret resources]);
    for kind in cx
        .config
        .schemas()
        .iter()
        .map(|it| it.kind)
        .filter(|it| it.visibility != Visibility::Internal)
    {
        let header = format!("{}{}", kind.name, if kind.is_named { ".NAME" } else { "" });
        let scope = match kind.scope {
            Scope::Cluster => "cluster",
            Scope::Overridable | Scope::Separate => "cluster or node",
            Scope::Node => "node",
        };
        let count = cx
            .config
            .current()
            .iter()
            .filter(|it| it.0.kind == kind.name)
            .count();
        table.row(cells! { header.as_str(), scope, kind.visibility == Visibility::Secret, count });
    }
    Ok(())
}

fn export(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    print(
        report,
        &rayos_config::export(cx.config.current(), cx.config.schemas()),
    );
    if report.is_truncated() {
        // Show nothing, because applying a part of the file would remove the rest.
        report.begin("config export");
        return Err("the configuration is too long to show; use config save FILE".into());
    }
    Ok(())
}

fn save(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let text = rayos_config::export(cx.config.current(), cx.config.schemas());
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            files::write_file(&mut task, &path, text.as_bytes()).await?;
            task.print_line(format_args!(
                "wrote {} to {path}",
                ByteCount(text.len() as u64)
            ));
            Ok(())
        },
    ))
}

fn diff(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let text = read(&mut task, &path).await?;
            task.with(|cx, report| {
                let file = ConfigFile::parse(&text, cx.config.schemas(), cx.spare_heap_bytes())?;
                let mut draft = cx.config.current().clone();
                file.apply_to(&mut draft);
                let revoked = exclude_revoked(cx.config.current(), &mut draft);
                cx.config
                    .check(&draft)
                    .map_err(|error| file.locate(&error))?;
                print(
                    report,
                    &(differences(cx, cx.config.current(), &draft)
                        + &revoked
                        + &missing_secrets(&file, &draft)),
                );
                Ok(())
            })
        },
    ))
}

fn apply(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    let replacement = Replacement::parse(call, call.rest(), cx)?;
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let text = read(&mut task, &path).await?;
            let (schemas, heap_bytes) =
                task.with(|cx, _| (cx.config.replica.schemas().clone(), cx.spare_heap_bytes()));
            let file = ConfigFile::parse(&text, &schemas, heap_bytes)?;
            let mut edit = |draft: &mut Configuration, cx: &KernelContext| {
                confirmation::check_confirmed(draft)?;
                file.apply_to(draft);
                Ok(replacement.finish(cx, draft)? + &missing_secrets(&file, draft))
            };
            replacement
                .change
                .commit(&mut task, &mut edit)
                .await
                .map_err(|error| match error {
                    ChangeError::Resource(error) => file.locate(&error),
                    ChangeError::Other(failure) => failure,
                })
        },
    ))
}

fn confirm(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    configure(call, cx, |config, _| {
        if config.remove::<Unconfirmed>("") {
            Ok("confirmed".into())
        } else {
            Err("no change is waiting for confirmation; see config history".into())
        }
    })
}

fn history(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "revisions",
        columns![revision time user node command changed],
    );
    for (number, Revision { info, undo }) in cx.config.replica.history() {
        let keys = Vec::from_iter(
            undo.iter()
                .map(|it| &it.0)
                .filter(|key| key.visibility(cx.config.schemas()) != Visibility::Internal),
        );
        let mut changed =
            Vec::from_iter(keys.iter().take(NAMES_PER_ROW).map(|key| key.to_string())).join(", ");
        if keys.len() > NAMES_PER_ROW {
            changed += &format!(" and {} more", keys.len() - NAMES_PER_ROW);
        }
        let time = info.unix_secs.map(|it| WallTime::from_secs(it).text());
        table.row(cells! { number, time.as_deref(), info.author.as_str(), u64::from(info.node), info.command.as_str(), changed.as_str() });
    }
    Ok(())
}

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let number = call.number(0).unwrap_or(1);
    if !cx.config.replica.history().iter().any(|it| it.0 == number) {
        return Err(NO_REVISION.into());
    }
    print(
        report,
        &differences(cx, &at_revision(cx, number - 1)?, &at_revision(cx, number)?),
    );
    if cx.config.replica.missing_after(number) > 0 {
        print(
            report,
            "warning: this may include changes of later revisions that have left the history",
        );
    }
    Ok(())
}

fn rollback(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let number = call.number(0);
    let replacement =
        Replacement::parse(call, &call.arguments[usize::from(number.is_some())..], cx)?;

    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let mut edit = |draft: &mut Configuration, cx: &KernelContext| {
                let mut missing = 0;
                if number.is_some() || !confirmation::undo(draft) {
                    let is_public = |revision: &Revision| {
                        revision
                            .undo
                            .iter()
                            .any(|it| it.0.visibility(cx.config.schemas()) == Visibility::Public)
                    };
                    let previous = || {
                        Some(
                            cx.config
                                .replica
                                .history()
                                .iter()
                                .rfind(|it| is_public(&it.1))?
                                .0
                                - 1,
                        )
                    };

                    let target = number
                        .or_else(previous)
                        .ok_or("the history has no change to undo")?;
                    *draft = at_revision(cx, target)?;
                    keep_closed_sockets(cx.config.current(), draft);
                    missing = cx.config.replica.missing_after(target);
                    if number.is_none() && missing > 0 {
                        return Err("later revisions have left the history; name a revision".into());
                    }
                    draft.remove::<Unconfirmed>("");
                }

                let mut answer = replacement.finish(cx, draft)?;
                if missing > 0 {
                    answer += &format!(
                        "warning: {missing} later revisions have left the history; their changes stay\n"
                    );
                }
                Ok(answer + &describe_revived(cx.config.current(), draft))
            };
            Ok(replacement.change.commit(&mut task, &mut edit).await?)
        },
    ))
}

/// What `apply` and `rollback` have in common.
struct Replacement {
    change: ConfigChange,
    /// The ID and the timeout of a change that needs confirmation.
    confirm: Option<(u64, Duration)>,
}

impl Replacement {
    fn parse(call: &Call, words: &[&str], cx: &mut KernelContext) -> Result<Self, Failure> {
        let mut options = ApplyOptions::default();
        parse_options(words, &[OPTIONS], &mut options)?;
        let mut change = ConfigChange::by_caller(call, cx);
        change.is_local = options.is_local;
        Ok(Self {
            change,
            confirm: options
                .confirm
                .map(|timeout| (u64::from_le_bytes(cx.random_bytes()), timeout)),
        })
    }

    /// Keeps revoked credentials out, arms the rollback if the user has asked for it, and returns the answer.
    fn finish(&self, cx: &KernelContext, draft: &mut Configuration) -> Result<String, Failure> {
        let revoked = exclude_revoked(cx.config.current(), draft);
        let mut answer = String::new();
        for change in cx
            .config
            .current()
            .changes_to(draft)
            .iter()
            .filter(|it| it.key.visibility(cx.config.schemas()) == Visibility::Public)
        {
            let verb = match (&change.old, &change.new) {
                (None, _) => "created",
                (_, None) => "removed",
                _ => "changed",
            };
            answer += &format!("{verb} {}\n", change.key);
        }
        if answer.is_empty() {
            return Ok(format!("no changes\n{revoked}"));
        }
        answer += &revoked;
        if let Some((id, timeout)) = self.confirm {
            confirmation::require(cx, draft, id, timeout)?;
            answer +=
                &format!("temporary: run config confirm from a new connection within {timeout}\n");
        }
        Ok(answer)
    }
}

fn at_revision(cx: &KernelContext, number: u64) -> Result<Configuration, Failure> {
    Ok(cx.config.replica.at_revision(number).ok_or(NO_REVISION)?)
}

fn differences(cx: &KernelContext, old: &Configuration, new: &Configuration) -> String {
    let text = rayos_config::diff(&old.changes_to(new), cx.config.schemas());
    if text.is_empty() {
        "no changes\n".into()
    } else {
        text
    }
}

fn missing_secrets(file: &ConfigFile<'_>, config: &Configuration) -> String {
    String::from_iter(
        file.missing_secrets(config)
            .map(|key| format!("warning: {key} does not exist; the file has only its name\n")),
    )
}

async fn read(task: &mut TaskContext, path: &str) -> Result<String, Failure> {
    let bytes = files::read_file(task, path, FILE_BYTES_MAX).await?;
    String::from_utf8(bytes).map_err(|_| "the file is not UTF-8 text".into())
}

fn print(report: &mut Report, text: &str) {
    let mut block = report.text("");
    for line in text.lines() {
        block.line(line);
    }
}
