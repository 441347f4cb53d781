//! The endpoints for the files of containers.

use super::exchange::Exchange;
use crate::subsystem::{ConfigChange, TaskContext};
use crate::workloads::containers::volumes::initial_files::{INITIAL_BYTES_MAX, InitialFiles};
use crate::workloads::remote::{
    self, ContainerFrame, ContainerRequest, ContainerStream, unexpected_frame,
};
use crate::workloads::schedule::inventory::{ContainerKind, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_compose::join_path;
use rayos_docker::archive::{STAT_HEADER, stat_header};
use rayos_docker::{ApiError, ArchiveRoute, StatusCode};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_init_protocol::archive::{ArchiveEvent, ArchiveOperation, ExtractSpec};
use rayos_service_spec::mounts::relative_to;
use serde_json::json;

const TAR_CONTENT_TYPE: &str = "application/x-tar";

/// A file operation, such as a `docker cp`, that runs on the node that has the container. `stream` leads to that node.
struct RemoteCopy {
    stream: ContainerStream,
    not_found: ApiError,
}

/// The upload of a tar archive, which the container's node extracts into the container.
pub(super) struct Upload<'a> {
    container: &'a ContainerView,
    spec: ExtractSpec,
    copy: RemoteCopy,
    /// The beginning of the archive, kept so that `finish` can store a small archive in the configuration.
    start: Vec<u8>,
}

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: ArchiveRoute,
) -> Result<(), ApiError> {
    let (ArchiveRoute::Stat(reference)
    | ArchiveRoute::Get(reference)
    | ArchiveRoute::Put(reference)
    | ArchiveRoute::Export(reference)
    | ArchiveRoute::Changes(reference)) = &route;
    let container = exchange.caller.find_container(cx, reference).await?;

    let path = String::from(exchange.query().get("path").unwrap_or_default());
    let operation = match route {
        ArchiveRoute::Export(_) => ArchiveOperation::Export,
        ArchiveRoute::Changes(_) => ArchiveOperation::Changes,
        _ if path.is_empty() => return Err(ApiError::bad_request("the path cannot be empty")),
        ArchiveRoute::Stat(_) => ArchiveOperation::Stat(path.clone()),
        ArchiveRoute::Get(_) => ArchiveOperation::Get(path.clone()),
        ArchiveRoute::Put(_) => return Box::pin(put(cx, exchange, &container, &path)).await,
    };

    let copy = RemoteCopy::open(cx, &container, &path, operation)?;
    // The HTTP status depends on the first event, so wait for it before the response begins.
    let mut event = copy.next_event(cx).await?;
    if let ArchiveEvent::Stat(stat) = &event {
        exchange.add_header(STAT_HEADER, &stat_header(stat));
        event = copy.next_event(cx).await?;
    }

    match route {
        ArchiveRoute::Stat(_) => exchange.reply_empty(StatusCode::OK),
        ArchiveRoute::Changes(_) => {
            exchange.start_stream(JSON_CONTENT_TYPE);
            exchange.write(cx, b"[").await?;
            let mut separator = "";
            while let ArchiveEvent::Change(kind, path) = &event {
                let change = json!({ "Path": path, "Kind": *kind as u8 });
                exchange
                    .write(cx, format!("{separator}{change}").as_bytes())
                    .await?;
                separator = ",";
                event = copy.next_event(cx).await?;
            }
            exchange.write(cx, b"]\n").await?;
        }
        _ => {
            exchange.start_stream(TAR_CONTENT_TYPE);
            while let ArchiveEvent::Data(bytes) = &event {
                exchange.write(cx, bytes).await?;
                event = copy.next_event(cx).await?;
            }
        }
    }
    check_done(&event)
}

async fn put(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    container: &ContainerView,
    path: &str,
) -> Result<(), ApiError> {
    let change = exchange.caller.authorize(container.project.as_deref())?;
    let query = exchange.query();
    let spec = ExtractSpec {
        directory: path.into(),
        owner: container
            .settings
            .spec
            .process
            .user
            .clone()
            .filter(|_| query.flag("copyUIDGID")),
        keeps_kinds: query.flag("noOverwriteDirNonDir"),
    };

    let mut upload = Upload::open(cx, container, spec)?;
    while upload.is_open()
        && let Some(bytes) = exchange.read_body(cx).await?
    {
        upload.write(cx, bytes).await;
    }
    upload.finish(cx, &change).await?;

    exchange.reply_empty(StatusCode::OK);
    Ok(())
}

impl<'a> Upload<'a> {
    pub(super) fn open(
        cx: &mut TaskContext,
        container: &'a ContainerView,
        spec: ExtractSpec,
    ) -> Result<Self, ApiError> {
        let operation = ArchiveOperation::Put(spec.clone());
        let copy = RemoteCopy::open(cx, container, &spec.directory, operation)?;
        Ok(Self {
            container,
            spec,
            copy,
            start: Vec::new(),
        })
    }

    /// Whether the container's node still accepts bytes of the archive. The node closes the stream early after an
    /// error, or once it has the archive's last entry. `finish` can still read the node's answer from the closed
    /// stream.
    pub(super) fn is_open(&self) -> bool {
        !self.copy.stream.is_closed()
    }

    pub(super) async fn write(&mut self, cx: &mut TaskContext, bytes: Vec<u8>) {
        if self.start.len() <= INITIAL_BYTES_MAX {
            self.start.extend_from_slice(&bytes);
        }

        let stream = &self.copy.stream;
        stream.push(&ContainerFrame::Data(bytes));
        cx.poll_each_tick(|_| (stream.has_room() || stream.is_closed()).then_some(()))
            .await;
    }

    /// Waits until the archive is extracted.
    ///
    /// A container that has never started may still be started on another node, which would not have the extracted
    /// files. So for such a container, a small archive is also stored in the configuration, as `InitialFiles`.
    pub(super) async fn finish(
        self,
        cx: &mut TaskContext,
        change: &ConfigChange,
    ) -> Result<(), ApiError> {
        self.copy.stream.push(&ContainerFrame::End);
        let event = self.copy.next_event(cx).await?;
        if event != ArchiveEvent::RootChanged {
            return check_done(&event);
        }

        let container = self.container;
        if container.kind == ContainerKind::Retained && container.status.starts == 0 {
            change
                .commit(cx, &mut |config, _| {
                    InitialFiles::add(config, &container.id, &self.spec, &self.start);
                    Ok(String::new())
                })
                .await
                .map_err(Failure::from)?;
        }
        Ok(())
    }
}

fn check_done(event: &ArchiveEvent) -> Result<(), ApiError> {
    match event {
        ArchiveEvent::Done => Ok(()),
        _ => Err(unexpected_frame().into()),
    }
}

impl RemoteCopy {
    fn open(
        cx: &mut TaskContext,
        container: &ContainerView,
        path: &str,
        operation: ArchiveOperation,
    ) -> Result<Self, ApiError> {
        let name = &container.name;
        if !container.runtime.features().has_layers {
            return Err(ApiError::unsupported(
                "cannot copy the files of a WebAssembly container; use containers volumes import or export in the shell",
            ));
        }

        // The sandbox that copies has no network, and would see the directory that the mount hides. The answer to
        // `Stat` has no room for an error's text, so only the copy itself is refused.
        let mounts = &container.settings.spec.mounts;
        let shared = mounts.shared.iter().map(|it| &it.path);
        let mut shares = mounts
            .network_mounts
            .iter()
            .map(|it| &it.path)
            .chain(shared);
        let absolute = join_path("/", path);
        if !matches!(operation, ArchiveOperation::Stat(_))
            && let Some(share) = shares.find(|it| relative_to(&absolute, it).is_some())
        {
            return Err(ApiError::unsupported(format!(
                "cannot copy to or from {share}, because it is mounted through the network; copy to its server, or use tar with docker exec"
            )));
        }

        let has_files =
            container.kind == ContainerKind::Retained || container.status.state.has_process();
        let Some(node) = container.node.filter(|_| has_files) else {
            return Err(ApiError::conflict(format!(
                "container {name} is not running"
            )));
        };
        let id = container.id.clone();
        Ok(Self {
            stream: cx
                .with(|cx, _| remote::open(cx, node, ContainerRequest::Archive { id, operation })),
            not_found: ApiError::not_found(format!(
                "Could not find the file {path} in container {name}"
            )),
        })
    }

    async fn next_event(&self, cx: &mut TaskContext) -> Result<ArchiveEvent, ApiError> {
        match self.stream.receive(cx).await? {
            ContainerFrame::Archive(ArchiveEvent::NotFound) => Err(self.not_found.clone()),
            ContainerFrame::Archive(event) => Ok(event),
            _ => Err(unexpected_frame().into()),
        }
    }
}
