//! The projects that a caller may see and change.

use super::{Role, User};
use crate::security::{Lookup, Security};
use crate::subsystem::{Failure, KernelContext};
use rayos_base::capability::Capability;
use rayos_base::subject::Subject;
use rayos_base::verdict::Verdict;

#[derive(Clone)]
pub struct Scope {
    /// `None` for a caller who is not a named user, such as a console.
    user: Option<User>,
    has_audit: bool,
}

impl Scope {
    pub fn of(cx: &KernelContext, subject: Subject) -> Self {
        let user = cx.get::<Security>().users.user(subject).cloned();
        let held = cx.handlers.grants().held_capabilities(subject);
        Self {
            user,
            has_audit: held.contains(Capability::Audit),
        }
    }

    /// The caller, if that is a user with limits.
    pub fn limited_user(&self) -> Option<&User> {
        self.user.as_ref().filter(|it| it.is_limited())
    }

    /// The caller, if that is a user who is limited to projects. Other limits allow no change of workloads.
    pub fn user_with_projects(&self) -> Option<&User> {
        self.user.as_ref().filter(|it| !it.projects.is_empty())
    }

    pub fn is_limited(&self) -> bool {
        self.limited_user().is_some()
    }

    /// What belongs to no project is only for callers without limits.
    pub fn sees(&self, project: Option<&str>) -> bool {
        self.limited_user()
            .is_none_or(|user| project.is_some_and(|it| user.has_project(it)))
    }

    /// Whether the caller may see the environment, the arguments and the health command of a container.
    pub fn sees_settings(&self) -> bool {
        self.has_audit
            || self
                .user
                .as_ref()
                .is_some_and(|it| it.role == Role::Operator)
    }

    pub fn sees_labels(&self) -> bool {
        self.sees_settings() || self.user.as_ref().is_some_and(|it| it.sees_labels)
    }

    /// The project of a user who is limited to exactly one.
    pub fn only_project(&self) -> Option<&str> {
        match &self.user.as_ref()?.projects[..] {
            [project] => Some(project),
            _ => None,
        }
    }

    pub fn check_project(&self, project: Option<&str>) -> Result<(), Failure> {
        match project {
            _ if self.sees(project) => Ok(()),
            Some(project) => Err(outside_limits("project", project)),
            None => Err(outside_limits("anything", "without a project")),
        }
    }
}

pub(crate) fn outside_limits(kind: &str, name: &str) -> Failure {
    let text =
        format_args!("permission denied: {kind} {name} is outside your limits; see help user");
    Failure::with_verdict(Verdict::Forbidden, text)
}
