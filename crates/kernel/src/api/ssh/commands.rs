//! `ssh`: the server, its clients, and the keys that may log in.

use super::{PORT, Ssh, State, cluster_seed, tag};
use crate::subsystem::*;
use alloc::string::{String, ToString};
use rayos_base::console::Console;
use rayos_base::evidence::{Suspect, SuspectAction};
use rayos_base::report::{Report, Value};
use rayos_ssh::Fingerprint;

/// The maximum length of a key's comment, which is enough for user@host.
const COMMENT_CHARACTERS_MAX: usize = 48;
const KEY: Argument = required("KEY", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "ssh",
    "show the SSH server and manage its keys",
    "The server listens on port 22 while a key is authorised. KEY is the line of a .pub file, or a fingerprint as ssh-keygen -l shows it. Every key logs in as the subject ssh. A key from the setting ssh-key returns at the next boot, even if it was removed.",
    actions! {
        "status" [] "show the host key and counters", READ_ONLY, read_only(status);
        "sessions" [] "list the clients that are logged in", AUDIT, read_only(sessions);
        "keys" [] "list the authorised keys", AUDIT, read_only(keys);
        "add" [KEY, any_number_of("COMMENT", ArgumentKind::Text)] "authorise a public key", ADMINISTER, mutating(add);
        "remove" [KEY, any_number_of("COMMENT", ArgumentKind::Text)] "remove a key and disconnect its clients",
            ADMINISTER, mutating(remove);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let ssh = cx.get::<Ssh>();
    let mut fields = report.fields("server");
    let state = match &ssh.state {
        State::Off if ssh.keys.is_empty() => "off",
        State::Off | State::Waiting(_) => "starting",
        State::Failed(reason) => reason,
        State::Listening(_) => "listening",
    };
    fields
        .text("state", state)
        .count("port", PORT.into())
        .value("keys", ssh.keys.len());
    if let Some(server) = ssh.server() {
        let persistence = match ssh.is_restored {
            true => "on the disk",
            false if cluster_seed(cx) == Some(server.host.seed()) => "derived from the cluster key",
            false => "until the reboot; format a disk to keep it",
        };
        fields
            .text("fingerprint", &server.host.fingerprint().to_string())
            .text("host_key", &server.host.to_openssh())
            .text("host_key_kept", persistence);
    }
    report.fields("clients").counters(&ssh.counters);
    Ok(())
}

fn sessions(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![connection from at_ns kind received_bytes sent_bytes client key];
    let mut table = report.table("sessions", columns);
    for client in cx.get::<Ssh>().server().iter().flat_map(|it| &it.clients) {
        let Some(key) = client.key else { continue };
        let channels = client
            .channels
            .iter()
            .map(|it| (it.kind, it.pipe.borrow().view()));
        let idle = client
            .channels
            .is_empty()
            .then_some(("none", Default::default()));
        for (kind, view) in channels.chain(idle) {
            table.row(cells! {
                client.number, Value::Format(format_args!("{}", client.peer)), client.connected_at, kind,
                view.received_bytes, view.sent_bytes, client.connection.client_version(), Value::Format(format_args!("{key}"))
            });
        }
    }
    Ok(())
}

fn keys(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("keys", columns![fingerprint source comment]);
    for key in &cx.get::<Ssh>().keys {
        let source = if key.is_setting { "setting" } else { "command" };
        table.row(cells! { Value::Format(format_args!("{}", key.fingerprint)), source, key.comment.as_str() });
    }
    Ok(())
}

fn add(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (key, comment) = parse(call)?;
    match cx.get_mut::<Ssh>().add(key, comment)? {
        true => report.text("").line(format_args!("added {key}")),
        false => report
            .text("")
            .line(format_args!("{key} is already authorised")),
    };
    cx.is_unsaved = true;
    Ok(CommandOutcome::Done)
}

fn remove(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (key, _) = parse(call)?;
    let keys = &mut cx.get_mut::<Ssh>().keys;
    let is_setting = keys.iter().any(|it| it.fingerprint == key && it.is_setting);
    let count = keys.len();
    keys.retain(|it| it.fingerprint != key);
    if keys.len() == count {
        return Err("no such key; see ssh keys".into());
    }
    let now = cx.now();
    cx.evidence
        .push(now, Suspect::Node, SuspectAction::RemovedKey(tag(key)));
    let until = if is_setting {
        " until the reboot; remove its ssh-key setting, too"
    } else {
        ""
    };
    report.text("").line(format_args!("removed {key}{until}"));
    cx.is_unsaved = true;
    Ok(CommandOutcome::Done)
}

/// Parses `[TYPE] KEY [COMMENT...]`, given either as separate words or as one quoted word.
fn parse(call: &Call) -> Result<(Fingerprint, String), Failure> {
    let line = call.arguments.join(" ");
    let mut words = line.split_whitespace().peekable();
    words.next_if(|word| {
        ["ssh-", "ecdsa-", "sk-"]
            .iter()
            .any(|it| word.starts_with(it))
    });
    let key = Fingerprint::parse(words.next().unwrap_or_default());
    let key = key.map_err(|reason| Failure::malformed(format_args!("{reason}")))?;
    let comment = words.flat_map(|word| " ".chars().chain(word.chars()));
    Ok((key, comment.skip(1).take(COMMENT_CHARACTERS_MAX).collect()))
}
