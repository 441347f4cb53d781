//! The endpoints for creating and updating containers.

use super::exchange::Exchange;
use super::{images, inspect, mounts, networking};
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::containers::images::catalog::FoundImage;
use crate::workloads::containers::{ContainerSettings, limit_to_author};
use crate::workloads::schedule::lifecycle::{self, ContainerRecord};
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_config::Configuration;
use rayos_docker::containers::{
    ContainerConfig, PROJECT_LABEL, check_platform, generated_name, merged_labels,
};
use rayos_docker::mounts::RequestedMounts;
use rayos_docker::{ApiError, ContainerRoute, SHORT_ID_DIGITS, StatusCode, json};
use rayos_service::lifecycle::RestartPolicy;
use rayos_service::project::ProjectName;
use serde_json::{Value, json};

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: ContainerRoute,
) -> Result<(), ApiError> {
    match route {
        ContainerRoute::Create => Box::pin(create(cx, exchange)).await,
        ContainerRoute::Update(reference) => Box::pin(update(cx, exchange, &reference)).await,
        ContainerRoute::List => Box::pin(inspect::list(cx, exchange)).await,
        ContainerRoute::Inspect(reference) => {
            Box::pin(inspect::inspect(cx, exchange, &reference)).await
        }
    }
}

/// A container that has been parsed from a create request, but is not stored in the configuration yet.
struct NewContainer {
    image: FoundImage,
    record: ContainerRecord,
    settings: ContainerSettings,
    warnings: Vec<String>,
}

async fn create(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let body = exchange.json(cx).await?;
    if let Some(platform) = exchange.query().get("platform") {
        check_platform(platform)?;
    }
    let reference = json::text(&body, "Image")?;
    if reference.is_empty() {
        return Err(ApiError::bad_request("the container has no Image"));
    }
    let network_owner = Box::pin(networking::find_owner(cx, exchange, &body)).await?;
    let inherited = network_owner
        .as_ref()
        .and_then(|it| it.settings.project().cloned());
    let project = project_of(cx, exchange, &body).await?.or(inherited);
    let project_name = project.as_ref().map(ToString::to_string);
    let change = exchange.authorize(project_name.as_deref())?;
    let image = Box::pin(images::find(cx, exchange, reference)).await?;
    let mut new = NewContainer::parse(cx, exchange, &body, image)?;
    new.settings.spec.project = project;

    let mounts = Box::pin(mounts::plan(cx, exchange, &body, &new.settings)).await?;
    new.settings.spec.mounts.clone_from(&mounts.mounts);
    new.record.requested.mounts = RequestedMounts::parse(&body)?;
    let caller = cx.caller();
    limit_to_author(cx, caller, &change, &mut new.settings).await?;

    let is_pinned = new.settings.spec.placement.node.is_some();
    if is_pinned && !new.settings.spec.mounts.volumes.is_empty() {
        return Err(ApiError::bad_request(
            "a container with volumes cannot be pinned to a node; remove that label, or use schedule run",
        ));
    }
    if let Some(owner) = &network_owner {
        Box::pin(networking::join_pod(cx, &change, owner, &mut new.settings)).await?;
    }
    Box::pin(new.store(cx, exchange, &change, &body, &mounts)).await?;
    new.warnings
        .extend(Box::pin(mounts.warnings(cx, &new.record.id[..SHORT_ID_DIGITS])).await);
    let answer = json!({ "Id": new.record.id, "Warnings": new.warnings });
    exchange.reply_json(StatusCode::CREATED, &answer);
    Ok(())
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
    exchange: &Exchange,
    body: &Value,
) -> Result<Option<ProjectName>, ApiError> {
    let named = match json::field(body, "Labels")[PROJECT_LABEL].as_str() {
        Some(label) => Some(String::from(label)),
        None => Box::pin(mounts::project_of(cx, exchange, body)).await?,
    };
    let scope = exchange.scope();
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
        exchange: &Exchange,
        body: &Value,
        image: FoundImage,
    ) -> Result<Self, ApiError> {
        let config = ContainerConfig::parse(body, &image.config)?;
        if image.is_linux && config.command(&image.config).is_empty() {
            return Err(ApiError::bad_request("no command specified"));
        }

        let mut record = cx.with(|kernel, _| {
            let generated = generated_name(&image.name, &kernel.random_bytes::<4>());
            lifecycle::new_record(kernel, exchange.query().get("name").unwrap_or(&generated))
        });
        record.requested = config.requested;
        record.auto_remove = json::flag(json::field(body, "HostConfig"), "AutoRemove")?;
        record.labels = merged_labels(body, &image.config)?;
        record.check()?;

        let mut settings = ContainerSettings::new(&image.name);
        settings.digest = image.digest;
        settings.spec = config.spec;
        // The cluster looks like one Docker host, and that host has not stopped when one of its nodes fails.
        if lacks_restart_policy(body) && !record.auto_remove {
            settings.spec.lifecycle.restart = RestartPolicy::OnNodeFailure;
        }
        if image.is_linux {
            settings.pin_reservation();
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
        exchange: &Exchange,
        change: &ConfigChange,
        body: &Value,
        mounts: &mounts::MountPlan,
    ) -> Result<(), ApiError> {
        let exposed = self.image.config["ExposedPorts"].as_object();
        let image_ports = Vec::from_iter(exposed.into_iter().flat_map(|it| it.keys()).cloned());

        let mut networks = Ok(Vec::new());
        let mut edit = |config: &mut Configuration,
                        settings: &mut ContainerSettings,
                        record: &mut ContainerRecord| {
            networks = networking::configure(
                config,
                exchange.scope(),
                body,
                &image_ports,
                settings,
                &mut record.requested,
            );
            networks.as_ref().map_err(to_failure)?;
            mounts.create_volumes(config)?;
            check(settings, record, self.image.is_linux)
        };

        let result = lifecycle::create(cx, change, &self.record, &self.settings, &mut edit).await;

        // Return a networking error first, because only the original has the HTTP status that the client expects.
        self.warnings.extend(networks?);
        result?;
        Ok(())
    }
}

async fn update(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    reference: &str,
) -> Result<(), ApiError> {
    let body = exchange.json(cx).await?;
    let view = exchange.find_container(cx, reference).await?;
    let change = exchange.authorize(view.project.as_deref())?;
    let mut warnings = Vec::new();
    let mut edit =
        |_: &mut Configuration, settings: &mut ContainerSettings, record: &mut ContainerRecord| {
            let old = ContainerConfig::new(settings.spec.clone(), record.requested.clone());
            let new = old.into_updated(&body).map_err(|it| to_failure(&it))?;
            settings.spec = new.spec;
            record.requested = new.requested;
            warnings = new.warnings;
            check(settings, record, view.is_linux)
        };
    lifecycle::update(cx, &change, &view, &mut edit).await?;
    exchange.reply_json(StatusCode::OK, &json!({ "Warnings": warnings }));
    Ok(())
}

/// Refuses settings with which the container would fail only at its start, or would never be removed despite `--rm`.
fn check(
    settings: &ContainerSettings,
    record: &ContainerRecord,
    is_linux: bool,
) -> Result<(), Failure> {
    if record.auto_remove && settings.spec.lifecycle.restart != RestartPolicy::Never {
        return Err(Failure::malformed(format_args!(
            "a container with AutoRemove cannot have a restart policy"
        )));
    }
    settings.check_image_kind(is_linux)
}

fn to_failure(error: &ApiError) -> Failure {
    Failure::malformed(format_args!("{}", error.message))
}
