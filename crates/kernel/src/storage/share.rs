//! Whose share of the pool and of distributed storage a request takes.

use crate::subsystem::KernelContext;
use rayos_base::capability::Capability;
use rayos_base::subject::{Subject, UserId};
use rayos_config::{Configuration, ResourceKey};

const fn user_of(subject: Subject) -> Option<UserId> {
    match subject.without_slot() {
        Subject::User(user) => Some(user),
        _ => None,
    }
}

/// The user to charge for what a command creates. Only named users who are not admins are charged.
pub(crate) fn charged_user(cx: &KernelContext, caller: Subject) -> Option<UserId> {
    let standing = cx.handlers.grants().standing_capabilities(caller);
    user_of(caller).filter(|_| !standing.contains(Capability::Administer))
}

/// The user to charge for the volumes of a workload: the one to whom its resource is charged.
pub(crate) fn user_of_resource(config: &Configuration, key: &ResourceKey) -> Option<UserId> {
    user_of(Subject::parse(&config.owner(key)?)?)
}
