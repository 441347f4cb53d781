//! The mounts of a container, for create and inspect.
//!
//! Docker's bind mounts name paths on the host, but a container here may run on any node, and no node has the client's
//! files. So each bind mount becomes a subpath of the *project's directory*, a volume into which the user copies the
//! files. `plan` translates a request into the container's `Mounts`, and `MountPlan::warnings` tells the user which
//! sources have yet to be copied.

use super::caller::ApiCaller;
use super::socket;
use super::volumes::{VolumeTable, parse_project};
use crate::subsystem::KernelContext;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::defaults;
use crate::workloads::containers::images::image_with_digest;
use crate::workloads::containers::service::all_services;
use crate::workloads::containers::service::record::Labels;
use crate::workloads::containers::shared_paths::SharedPath;
use crate::workloads::containers::volumes::anonymous::{subpath_for, unmounted_image_paths};
use crate::workloads::containers::volumes::catalog::{
    VolumeEntry, VolumeResource, client_directory, set_client_directory,
};
use crate::workloads::containers::{ContainerSettings, Rehearsal};
use crate::workloads::name::{DockerName, Name};
use crate::workloads::schedule::inventory::ContainerView;
use crate::workloads::volumes;
use crate::workloads::volumes::directory::client::{DIRECTORY_MODE, PROJECTS_PATH, ProjectFile};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_compose::model::HostMount;
use rayos_compose::model::{Mount, MountSource};
use rayos_compose::{HOST_ROOT, join_path, project_path, quote_word};
use rayos_config::Configuration;
use rayos_docker::ApiError;
use rayos_docker::archive::PROJECT_MOUNT;
use rayos_docker::json::pairs;
use rayos_docker::mounts::{MountRequest, MountRequests, client_path};
use rayos_docker::volumes::{DRIVER, DriverOptions, VolumeBackend};
use rayos_init_protocol::TmpfsMount;
use rayos_init_protocol::files::{PathError, PathOperation, PathResponse, PathResult};
use rayos_service_spec::SpecError;
use rayos_service_spec::mounts::{Mounts, SharedMount, VolumeMount, relative_to};
use rayos_service_spec::project::DEFAULT_PROJECT;
use rayos_service_spec::project::{ProjectName, is_directory_volume};
use serde_json::{Value, json};

const BLANK_DIRECTORIES_MAX: usize = 64;

pub(super) struct MountPlan {
    /// All mounts of the new container.
    pub mounts: Mounts,
    /// The virtual devices that the request mounts as if they were files.
    pub devices: Vec<String>,
    project: Option<ProjectName>,
    sees_all_projects: bool,
    /// The project whose directory has the sources of bind mounts.
    directory: ProjectName,
    rehearsal: Option<Rehearsal>,
    labels: Labels,
    requests: MountRequests,
    new_volumes: Vec<VolumeEntry>,
}

/// Returns the project of the volumes that a create request mounts, directly or through `--volumes-from`. If the
/// request has no project label, the new container is put into that project.
pub(super) async fn project_of(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    body: &Value,
) -> Result<Option<String>, ApiError> {
    let requests = MountRequests::parse(body)?;
    if let Some(from) = requests.volumes_from.first() {
        return Ok(caller.find_container(cx, &from.container).await?.project);
    } else if requests.mounts.is_empty() {
        return Ok(None);
    }
    let table = VolumeTable::read(cx, caller).await;
    let mut sources = requests.mounts.iter().map(|it| &it.source);
    Ok(sources.find_map(|source| {
        let volume = table.find(source)?;
        let project = ProjectName::parse(volume.resource.project.as_deref()?)?;
        // A user who is limited to a project can create a volume with a common name such as `pgdata`, and the volume
        // then belongs to that project. An administrator's container that mounts `pgdata` must not end up in the user's
        // project by accident. So for a caller without limits, ignore such a volume if the name in the request does not
        // show the project.
        let is_id = source.len() == 2 * size_of::<Digest>() && volume.resource.is_anonymous();
        let names_project = project.is_prefix_of(source) || source == volume.key.as_str();
        let may_be_bait = project.owns(&volume.key) && !names_project && !is_id;
        (caller.scope().is_limited() || !may_be_bait).then(|| project.to_string())
    }))
}

/// Plans the mounts of a new container: those in the create request, and an anonymous volume for each remaining
/// `VOLUME` of the image. No volume is created yet.
pub(super) async fn plan(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    body: &Value,
    settings: &ContainerSettings,
) -> Result<MountPlan, ApiError> {
    let mut requests = MountRequests::parse(body)?;
    let mut table = VolumeTable::read(cx, caller).await;
    let project = settings.project();
    let mut plan = MountPlan {
        mounts: settings.spec.mounts.clone(),
        devices: Vec::new(),
        project: project.cloned(),
        sees_all_projects: !caller.scope().is_limited(),
        directory: parse_project(project.map_or(DEFAULT_PROJECT, ProjectName::as_str))?,
        rehearsal: project.and_then(|it| cx.with(|cx, _| cx.config.current().get(it.as_str()))),
        labels: Labels::from_iter(pairs(body, "Labels")?),
        requests: MountRequests::default(),
        new_volumes: Vec::new(),
    };

    let security = &settings.spec.security;
    let uses_store = !security.buckets.is_empty() || !security.key_prefixes.is_empty();
    if plan.rehearsal.is_some() && uses_store {
        return Err(ApiError::conflict(format!(
            "{} is a rehearsal, and has no copy of buckets or keys; remove the labels rayos.bucket and rayos.key-prefix",
            plan.directory
        )));
    }

    for request in &mut requests.mounts {
        plan.resolve_bind_volume(&table, request)?;
    }
    Box::pin(plan.adopt_sources(cx, &mut requests))
        .await
        .map_err(|error| Failure::from(format!("cannot read the project's directory: {error}")))?;

    for request in &requests.mounts {
        plan.add_request(
            cx,
            &mut table,
            request,
            !requests.working_directory.is_empty(),
        )?;
    }

    for (path, options) in &requests.tmpfs {
        let invalid = || SpecError::invalid("tmpfs", &format!("{path}:{options}"));
        let tmpfs = TmpfsMount::with_options(path, options).ok_or_else(invalid)?;
        plan.mounts.tmpfs.push(tmpfs);
    }

    let mut targets = Vec::from_iter(requests.targets().cloned());
    // If several containers of `--volumes-from` mount the same path, the last one wins, so go through them in reverse.
    for from in requests.volumes_from.iter().rev() {
        let other = caller.find_container(cx, &from.container).await?;
        plan.check_project(&other.name, other.project.as_deref())?;
        for mut mount in other.settings.spec.mounts.volumes.iter().cloned() {
            if let Some(volume) = table.visible().find(|it| it.key == mount.volume) {
                plan.check_volume(volume)?;
            }
            if !targets.contains(&mount.path) {
                mount.is_read_only |= from.is_read_only;
                mount.is_noimport = true;
                targets.push(mount.path.clone());
                plan.mounts.volumes.push(mount);
            }
        }
        plan.inherit_shares(&other.settings.spec.mounts, from.is_read_only, &mut targets);
    }

    let of_image = unmounted_image_paths(&defaults::read(cx, settings.digest).await?, &targets);
    for path in requests.declared_paths.iter().chain(&of_image) {
        if !targets.contains(path) {
            let volume = plan.find_or_add_volume(cx, &mut table, None, path)?;
            let mount = plan.volume_mount(&volume, path);
            targets.push(mount.path.clone());
            plan.mounts.volumes.push(mount);
        }
    }

    if !plan.new_volumes.is_empty() {
        VolumeBackend::parse(&requests.driver, &DriverOptions::new())?;
    }
    plan.requests = requests;
    Ok(plan)
}

impl MountPlan {
    /// Adds the shares and shared paths of another container, except those whose mount points are in `targets`.
    fn inherit_shares(&mut self, other: &Mounts, is_read_only: bool, targets: &mut Vec<String>) {
        for share in &other.network_mounts {
            if !targets.contains(&share.path) {
                targets.push(share.path.clone());
                self.mounts.network_mounts.push(share.clone().mounted_at(
                    &share.path,
                    "",
                    is_read_only,
                ));
            }
        }
        for mut shared in other.shared.iter().cloned() {
            if !targets.contains(&shared.path) {
                targets.push(shared.path.clone());
                shared.is_read_only |= is_read_only;
                self.mounts.shared.push(shared);
            }
        }
    }

    /// Replaces a volume that is only another name for a path of the host by a bind mount of that path.
    fn resolve_bind_volume(
        &self,
        table: &VolumeTable,
        request: &mut MountRequest,
    ) -> Result<(), ApiError> {
        let is_volume = matches!(request.mount.source, MountSource::Volume(_));
        let volume = table.find(&request.source).filter(|_| is_volume);
        let options = volume.map_or(&request.driver_options, |it| &it.resource.driver_options);
        if let VolumeBackend::Bind(device) = VolumeBackend::parse("", options)? {
            request.source = join_path(&device, &core::mem::take(&mut request.mount.subpath));
            request.mount.source = MountSource::Bind(request.source.clone());
        }
        Ok(())
    }

    /// Makes the bind mounts of Compose and of `schedule apply` find the data that the other has stored.
    ///
    /// `schedule apply` stores a source as the Compose file spells it, such as `~/data` or `../data`. Compose sends
    /// an absolute path on the client's computer instead, which maps to a different subpath of the project's
    /// directory. So if data exists under one of the file's possible spellings, the request is changed to mount that
    /// data. In the other direction, the absolute path follows from the folder in which Compose has run.
    async fn adopt_sources(
        &self,
        cx: &mut TaskContext,
        requests: &mut MountRequests,
    ) -> PathResult<()> {
        let directory = cx.with(|cx, _| client_directory(cx.config.current(), &self.directory));
        for mut request in core::mem::take(&mut requests.mounts) {
            let mut sources = requests.spellings(&request.mount);
            if let MountSource::Bind(own) = &request.mount.source
                && let Some(absolute) = directory.as_ref().and_then(|it| client_path(it, own))
            {
                sources.extend([own.clone(), absolute]);
            }

            let is_stored =
                bind_subpath(&request.mount).is_some() && request.mount.refusal().is_none();
            for source in sources {
                if is_stored && self.has_source(cx, &source).await? {
                    request.mount.source = MountSource::Bind(source);
                    break;
                }
            }
            requests.mounts.push(request);
        }
        Ok(())
    }

    async fn has_source(&self, cx: &mut TaskContext, source: &str) -> PathResult<bool> {
        match self.file(&project_path(source))?.stat(cx).await {
            Err(PathError::NotFound) => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn add_request(
        &mut self,
        cx: &mut TaskContext,
        table: &mut VolumeTable,
        request: &MountRequest,
        is_compose: bool,
    ) -> Result<(), ApiError> {
        let wanted = &request.mount;
        if let Some(shared) = cx.with(|cx, _| shared_mount(cx.config.current(), wanted)) {
            self.mounts.shared.push(shared);
            return Ok(());
        }
        if let Some((what, remedy)) = wanted.refusal() {
            return Err(ApiError::bad_request(format!(
                "{}: {what} is not supported; {remedy}",
                request.source
            )));
        }

        if let Some(HostMount::VirtualDevice(path)) = wanted.host_mount() {
            self.devices.push(path.into());
        }
        if matches!(
            wanted.source,
            MountSource::Bind(_) | MountSource::Tmpfs { .. }
        ) {
            let added = self.mounts.add_bind_or_tmpfs(&self.directory, wanted);
            return added.map_err(ApiError::bad_request);
        }

        let volume = self.find_or_add_volume(cx, table, Some(request), &wanted.target)?;
        match VolumeBackend::parse("", &volume.resource.driver_options)? {
            VolumeBackend::Cluster | VolumeBackend::Bind(_) => {}
            VolumeBackend::Tmpfs(options) => {
                let tmpfs = TmpfsMount::with_options(&wanted.target, &options);
                self.mounts
                    .tmpfs
                    .push(tmpfs.ok_or_else(|| SpecError::invalid("tmpfs", &options))?);
                return Ok(());
            }
            VolumeBackend::Network(share) => {
                let mount = share.mounted_at(&wanted.target, &wanted.subpath, wanted.is_read_only);
                self.mounts.network_mounts.push(mount);
                return Ok(());
            }
        }

        let mut mount = self.volume_mount(&volume, &wanted.target);
        mount.subpath.clone_from(&wanted.subpath);
        mount.is_read_only = wanted.is_read_only;
        mount.is_nocopy = wanted.is_nocopy;
        // A project's service that was created in the shell keeps its anonymous volumes as directories of a single
        // volume. When Compose replaces a container of such a service, it asks for that volume again, but without the
        // directory. So derive the directory from the mount point.
        if is_compose
            && mount.subpath.is_empty()
            && self.directory.is_anonymous_volume(&mount.volume)
        {
            mount.subpath = subpath_for(&mount.path);
        }
        self.mounts.volumes.push(mount);
        Ok(())
    }

    /// Without a `request`, this adds an anonymous volume.
    fn find_or_add_volume(
        &mut self,
        cx: &mut TaskContext,
        table: &mut VolumeTable,
        request: Option<&MountRequest>,
        target: &str,
    ) -> Result<VolumeEntry, ApiError> {
        let name = request.map_or("", |it| &it.source);
        let rehearsal = self.rehearsal.as_ref();
        let copy = rehearsal.and_then(|it| it.copy_for(name, &self.labels, target));
        let volume = if let Some(copy) = copy.and_then(|it| table.find(it)) {
            copy.clone()
        } else if let Some(existing) = table.find(name) {
            existing.clone()
        } else {
            let labels = request
                .iter()
                .flat_map(|it| it.labels.iter().cloned())
                .collect();
            let options = request
                .map(|it| it.driver_options.clone())
                .unwrap_or_default();
            let new = table.add(cx, name, self.project.as_ref(), labels, options)?;
            self.new_volumes.push(new.clone());
            new
        };
        self.check_volume(&volume)?;
        Ok(volume)
    }

    fn volume_mount(&self, volume: &VolumeEntry, path: &str) -> VolumeMount {
        let seems_own = self.project.as_ref().is_some_and(|it| it.owns(&volume.key));
        VolumeMount {
            is_external: seems_own && volume.resource.project.is_none(),
            volume: volume.key.clone(),
            path: path.into(),
            is_noimport: true,
            is_private: true,
            ..VolumeMount::default()
        }
    }

    fn check_volume(&self, volume: &VolumeEntry) -> Result<(), ApiError> {
        let name = &volume.resource.name;
        if volume.is_local {
            return Err(ApiError::conflict(format!(
                "volume {name} is local to one node; choose another name"
            )));
        }

        // A volume without a project may be one that the original uses. A volume with driver options has no data here.
        let is_foreign = volume.resource.project.is_none() && !self.directory.owns(&volume.key);
        if self.rehearsal.is_some() && is_foreign && volume.resource.driver_options.is_empty() {
            return Err(ApiError::conflict(format!(
                "{} is a rehearsal, and has no copy of the volume {name}; remove that mount",
                self.directory
            )));
        }
        self.check_project(name, volume.resource.project.as_deref())
    }

    fn check_project(&self, name: &DockerName, owner: Option<&str>) -> Result<(), ApiError> {
        match owner {
            Some(owner) if ProjectName::parse(owner) != self.project => Err(ApiError::conflict(
                format!("{name} belongs to the project {owner}, and projects share no volumes"),
            )),
            _ => Ok(()),
        }
    }

    /// Changes `settings` to mount a directory of `volume` in place of each new anonymous volume. This is for cron
    /// jobs. An anonymous volume gets a random name, and a job has no permanent container that could pass that name on
    /// when the job is updated. The name of `volume` is fixed, so the data survives updates.
    pub(super) fn keep_anonymous_in(&mut self, volume: &Name, settings: &mut ContainerSettings) {
        let anonymous = self
            .new_volumes
            .extract_if(.., |it| it.resource.is_anonymous());
        let keys = Vec::from_iter(anonymous.map(|it| it.key));

        // Change the mounts in `settings`, not the copy in `self.mounts`: `limit_to_author` has applied the user's
        // restrictions only to `settings`.
        for mount in &mut settings.spec.mounts.volumes {
            if keys.contains(&mount.volume) {
                mount.volume = volume.clone();
                mount.subpath = subpath_for(&mount.path);
            }
        }
    }

    /// Adds the new volumes to the configuration. Call this within the configuration change that creates the container.
    pub(super) fn create_volumes(&self, config: &mut Configuration) -> Result<(), Failure> {
        let directory = &self.requests.working_directory;
        let is_on_client = !directory.is_empty() && !directory.starts_with(PROJECTS_PATH);
        let is_outer = |it: &VolumeMount| {
            is_directory_volume(&it.volume) && relative_to(&it.subpath, HOST_ROOT).is_some()
        };
        if let Some(project) = &self.project
            && is_on_client
            && self.mounts.volumes.iter().any(is_outer)
        {
            set_client_directory(config, project, directory)?;
        }

        self.new_volumes
            .iter()
            .try_for_each(|it| volumes::put(config, it))
    }

    /// Returns warnings about the bind mounts, with a `docker cp` command for each source that the cluster lacks. The
    /// commands name the container by `id`, because Compose may still rename it.
    pub(super) async fn warnings(self, cx: &mut TaskContext, id: &str) -> Vec<String> {
        let mut missing = Vec::new();
        let mut warnings = Vec::new();
        let has_shares = !self.mounts.shared.is_empty() || !self.mounts.network_mounts.is_empty();
        if let Some(rehearsal) = self.rehearsal.as_ref().filter(|_| has_shares) {
            warnings.push(format!(
                "{} is a rehearsal of {}, so its shared paths and network volumes are read-only",
                self.directory, rehearsal.original
            ));
        }
        if self.mounts.docker_socket.is_some() && self.sees_all_projects {
            warnings.extend(
                cx.with(|cx, _| socket::advice(cx.config.current(), self.directory.as_str())),
            );
        }
        for request in &self.requests.mounts {
            let MountRequest {
                mount,
                source,
                propagation,
                ..
            } = request;
            if mount.host_mount() == Some(HostMount::Dbus) {
                warnings.push(format!(
                    "{source} is not mounted, because a node has no D-Bus"
                ));
            }
            let is_shared = self.mounts.shared.iter().any(|it| it.path == mount.target);
            let Some(subpath) = bind_subpath(mount).filter(|_| !is_shared) else {
                continue;
            };

            warnings.extend(cx.with(|cx, _| self.sharing_advice(cx, mount)));
            if !matches!(propagation.as_str(), "" | "private" | "rprivate") {
                warnings.push(format!(
                    "{source}: {propagation} has no effect, because mounts do not propagate"
                ));
            }
            match Box::pin(self.prepare_source(cx, &subpath)).await {
                Ok(true) => {}
                Ok(false) => missing.push((request, subpath)),
                Err(error) => {
                    warnings.push(format!("cannot look for {source} in the cluster: {error}"))
                }
            }
        }

        let has_inner = missing.iter().any(|(it, _)| it.is_in_working_directory());
        // Advise copying the client's whole Compose directory only if the project's directory has no files yet.
        // Otherwise the copy could overwrite newer data in the cluster.
        if has_inner && Box::pin(self.is_directory_blank(cx)).await {
            missing.retain(|(it, _)| !it.is_in_working_directory());
            warnings.push(copy_advice(&self.requests.working_directory, "", id));
        }
        for (request, subpath) in missing {
            warnings.push(copy_advice(&request.source, &subpath, id));
        }
        warnings
    }

    /// On a Docker host, two projects that name the same absolute path have the same files. Here they do not by default.
    fn sharing_advice(&self, cx: &KernelContext, mount: &Mount) -> Option<String> {
        let source = match &mount.source {
            MountSource::Bind(source) if source.starts_with('/') && self.sees_all_projects => {
                source
            }
            _ => return None,
        };
        let others =
            all_services(cx.config.current()).filter(|it| it.project() != self.project.as_ref());
        for other in others {
            let binds = other
                .spec
                .mounts
                .volumes
                .iter()
                .filter(|it| is_directory_volume(&it.volume));
            for theirs in binds.filter_map(|it| it.subpath.strip_prefix(HOST_ROOT)) {
                let outer = if theirs.len() < source.len() {
                    theirs
                } else {
                    source
                };
                if relative_to(source, outer)
                    .and(relative_to(theirs, outer))
                    .is_some()
                {
                    let project = other.project().map_or(DEFAULT_PROJECT, ProjectName::as_str);
                    return Some(format!(
                        "the project {project} has another {outer}; to make it the same, run: project shared add {}",
                        quote_word(outer)
                    ));
                }
            }
        }
        None
    }

    fn file(&self, subpath: &str) -> PathResult<ProjectFile> {
        let file = ProjectFile::parse(&format!("{}/{subpath}", self.directory));
        file.map_err(|why| PathError::Failed(why.text))
    }

    /// Whether it is certain that the project's directory contains no files, only directories.
    async fn is_directory_blank(&self, cx: &mut TaskContext) -> bool {
        let mut pending = Vec::from([String::new()]);
        for _ in 0..BLANK_DIRECTORIES_MAX {
            let Some(path) = pending.pop() else {
                return true;
            };
            let Ok(mut file) = self.file(&path) else {
                return false;
            };
            let response = file.request(cx, PathOperation::List { position: 0 }).await;
            let Ok(PathResponse::Entries {
                entries,
                next: None,
            }) = response
            else {
                return false;
            };
            for (name, stat) in entries {
                if stat.size_bytes.is_some() || pending.len() == BLANK_DIRECTORIES_MAX {
                    return false;
                }
                pending.push(format!("{path}/{name}"));
            }
        }
        false
    }

    /// Returns whether the source of a bind mount has content, that is, whether it is a file or a non-empty directory.
    ///
    /// If the source is missing, this creates its parent directory. The warning for a missing source advises a
    /// `docker cp` into that parent, which works for both a file and a directory, whether or not the container has
    /// started.
    async fn prepare_source(&self, cx: &mut TaskContext, subpath: &str) -> PathResult<bool> {
        let mut file = self.file(subpath)?;
        let operation = match file.stat(cx).await {
            Ok(stat) if stat.size_bytes.is_some() => return Ok(true),
            Ok(_) => PathOperation::List { position: 0 },
            Err(PathError::NotFound) => {
                file.path = parent_of(subpath).trim_end_matches('/').into();
                PathOperation::MakeDirectory {
                    mode: DIRECTORY_MODE,
                }
            }
            Err(error) => return Err(error),
        };
        let response = file.request(cx, operation).await?;
        Ok(matches!(response, PathResponse::Entries { entries, .. } if !entries.is_empty()))
    }
}

/// Returns the mount of a shared path, if the source of `mount` lies in one.
fn shared_mount(config: &Configuration, mount: &Mount) -> Option<SharedMount> {
    let MountSource::Bind(source) = &mount.source else {
        return None;
    };
    SharedPath::containing(config, source).filter(|_| mount.host_mount().is_none())?;
    Some(SharedMount {
        source: source.clone(),
        path: mount.target.clone(),
        is_read_only: mount.is_read_only,
    })
}

fn copy_advice(source: &str, subpath: &str, id: &str) -> String {
    // With `schedule apply`, the source is already a path in the cluster. `docker cp` would look for that path on the
    // client's machine, so advise `scp` instead.
    if source.starts_with(PROJECTS_PATH) {
        return format!(
            "the cluster has no files of {source}; if the container needs them, copy them there with scp and restart it"
        );
    }

    let contents = if subpath.is_empty() { "/." } else { "" };
    let from = quote_word(&format!("{}{contents}", source.trim_end_matches('/')));
    let to = quote_word(&format!("{id}:{PROJECT_MOUNT}/{}", parent_of(subpath)));
    format!(
        "the cluster has no files of {source}; if the container needs them, copy them and restart it: docker cp -L {from} {to}"
    )
}

/// Returns the directory part of a path, with its trailing slash.
fn parent_of(path: &str) -> &str {
    path.trim_end_matches(|it: char| it != '/')
}

/// Returns the path of a bind mount's source within the project's directory. Returns `None` for other kinds of mounts,
/// and for binds of system files such as `/etc/localtime`, which do not come from that directory.
pub(super) fn bind_subpath(mount: &Mount) -> Option<String> {
    match &mount.source {
        MountSource::Bind(path) if mount.host_mount().is_none() => Some(project_path(path)),
        _ => None,
    }
}

/// Returns the JSON array `Mounts` for the responses of `docker ps` and `docker inspect`.
pub(super) fn mount_points(config: &Configuration, container: &ContainerView) -> Value {
    let requests = container.requested.mounts.requests();
    let settings = &container.settings;
    let is_rehearsal = Rehearsal::includes(config, settings);
    let mut points = Vec::new();
    for mount in &settings.spec.mounts.volumes {
        let request = requests.iter().find(|it| it.mount.target == mount.path);
        let mut point = if is_directory_volume(&mount.volume) {
            let project = container.project.as_deref().unwrap_or(DEFAULT_PROJECT);
            let stored = format!("{PROJECTS_PATH}{project}/{}", mount.subpath);
            let propagation = request
                .map(|it| it.propagation.as_str())
                .filter(|it| !it.is_empty());
            // `Source` is the client's path, which does not tell where the files are. Docker gives a bind mount no name.
            json!({
                "Type": "bind",
                "Name": stored,
                "Source": request.map_or(&stored, |it| &it.source),
                "Propagation": propagation.unwrap_or("rprivate"),
            })
        } else {
            let volume = VolumeResource::of(config, &mount.volume, settings.project());
            json!({
                "Type": "volume",
                "Name": volume.name,
                "Source": mount.volume.as_str(),
                "Driver": DRIVER,
                "Propagation": "",
            })
        };

        point["Destination"] = mount.path.as_str().into();
        point["Mode"] = request.map_or("", |it| it.mode.as_str()).into();
        point["RW"] = (!mount.is_read_only).into();
        points.push(point);
    }

    for share in &settings.spec.mounts.network_mounts {
        let request = requests.iter().find(|it| it.mount.target == share.path);
        points.push(json!({
            "Type": "volume",
            "Name": request.map(|it| &it.source),
            "Source": share.device,
            "Destination": share.path,
            "Driver": DRIVER,
            "Mode": request.map_or("", |it| it.mode.as_str()),
            "RW": !share.is_read_only() && !is_rehearsal,
            "Propagation": "",
        }));
    }

    let shared = settings.spec.mounts.shared.iter().map(|it| {
        (
            it.source.as_str(),
            &it.path,
            it.is_read_only || is_rehearsal,
        )
    });
    let socket = settings
        .spec
        .mounts
        .docker_socket
        .iter()
        .map(|it| ("/var/run/docker.sock", it, false));
    for (source, path, is_read_only) in shared.chain(socket) {
        points.push(json!({
            "Type": "bind",
            "Source": source,
            "Destination": path,
            "Mode": if is_read_only { "ro" } else { "" },
            "RW": !is_read_only,
            "Propagation": "rprivate",
        }));
    }
    Value::Array(points)
}

/// Adds `Mounts`, `Config.Volumes` and the mount settings in `HostConfig` to the response of `docker inspect`.
pub(super) fn inspect(config: &Configuration, container: &ContainerView, answer: &mut Value) {
    let requested = &container.requested.mounts;
    requested.describe(&mut answer["HostConfig"]);
    // The options of a share may hold a password. `docker volume inspect` shows them to those who may see it.
    let entries = answer["HostConfig"]
        .get_mut("Mounts")
        .and_then(Value::as_array_mut);
    for entry in entries.into_iter().flatten() {
        if let Some(options) = entry.pointer_mut("/VolumeOptions/DriverConfig/Options") {
            *options = Value::Null;
        }
    }

    let image = image_with_digest(config, container.settings.digest).unwrap_or_default();
    let of_image = unmounted_image_paths(&image, &[]);
    answer["Config"]["Volumes"] = Value::Null;
    for path in requested.declared_paths.iter().chain(&of_image) {
        answer["Config"]["Volumes"][path] = json!({});
    }
    answer["Mounts"] = mount_points(config, container);
}
