//! What readers and operators may do beyond their capabilities.
//!
//! A capability such as ADMIN or DISK_R reaches keys, so only admins hold it. The other roles get it for the commands
//! in the tables below, and for no others. Commands that need no capability are open to all users.
//!
//! The file system checks who owns a file (`FileOwner`). The gate also checks the arguments that name files, so that
//! such a denial is in the audit trail, and because the kernel itself reads the files that a virtual machine boots.

use super::{Role, User};
use crate::subsystem::{ArgumentKind, CommandRequest, KernelContext};
use Condition::*;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_fat::files::is_user_file;

/// A command, its actions separated by commas, and the condition under which they are allowed.
type Permission = (&'static str, &'static str, Condition);

/// The audit trail is missing on purpose: it quotes command lines, with their values and environments.
#[rustfmt::skip]
const READER: &[Permission] = &[
    ("kv", "get", Key),
    ("kv", "list, watch", KeyPattern),
    ("diststore", "get, list", Bucket),
    ("schedule", "logs, crashes", Unlimited),
    ("project", "logs", Unlimited),
    ("containers", "logs, secrets", Unlimited),
    ("cron", "logs", Unlimited),
    ("threat", "status, events, baselines", Unlimited),
    ("trace", "spans, show", Unlimited),
    ("config", "history", Unlimited),
    ("cluster", "timeline", Unlimited),
];

/// What an operator may do in addition.
#[rustfmt::skip]
const OPERATOR: &[Permission] = &[
    ("kv", "set, delete", Key),
    ("dtxn", "begin, get, put, delete, commit, abort", Unlimited),
    ("diststore", "put, delete", Bucket),
    ("diststore", "attach, consistency, scrub", Unlimited),
    ("storage", "create, delete, attach, detach, qos, snapshot, restore, clone, scrub", Unlimited),
    ("storage", "files list, files get, files export", Unlimited),
    ("storage", "check, repair, resize, schedules add, schedules remove", Unlimited),
    ("storage", "read, write, keys get, keys put, keys list, keys delete", Unlimited),
    ("schedule", "run", AnyFile),
    ("schedule", "scale, rollback, restart, options, delete", Unlimited),
    ("schedule", "set, migrate, move, rebalance, drain, undrain", Unlimited),
    ("schedule", "apply", ComposeFile),
    ("schedule", "vm", BootFiles),
    ("cron", "create, run, pause, resume, delete", Unlimited),
    ("project", "start, stop, delete, get, put", Unlimited),
    ("containers", "run, create, pull", AnyFile),
    ("containers", "show, exec, start, stop, restart, pause, resume, set, delete", Unlimited),
    ("containers", "pods start, pods stop, pods delete, serve, images delete, images prune", Unlimited),
    ("containers", "receive, secrets receive, secrets delete", Unlimited),
    ("containers", "volumes show, volumes import, volumes export", Unlimited),
    ("containers", "secrets create", Input),
    ("vm", "start, stop, kill, delete, pause, resume, balloon, snapshot, migrate, console, type, logs", Unlimited),
    ("vm", "create, clone", BootFiles),
    ("vm", "import", Input),
    ("network", "create, delete, suspend, resume, routes add, routes remove, peers add, peers remove", Unlimited),
    ("lb", "create, delete, policy, add, remove, drain, disable, enable", Unlimited),
    ("mesh", "register, remove, set, routes add, routes remove, canary, mirror", Unlimited),
    ("monitor", "add, remove, ack, silence", Unlimited),
    ("ls", "", AnyFile),
    ("df", "", Unlimited),
    ("cat", "", Unlimited),
    ("sum", "", Unlimited),
    ("put", "", Unlimited),
    ("append", "", Unlimited),
    ("mkdir", "", Unlimited),
    ("rm", "", Unlimited),
    ("cp", "", Unlimited),
    ("mv", "", Unlimited),
];

#[derive(Clone, Copy)]
enum Condition {
    /// The user has no limits. `is_within_projects` has the exceptions.
    Unlimited,
    /// Like `Unlimited`, but a file may also be `-`, the standard input.
    Input,
    /// Like `Input`, but a file may also be in the directory of a project.
    ComposeFile,
    /// Like `Unlimited`, but a file may be anywhere, because the command only lists it or loads it as a program.
    AnyFile,
    /// Like `Unlimited`, also for the files in the options of a virtual machine, which its guest can read.
    BootFiles,
    /// The first argument is within the user's limits. This also goes for the next two.
    Key,
    KeyPattern,
    Bucket,
}

impl Condition {
    /// Checks each argument that the action declares as a file.
    fn allows_files(self, request: &CommandRequest<'_>) -> bool {
        let declared = request.action.arguments.iter().enumerate();
        let mut files =
            declared.filter(|(_, argument)| matches!(argument.kind, ArgumentKind::File));
        files.all(|(index, _)| match (self, request.arguments.get(index)) {
            (AnyFile, _) | (Input | ComposeFile, Some(&"-")) => true,
            (ComposeFile, Some(path)) if path.starts_with("/projects/") => true,
            (_, path) => path.is_some_and(|it| is_user_file(it)),
        })
    }
}

impl User {
    /// The default standing capabilities.
    pub(crate) fn capabilities(&self) -> CapabilitySet {
        match self.role {
            Role::Admin => CapabilitySet::ALL,
            Role::Operator if !self.is_limited() => Capability::Net.into(),
            Role::Operator | Role::Reader => CapabilitySet::NONE,
        }
    }

    pub(crate) fn may_run(&self, cx: &KernelContext, request: &CommandRequest<'_>) -> bool {
        let tables: &[_] = match self.role {
            Role::Reader => &[READER],
            Role::Operator => &[READER, OPERATOR],
            // An admin has only capabilities, so that `cap standing` can take all of them away.
            Role::Admin => &[],
        };
        let mut permissions = tables.iter().copied().flatten();
        permissions.any(|(command, actions, condition)| {
            *command == request.command.name
                && actions.split(", ").any(|it| it == request.action.name)
                && self.is_within_limits(cx, *condition, request)
        })
    }

    fn is_within_limits(
        &self,
        cx: &KernelContext,
        condition: Condition,
        request: &CommandRequest<'_>,
    ) -> bool {
        let has_projects = !self.projects.is_empty();
        if request.is_scoped {
            return has_projects || !self.is_limited();
        }
        if has_projects && self.is_within_projects(cx, request) {
            return true;
        }
        condition.allows_files(request) && self.meets(condition, request.arguments)
    }

    /// What these commands make of a service, an image or a secret is checked when they commit it.
    fn is_within_projects(&self, cx: &KernelContext, request: &CommandRequest<'_>) -> bool {
        let first = request.arguments.first().copied().unwrap_or_default();
        let is_own_path = |path: &str| self.has_project(before(path, &['/']));
        match (request.command.name, request.action.name) {
            ("project", _) => is_own_path(first),
            ("schedule", "run") | ("cron", "create") => true,
            ("containers", "receive" | "secrets receive" | "secrets delete") => true,
            // It shows only their projects.
            ("cluster", "timeline") => true,
            ("schedule", "apply") => {
                first == "-" || first.strip_prefix("/projects/").is_some_and(is_own_path)
            }
            (
                "schedule",
                "logs" | "crashes" | "options" | "set" | "scale" | "restart" | "rollback"
                | "delete",
            )
            | ("cron", _) => {
                let config = cx.config.current();
                let project = cx
                    .workload_rules()
                    .and_then(|it| it.project_of_service(config, first));
                project.is_some_and(|it| self.has_project(&it))
            }
            _ => false,
        }
    }

    fn meets(&self, condition: Condition, arguments: &[&str]) -> bool {
        let first = arguments.first().copied().unwrap_or_default();
        match condition {
            Unlimited | Input | ComposeFile | AnyFile | BootFiles if self.is_limited() => false,
            Unlimited | Input | ComposeFile | AnyFile => true,
            BootFiles => {
                let mut options = arguments.iter().filter_map(|it| it.split_once('='));
                options.all(|(key, it)| match key {
                    "image" if is_url(it) => true,
                    "ssh-key" if is_public_key(it) => true,
                    "kernel" | "initrd" | "image" | "ssh-key" | "user-data" => is_user_file(it),
                    _ => true,
                })
            }
            _ if !self.is_limited() => true,
            Key => self.allows_key(first.as_bytes()),
            KeyPattern => self.allows_key(before(first, &['*', '?', '[', '\\']).as_bytes()),
            Bucket => first.contains('/') && self.allows_bucket(before(first, &['/'])),
        }
    }
}

/// The gate and the commands must agree on which arguments name files, so both use this and `is_public_key`.
pub fn is_url(word: &str) -> bool {
    word.contains("://")
}

/// The Base64 part of a key starts with the high bytes of a length (RFC 4253, 6.6).
pub fn is_public_key(line: &str) -> bool {
    line.contains(" AAAA")
}

fn before<'a>(text: &'a str, ends: &[char]) -> &'a str {
    text.split(ends).next().unwrap_or_default()
}
