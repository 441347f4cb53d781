//! The questions that a lower layer asks of a higher one.
//!
//! Each trait has one implementer, its *provider*, which `registry.rs` names. A call to a lower layer needs none of
//! this: it uses `cx.get`.

use super::{Failure, KernelContext};
use alloc::string::String;
use rayos_base::subject::{Subject, UserId};
use rayos_config::{Claims, Configuration, ResourceKey};

/// The limits of users, which decide who is charged for a resource.
pub trait UserLimits {
    /// Whether this subject is limited to projects.
    fn has_projects(&self, subject: Subject) -> bool;

    /// Whether an admin has exempted this subject from shares.
    fn has_unlimited_share(&self, subject: Subject) -> bool;

    /// The account that is charged for a subject with exactly one project.
    fn project_account(&self, subject: Subject) -> Option<UserId>;
}

/// What the workloads in a configuration need, and who may change them.
pub trait WorkloadRules {
    /// Decides whether an `author` with projects may make `draft` current.
    ///
    /// It may note the author's projects in `draft`.
    fn authorize_change(
        &self,
        cx: &KernelContext,
        author: Subject,
        draft: &mut Configuration,
    ) -> Result<(), Failure>;

    /// Adds what the workloads of `config` would take of the machines.
    ///
    /// See `Resource::claims` for fixed tables.
    fn add_claims(&self, cx: &KernelContext, config: &Configuration, claims: &mut Claims);

    /// Whether this resource is a service whose containers have elastic memory, as Linux's do.
    ///
    /// Only users with projects are charged for those.
    fn is_elastic_service(&self, config: &Configuration, key: &ResourceKey) -> bool;

    /// The project of a service of the cluster.
    fn project_of_service(&self, config: &Configuration, service: &str) -> Option<String>;
}

/// The heap that the key-value store must leave free for containers.
pub trait HeapReserve {
    /// The number of bytes that the provider will allocate later.
    fn reserved_bytes(&self) -> u64;
}

/// Finds the provider of each trait.
///
/// The result is `None` while the provider itself runs, because it is then out of its slot.
#[derive(Clone, Copy)]
pub struct Providers {
    pub user_limits: fn(&KernelContext) -> Option<&dyn UserLimits>,
    pub workload_rules: fn(&KernelContext) -> Option<&dyn WorkloadRules>,
    pub heap_reserve: fn(&KernelContext) -> Option<&dyn HeapReserve>,
}

impl KernelContext {
    pub(super) fn user_limits(&self) -> Option<&dyn UserLimits> {
        (self.providers.user_limits)(self)
    }

    pub(crate) fn workload_rules(&self) -> Option<&dyn WorkloadRules> {
        (self.providers.workload_rules)(self)
    }

    pub(crate) fn heap_reserve(&self) -> Option<&dyn HeapReserve> {
        (self.providers.heap_reserve)(self)
    }
}
