//! Who may be behind the Docker socket of a project.
//!
//! A *limited operator* of a project can enter its containers, and so can use their socket. The project's own user
//! would be a second identity for such an operator, without the operator's policy rules. So a project with a limited
//! operator has a socket only by an admin's grant. What that operator has started outlives the operator's rights, so
//! the socket is then *closed* until the project's containers are gone. For as long, the project also keeps that
//! operator's limits on the LAN, on shares and on `localhost`.

use super::user::name_after_project;
use super::{Role, User};
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::SortedSet;
use rayos_config::{Configuration, Kind, Resource};
use serde::{Deserialize, Serialize};

/// Marks the socket of the project with this name as closed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClosedSocket {
    /// The limited operator who has lost the project.
    pub user: String,
    /// Whether that operator had the right to the LAN.
    #[serde(default, rename = "lan")]
    pub may_use_lan: bool,
}

impl Resource for ClosedSocket {
    const KIND: Kind = Kind::named("closed-socket");
}

impl ClosedSocket {
    pub(crate) fn reason(&self, project: &str) -> String {
        format!(
            "{} could enter the containers of {project}, so its Docker socket is closed; remove all of them, and deploy the project again",
            self.user
        )
    }
}

/// The name of the user as whom a project's socket logs in without a grant.
pub(crate) fn own_user_name(project: &str) -> String {
    name_after_project("sock-", project)
}

/// Whether `name` is a limited operator of the project.
///
/// The project's own user is no other party than its containers, unless somebody else can log in as that user.
pub(crate) fn is_limited_operator(name: &str, user: &User, project: &str) -> bool {
    let has_login = !user.ssh_keys.is_empty()
        || !user.tokens.is_empty()
        || !user.certificates.is_empty()
        || user.sockets.iter().any(|it| it != project);
    user.role == Role::Operator
        && user.has_project(project)
        && (has_login || name != own_user_name(project))
}

/// Returns the names of a project's limited operators, with the operators.
pub(crate) fn limited_operators<'a>(
    config: &'a Configuration,
    project: &'a str,
) -> impl Iterator<Item = (&'a str, User)> {
    let users = config.all::<User>();
    users.filter(move |(name, user)| is_limited_operator(name, user, project))
}

/// Returns the projects that have a limited operator or a `ClosedSocket`.
pub(crate) fn projects_of_limited_operators(config: &Configuration) -> SortedSet<String> {
    let closed = config.all::<ClosedSocket>();
    let mut projects = SortedSet::from_iter(closed.map(|(it, _)| String::from(it)));
    for (name, user) in config.all::<User>() {
        let own = user.projects.iter();
        projects.extend(
            own.filter(|it| is_limited_operator(name, &user, it))
                .cloned(),
        );
    }
    projects
}

/// Returns the user who has the project's socket.
pub(crate) fn socket_holder(config: &Configuration, project: &str) -> Option<(String, User)> {
    let mut users = config.all::<User>();
    let (name, user) = users.find(|(_, user)| user.sockets.iter().any(|it| it == project))?;
    Some((name.into(), user))
}

/// Takes a project's socket from the user who has it.
pub(crate) fn withdraw_socket(config: &mut Configuration, project: &str) {
    let Some((name, mut user)) = socket_holder(config, project) else {
        return;
    };

    if name == own_user_name(project) {
        config.remove::<User>(&name);
    } else {
        user.sockets.retain(|it| it != project);
        config.put(&name, &user);
    }
}

/// Keeps the closed sockets closed in `draft`, which is an earlier revision.
///
/// A rollback does not undo what an operator has started in the containers.
pub(crate) fn keep_closed_sockets(current: &Configuration, draft: &mut Configuration) {
    for (project, closed) in current.all::<ClosedSocket>() {
        withdraw_socket(draft, project);
        draft.put(project, &closed);
    }
}
