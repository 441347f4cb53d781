//! `ssh`: the server, its clients, and the keys that may log in.

use super::{Lookup, PORT, Ssh, State, cluster_seed, tag};
use crate::security::Security;
use crate::security::commands::user::{COMMENT, KEY, add_key, remove_key};
use crate::security::users::{Role, SshKey, User};
use crate::subsystem::*;
use alloc::string::ToString;
use rayos_base::console::Console;
use rayos_base::evidence::{Suspect, SuspectAction};
use rayos_base::report::{Report, Value};

/// The user who gets the keys of `ssh add`.
const DEFAULT_USER: &str = "admin";

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "ssh",
    "show the SSH server and manage its keys",
    "The server listens on port 22 while a key is authorised. KEY is the line of a .pub file, or a fingerprint as ssh-keygen -l shows it. A key logs in as its user; see help user. A key from the setting ssh-key logs in as the subject ssh, and returns at the next boot, even if it was removed.",
    actions! {
        "status" [] "show the host key and counters", READ_ONLY, read_only(status);
        "sessions" [] "list the clients that are logged in", AUDIT, read_only(sessions);
        "keys" [] "list the authorised keys", AUDIT, read_only(keys);
        "add" [KEY, COMMENT] "give a public key to the user admin, who is created if necessary",
            ADMINISTER, mutating(add);
        "remove" [KEY, COMMENT] "remove a key and disconnect its clients",
            ADMINISTER, mutating(remove);
    },
).with_examples(&["ssh keys", "ssh sessions"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let ssh = cx.get::<Ssh>();
    let keys = ssh.boot_keys.len() + cx.get::<Security>().users.ssh_keys().count();
    let mut fields = report.fields("server");
    let state = match &ssh.state {
        State::Off if keys == 0 => "off",
        State::Off | State::Waiting(_) => "starting",
        State::Failed(reason) => reason,
        State::Listening(_) => "listening",
    };
    fields
        .text("state", state)
        .count("port", PORT.into())
        .value("keys", keys);

    if let Some(server) = ssh.server() {
        let persistence = if ssh.is_restored {
            "on the disk"
        } else if cluster_seed(cx) == Some(server.host.seed()) {
            "derived from the cluster key"
        } else {
            "until the reboot; format a disk to keep it"
        };
        fields
            .text("fingerprint", &server.host.fingerprint().to_string())
            .text("host_key", &server.host.to_openssh())
            .text("host_key_stored", persistence);
        if let Some(shared) = &server.shared {
            fields
                .text("cluster_fingerprint", &shared.key.fingerprint().to_string())
                .text("cluster_host_key", &shared.key.to_openssh());
        }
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
    let mut table = report.table("keys", columns![fingerprint subject comment]);
    for key in &cx.get::<Ssh>().boot_keys {
        table.row(cells! { format_args!("{key}"), "ssh", "" });
    }
    for (name, user) in cx.config.current().all::<User>() {
        for key in user.ssh_keys.iter().flat_map(|it| SshKey::parse(it)) {
            table.row(cells! { format_args!("{}", key.fingerprint), format_args!("user-{name}"), &*key.comment });
        }
    }
    Ok(())
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let key = SshKey::parse(&call.arguments.join(" "))?;
    let admin = User {
        role: Role::Admin,
        ..User::default()
    };
    configure(call, cx, move |config, _| {
        if !config.contains::<User>(DEFAULT_USER) {
            config.put(DEFAULT_USER, &admin);
        }
        add_key(config, DEFAULT_USER, &key)
    })
}

fn remove(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let key = SshKey::parse(&call.arguments.join(" "))?;
    let now = cx.now();
    let fingerprint = key.fingerprint;
    let boot_keys = &mut cx.get_mut::<Ssh>().boot_keys;
    let was_setting = boot_keys.extract_if(.., |it| *it == fingerprint).count() > 0;
    if !was_setting || cx.get::<Security>().users.by_key(&fingerprint).is_some() {
        return configure(call, cx, move |config, cx| remove_key(config, &key, cx));
    }
    let action = SuspectAction::RemovedKey(tag(fingerprint));
    cx.evidence.push(now, Suspect::Node, action);
    report
        .text("")
        .line(format_args!("removed {fingerprint}"))
        .line("temporary: on this node until the reboot; remove its ssh-key setting, too");
    Ok(CommandOutcome::Done)
}
