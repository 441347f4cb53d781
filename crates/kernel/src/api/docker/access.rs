//! Which shell command each endpoint counts as.
//!
//! The kernel grants permissions for shell commands, so each endpoint of the Docker API is mapped to the command that
//! does the same. For example, listing containers counts as `schedule containers`.
//!
//! Invariant: no handler runs before the kernel has authorised that command. So roles, the security policy and the
//! audit trail apply as in the shell, even if a handler forgets a check.

use super::{Docker, Lookup};
use crate::security::Security;
use crate::security::users::Scope;
use crate::subsystem::{Failure, KernelContext, Permit};
use crate::workloads::schedule::inventory::{self, ContainerKind};
use alloc::format;
use rayos_base::subject::Subject;
use rayos_docker::{
    ApiError, ArchiveRoute, ContainerRoute, ImageRoute, LifecycleRoute, NetworkRoute, Route,
    StreamRoute, SystemRoute, VolumeRoute,
};

/// What happens to a running handler when its client disconnects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDisconnect {
    Cancel,
    /// The handler runs to its end. It makes a change in several steps, and cancelling it would leave that half done.
    Finish,
}

pub(super) const fn command_for(route: &Route) -> (&'static str, OnDisconnect) {
    use OnDisconnect::{Cancel, Finish};
    match route {
        Route::System(route) => match route {
            SystemRoute::Ping | SystemRoute::Version => ("version", Cancel),
            SystemRoute::Info => ("schedule resources", Cancel),
            SystemRoute::DiskUsage => ("containers volumes", Cancel),
            SystemRoute::PruneBuildCache => ("containers images prune", Cancel),
        },
        Route::Container(route) => match route {
            ContainerRoute::List => ("schedule containers", Cancel),
            ContainerRoute::Inspect(_) => ("schedule show", Cancel),
            ContainerRoute::Create => ("schedule run", Finish),
            ContainerRoute::Update(_) => ("schedule set", Finish),
        },
        Route::Lifecycle(route) => match route {
            LifecycleRoute::Wait(_) | LifecycleRoute::Events => ("schedule containers", Cancel),
            LifecycleRoute::Start(_) | LifecycleRoute::Stop(_) => ("schedule scale", Finish),
            LifecycleRoute::Restart(_) => ("schedule restart", Finish),
            LifecycleRoute::Rename(_) => ("schedule set", Finish),
            LifecycleRoute::Delete(_) | LifecycleRoute::Prune => ("schedule delete", Finish),
        },
        Route::Stream(route) => match route {
            StreamRoute::Stats(_) => ("containers list", Cancel),
            StreamRoute::Logs(_) => ("schedule logs", Cancel),
            // These answers include the arguments of processes, so they need more than the right to list containers.
            StreamRoute::Top(_) | StreamRoute::ExecInspect(_) => ("containers show", Cancel),
            StreamRoute::Kill(_) => ("schedule scale", Finish),
            StreamRoute::Pause(_) => ("containers pause", Finish),
            StreamRoute::Unpause(_) => ("containers resume", Finish),
            StreamRoute::Attach(_)
            | StreamRoute::Resize(_)
            | StreamRoute::ExecCreate(_)
            | StreamRoute::ExecStart(_)
            | StreamRoute::ExecResize(_) => ("containers exec", Cancel),
        },
        Route::Archive(route) => match route {
            ArchiveRoute::Stat(_)
            | ArchiveRoute::Get(_)
            | ArchiveRoute::Export(_)
            | ArchiveRoute::Changes(_) => ("containers exec", Cancel),
            ArchiveRoute::Put(_) => ("containers exec", Finish),
        },
        Route::Image(route) => match route {
            ImageRoute::List | ImageRoute::Inspect(_) => ("containers images", Cancel),
            ImageRoute::History(_) | ImageRoute::Save(_) | ImageRoute::SaveMany => {
                ("containers show", Cancel)
            }
            ImageRoute::Create | ImageRoute::Auth | ImageRoute::Distribution(_) => {
                ("containers pull", Cancel)
            }
            ImageRoute::Load | ImageRoute::Tag(_) => ("containers receive", Finish),
            ImageRoute::Delete(_) => ("containers images delete", Finish),
            ImageRoute::Prune => ("containers images prune", Finish),
        },
        Route::Volume(route) => match route {
            VolumeRoute::List | VolumeRoute::Inspect(_) => ("containers volumes", Cancel),
            VolumeRoute::Create => ("storage create", Finish),
            VolumeRoute::Delete(_) | VolumeRoute::Prune => ("storage delete", Finish),
        },
        Route::Network(route) => match route {
            NetworkRoute::List | NetworkRoute::Inspect(_) => ("network list", Cancel),
            NetworkRoute::Create => ("network create", Finish),
            NetworkRoute::Delete(_) | NetworkRoute::Prune => ("network delete", Finish),
            NetworkRoute::Connect(_) | NetworkRoute::Disconnect(_) => ("schedule set", Finish),
        },
    }
}

/// Whether a request must fail if this node cannot catch up with the cluster. A change that finds nothing to do writes
/// nothing, so a node that is cut off would otherwise report success.
pub(super) fn needs_quorum(cx: &KernelContext, scope: &Scope, route: &Route) -> bool {
    use LifecycleRoute::{Delete, Restart, Start, Stop};
    match route {
        // The container's own node carries these out, and answers them.
        Route::Stream(_) | Route::Archive(_) => false,
        Route::Lifecycle(Start(name) | Stop(name) | Restart(name) | Delete(name)) => {
            let found = inventory::lookup(cx, name, &|it| scope.sees(it.project.as_deref()));
            let node = Some(cx.config.current().node());
            !found.is_some_and(|it| it.kind == ContainerKind::Bound && it.node == node)
        }
        _ => command_for(route).1 == OnDisconnect::Finish,
    }
}

/// Authorises a request as the shell command `words`, such as `schedule run`. Fails if `subject` may not run that
/// command, or if the node is short of memory. `summary` describes the request in the audit trail.
pub(super) fn authorize(
    cx: &mut KernelContext,
    subject: Subject,
    words: &str,
    summary: &str,
) -> Result<Permit, Failure> {
    cx.get::<Docker>().check_memory(cx)?;
    cx.authorize_scoped(subject, words, &format!("docker {summary}"))
}

/// Records in the audit trail that a change has failed after it was authorised.
pub(super) fn on_failed(cx: &mut KernelContext, permit: &Permit, error: &ApiError) {
    if permit.is_for_change() {
        let now = cx.now();
        cx.get_mut::<Security>()
            .audit_failure(now, permit, &error.message);
    }
}
