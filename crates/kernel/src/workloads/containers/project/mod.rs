//! How services and users relate to projects.
//!
//! The *full name* of one of a project's services, volumes or secrets begins with the project's name, such as `shop-db`
//! for `db`. See `rayos_service_spec::project`.

pub(super) mod contents;
pub(super) mod rehearsal;
pub(super) mod versions;

use super::service::settings::ContainerSettings;
use crate::security::users::User;
use crate::workloads::name::{NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::String;
use rayos_service_spec::project::ProjectName;

impl User {
    /// Whether `name` is a full name in one of the user's projects. For example, a user of the project `shop` owns
    /// `shop-db`.
    pub(crate) fn owns(&self, name: &str) -> bool {
        let mut projects = self.projects.iter().filter_map(|it| ProjectName::parse(it));
        projects.any(|it| it.owns(name))
    }
}

impl ContainerSettings {
    /// Returns the full name that a service called `short` would have in this container's project.
    pub(crate) fn name_in_project(&self, short: &str) -> Option<Name> {
        let project = self.project()?;
        project.qualify_within(short, NAME_BYTES_MAX).ok()
    }

    /// Returns the name of the volume that stores this service's anonymous volumes (such as an image's `VOLUME` paths),
    /// each in a directory of its own. Returns `None` if the service has no project.
    pub(crate) fn anonymous_volume(&self) -> Option<Name> {
        let project = self.project()?;
        project.anonymous_volume(project.short_name(&self.name))
    }

    /// Checks that this service may replace `old`, which has the same name. A project's service may replace only a
    /// service of the same project.
    pub(crate) fn check_replaces(&self, old: &Self) -> Result<(), String> {
        match self.project() {
            Some(project) if old.project() != Some(project) => Err(format!(
                "{} already exists outside of project {project}; delete it first",
                self.name
            )),
            _ => Ok(()),
        }
    }
}
