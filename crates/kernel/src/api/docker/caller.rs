//! The caller of a handler: what that caller may see and change.
//!
//! Each endpoint of the Docker API counts as a shell command (see `access::command_for`). Before a handler runs, the
//! kernel has checked that the caller may run that command, but has not checked any project. So the handler must show
//! only what `scope` sees, and must call `authorize` before a change. In addition, `ConfigChange::commit` checks the
//! resulting settings of each service that a user with limits changes.
//!
//! A caller's *scope* is the set of projects that the caller may see. A *user with limits* has only some projects.

use crate::security::users::Scope;
use crate::subsystem::{ConfigChange, TaskContext};
use crate::workloads::schedule::inventory::{self, ContainerView};
use alloc::format;
use rayos_docker::ApiError;
use rayos_docker::containers::COMPOSE_LABEL_PREFIX;

#[derive(Clone)]
pub(super) struct ApiCaller {
    scope: Scope,
    /// The object with which handlers commit configuration changes in the caller's name. It is created when the request
    /// is authorised, and records whether the user has limits. A later lookup would find no limits for a user who has
    /// been deleted in the meantime.
    pub(super) change: Option<ConfigChange>,
}

impl ApiCaller {
    pub(super) const fn new(scope: Scope, change: Option<ConfigChange>) -> Self {
        Self { scope, change }
    }

    pub(super) const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Whether the caller may see the container label `key`. Labels can hold passwords, such as those for a proxy. So a
    /// caller who may not see the environment and arguments of containers sees only the labels that Compose sets.
    pub(super) fn sees_label(&self, key: &str) -> bool {
        self.scope.sees_labels() || key.starts_with(COMPOSE_LABEL_PREFIX)
    }

    /// Checks that the caller may change things in `project`, and returns the `ConfigChange` with which to do so.
    pub(super) fn authorize(&self, project: Option<&str>) -> Result<ConfigChange, ApiError> {
        self.scope.check_project(project)?;
        let change = self.change.clone();
        change.ok_or_else(|| ApiError::forbidden("the request is not authorised"))
    }

    /// Finds a container by its name, its ID or a prefix of its ID. A container that the caller may not see is not
    /// found.
    pub(super) async fn find_container(
        &self,
        cx: &mut TaskContext,
        reference: &str,
    ) -> Result<ContainerView, ApiError> {
        let is_visible = |it: &ContainerView| self.scope.sees(it.project.as_deref());
        let found = inventory::find(cx, reference, &is_visible).await;
        found.ok_or_else(|| ApiError::not_found(format!("No such container: {reference}")))
    }
}
