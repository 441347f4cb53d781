//! The endpoints for volumes.
//!
//! A volume has two names: the one that Docker's clients use, such as `shop_data`, and its *key*, such as `shop-data`,
//! which the node's shell uses. A volume's *resource* is its entry in the configuration, with its Docker name and
//! labels. A volume has no resource if it exists only because a service created in the shell mounts it.

use super::caller::ApiCaller;
use super::exchange::Exchange;
use crate::security::users::Scope;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::service::record::Labels;
use crate::workloads::containers::volumes::catalog::{
    self, ANONYMOUS_LABEL, VolumeEntry, VolumeResource,
};
use crate::workloads::name::DockerName;
use crate::workloads::schedule::inventory;
use crate::workloads::volumes;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::failure::excerpt;
use rayos_base::wall_time::WallTime;
use rayos_docker::containers::PROJECT_LABEL;
use rayos_docker::json::{pairs, text};
use rayos_docker::time::rfc3339;
use rayos_docker::volumes::{DRIVER, DriverOptions, VolumeBackend};
use rayos_docker::{ApiError, ApiVersion, Filters, StatusCode, UNKNOWN, VolumeRoute};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_service_spec::project::ProjectName;
use serde_json::{Value, json};

/// How many bytes of a volume list are built in one step of the control loop.
const STEP_BYTES: usize = 16 << 10;

/// The volumes of the cluster, together with the projects that the caller may see.
pub(super) struct VolumeTable {
    all: Vec<VolumeEntry>,
    scope: Scope,
}

impl VolumeTable {
    pub(super) async fn read(cx: &mut TaskContext, caller: &ApiCaller) -> Self {
        inventory::catch_up(cx).await;
        Self {
            all: cx.with(|cx, _| catalog::list(cx)),
            scope: caller.scope().clone(),
        }
    }

    pub(super) fn visible(&self) -> impl Iterator<Item = &VolumeEntry> {
        self.all
            .iter()
            .filter(|it| self.scope.sees(it.resource.project.as_deref()))
    }

    /// Finds a visible volume by its Docker name, or else by its key, the name that the shell uses.
    pub(super) fn find(&self, name: &str) -> Option<&VolumeEntry> {
        if name.is_empty() {
            return None;
        }
        let named = self.visible().find(|it| it.resource.name.as_str() == name);
        named.or_else(|| self.visible().find(|it| it.key.as_str() == name))
    }

    /// Adds a volume to this table, but not to the configuration. With an empty `name`, the volume is anonymous.
    pub(super) fn add(
        &mut self,
        cx: &mut TaskContext,
        name: &str,
        project: Option<&ProjectName>,
        labels: Labels,
        driver_options: DriverOptions,
    ) -> Result<VolumeEntry, ApiError> {
        let mut resource = VolumeResource {
            name: DockerName::new(name),
            project: project.map(ToString::to_string),
            labels,
            driver_options,
            created_unix_ns: cx
                .with(|cx, _| cx.clock.at(cx.now()))
                .map(WallTime::as_nanos),
        };
        self.scope.check_project(resource.project.as_deref())?;

        if name.is_empty() {
            let id: [u8; 32] = cx.with(|cx, _| cx.random_bytes());
            resource.name = DockerName::new(Hex(&id).to_string());
            resource
                .labels
                .insert(ANONYMOUS_LABEL.into(), String::new());
        }

        let Some(key) = resource.new_key(self.scope.is_limited()) else {
            return Err(ApiError::bad_request(format!(
                "invalid volume name \"{}\"; use letters, digits, _, . or -, or an absolute path for a bind mount",
                excerpt(name)
            )));
        };
        let mut entry = VolumeEntry {
            key,
            resource,
            ..VolumeEntry::default()
        };

        let has_resource =
            cx.with(|cx, _| cx.config.current().contains::<VolumeResource>(&entry.key));
        for other in self
            .all
            .iter()
            .filter(|it| it.key == entry.key || it.resource.name.as_str() == name)
        {
            // Refuse a name that is in use. There is one exception: if an existing volume has the same key but no
            // resource, this request adopts it, with its data. That volume must be unused, or belong to the same
            // project.
            let is_own = other.users.is_empty() || other.resource.project == entry.resource.project;
            if has_resource || other.key != entry.key || !is_own {
                return Err(ApiError::conflict(format!(
                    "the volume name {name} is in use; choose another"
                )));
            }
            entry.is_local = other.is_local;
        }

        self.all.push(entry.clone());
        Ok(entry)
    }
}

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: VolumeRoute,
) -> Result<(), ApiError> {
    let body = exchange.json(cx).await?;
    let mut table = VolumeTable::read(cx, &exchange.caller).await;
    let not_found = |name: &str| ApiError::not_found(format!("get {name}: no such volume"));
    match route {
        VolumeRoute::List => Box::pin(list(cx, exchange, &table)).await?,
        VolumeRoute::Create => {
            let volume = Box::pin(create(cx, &exchange.caller, &mut table, &body)).await?;
            exchange.reply_json(StatusCode::CREATED, &describe(&volume));
        }
        VolumeRoute::Prune => Box::pin(prune(cx, exchange, &table)).await?,
        VolumeRoute::Inspect(name) => {
            let volume = table.find(&name).ok_or_else(|| not_found(&name))?;
            let mut answer = describe(volume);
            let options = &volume.resource.driver_options;
            if !options.is_empty() && table.scope.sees_settings() {
                answer["Options"] = json!(options);
            }
            exchange.reply_json(StatusCode::OK, &answer);
        }
        VolumeRoute::Delete(name) => match table.find(&name) {
            Some(volume) => delete(cx, exchange, volume).await?,
            None if exchange.query().flag("force") => {}
            None => return Err(not_found(&name)),
        },
    }
    Ok(())
}

/// Returns a volume as JSON. In Docker, `Mountpoint` is the volume's path on the host. There is no such path here, so
/// the field holds the volume's key.
fn describe(volume: &VolumeEntry) -> Value {
    let resource = &volume.resource;
    json!({
        "Name": resource.name,
        "Driver": DRIVER,
        "Mountpoint": volume.key.as_str(),
        "CreatedAt": rfc3339(resource.created_unix_ns.map(WallTime::from_nanos)),
        "Labels": resource.labels,
        "Scope": "local",
        "Options": null,
    })
}

pub(super) fn disk_usage(volume: &VolumeEntry) -> Value {
    let mut entry = describe(volume);
    entry["UsageData"] = json!({ "Size": volume.used_bytes, "RefCount": volume.users.len() });
    // A local volume is stored on the disks of a single node, and other nodes cannot measure it. So a size of 0 may be
    // wrong, and is reported as unknown.
    if volume.is_local && volume.used_bytes == 0 {
        entry["UsageData"]["Size"] = UNKNOWN.into();
    }
    entry
}

fn has_labels(volume: &VolumeEntry, filters: &Filters) -> bool {
    filters.matches_labels(|key| volume.resource.labels.get(key).map(String::as_str))
}

async fn list(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    table: &VolumeTable,
) -> Result<(), ApiError> {
    let filters = exchange
        .query()
        .filters(&["dangling", "driver", "label", "name"])?;
    let dangling = filters.flag("dangling")?;

    let mut listed = Vec::new();
    for (index, volume) in table.visible().enumerate() {
        if filters.must_yield_before(index) {
            cx.yield_now().await;
        }
        let is_match = dangling.is_none_or(|it| it == volume.users.is_empty())
            && filters.matches("driver", |it| it == DRIVER)
            && filters.matches_pattern("name", volume.resource.name.as_str())
            && has_labels(volume, &filters);
        if is_match {
            listed.push(volume);
        }
    }

    exchange.start_stream(JSON_CONTENT_TYPE);
    exchange
        .write(cx, br#"{"Warnings":null,"Volumes":"#)
        .await?;
    write_array(cx, exchange, &mut listed.into_iter().map(describe)).await?;
    exchange.write(cx, b"}\n").await
}

/// Sends a JSON array a few entries at a time, because a node can have thousands of volumes.
pub(super) async fn write_array(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    entries: &mut dyn Iterator<Item = Value>,
) -> Result<(), ApiError> {
    let mut text = String::from("[");
    for (index, entry) in entries.enumerate() {
        if index > 0 {
            text.push(',');
        }
        text += &entry.to_string();

        if text.len() >= STEP_BYTES {
            exchange.write(cx, text.as_bytes()).await?;
            text.clear();
            cx.yield_now().await;
        }
    }

    text.push(']');
    exchange.write(cx, text.as_bytes()).await
}

/// Creates a volume. If `table` already has a volume of that name, returns that volume instead.
pub(super) async fn create(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    table: &mut VolumeTable,
    body: &Value,
) -> Result<VolumeEntry, ApiError> {
    let options = DriverOptions::from_iter(pairs(body, "DriverOpts")?);
    VolumeBackend::parse(text(body, "Driver")?, &options)?;
    let name = text(body, "Name")?;
    if let Some(existing) = table.find(name) {
        return Ok(existing.clone());
    }
    let labels = Labels::from_iter(pairs(body, "Labels")?);
    let label = labels.get(PROJECT_LABEL).map(String::as_str);
    let project = label
        .or(caller.scope().only_project())
        .map(parse_project)
        .transpose()?;
    let volume = table.add(cx, name, project.as_ref(), labels, options)?;
    let change = caller.authorize(volume.resource.project.as_deref())?;
    change
        .commit(cx, &mut |config, _| {
            volumes::put(config, &volume).map(|()| String::new())
        })
        .await
        .map_err(Failure::from)?;
    Ok(volume)
}

pub(super) fn parse_project(name: &str) -> Result<ProjectName, ApiError> {
    ProjectName::parse(name).ok_or_else(|| ApiError::bad_request("invalid project name"))
}

async fn delete(
    cx: &mut TaskContext,
    exchange: &Exchange,
    volume: &VolumeEntry,
) -> Result<(), ApiError> {
    let change = exchange
        .caller
        .authorize(volume.resource.project.as_deref())?;
    cx.with(|cx, _| volumes::check_deletable(cx, volume))
        .map_err(|why| {
            ApiError::conflict(format!("remove {}: {}", volume.resource.name, why.text))
        })?;
    Ok(Box::pin(volumes::delete(cx, &change, &volume.key)).await?)
}

async fn prune(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    table: &VolumeTable,
) -> Result<(), ApiError> {
    let filters = exchange.query().filters(&["all", "label", "label!"])?;
    let takes_named = filters
        .flag("all")?
        .unwrap_or(exchange.version() < ApiVersion(1, 42));

    let mut deleted = Vec::new();
    let mut reclaimed_bytes = 0;
    for (index, volume) in table.visible().enumerate() {
        if filters.must_yield_before(index) {
            cx.yield_now().await;
        }
        let is_selected =
            (takes_named || volume.resource.is_anonymous()) && has_labels(volume, &filters);
        // Prune only volumes that have a resource. An unused volume without one may hold data that is still wanted:
        // `project delete` may have kept it, or a restore or a rollback may have removed the services that mounted it.
        let has_resource =
            cx.with(|cx, _| cx.config.current().contains::<VolumeResource>(&volume.key));
        if is_selected
            && has_resource
            && cx
                .with(|cx, _| volumes::check_deletable(cx, volume))
                .is_ok()
        {
            delete(cx, exchange, volume).await?;
            deleted.push(volume.resource.name.as_str());
            reclaimed_bytes += volume.used_bytes;
        }
    }

    exchange.reply_json(
        StatusCode::OK,
        &json!({ "VolumesDeleted": deleted, "SpaceReclaimed": reclaimed_bytes }),
    );
    Ok(())
}
