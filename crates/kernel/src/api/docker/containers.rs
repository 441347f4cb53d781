//! The endpoints for creating and updating containers.

use super::caller::ApiCaller;
use super::exchange::Exchange;
use super::mounts::{self, MountPlan};
use super::{images, inspect, networking};
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::containers::images::catalog::FoundImage;
use crate::workloads::containers::{ContainerSettings, limit_to_author};
use crate::workloads::networking::ports::ipv6_warning;
use crate::workloads::operations::container::{self, ContainerRecord};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_config::Configuration;
use rayos_docker::containers::{
    ContainerConfig, PROJECT_LABEL, check_platform, generated_name, merged_labels,
};
use rayos_docker::mounts::RequestedMounts;
use rayos_docker::{ApiError, ContainerRoute, SHORT_ID_DIGITS, StatusCode, json};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::project::ProjectName;
use rayos_service_spec::runtime::RuntimeKind;
use serde_json::{Value, json};

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: ContainerRoute,
) -> Result<(), ApiError> {
    match route {
        ContainerRoute::Create => {
            let body = exchange.json(cx).await?;
            if let Some(platform) = exchange.query().get("platform") {
                check_platform(platform)?;
            }
            let name = exchange.query().get("name");
            let (id, warnings) = Box::pin(create(cx, &exchange.caller, name, &body)).await?;
            exchange.reply_json(
                StatusCode::CREATED,
                &json!({ "Id": id, "Warnings": warnings }),
            );
            Ok(())
        }
        ContainerRoute::Update(reference) => Box::pin(update(cx, exchange, &reference)).await,
        ContainerRoute::List => Box::pin(inspect::list(cx, exchange)).await,
        ContainerRoute::Inspect(reference) => {
            Box::pin(inspect::inspect(cx, exchange, &reference)).await
        }
    }
}

/// A container that has been parsed from a create request, but is not stored in the configuration yet.
pub(super) struct NewContainer {
    pub image: FoundImage,
    pub record: ContainerRecord,
    pub settings: ContainerSettings,
    pub warnings: Vec<String>,
}

/// Creates a container, and returns its ID and warnings. Without `name`, the container gets a generated one.
pub(super) async fn create(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    name: Option<&str>,
    body: &Value,
) -> Result<(String, Vec<String>), ApiError> {
    let (mut new, mounts, change) = Box::pin(plan(cx, caller, name, body)).await?;
    Box::pin(new.store(cx, caller, &change, body, &mounts)).await?;

    let short_id = &new.record.id[..SHORT_ID_DIGITS];
    new.warnings
        .extend(Box::pin(mounts.warnings(cx, short_id)).await);
    Ok((new.record.id, new.warnings))
}

/// Translates and authorises a create request, except for its networks and ports, which `NewContainer::complete` adds.
pub(super) async fn plan(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    name: Option<&str>,
    body: &Value,
) -> Result<(NewContainer, MountPlan, ConfigChange), ApiError> {
    let reference = json::text(body, "Image")?;
    if reference.is_empty() {
        return Err(ApiError::bad_request("the container has no Image"));
    }

    let network_owner = Box::pin(networking::find_owner(cx, caller, body)).await?;
    let inherited = network_owner
        .as_ref()
        .and_then(|it| it.settings.project().cloned());
    let project = project_of(cx, caller, body).await?.or(inherited);
    let project_name = project.as_ref().map(ToString::to_string);
    let change = caller.authorize(project_name.as_deref())?;

    let image = Box::pin(images::find(cx, caller, reference)).await?;
    let mut new = NewContainer::parse(cx, name, body, image)?;
    new.settings.spec.project = project;

    let mounts = Box::pin(mounts::plan(cx, caller, body, &new.settings)).await?;
    new.settings.spec.mounts.clone_from(&mounts.mounts);
    let devices = &mut new.settings.spec.security.devices;
    devices.retain(|it| !mounts.devices.contains(it));
    devices.extend_from_slice(&mounts.devices);
    new.record.requested.mounts = RequestedMounts::parse(body)?;
    let subject = cx.caller();
    let has_default_memory = new.settings.memory_bytes().is_none();
    limit_to_author(cx, subject, &change, &mut new.settings).await?;
    if new.image.runtime.features().has_elastic_memory && change.has_linux_quota() {
        let warnings = new.settings.quota_warnings(has_default_memory);
        new.warnings.extend(warnings);
    }

    let is_pinned = new.settings.spec.placement.node.is_some();
    if is_pinned && !new.settings.spec.mounts.volumes.is_empty() {
        return Err(ApiError::bad_request(
            "a container with volumes cannot be pinned to a node; remove that label, or use schedule run",
        ));
    }
    if let Some(owner) = &network_owner {
        Box::pin(networking::join_pod(cx, &change, owner, &mut new.settings)).await?;
        let mounts = &new.settings.spec.mounts;
        if !mounts.shared.is_empty() || !mounts.network_mounts.is_empty() {
            new.warnings.push(format!(
                "its shares are mounted through the network of {}; a VPN there must let it reach the NAS, or 10.128.0.0/9",
                owner.name
            ));
        }
    }
    Ok((new, mounts, change))
}

/// Whether the request creates a container for a Compose service that has no `restart` key. An explicit `restart: "no"`
/// does not count, because the user has decided.
fn lacks_restart_policy(body: &Value) -> bool {
    let is_service = json::field(body, "Labels")["com.docker.compose.oneoff"] == "False";
    let policy = json::field(json::field(body, "HostConfig"), "RestartPolicy");
    is_service && json::text(policy, "Name").is_ok_and(str::is_empty)
}

async fn project_of(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    body: &Value,
) -> Result<Option<ProjectName>, ApiError> {
    let named = match json::field(body, "Labels")[PROJECT_LABEL].as_str() {
        Some(label) => Some(String::from(label)),
        None => Box::pin(mounts::project_of(cx, caller, body)).await?,
    };
    let scope = caller.scope();
    let named = named.or_else(|| {
        cx.with(|kernel, _| networking::project_of(kernel.config.current(), scope, body))
    });
    let Some(name) = named.as_deref().or(scope.only_project()) else {
        return Ok(None);
    };
    let project = ProjectName::parse(name).ok_or_else(|| {
        ApiError::bad_request("invalid project name; use letters, digits, - or _")
    })?;
    Ok(Some(project))
}

impl NewContainer {
    fn parse(
        cx: &mut TaskContext,
        name: Option<&str>,
        body: &Value,
        image: FoundImage,
    ) -> Result<Self, ApiError> {
        let config = ContainerConfig::parse(body, &image.config)?;
        let features = image.runtime.features();
        if features.has_layers && config.command(&image.config).is_empty() {
            return Err(ApiError::bad_request("no command specified"));
        }

        let mut record = cx.with(|kernel, _| {
            let generated = generated_name(&image.name, &kernel.random_bytes::<4>());
            container::new_record(kernel, name.unwrap_or(&generated))
        });
        record.requested = config.requested;
        record.auto_remove = json::flag(json::field(body, "HostConfig"), "AutoRemove")?;
        record.labels = merged_labels(body, &image.config)?;
        record.check()?;

        let mut settings = ContainerSettings::new(&image.name);
        settings.digest = image.digest;
        settings.spec = config.spec;
        // A Compose service without a `restart` key is still restarted when its node fails. The client sees the cluster
        // as one Docker host that is still up, so it does not expect the failure of one node to stop the service.
        if lacks_restart_policy(body) && !record.auto_remove {
            settings.spec.lifecycle.restart = RestartPolicy::OnNodeFailure;
        }
        if features.has_elastic_memory {
            settings.pin_reservation();
        }
        if features.has_network_stack {
            let hostname = &mut settings.spec.network.hostname;
            hostname.get_or_insert_with(|| record.id[..SHORT_ID_DIGITS].into());
        }
        Ok(Self {
            image,
            record,
            settings,
            warnings: config.warnings,
        })
    }

    async fn store(
        &mut self,
        cx: &mut TaskContext,
        caller: &ApiCaller,
        change: &ConfigChange,
        body: &Value,
        mounts: &MountPlan,
    ) -> Result<(), ApiError> {
        let mut completed = Ok(Vec::new());
        let mut ports = Vec::new();
        let mut edit = |config: &mut Configuration,
                        settings: &mut ContainerSettings,
                        record: &mut ContainerRecord|
         -> Result<(), Failure> {
            completed = self.complete(config, caller, body, mounts, settings, record);
            completed.as_ref().map_err(to_failure)?;
            ports.clone_from(&settings.spec.network.ports);
            Ok(())
        };

        let result = container::create(cx, change, &self.record, &self.settings, &mut edit).await;

        // If `complete` has failed, return its original error. `result` holds the same error as a `Failure`, which has
        // lost the HTTP status that the client expects.
        self.warnings.extend(completed?);
        result?;

        if self.image.runtime.features().is_routed {
            let warning = cx.with(|kernel, _| ipv6_warning(kernel, &ports));
            self.warnings.extend(warning);
        }
        Ok(())
    }

    /// Adds the requested networks and ports to `settings` and `record`, which are copies of the fields of `self`. Also
    /// adds the new volumes to `config`, and returns warnings. Call this within the configuration change that stores
    /// `settings`.
    pub(super) fn complete(
        &self,
        config: &mut Configuration,
        caller: &ApiCaller,
        body: &Value,
        mounts: &MountPlan,
        settings: &mut ContainerSettings,
        record: &mut ContainerRecord,
    ) -> Result<Vec<String>, ApiError> {
        let exposed = self.image.config["ExposedPorts"].as_object();
        let image_ports = Vec::from_iter(exposed.into_iter().flat_map(|it| it.keys()).cloned());
        let warnings = networking::configure(
            config,
            caller.scope(),
            body,
            &image_ports,
            settings,
            &mut record.requested,
        )?;

        mounts.create_volumes(config)?;
        check(settings, record, self.image.runtime)?;
        Ok(warnings)
    }
}

async fn update(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    reference: &str,
) -> Result<(), ApiError> {
    let body = exchange.json(cx).await?;
    let view = exchange.caller.find_container(cx, reference).await?;
    let change = exchange.caller.authorize(view.project.as_deref())?;
    let mut warnings = Vec::new();
    let mut edit =
        |_: &mut Configuration, settings: &mut ContainerSettings, record: &mut ContainerRecord| {
            let old = ContainerConfig::new(settings.spec.clone(), record.requested.clone());
            let new = old.into_updated(&body).map_err(|it| to_failure(&it))?;
            settings.spec = new.spec;
            record.requested = new.requested;
            warnings = new.warnings;
            check(settings, record, view.runtime)
        };
    container::update(cx, &change, &view, &mut edit).await?;
    exchange.reply_json(StatusCode::OK, &json!({ "Warnings": warnings }));
    Ok(())
}

/// Refuses two kinds of settings: options that the kind of image (Linux or WebAssembly) does not support, and `--rm`
/// together with a restart policy. The first would fail only when the container starts. With the second, the container
/// would never be removed.
fn check(
    settings: &ContainerSettings,
    record: &ContainerRecord,
    runtime: RuntimeKind,
) -> Result<(), Failure> {
    if record.auto_remove && settings.spec.lifecycle.restart != RestartPolicy::Never {
        return Err(Failure::malformed(format_args!(
            "a container with AutoRemove cannot have a restart policy"
        )));
    }
    settings.check_image_kind(runtime)
}

fn to_failure(error: &ApiError) -> Failure {
    Failure::malformed(format_args!("{}", error.message))
}
