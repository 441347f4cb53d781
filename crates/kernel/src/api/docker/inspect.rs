//! The endpoints for listing and inspecting containers.

use super::exchange::Exchange;
use super::{images, mounts, networking};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::images::catalog::{ImageContents, image_id};
use crate::workloads::remote::health::{HealthLog, fetch_health_log};
use crate::workloads::remote::sizes::RootSizes;
use crate::workloads::schedule::inventory::{self, ContainerView, RunStatus};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};
use rayos_base::digest::{Digest, Hex};
use rayos_base::sort::IndirectSort;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_docker::containers::{
    ContainerConfig, LIST_FILTERS, check_filters, is_listed, status_text,
};
use rayos_docker::time::rfc3339;
use rayos_docker::{ApiError, Filters, StatusCode, UNKNOWN};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_planner::run::{Health, RunState};
use serde_json::{Value, json};

fn visible_config(exchange: &Exchange, view: &ContainerView) -> ContainerConfig {
    let mut config = ContainerConfig::new(view.settings.spec.clone(), (*view.requested).clone());
    if !exchange.caller.scope().sees_settings() {
        config.redact();
    }
    config
}

/// The facts about an image that list and inspect need. `config` and `bytes` are empty until this node has the image.
#[derive(Default)]
struct ImageFacts {
    digest: Digest,
    config: Value,
    bytes: Option<u64>,
}

impl ImageFacts {
    async fn read(
        cx: &mut TaskContext,
        exchange: &Exchange,
        digest: Digest,
    ) -> Result<Self, ApiError> {
        let mut facts = Self {
            digest,
            ..Self::default()
        };
        if cx.with(|cx, _| ImageContents::has_arrived(cx, &digest)) {
            let contents = Box::pin(ImageContents::read(cx, &digest)).await?;
            facts.bytes = Some(
                contents
                    .layer_sizes()
                    .into_iter()
                    .fold(0, u64::saturating_add),
            );
            // A caller who may not see a container's command does not get the image's configuration either. With the
            // container's command hidden, the image's default command would wrongly be shown in its place.
            if exchange.caller.scope().sees_settings() {
                facts.config = contents.config(&digest)["config"].clone();
            }
        }
        Ok(facts)
    }

    fn add_sizes(&self, own_bytes: Option<u64>, answer: &mut Value) {
        let total = self
            .bytes
            .map(|it| it.saturating_add(own_bytes.unwrap_or(0)));
        answer["SizeRw"] = own_bytes.map_or(Value::from(UNKNOWN), Value::from);
        answer["SizeRootFs"] = total.into();
    }
}

pub(super) async fn inspect(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    reference: &str,
) -> Result<(), ApiError> {
    let view = exchange.caller.find_container(cx, reference).await?;
    let image = ImageFacts::read(cx, exchange, view.settings.digest).await?;
    let config = visible_config(exchange, &view);
    let mut answer = cx.with(|kernel, _| describe(kernel, &view, &config, &image.config));
    answer["Config"]["Labels"] = labels_json(exchange, &view);
    if let Some(health) = view.status.health {
        let mut log = fetch_health_log(cx, &view).await.unwrap_or_default();
        // Hide the output of health checks from a caller who may not see the container's settings, because the output
        // may quote the check's command.
        if !exchange.caller.scope().sees_settings() {
            log.results.clear();
        }
        answer["State"]["Health"] = health_json(health, &view.status, log);
    }
    if exchange.query().flag("size") {
        image.add_sizes(RootSizes::default().get(cx, &view).await, &mut answer);
    }
    exchange.reply_json(StatusCode::OK, &answer);
    Ok(())
}

fn describe(
    cx: &KernelContext,
    view: &ContainerView,
    config: &ContainerConfig,
    image: &Value,
) -> Value {
    let command = config.command(image);
    let mut answer = json!({
        "Id": view.id,
        "Name": format!("/{}", view.name),
        "Created": time_text(Some(view.created_unix_ns)),
        "Path": command.first().map_or("", String::as_str),
        "Args": command.get(1..).unwrap_or_default(),
        "Image": image_id_text(cx, view),
        "RestartCount": view.status.restarts,
        "Driver": "rayos",
        "Platform": view.runtime.features().platform,
    });

    answer["State"] = state_json(&view.status);
    answer["Config"] = config.config_json(image);
    answer["Config"]["Image"] = config.image_reference(&view.settings.image).into();
    answer["HostConfig"] = config.host_config_json();
    answer["HostConfig"]["AutoRemove"] = view.auto_remove.into();
    if view.runtime.features().has_sandbox {
        answer["HostConfig"]["ShmSize"] = config.spec.resources.shm_bytes_or_default().into();
    }

    mounts::inspect(cx.config.current(), view, &mut answer);
    // Add the image's ports and volumes exactly as the image spells them, because Ansible expects that.
    for name in ["ExposedPorts", "Volumes"] {
        for (key, _) in image[name].as_object().into_iter().flatten() {
            answer["Config"][name][key] = json!({});
        }
    }
    networking::describe(cx.config.current(), view, &mut answer);
    networking::describe_lan(cx, view, &mut answer);
    answer
}

fn state_json(status: &RunStatus) -> Value {
    json!({
        "Status": status.state.name(),
        "Running": status.state.is_alive(),
        "Paused": status.state == RunState::Paused,
        "Restarting": status.state == RunState::Restarting,
        "OOMKilled": status.is_oom_killed,
        "Dead": false,
        // Docker reports the PID on the host. Here a container runs in a VM or as WebAssembly, so it has no such PID.
        "Pid": 0,
        "ExitCode": exit_code(status),
        "Error": status.error,
        "StartedAt": time_text(status.started_unix_ns),
        "FinishedAt": time_text(status.finished_unix_ns),
    })
}

fn health_json(health: Health, status: &RunStatus, log: HealthLog) -> Value {
    let results = Value::from_iter(log.results.into_iter().map(|result| {
        json!({
            "Start": time_text(result.started_unix_ns),
            "End": time_text(result.ended_unix_ns),
            "ExitCode": result.exit_code.map_or(UNKNOWN, i64::from),
            "Output": result.output,
        })
    }));
    // As in Docker, a container without a process is unhealthy. Compose would otherwise wait for ever for a dependency
    // that keeps crashing.
    let health = if status.state.has_process() {
        health
    } else {
        Health::Unhealthy
    };
    let streak = status.failing_streak.max(log.failing_streak);
    json!({ "Status": health.name(), "FailingStreak": streak, "Log": results })
}

pub(super) async fn list(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let filters = exchange.query().filters(LIST_FILTERS)?;
    check_filters(&filters)?;
    let limit = exchange.query().number("limit")?.filter(|it| *it > 0);
    let has_stopped =
        exchange.query().flag("all") || limit.is_some() || !filters.values("status").is_empty();
    let mut views = Box::pin(candidates(cx, exchange, &filters)).await?;
    views.retain(|it| has_stopped || it.status.state.is_alive());

    let has_sizes = exchange.query().flag("size");
    exchange.start_stream(JSON_CONTENT_TYPE);
    write_list(cx, exchange, views, &filters, limit, has_sizes).await
}

/// Writes the array of containers for `system df`.
pub(super) async fn write_disk_usage(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
) -> Result<(), ApiError> {
    let filters = Filters::default();
    let views = Box::pin(candidates(cx, exchange, &filters)).await?;
    write_list(cx, exchange, views, &filters, None, true).await
}

/// Writes the JSON array of containers entry by entry, because the whole array could take megabytes.
async fn write_list(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    views: Vec<ContainerView>,
    filters: &Filters,
    limit: Option<i64>,
    has_sizes: bool,
) -> Result<(), ApiError> {
    let mut sizes = RootSizes::default();
    let mut text = String::from("[");
    let mut image = ImageFacts::default();
    let mut count = 0;
    for (index, view) in views.into_iter().enumerate() {
        if filters.must_yield_before(index) {
            cx.yield_now().await;
        }
        let mut entry = cx.with(|kernel, _| summarize(kernel, &view));
        entry["Labels"] = labels_json(exchange, &view);
        let health = view.status.health.map(Health::name);
        if !is_listed(filters, &entry, exit_code(&view.status), health) {
            continue;
        }

        if image.digest != view.settings.digest {
            // One unreadable image must not hide all containers.
            image = ImageFacts::read(cx, exchange, view.settings.digest)
                .await
                .unwrap_or_default();
        }
        let config = visible_config(exchange, &view);
        entry["Image"] = config.image_reference(&view.settings.image).into();
        entry["Command"] = rayos_compose::join_words(&config.command(&image.config)).into();
        if has_sizes {
            image.add_sizes(sizes.get(cx, &view).await, &mut entry);
        }

        if count > 0 {
            text.push(',');
        }
        text += &entry.to_string();
        exchange
            .write(cx, core::mem::take(&mut text).as_bytes())
            .await?;
        count += 1;
        if limit == Some(count) {
            break;
        }
    }

    text += "]\n";
    exchange.write(cx, text.as_bytes()).await
}

/// Returns the containers that the caller may see and that match the filters `before`, `since` and `ancestor`, newest
/// first. The other filters are not applied yet.
async fn candidates(
    cx: &mut TaskContext,
    exchange: &Exchange,
    filters: &Filters,
) -> Result<Vec<ContainerView>, ApiError> {
    let mut views = inventory::list(cx).await;
    views.retain(|it| exchange.caller.scope().sees(it.project.as_deref()));
    views.sort_indirect_by_key(|it| Reverse(it.created_unix_ns));
    for (name, order) in [("before", Ordering::Less), ("since", Ordering::Greater)] {
        if let Some(reference) = filters.values(name).pop().or(exchange.query().get(name)) {
            let other = exchange.caller.find_container(cx, reference).await?;
            views.retain(|it| it.created_unix_ns.cmp(&other.created_unix_ns) == order);
        }
    }
    let ancestors = filters.values("ancestor");
    if ancestors.is_empty() {
        return Ok(views);
    }
    let mut ids = Vec::new();
    let catalog = images::visible(cx, &exchange.caller);
    for reference in ancestors {
        ids.extend(catalog.find(reference).map(|it| it.id));
    }
    cx.with(|kernel, _| views.retain(|it| ids.contains(&image_id(kernel, &it.settings.digest))));
    Ok(views)
}

fn summarize(cx: &KernelContext, view: &ContainerView) -> Value {
    let status = &view.status;
    let since = if status.state.has_process() {
        status.started_unix_ns
    } else {
        status.finished_unix_ns
    };
    let times = cx.clock.at(cx.now()).zip(since);
    let seconds = times.map(|(now, since)| {
        now.as_nanos().saturating_sub(since) / Duration::from_secs(1).as_nanos()
    });
    let text = status_text(
        status.state.name(),
        exit_code(status),
        status.health.map(Health::name),
        seconds,
    );
    let mut entry = json!({
        "Id": view.id,
        "Names": [format!("/{}", view.name)],
        "ImageID": image_id_text(cx, view),
        "Created": WallTime::from_nanos(view.created_unix_ns).as_secs(),
        "State": status.state.name(),
        "Status": text,
    });
    entry["Mounts"] = mounts::mount_points(cx.config.current(), view);
    networking::summarize(cx.config.current(), view, &mut entry);
    // `docker ps` has no column for an address.
    if let Some(address) = networking::describe_lan(cx, view, &mut entry) {
        entry["Status"] = format!("{text} at {address}").into();
    }
    entry
}

fn exit_code(status: &RunStatus) -> i64 {
    let code = status.exit_code.filter(|_| !status.state.has_process());
    code.map_or(0, i64::from)
}

fn labels_json(exchange: &Exchange, view: &ContainerView) -> Value {
    let labels = view
        .labels
        .iter()
        .filter(|(key, _)| exchange.caller.sees_label(key));
    labels
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect()
}

fn image_id_text(cx: &KernelContext, view: &ContainerView) -> String {
    format!("sha256:{}", Hex(&image_id(cx, &view.settings.digest)))
}

fn time_text(unix_ns: Option<u64>) -> String {
    rfc3339(unix_ns.map(WallTime::from_nanos))
}
