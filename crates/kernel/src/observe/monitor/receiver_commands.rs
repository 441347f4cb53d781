//! `monitor receiver`, `monitor heartbeat` and `monitor test`.

use super::delivery::{DELIVERY_TIMEOUT, Delivery};
use super::{Lookup, Monitor};
use crate::cluster::streams::local_node;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_config::Configuration;
use rayos_notify::{AlertChange, AlertReceiver, ReceiverConfig, ReceiverKind, ReceiverSecrets};

const FILE_BYTES_MAX: usize = 2048;
const NO_RECEIVER: &str = "no such receiver; see monitor status";

pub(super) const KIND: Argument = required("KIND", ArgumentKind::Keyword(&ReceiverKind::NAMES));
/// Secrets come from a file, because command lines are recorded.
pub(super) const FILE: Argument = required("FILE", ArgumentKind::Text);
pub(super) const EVERY: Argument = optional("TIME", ArgumentKind::Text).named("--every");
pub(super) const OPTIONS: &[OptionSpec<ReceiverConfig>] = choices! { it, word;
    "--severity SEVERITY" "send only alerts that are at least so severe; by default warning",
        "info, warning or critical" => it.severity = Some(word.into());
    "--to ADDRESS" "a recipient of the mail; may be repeated",
        "an address" => it.to.push(word.into());
    "--from ADDRESS" "the sender of the mail; by default the user, or the first recipient",
        "an address" => it.from = Some(word.into());
};

pub(super) fn add_receiver(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut settings = ReceiverConfig {
        kind: call.text(KIND).unwrap_or_default().into(),
        ..ReceiverConfig::default()
    };
    parse_options(call.rest(), &[OPTIONS], &mut settings)?;
    save(call, cx, call.text(0).unwrap_or_default().into(), settings)
}

pub(super) fn remove_receiver(
    call: &Call,
    cx: &mut KernelContext,
    _: &mut Report,
) -> CommandResult {
    remove(call, cx, call.text(0).unwrap_or_default().into())
}

pub(super) fn heartbeat(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = ReceiverKind::Heartbeat.name();
    if call.text(FILE) == Some("off") {
        return remove(call, cx, name.into());
    }
    let settings = ReceiverConfig {
        kind: name.into(),
        every: call.text(EVERY).map(String::from),
        ..ReceiverConfig::default()
    };
    save(call, cx, name.into(), settings)
}

fn save(call: &Call, cx: &KernelContext, name: String, settings: ReceiverConfig) -> CommandResult {
    let path = String::from(call.text(FILE).unwrap_or_default());
    if path.contains("://") {
        return Err("the URL is a secret; give a file that has it, or - for the input".into());
    }
    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let file = files::read_file(&mut task, &path, FILE_BYTES_MAX).await?;
            let secrets = ReceiverSecrets::parse(&file)?;
            AlertReceiver::new(&name, settings.clone(), secrets.clone())?;
            let mut edit = |config: &mut Configuration, _: &KernelContext| {
                config.put(&name, &settings);
                config.put(&name, &secrets);
                Ok(format!(
                    "saved receiver {name}; try it with monitor test {name}"
                ))
            };
            Ok(change.commit(&mut task, &mut edit).await?)
        },
    ))
}

fn remove(call: &Call, cx: &KernelContext, name: String) -> CommandResult {
    configure(call, cx, move |config, _| {
        // `config apply` removes a receiver without its secrets.
        let had_secrets = config.remove::<ReceiverSecrets>(&name);
        let had_settings = config.remove::<ReceiverConfig>(&name);
        if !had_secrets && !had_settings {
            return Err(NO_RECEIVER.into());
        }
        Ok(format!("removed receiver {name}"))
    })
}

pub(super) fn send_test(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let now_secs = cx.clock.at(cx.now()).map_or(0, |it| it.as_secs());
    let changes = vec![AlertChange::test(local_node(cx), now_secs)];
    let mut attempts = Vec::new();
    for receiver in cx.get::<Monitor>().receivers.clone() {
        if call.text(0).is_none_or(|name| name == receiver.name) {
            let delivery = Delivery::start(cx, receiver.clone(), changes.clone());
            attempts.push((receiver, delivery));
        }
    }
    if attempts.is_empty() {
        return Err(NO_RECEIVER.into());
    }

    Ok(CommandOutcome::wait(
        DELIVERY_TIMEOUT,
        async move |mut task| {
            let mut lines = Vec::new();
            let mut has_failed = false;
            for (receiver, delivery) in attempts {
                let name = &receiver.name;
                task.set_progress(format!("sending to {name}"));
                let result = task.poll_each_tick(|_| delivery.take_result()).await;
                task.with(|cx, _| {
                    let now = cx.now();
                    cx.get_mut::<Monitor>()
                        .dispatcher
                        .on_test_result(now, name, &result);
                });

                has_failed |= result.is_err();
                lines.push(match result {
                    Ok(()) => format!("{name}: sent"),
                    Err(error) => format!("{name}: {}", receiver.explain(&error)),
                });
            }

            if has_failed {
                return Err(
                    task.fail_with_details("a receiver did not get the test".into(), &lines)
                );
            }
            for line in lines {
                task.print_line(format_args!("{line}"));
            }
            Ok(())
        },
    ))
}

pub(super) fn report_receivers(monitor: &Monitor, report: &mut Report) {
    let mut table = report.table("receivers", columns![name kind sends waiting problem]);
    for receiver in &monitor.receivers {
        let name = receiver.name.as_str();
        let severity = receiver.severity_min;
        let (sends, waiting) = match receiver.kind {
            ReceiverKind::Heartbeat => (format!("every {}", receiver.interval), 0),
            _ => (
                format!("from {severity}"),
                monitor.dispatcher.due_changes(name, severity).len(),
            ),
        };
        let problem = monitor.dispatcher.problem(name).unwrap_or_default();
        table.row(cells! { name, receiver.kind.name(), sends.as_str(), waiting, problem });
    }
}
