//! Who may be behind the Docker socket of a project.
//!
//! A *limited operator* of a project can enter its containers, and so can use their socket. The project's own user
//! would be a second identity for such an operator, without the operator's policy rules. So a project with a limited
//! operator has a socket only by an admin's grant. What that operator has started outlives the operator's rights, so
//! the socket is then *closed* until the project's containers are gone.

use super::user::name_after_project;
use super::{Role, User};
use alloc::format;
use alloc::string::String;
use rayos_config::{Configuration, Kind, Resource};
use serde::{Deserialize, Serialize};

/// Marks the socket of the project with this name as closed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClosedSocket {
    /// The limited operator who has lost the project.
    pub user: String,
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

/// Whether `name` is a limited operator of the project, but not its own user.
pub(crate) fn is_limited_operator(name: &str, user: &User, project: &str) -> bool {
    user.role == Role::Operator && user.has_project(project) && name != own_user_name(project)
}

/// Returns the user who has the project's socket.
pub(crate) fn socket_holder(config: &Configuration, project: &str) -> Option<(String, User)> {
    let mut users = config.all::<User>();
    let (name, user) = users.find(|(_, user)| user.sockets.iter().any(|it| it == project))?;
    Some((name.into(), user))
}
