//! The caller of a handler: what that caller may see and change.
//!
//! Before a handler runs, the kernel has authorised and audited the shell command that `command_for` gives for its
//! route. The handler must still check the projects: it shows only what `scope` sees, and changes only what `authorize`
//! allows. `ConfigChange::commit` itself checks the final settings of the services that a user with limits changes.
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
    /// The author of any configuration change, captured when the request was authorised. If it were looked up later, a
    /// user who has been deleted meanwhile would seem to have no limits.
    pub(super) change: Option<ConfigChange>,
}

impl ApiCaller {
    pub(super) const fn new(scope: Scope, change: Option<ConfigChange>) -> Self {
        Self { scope, change }
    }

    pub(super) const fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Whether the caller may see a container's label. Labels can hold passwords, such as those for a proxy, so a
    /// caller who may not see settings gets only the labels of Compose.
    pub(super) fn sees_label(&self, key: &str) -> bool {
        self.scope.sees_settings() || key.starts_with(COMPOSE_LABEL_PREFIX)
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
