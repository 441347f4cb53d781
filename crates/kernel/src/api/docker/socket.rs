//! Serves the API to containers that mount the Docker socket.
//!
//! A project's socket is a credential, like an SSH key: it logs in as the user who lists that project in `sockets`. By
//! default that is the project's *own user*, an operator who is limited to the project, and who comes and goes with it.
//! `security/users/socket.rs` says why a project with a limited operator has no such user.

use super::{CONNECTIONS, Docker, Lookup};
use crate::cmdline::capacity::Capacity;
use crate::security::users::{
    Authenticator, ClosedSocket, Role, User, is_limited_operator, limited_operators, own_user_name,
    record_revocations, socket_holder, withdraw_socket,
};
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::containers::linux::socket::SocketClient;
use crate::workloads::containers::service::{ServiceResource, all_containers, all_services};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::share::{has_share_left, share_is_busy};
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Resource};
use rayos_docker::system::refusal;
use rayos_service_spec::project::{DEFAULT_PROJECT, ProjectName};
use rayos_vmm::devices::vsock::VsockStream;

/// How long `status` warns of a socket that has no user.
const WARNING_TIME: Duration = Duration::from_secs(300);
const INPUT_BYTES_MAX: usize = 64 << 10;
const PROJECT: Argument = required("PROJECT", ArgumentKind::Text);
const USER: Argument = optional("USER", ArgumentKind::Text);
const VIEW: Argument = flag("--view");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "user",
    actions! {
        "socket list" [] "show as whom the Docker socket of each project logs in", AUDIT, read_only(list);
        "socket grant" [PROJECT, USER, VIEW]
            "give a project's socket a user's rights, or with --view a view of all projects without variables", ADMINISTER, mutating(grant);
        "socket revoke" [PROJECT] "limit a project's socket to that project again", ADMINISTER, mutating(revoke);
    },
)];

/// A connection of a container, and the pipe that the API serves.
pub(super) struct SocketRelay {
    client: SocketClient,
    pipe: SharedPipe,
}

/// Why a project's socket has most recently refused a client, for `status`.
pub(super) struct SocketWarning {
    pub text: String,
    pub until: Instant,
}

impl Docker {
    /// Accepts the new clients of containers, and moves the bytes of all. Returns whether any has moved.
    pub(super) fn maybe_relay_sockets(&mut self, cx: &mut KernelContext) -> bool {
        self.socket_warning.take_if(|it| it.until <= cx.now());

        let mut has_changed = false;
        while !cx.get::<Containers>().table.socket_clients.is_empty() {
            let mut client = cx.get_mut::<Containers>().table.socket_clients.remove(0);
            let pipe = SharedPipe::default();
            match self.accept_socket_client(cx, &client.project, pipe.clone()) {
                Ok(()) => client.admit(),
                Err(failure) => {
                    let response = refusal("503 Service Unavailable", &failure.text);
                    let mut pipe = pipe.borrow_mut();
                    pipe.output.extend(response.as_bytes());
                    pipe.verdict = Some(failure.verdict);
                }
            }
            self.sockets.push(SocketRelay { client, pipe });
        }

        self.sockets.retain(|SocketRelay { client, pipe }| {
            let mut pipe = pipe.borrow_mut();
            has_changed |= maybe_transfer(&client.stream, &mut pipe);

            // As with TLS, only the client of a raw stream may end its input and go on reading.
            let has_left = client.stream.is_broken() || (pipe.has_input_ended && !pipe.is_upgraded);
            let is_answered =
                pipe.verdict.is_some() && pipe.output.is_empty() && client.stream.finish();
            pipe.is_disconnected |= has_left || is_answered;
            has_changed |= has_left || is_answered;
            !has_left && !is_answered
        });
        has_changed
    }

    fn accept_socket_client(
        &mut self,
        cx: &mut KernelContext,
        project: &str,
        pipe: SharedPipe,
    ) -> Result<(), Failure> {
        let Some(caller) = Authenticator::new(cx).users.by_socket(project) else {
            let text = why_without_user(cx.config.current(), project);
            self.socket_warning = Some(SocketWarning {
                text: text.clone(),
                until: cx.now() + WARNING_TIME,
            });
            return Err(text.into());
        };

        // The project has a share too, because its user may have none, and because a relay outlasts its connection's
        // task until the init has taken the last bytes.
        let capacity = cx.capacity(Capacity::DockerConnections);
        let holders = self.sockets.iter().map(|it| it.client.project.as_str());
        if !has_share_left(capacity, holders, &project) {
            let failure = share_is_busy(CONNECTIONS);
            self.on_connection_refused(cx, caller.subject, &failure);
            return Err(failure);
        }
        self.accept(cx, pipe, caller)
    }
}

fn maybe_transfer(stream: &VsockStream, pipe: &mut Pipe) -> bool {
    let received = stream.read(|bytes| {
        let count = bytes
            .len()
            .min(INPUT_BYTES_MAX.saturating_sub(pipe.input.len()));
        pipe.input.extend(&bytes[..count]);
        count
    });
    let has_just_ended = stream.is_at_eof() && !pipe.has_input_ended;
    pipe.has_input_ended |= has_just_ended;

    let sent = stream.write(pipe.output.make_contiguous());
    pipe.output.drain(..sent);
    received > 0 || sent > 0 || has_just_ended
}

fn own_user(project: &str) -> User {
    User {
        role: Role::Operator,
        projects: [project.into()].into(),
        sockets: [project.into()].into(),
        ..User::default()
    }
}

fn why_without_user(config: &Configuration, project: &str) -> String {
    if let Some(closed) = config.get::<ClosedSocket>(project) {
        return closed.reason(project);
    }
    match limited_operators(config, project).next() {
        Some((name, _)) => format!(
            "{name} may enter the containers of {project}, so its Docker socket needs a grant; an admin runs: user socket grant {project} {name}"
        ),
        None => format!("no user has the Docker socket of {project}; see user socket list"),
    }
}

/// Returns a warning if a project's socket has no grant. A proxy or an updater would then miss other projects silently.
pub(super) fn advice(config: &Configuration, project: &str) -> Option<String> {
    let Some((_, user)) = socket_holder(config, project) else {
        return Some(why_without_user(config, project));
    };
    (user == own_user(project)).then(|| {
        format!("the Docker socket shows only the project {project}; for a reverse proxy, run: user socket grant {project} --view; to let it manage all: user socket grant {project} USER")
    })
}

/// Gives each project that has begun to mount the socket its own user, unless its socket is closed or needs a grant.
/// Removes the own users that are no longer wanted.
pub(super) fn update_own_users(
    current: &Configuration,
    draft: &mut Configuration,
) -> Result<(), Failure> {
    let kinds = [
        ServiceResource::KIND.name,
        User::KIND.name,
        ClosedSocket::KIND.name,
    ];
    if !current
        .changes_to(draft)
        .iter()
        .any(|it| kinds.iter().any(|kind| it.key.kind == *kind))
    {
        return Ok(());
    }

    let mut projects = SortedSet::<String>::new();
    let mut mounting = SortedSet::<String>::new();
    for settings in all_services(draft).chain(all_containers(draft)) {
        projects.insert(
            settings
                .project()
                .map_or(DEFAULT_PROJECT, ProjectName::as_str)
                .into(),
        );
        mounting.extend(settings.spec.socket_project().map(String::from));
    }

    update_closed_sockets(current, draft, &projects);

    let users = Vec::from_iter(draft.all::<User>());
    let needs_grant = |project: &str| {
        let mut users = users.iter();
        users.any(|(name, user)| is_limited_operator(name, user, project))
    };
    mounting.retain(|it| !needs_grant(it) && !draft.contains::<ClosedSocket>(it));

    let mut unused = Vec::new();
    for (name, user) in &users {
        for project in &user.sockets {
            mounting.remove(project);
            let is_own_user = *name == own_user_name(project) && *user == own_user(project);
            if is_own_user && (!projects.contains(project) || needs_grant(project)) {
                unused.push(String::from(*name));
            }
        }
    }
    for name in unused {
        draft.remove::<User>(&name);
    }
    mounting
        .iter()
        .try_for_each(|project| put_own_user(draft, project, &own_user(project)))
}

/// Closes the socket of each project that a limited operator loses.
///
/// The socket opens again once the project is gone. `projects` are those with containers. Their settings need not
/// mount the socket, because an earlier version may run.
fn update_closed_sockets(
    current: &Configuration,
    draft: &mut Configuration,
    projects: &SortedSet<String>,
) {
    for (name, old) in current.all::<User>() {
        for project in &old.projects {
            if !projects.contains(project) || !is_limited_operator(name, &old, project) {
                continue;
            }
            let may_still_enter = draft.get::<User>(name).is_some_and(|new| {
                new.role >= Role::Operator && (!new.is_limited() || new.has_project(project))
            });
            if !may_still_enter {
                withdraw_socket(draft, project);
                // Of several operators who have gone, remember one with the fewest rights.
                let earlier = draft.get::<ClosedSocket>(project);
                if earlier.is_none_or(|it| it.may_use_lan) {
                    let closed = ClosedSocket {
                        user: name.into(),
                        may_use_lan: old.may_use_lan,
                    };
                    draft.put(project, &closed);
                }
            }
        }
    }

    let closed = draft.all::<ClosedSocket>().map(|(it, _)| String::from(it));
    for project in Vec::from_iter(closed) {
        if !projects.contains(&project) {
            draft.remove::<ClosedSocket>(&project);
        }
    }
}

fn put_own_user(config: &mut Configuration, project: &str, user: &User) -> Result<(), Failure> {
    let name = own_user_name(project);
    if config.contains::<User>(&name) {
        return Err(format!(
            "the user {name} is in the way of the Docker socket of {project}; remove that user"
        )
        .into());
    }
    config.put(&name, user);
    Ok(())
}

fn project_argument(call: &Call) -> Result<ProjectName, Failure> {
    let project = call.text(PROJECT).and_then(ProjectName::parse);
    project.ok_or_else(|| Failure::malformed(format_args!("invalid project name")))
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("sockets", columns![project user role sees]);
    for (name, user) in cx.config.current().all::<User>() {
        let sees = if user.is_limited() {
            user.projects.join(",")
        } else {
            "all".into()
        };
        for project in &user.sockets {
            table.row(cells! { project.as_str(), name, user.role.name(), sees.as_str() });
        }
    }
    Ok(())
}

fn grant(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let project = project_argument(call)?;
    match (call.text(USER), call.has(VIEW)) {
        (Some(name), false) => grant_user(call, cx, project, name.into()),
        (None, true) => grant_view(call, cx, project),
        _ => Err(Failure::malformed(format_args!(
            "name a user, or add --view"
        ))),
    }
}

fn grant_view(call: &Call, cx: &mut KernelContext, project: ProjectName) -> CommandResult {
    configure(call, cx, move |config, cx| {
        withdraw_socket(config, project.as_str());
        record_revocations(cx.config.current(), config);
        let reader = User {
            sockets: [project.as_str().into()].into(),
            sees_labels: true,
            ..User::default()
        };
        put_own_user(config, project.as_str(), &reader)?;
        Ok(format!(
            "the socket of {project} sees all projects, and can change none"
        ))
    })
}

fn grant_user(
    call: &Call,
    cx: &mut KernelContext,
    project: ProjectName,
    name: String,
) -> CommandResult {
    configure(call, cx, move |config, cx| {
        withdraw_socket(config, project.as_str());
        let mut user = User::find(config, &name)?;
        user.sockets.push(project.as_str().into());
        config.put(&name, &user);
        record_revocations(cx.config.current(), config);
        Ok(format!("the socket of {project} has the rights of {name}"))
    })
}

fn revoke(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let project = project_argument(call)?;
    configure(call, cx, move |config, cx| {
        withdraw_socket(config, project.as_str());
        record_revocations(cx.config.current(), config);
        if limited_operators(config, project.as_str()).next().is_some() {
            return Ok(format!("the socket of {project} has no rights"));
        }
        Ok(format!(
            "the socket of {project} is limited to that project"
        ))
    })
}
