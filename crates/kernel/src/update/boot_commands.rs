//! `boot`: shows and changes the boot settings of an installed node.

use super::commands::IN_PROGRESS;
use super::settings::{NOT_INSTALLED, ON_TRIAL, StoredSettings};
use super::slot::{Slots, find_area};
use super::{Lookup, Updates};
use crate::cmdline::Config;
use crate::encryption::sealing;
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::limits::COMMAND_LINE_MAX;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_base::token::redacted;
use rayos_boot::{TrialState, setting_words};

const TIMEOUT: Duration = Duration::from_secs(120);
const SIGNED: &str =
    "the boot settings are signed for Secure Boot; changing them needs a new signed image";

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "boot",
    "show and change the boot settings of an installed node",
    "A SETTING is KEY=VALUE, as in rayos.cfg. The next boot tries the changes once; if the node does not get ready, the old settings return.",
    actions! {
        "status" [] "show the settings on the disk, without secrets", ADMINISTER_READ, read_only_async(status);
        "set" [required("SETTING", ArgumentKind::Text), any_number_of("SETTING", ArgumentKind::Text)]
            "replace all values of these keys", ADMINISTER, mutating(set);
        "unset" [required("KEY", ArgumentKind::Text)] "return a key to its default", ADMINISTER, mutating(unset);
        "discard" [] "drop the changes that are pending or were rolled back", ADMINISTER, mutating(discard);
    },
).with_examples(&["boot status", "boot set keymap=de", "boot unset keymap"])];

fn is_disk_open(cx: &KernelContext) -> bool {
    cx.get::<Storage>().system_disk.layout().is_some()
}

fn status(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async |mut cx| {
        let Some(area) = find_area(&mut cx).await else {
            cx.print_line(format_args!("{NOT_INSTALLED}"));
            return Ok(());
        };
        let stored = StoredSettings::read(&mut cx, area).await?;
        cx.with_report(|report| {
            let mut table = report.table("settings", columns![state setting]);
            let mut list = |state: &str, text: &[u8]| {
                for word in setting_words(text) {
                    table.row(cells![state, &*redacted::<COMMAND_LINE_MAX>(word)]);
                }
                if setting_words(text).next().is_none() {
                    table.row(cells![state, "(defaults)"]);
                }
            };
            list("confirmed", &stored.good);
            match stored.state.trial {
                TrialState::None | TrialState::Staged => {}
                TrialState::Pending => list("boots next", &stored.new),
                TrialState::Started => list("on trial", &stored.new),
                TrialState::Failed => list("rolled back", &stored.new),
            }
        });
        Ok(())
    }))
}

fn set(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut config = Config::default();
    let mut given = Vec::new();
    for &word in call.arguments {
        // The loader's text has no quoting, so these would hide or add a setting.
        if word.contains(|it: char| it == '#' || it.is_whitespace() || it.is_control()) {
            return Err("a setting cannot contain spaces or #".into());
        }
        config.apply_setting(word);
        if let Some(problem) = config.problems.first() {
            return Err(format!("{}: {}", problem.word, problem.reason).into());
        }
        check_changeable(key_of(word))?;
        given.push(String::from(word));
    }
    change(kernel, async move |cx, mut stored| {
        let mut words = stored.next_words();
        words.retain(|old| given.iter().all(|new| key_of(new) != key_of(old)));
        words.extend(given);
        stored.stage(cx, &words).await
    })
}

fn unset(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let key = String::from(call.text(0).unwrap_or_default());
    check_changeable(&key)?;
    change(kernel, async move |cx, mut stored| {
        let mut words = stored.next_words();
        if !words.iter().any(|it| key_of(it) == key) {
            return Err("that key is not set; see boot status".into());
        }
        words.retain(|it| key_of(it) != key);
        stored.stage(cx, &words).await
    })
}

fn discard(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    change(kernel, async |cx, mut stored| {
        stored.record(cx, TrialState::None).await?;
        sealing::remove_stale_slot(cx).await?;
        cx.print_line(format_args!("the next boot uses the confirmed settings"));
        Ok(())
    })
}

fn key_of(word: &str) -> &str {
    word.split_once('=').map_or(word, |(key, _)| key)
}

/// Under another number, a node would use its log and its votes as another member. No rollback undoes that.
fn check_changeable(key: &str) -> Result<(), Failure> {
    if matches!(key, "node" | "cluster-key" | "founders") {
        return Err(format!("{key} cannot be changed here; see cluster admit").into());
    }
    Ok(())
}

/// Runs `apply` if the settings may be changed now.
fn change(
    kernel: &mut KernelContext,
    apply: impl AsyncFnOnce(&mut TaskContext, StoredSettings) -> Result<(), Failure> + 'static,
) -> CommandResult {
    if kernel.boot_view().is_config_signed {
        return Err(SIGNED.into());
    }
    if kernel.get::<Updates>().rolling.active().is_some() {
        return Err(IN_PROGRESS.into());
    }
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let area = find_area(&mut cx).await.ok_or(NOT_INSTALLED)?;
        if !cx.with(|kernel, _| is_disk_open(kernel)) {
            return Err("the disk is locked, incompatible or waiting; see storage status".into());
        }
        let slots = Slots::open(&mut cx).await?;
        if matches!(slots.state.trial, TrialState::Pending | TrialState::Started) {
            return Err("an update is pending or on trial; see update status".into());
        }
        let stored = StoredSettings::read(&mut cx, area).await?;
        if stored.state.trial == TrialState::Started {
            return Err(ON_TRIAL.into());
        }
        apply(&mut cx, stored).await
    }))
}
