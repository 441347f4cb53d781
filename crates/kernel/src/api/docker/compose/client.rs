//! The requests of `schedule apply` to the handlers of the Docker API.
//!
//! The command `schedule apply` deploys a Compose file from inside the node, and calls the handlers directly, without
//! HTTP.
//!
//! Invariant: each call is authorised and audited like the same request over HTTP. Each call also yields to the control
//! loop first, so that a large file does not stall the node.

use crate::api::docker::access::{self, command_for};
use crate::api::docker::archive::Upload;
use crate::api::docker::caller::ApiCaller;
use crate::api::docker::volumes::{self, VolumeTable};
use crate::api::docker::{containers, lifecycle, networking, networks};
use crate::subsystem::{ConfigChange, Failure, Permit, TaskContext};
use crate::workloads::containers::images::archive::{HEADER_BYTES, TarHeader};
use crate::workloads::containers::service::record::is_one_off;
use crate::workloads::containers::volumes::catalog::VolumeResource;
use crate::workloads::name::DockerName;
use crate::workloads::operations::container::{remove, remove_duplicate};
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use crate::workloads::schedule::rollout::wait_for_run;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::failure::excerpt;
use rayos_base::sort::IndirectSort;
use rayos_base::subject::Subject;
use rayos_base::verdict::Verdict;
use rayos_docker::compose::{HASH_LABEL, NUMBER_LABEL, SERVICE_LABEL, ServiceFile};
use rayos_docker::{
    ApiError, ArchiveRoute, ContainerRoute, LifecycleRoute, NetworkRoute, Query, Route, StatusCode,
    VolumeRoute,
};
use rayos_init_protocol::archive::ExtractSpec;
use rayos_planner::progress::RunGoal;
use rayos_service_spec::mounts::VolumeMount;
use rayos_service_spec::project::ProjectName;
use serde_json::Value;

/// The most warnings that one command prints.
const NOTES_MAX: usize = 128;
/// How much of an archive is sent to a container's node at a time.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Clone)]
pub(super) struct Client {
    pub caller: ApiCaller,
    pub subject: Subject,
    pub change: ConfigChange,
    pub project: ProjectName,
    /// The warnings that have been printed. Each is printed only once, although every replica of a service causes it.
    notes: RefCell<Vec<String>>,
}

/// A container that Compose or `schedule apply` has created for a service of the project. `service` and `number` come
/// from the container's labels.
pub(super) struct Member {
    pub view: ContainerView,
    /// The service's name in the Compose file.
    pub service: String,
    pub number: usize,
}

impl Member {
    fn new(view: &ContainerView) -> Option<Self> {
        let labels = &view.labels;
        // Require the label with the configuration hash, because the label with the service's name is not enough.
        // Compose also puts the service label on images that it builds, and any container of such an image inherits it.
        let is_member = view.kind == ContainerKind::Retained && labels.contains_key(HASH_LABEL);
        if !is_member || is_one_off(labels) {
            return None;
        }
        Some(Self {
            service: labels.get(SERVICE_LABEL)?.clone(),
            number: labels.get(NUMBER_LABEL)?.parse().ok()?,
            view: view.clone(),
        })
    }

    /// Returns Docker's name of each anonymous volume of the container, with the volume's mount.
    pub(super) fn anonymous_volumes(
        &self,
        cx: &mut TaskContext,
    ) -> Vec<(DockerName, &VolumeMount)> {
        let settings = &self.view.settings;
        let mut volumes = Vec::new();
        for mount in &settings.spec.mounts.volumes {
            let volume = cx.with(|kernel, _| {
                VolumeResource::of(kernel.config.current(), &mount.volume, settings.project())
            });
            if volume.is_anonymous() {
                volumes.push((volume.name, mount));
            }
        }
        volumes
    }
}

impl Client {
    /// Fails unless the caller may change the project.
    pub(super) fn new(
        caller: ApiCaller,
        subject: Subject,
        project: ProjectName,
    ) -> Result<Self, ApiError> {
        let change = caller.authorize(Some(project.as_str()))?;
        Ok(Self {
            caller,
            subject,
            change,
            project,
            notes: RefCell::default(),
        })
    }

    /// Authorises a request to `route`. `summary` describes the request in the audit trail.
    pub(super) async fn begin(
        &self,
        cx: &mut TaskContext,
        route: Route,
        summary: &str,
    ) -> Result<Permit, Failure> {
        let (command, _) = command_for(&route);
        let summary = format!("{summary} (schedule apply)");
        cx.yield_now().await;
        cx.with(|kernel, _| access::authorize(kernel, self.subject, command, &summary))
    }

    pub(super) fn print_notes(&self, cx: &mut TaskContext, warnings: Vec<String>) {
        let mut notes = self.notes.borrow_mut();
        for warning in warnings {
            if notes.len() < NOTES_MAX && !notes.contains(&warning) {
                cx.print_line(format_args!("note: {warning}"));
                notes.push(warning);
            }
        }
    }

    /// Returns the containers of the project's services, ordered by their numbers within each service.
    pub(super) async fn members(&self, cx: &mut TaskContext) -> Vec<Member> {
        cx.yield_now().await;
        inventory::catch_up(cx).await;
        let is_own = |it: &&ContainerView| it.settings.project() == Some(&self.project);
        let mut members = cx.with(|kernel, _| {
            let own = inventory::containers(kernel).filter(is_own);
            Vec::from_iter(own.filter_map(Member::new))
        });
        members.sort_indirect_by_key(|it| (it.number, it.view.created_unix_ns));
        members
    }

    pub(super) async fn find(
        &self,
        cx: &mut TaskContext,
        id: &str,
    ) -> Result<ContainerView, Failure> {
        cx.yield_now().await;
        self.caller.find_container(cx, id).await.map_err(failure_of)
    }

    pub(super) async fn create_network(
        &self,
        cx: &mut TaskContext,
        name: &str,
        body: &Value,
    ) -> Result<(), Failure> {
        let route = Route::Network(NetworkRoute::Create);
        let permit = self
            .begin(cx, route, &format!("network create {name}"))
            .await?;
        let result = Box::pin(networks::create(cx, &self.caller, body)).await;
        let (_, warnings) = finish(cx, &permit, result)?;
        self.print_notes(cx, warnings);
        Ok(())
    }

    pub(super) async fn create_volume(
        &self,
        cx: &mut TaskContext,
        table: &mut VolumeTable,
        name: &str,
        body: &Value,
    ) -> Result<(), Failure> {
        let route = Route::Volume(VolumeRoute::Create);
        let permit = self
            .begin(cx, route, &format!("volume create {name}"))
            .await?;
        let result = Box::pin(volumes::create(cx, &self.caller, table, body)).await;
        finish(cx, &permit, result).map(drop)
    }

    /// Creates a container, and returns its ID.
    pub(super) async fn create(
        &self,
        cx: &mut TaskContext,
        name: &str,
        body: &Value,
    ) -> Result<String, Failure> {
        let route = Route::Container(ContainerRoute::Create);
        let permit = self.begin(cx, route, &format!("create {name}")).await?;
        let result = Box::pin(containers::create(cx, &self.caller, Some(name), body)).await;
        let (id, warnings) = finish(cx, &permit, result)?;
        self.print_notes(cx, warnings);
        Ok(id)
    }

    /// Puts a stopped container into a new pod (a group of containers with one network namespace). Containers with
    /// `network_mode: service:NAME` can then join that pod.
    pub(super) async fn share_network(
        &self,
        cx: &mut TaskContext,
        id: &str,
    ) -> Result<(), Failure> {
        let view = self.find(cx, id).await?;
        let route = Route::Container(ContainerRoute::Update(id.into()));
        let permit = self
            .begin(cx, route, &format!("update {}", view.name))
            .await?;
        let result = Box::pin(networking::ensure_pod(cx, &self.change, &view)).await;
        finish(cx, &permit, result).map(drop)
    }

    pub(super) async fn copy_files(
        &self,
        cx: &mut TaskContext,
        view: &ContainerView,
        files: &[ServiceFile],
    ) -> Result<(), Failure> {
        let route = Route::Archive(ArchiveRoute::Put(view.id.clone()));
        let permit = self.begin(cx, route, &format!("cp {}", view.name)).await?;
        cx.set_progress(format!("waiting for {}: copying files", view.name));
        let archive = archive_of(files)?;
        let result = Box::pin(self.upload(cx, view, &archive)).await;
        finish(cx, &permit, result)
    }

    async fn upload(
        &self,
        cx: &mut TaskContext,
        view: &ContainerView,
        archive: &[u8],
    ) -> Result<(), ApiError> {
        let spec = ExtractSpec {
            directory: "/".into(),
            ..ExtractSpec::default()
        };
        let mut upload = Upload::open(cx, view, spec)?;
        for chunk in archive.chunks(CHUNK_BYTES) {
            if !upload.is_open() {
                break;
            }
            upload.write(cx, chunk.into()).await;
        }
        upload.finish(cx, &self.change).await
    }

    pub(super) async fn start(
        &self,
        cx: &mut TaskContext,
        view: &ContainerView,
    ) -> Result<(), Failure> {
        let route = Route::Lifecycle(LifecycleRoute::Start(view.id.clone()));
        let permit = self
            .begin(cx, route, &format!("start {}", view.name))
            .await?;
        cx.set_progress(format!("waiting for {}: starting", view.name));
        let result = Box::pin(lifecycle::start(cx, &self.caller, &view.id)).await;
        finish(cx, &permit, result).map(drop)
    }

    /// Stops a container, with the stop signal and timeout from its settings. Does nothing if it is already stopped.
    pub(super) async fn stop(&self, cx: &mut TaskContext, id: &str) -> Result<(), Failure> {
        let view = self.find(cx, id).await?;
        if !view.is_enabled && !view.status.state.is_alive() {
            return Ok(());
        }

        let route = Route::Lifecycle(LifecycleRoute::Stop(id.into()));
        let permit = self
            .begin(cx, route, &format!("stop {}", view.name))
            .await?;
        cx.set_progress(format!("waiting for {}: stopping", view.name));
        let query = Query::default();
        let result = Box::pin(lifecycle::stop(cx, &self.caller, id, &query)).await;
        finish(cx, &permit, result).map(drop)
    }

    /// Renames a container. Does nothing if the container already has the name `name`.
    pub(super) async fn rename(
        &self,
        cx: &mut TaskContext,
        id: &str,
        name: &str,
    ) -> Result<(), Failure> {
        let view = self.find(cx, id).await?;
        if view.name.as_str() == name {
            return Ok(());
        }

        let route = Route::Lifecycle(LifecycleRoute::Rename(id.into()));
        let permit = self
            .begin(cx, route, &format!("rename {} {name}", view.name))
            .await?;
        let result = Box::pin(lifecycle::rename(cx, &self.caller, id, name)).await;
        finish(cx, &permit, result).map(drop)
    }

    /// Stops and removes the container `id`, and keeps its volumes.
    ///
    /// During a replacement, `survivor` is the ID of the container that is to remain. The removal fails if that
    /// container no longer exists, so that two concurrent commands cannot remove both the old and the new container.
    pub(super) async fn remove(
        &self,
        cx: &mut TaskContext,
        id: &str,
        survivor: Option<&str>,
    ) -> Result<(), Failure> {
        Box::pin(self.stop(cx, id)).await?;

        let view = self.find(cx, id).await?;
        let route = Route::Lifecycle(LifecycleRoute::Delete(id.into()));
        let permit = self.begin(cx, route, &format!("rm {}", view.name)).await?;
        let result = match survivor {
            Some(survivor) => Box::pin(remove_duplicate(cx, &self.change, &view, survivor)).await,
            None => Box::pin(remove(cx, &self.change, &view, false)).await,
        };
        finish(cx, &permit, result.map_err(ApiError::from))
    }

    /// Waits until a container has reached `goal`, or fails with the reason why it will not.
    pub(super) async fn wait(
        &self,
        cx: &mut TaskContext,
        id: &str,
        goal: RunGoal,
    ) -> Result<(), Failure> {
        let view = self.find(cx, id).await?;
        match wait_for_run(cx, &view.service, view.name.as_str(), goal).await? {
            Some(why) => Err(why.into()),
            None => Ok(()),
        }
    }
}

/// Ends a request that `Client::begin` has authorised. Records a failed change in the audit trail, and converts the
/// handler's error into a `Failure`.
pub(super) fn finish<T>(
    cx: &mut TaskContext,
    permit: &Permit,
    result: Result<T, ApiError>,
) -> Result<T, Failure> {
    if let Err(error) = &result {
        cx.with(|kernel, _| access::on_failed(kernel, permit, error));
    }
    result.map_err(failure_of)
}

/// Converts the error of an API handler into a failure of the shell command. HTTP 400 does not become
/// `Verdict::Malformed`, because that verdict means a wrong command line, and here the mistake is in the Compose file.
pub(super) fn failure_of(error: ApiError) -> Failure {
    let verdict = if error.status == StatusCode::FORBIDDEN {
        Verdict::Forbidden
    } else if error.status == StatusCode::UNAVAILABLE {
        Verdict::Unavailable
    } else {
        Verdict::Failed
    };
    Failure {
        verdict,
        text: error.message,
    }
}

/// Returns one tar archive with all files, so that a container gets all of them or none.
pub(super) fn archive_of(files: &[ServiceFile]) -> Result<Vec<u8>, Failure> {
    let mut archive = Vec::new();
    for file in files {
        let path = file.path.trim_start_matches('/');
        let size = file.content.len() as u64;
        let Some(header) = TarHeader::encode_owned(path, size, file.mode, file.uid, file.gid)
        else {
            let path = excerpt(&file.path);
            return Err(format!(
                "cannot copy {path}: its path is too long, or its uid or gid too large"
            )
            .into());
        };
        archive.extend(header);
        archive.extend_from_slice(&file.content);
        archive.resize(archive.len().next_multiple_of(HEADER_BYTES), 0);
    }

    // Two blocks of zeros end an archive.
    archive.resize(archive.len() + 2 * HEADER_BYTES, 0);
    Ok(archive)
}
