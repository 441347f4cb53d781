//! The endpoints, and what to do instead of those that are not supported.
//!
//! The `String` of a route is the name or ID in its path.

use crate::ApiError;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_http::StatusCode;

/// The context `default` follows these variables, so with them it would be the cluster.
const NO_BUILDS: &str = "RayOS does not build images; build on your own machine, then run: DOCKER_HOST= DOCKER_TLS_VERIFY= docker -c default save IMAGE | docker load";
/// buildx hides the error of `/grpc`, and falls back to such a container. It inspects that before it pulls anything.
const BUILDER_PREFIX: &str = "buildx_buildkit_";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    System(SystemRoute),
    Container(ContainerRoute),
    Lifecycle(LifecycleRoute),
    Stream(StreamRoute),
    Archive(ArchiveRoute),
    Image(ImageRoute),
    Volume(VolumeRoute),
    Network(NetworkRoute),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SystemRoute {
    Ping,
    Version,
    Info,
    PruneBuildCache,
    DiskUsage,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ContainerRoute {
    List,
    Create,
    Inspect(String),
    Update(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LifecycleRoute {
    Start(String),
    Stop(String),
    Restart(String),
    Wait(String),
    Rename(String),
    Delete(String),
    Prune,
    Events,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StreamRoute {
    Logs(String),
    Attach(String),
    Resize(String),
    Kill(String),
    Pause(String),
    Unpause(String),
    Top(String),
    Stats(String),
    ExecCreate(String),
    ExecStart(String),
    ExecResize(String),
    ExecInspect(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiveRoute {
    Stat(String),
    Get(String),
    Put(String),
    Export(String),
    Changes(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImageRoute {
    List,
    Create,
    Load,
    SaveMany,
    Prune,
    Auth,
    Inspect(String),
    History(String),
    Save(String),
    Tag(String),
    Delete(String),
    Distribution(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeRoute {
    List,
    Create,
    Prune,
    Inspect(String),
    Delete(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NetworkRoute {
    List,
    Create,
    Prune,
    Inspect(String),
    Delete(String),
    Connect(String),
    Disconnect(String),
}

impl Route {
    #[rustfmt::skip]
    pub(crate) fn find(method: &str, path: &str) -> Result<Self, ApiError> {
        // The name of a container may begin with a slash.
        let segments = Vec::from_iter(path.split('/').filter(|it| !it.is_empty()));
        let name = || String::from(segments[1]);
        Ok(match (method, &segments[..]) {
            ("GET" | "HEAD", ["_ping"]) => Self::System(SystemRoute::Ping),
            ("GET", ["version"]) => Self::System(SystemRoute::Version),
            ("GET", ["info"]) => Self::System(SystemRoute::Info),
            ("GET", ["system", "df"]) => Self::System(SystemRoute::DiskUsage),
            ("POST", ["build", "prune"]) => Self::System(SystemRoute::PruneBuildCache),
            ("GET", ["containers", "json"]) => Self::Container(ContainerRoute::List),
            ("POST", ["containers", "create"]) => Self::Container(ContainerRoute::Create),
            ("GET", ["containers", it, "json"]) if it.starts_with(BUILDER_PREFIX) => return Err(ApiError::unsupported(NO_BUILDS)),
            ("GET", ["containers", _, "json"]) => Self::Container(ContainerRoute::Inspect(name())),
            ("POST", ["containers", _, "update"]) => Self::Container(ContainerRoute::Update(name())),
            ("POST", ["containers", _, "start"]) => Self::Lifecycle(LifecycleRoute::Start(name())),
            ("POST", ["containers", _, "stop"]) => Self::Lifecycle(LifecycleRoute::Stop(name())),
            ("POST", ["containers", _, "restart"]) => Self::Lifecycle(LifecycleRoute::Restart(name())),
            ("POST", ["containers", _, "wait"]) => Self::Lifecycle(LifecycleRoute::Wait(name())),
            ("POST", ["containers", _, "rename"]) => Self::Lifecycle(LifecycleRoute::Rename(name())),
            ("DELETE", ["containers", _]) => Self::Lifecycle(LifecycleRoute::Delete(name())),
            ("POST", ["containers", "prune"]) => Self::Lifecycle(LifecycleRoute::Prune),
            ("GET", ["events"]) => Self::Lifecycle(LifecycleRoute::Events),
            ("GET", ["containers", _, "logs"]) => Self::Stream(StreamRoute::Logs(name())),
            ("POST", ["containers", _, "attach"]) => Self::Stream(StreamRoute::Attach(name())),
            ("POST", ["containers", _, "resize"]) => Self::Stream(StreamRoute::Resize(name())),
            ("POST", ["containers", _, "kill"]) => Self::Stream(StreamRoute::Kill(name())),
            ("POST", ["containers", _, "pause"]) => Self::Stream(StreamRoute::Pause(name())),
            ("POST", ["containers", _, "unpause"]) => Self::Stream(StreamRoute::Unpause(name())),
            ("GET", ["containers", _, "top"]) => Self::Stream(StreamRoute::Top(name())),
            ("GET", ["containers", _, "stats"]) => Self::Stream(StreamRoute::Stats(name())),
            ("POST", ["containers", _, "exec"]) => Self::Stream(StreamRoute::ExecCreate(name())),
            ("POST", ["exec", _, "start"]) => Self::Stream(StreamRoute::ExecStart(name())),
            ("POST", ["exec", _, "resize"]) => Self::Stream(StreamRoute::ExecResize(name())),
            ("GET", ["exec", _, "json"]) => Self::Stream(StreamRoute::ExecInspect(name())),
            ("HEAD", ["containers", _, "archive"]) => Self::Archive(ArchiveRoute::Stat(name())),
            ("GET", ["containers", _, "archive"]) => Self::Archive(ArchiveRoute::Get(name())),
            ("PUT", ["containers", _, "archive"]) => Self::Archive(ArchiveRoute::Put(name())),
            ("GET", ["containers", _, "export"]) => Self::Archive(ArchiveRoute::Export(name())),
            ("GET", ["containers", _, "changes"]) => Self::Archive(ArchiveRoute::Changes(name())),
            ("GET", ["images", "json"]) => Self::Image(ImageRoute::List),
            ("POST", ["images", "create"]) => Self::Image(ImageRoute::Create),
            ("POST", ["images", "load"]) => Self::Image(ImageRoute::Load),
            ("GET", ["images", "get"]) => Self::Image(ImageRoute::SaveMany),
            ("POST", ["images", "prune"]) => Self::Image(ImageRoute::Prune),
            ("POST", ["auth"]) => Self::Image(ImageRoute::Auth),
            ("GET", ["images", name @ .., "json"]) => Self::Image(ImageRoute::Inspect(name.join("/"))),
            ("GET", ["images", name @ .., "history"]) => Self::Image(ImageRoute::History(name.join("/"))),
            ("GET", ["images", name @ .., "get"]) => Self::Image(ImageRoute::Save(name.join("/"))),
            ("POST", ["images", name @ .., "tag"]) => Self::Image(ImageRoute::Tag(name.join("/"))),
            ("DELETE", ["images", name @ ..]) => Self::Image(ImageRoute::Delete(name.join("/"))),
            ("GET", ["distribution", name @ .., "json"]) => Self::Image(ImageRoute::Distribution(name.join("/"))),
            ("GET", ["volumes"]) => Self::Volume(VolumeRoute::List),
            ("POST", ["volumes", "create"]) => Self::Volume(VolumeRoute::Create),
            ("POST", ["volumes", "prune"]) => Self::Volume(VolumeRoute::Prune),
            ("GET", ["volumes", _]) => Self::Volume(VolumeRoute::Inspect(name())),
            ("DELETE", ["volumes", _]) => Self::Volume(VolumeRoute::Delete(name())),
            ("GET", ["networks"]) => Self::Network(NetworkRoute::List),
            ("POST", ["networks", "create"]) => Self::Network(NetworkRoute::Create),
            ("POST", ["networks", "prune"]) => Self::Network(NetworkRoute::Prune),
            ("GET", ["networks", _]) => Self::Network(NetworkRoute::Inspect(name())),
            ("DELETE", ["networks", _]) => Self::Network(NetworkRoute::Delete(name())),
            ("POST", ["networks", _, "connect"]) => Self::Network(NetworkRoute::Connect(name())),
            ("POST", ["networks", _, "disconnect"]) => Self::Network(NetworkRoute::Disconnect(name())),
            _ => return Err(refusal(&segments)),
        })
    }
}

fn refusal(segments: &[&str]) -> ApiError {
    ApiError::unsupported(match segments {
        ["build" | "session" | "grpc" | "commit", ..] => NO_BUILDS,
        ["images", .., "push"] => {
            "RayOS does not push images; push from the machine that built the image"
        }
        ["images", "search"] => "RayOS does not search registries; use the registry's website",
        ["containers", _, "attach", "ws"] => {
            "attaching by WebSocket is not supported; use docker attach"
        }
        ["containers", _, "checkpoints", ..] => {
            "checkpoints are not supported; to move a container, use schedule move"
        }
        ["plugins", ..] => "RayOS has no plugins; its own volumes and networks span the cluster",
        [
            "swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs",
            ..,
        ] => {
            // Clients know this status and the first sentence.
            let message = "This node is not a swarm manager. RayOS is a cluster without Swarm; use docker compose";
            return ApiError::new(StatusCode::UNAVAILABLE, message);
        }
        _ => return ApiError::not_found("page not found"),
    })
}
