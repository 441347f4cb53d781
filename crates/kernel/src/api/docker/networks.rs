//! The endpoints for networks.

use super::caller::ApiCaller;
use super::exchange::Exchange;
use super::networking::{self, find_network, is_visible};
use crate::security::users::Scope;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::network::resource::ContainerNetworkResource;
use crate::workloads::name::DockerName;
use crate::workloads::networking::networks::{self, NetworkView};
use crate::workloads::operations::container;
use crate::workloads::schedule::inventory::{self, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::wall_time::WallTime;
use rayos_config::Configuration;
use rayos_docker::containers::PROJECT_LABEL;
use rayos_docker::networks::{EndpointRequest, NetworkRequest, network_defaults};
use rayos_docker::time::rfc3339;
use rayos_docker::{ApiError, NetworkRoute, StatusCode, json};
use rayos_service_spec::project::ProjectName;
use serde_json::{Value, json};

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: NetworkRoute,
) -> Result<(), ApiError> {
    let body = exchange.json(cx).await?;
    let containers = inventory::list(cx).await;
    let config = cx.with(|kernel, _| kernel.config.current().clone());
    let all = networks::list(&config);
    let used = cx.with(|kernel, _| {
        let joined = inventory::settings(kernel).flat_map(|it| it.joined_networks());
        SortedSet::from_iter(joined.map(|it| it.network))
    });
    let snapshot = Snapshot {
        config,
        all,
        containers,
        used,
    };

    let find = |reference: &str| find_network(&snapshot.all, exchange.caller.scope(), reference);
    match &route {
        NetworkRoute::List => Box::pin(list(cx, exchange, &snapshot)).await,
        NetworkRoute::Create => {
            let (id, warnings) = Box::pin(create(cx, &exchange.caller, &body)).await?;
            let answer = json!({ "Id": id, "Warning": warnings.join("; ") });
            exchange.reply_json(StatusCode::CREATED, &answer);
            Ok(())
        }
        NetworkRoute::Prune => Box::pin(prune(cx, exchange, &snapshot)).await,
        NetworkRoute::Inspect(reference) => {
            let network = find(reference)?;
            inspect(exchange, &snapshot, network)
        }
        NetworkRoute::Delete(reference) => {
            let network = find(reference)?;
            Box::pin(delete(cx, exchange, &snapshot, network)).await
        }
        NetworkRoute::Connect(reference) | NetworkRoute::Disconnect(reference) => {
            let network = find(reference)?;
            let endpoint = match &route {
                NetworkRoute::Connect(_) => Some(EndpointRequest::parse(
                    reference,
                    json::field(&body, "EndpointConfig"),
                )?),
                _ => None,
            };
            let container = json::text(&body, "Container")?;
            Box::pin(set_endpoint(cx, exchange, network, container, endpoint)).await
        }
    }
}

struct Snapshot {
    config: Configuration,
    all: SortedMap<String, NetworkView>,
    containers: Vec<ContainerView>,
    /// The keys (as in `all`) of the networks that any container or cron job has joined, even a stopped one.
    used: SortedSet<String>,
}

impl Snapshot {
    fn visible(&self, scope: &Scope) -> Vec<&NetworkView> {
        self.all
            .values()
            .filter(|it| is_visible(scope, it))
            .collect()
    }
}

fn driver(network: &NetworkView) -> &str {
    match network.key.as_str() {
        "none" => "null",
        "host" => "host",
        _ if network.resource.lan => "macvlan",
        _ => "bridge",
    }
}

fn to_json(network: &NetworkView) -> Value {
    let resource = &network.resource;
    let mut answer = network_defaults(&resource.details);
    answer["Name"] = resource.name.as_str().into();
    answer["Id"] = network.id().into();
    answer["Created"] = rfc3339(resource.created.map(WallTime::from_secs)).into();
    answer["Driver"] = driver(network).into();
    answer["Internal"] = resource.internal.into();
    answer["Labels"] = Value::from_iter(resource.labels.clone());
    answer
}

async fn list(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let known = ["dangling", "driver", "id", "label", "name", "scope", "type"];
    let filters = exchange.query().filters(&known)?;
    let wants_dangling = filters.flag("dangling")?;
    let used = &snapshot.used;
    let mut entries = Vec::new();
    for (index, network) in snapshot
        .visible(exchange.caller.scope())
        .into_iter()
        .enumerate()
    {
        if filters.must_yield_before(index) {
            cx.yield_now().await;
        }
        let resource = &network.resource;
        let kind = if network.is_built_in() {
            "builtin"
        } else {
            "custom"
        };
        let is_dangling = !network.is_built_in() && !used.contains(&network.key);
        let is_match = filters.matches_pattern("name", resource.name.as_str())
            && filters.matches_pattern("id", &network.id())
            && filters.matches("driver", |it| it == driver(network))
            && filters.matches("scope", |it| it == "local")
            && filters.matches("type", |it| it == kind)
            && filters.matches_labels(|key| resource.labels.get(key).map(String::as_str))
            && wants_dangling.is_none_or(|it| it == is_dangling);
        if is_match {
            entries.push(to_json(network));
        }
    }
    exchange.reply_json(StatusCode::OK, &entries.into());
    Ok(())
}

fn inspect(
    exchange: &mut Exchange,
    snapshot: &Snapshot,
    network: &NetworkView,
) -> Result<(), ApiError> {
    if !matches!(exchange.query().get("scope"), None | Some("" | "local")) {
        return Err(networking::not_found(network.resource.name.as_str()));
    }
    let mut answer = to_json(network);
    for container in &snapshot.containers {
        if exchange.caller.scope().sees(container.project.as_deref())
            && networking::is_attached(container)
            && let Some(membership) = container.settings.membership(&network.key)
        {
            let address = networking::address(&snapshot.config, container, &membership);
            answer["Containers"][&container.id] = json!({
                "Name": container.name,
                "EndpointID": "",
                "MacAddress": "",
                "IPv4Address": address.map(|it| format!("{it}/32")).unwrap_or_default(),
                "IPv6Address": "",
            });
        }
    }
    exchange.reply_json(StatusCode::OK, &answer);
    Ok(())
}

/// Creates a network, and returns its ID and warnings.
pub(super) async fn create(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    body: &Value,
) -> Result<(String, Vec<String>), ApiError> {
    let request = NetworkRequest::parse(body)?;
    let name = request.name.as_str();
    if name == "default" || NetworkView::named(name).is_built_in() {
        return Err(ApiError::forbidden(format!(
            "{name} is a pre-defined network and cannot be created"
        )));
    }

    let labels = SortedMap::from_iter(request.labels);
    let labelled = labels.get(PROJECT_LABEL).map(String::as_str);
    let project = match labelled.or(caller.scope().only_project()) {
        Some(text) => Some(check_project(caller.scope(), text, name)?),
        None => None,
    };
    let change = caller.authorize(project.as_deref())?;

    let now = cx.with(|kernel, _| kernel.clock.at(kernel.now()));
    let resource = ContainerNetworkResource {
        name: DockerName::new(name),
        project,
        internal: request.is_internal,
        lan: request.is_on_lan,
        confined: caller.scope().is_limited(),
        created: now.map(WallTime::as_secs),
        labels,
        details: Value::from(request.details).to_string(),
    };
    let network = NetworkView {
        key: resource.key()?,
        resource,
    };

    let mut is_added = false;
    change
        .commit(cx, &mut |config, _| {
            is_added = network.maybe_add(config);
            Ok(String::new())
        })
        .await
        .map_err(Failure::from)?;
    if !is_added {
        return Err(ApiError::conflict(format!(
            "network with name {name} already exists"
        )));
    }

    Ok((network.id(), request.warnings))
}

/// Checks that the caller may give a new network of `project` this name, and returns the project's normalised name.
fn check_project(scope: &Scope, project: &str, network: &str) -> Result<String, ApiError> {
    // A user who is limited to certain projects may not use a name that looks like another project's network. Otherwise
    // the user could create `blog_default`, and Compose would later put the containers of somebody else's project
    // `blog` into that network.
    let may_be_foreign = network.contains('_') && !network.starts_with(&format!("{project}_"));
    if scope.is_limited() && may_be_foreign {
        return Err(ApiError::forbidden(format!(
            "a network name with an underscore must begin with {project}_"
        )));
    }
    let parsed =
        ProjectName::parse(project).ok_or_else(|| ApiError::bad_request("invalid project name"))?;
    Ok(parsed.to_string())
}

async fn delete(
    cx: &mut TaskContext,
    exchange: &Exchange,
    snapshot: &Snapshot,
    network: &NetworkView,
) -> Result<(), ApiError> {
    let name = &network.resource.name;
    if network.is_built_in() {
        return Err(ApiError::forbidden(format!(
            "{name} is a pre-defined network and cannot be removed"
        )));
    }
    let change = exchange
        .caller
        .authorize(network.resource.project.as_deref())?;

    let mut attached = snapshot
        .containers
        .iter()
        .filter(|it| networking::is_attached(it));
    if attached.any(|it| it.settings.membership(&network.key).is_some()) {
        return Err(ApiError::forbidden(format!(
            "error while removing network: network {name} has active endpoints"
        )));
    }

    // Refuse if a cron job has joined the network explicitly (`memberships`). A job that is only in networks of its own
    // project (`project_networks`) does not count. Those networks keep working for the job after their removal, and
    // `docker compose down` must be able to remove them.
    let has_job = cx.with(|kernel, _| {
        let mut joined = inventory::jobs(kernel)
            .iter()
            .flat_map(|it| &it.spec.network.memberships);
        joined.any(|it| it.network == network.key)
    });
    if has_job {
        return Err(ApiError::forbidden(format!(
            "error while removing network: a job has joined network {name}; see cron list"
        )));
    }

    change
        .commit(cx, &mut |config, _| {
            if !config.remove::<ContainerNetworkResource>(&network.key) {
                return Err(
                    format!("network {name} goes with its services; see project delete").into(),
                );
            }
            Ok(String::new())
        })
        .await
        .map_err(Failure::from)?;
    Ok(())
}

async fn prune(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let filters = exchange.query().filters(&["label", "label!", "until"])?;
    let now = cx.with(|kernel, _| kernel.clock.at(kernel.now()));
    let until = filters.until(now)?.map_or(u64::MAX, |it| it.as_secs());
    let used = &snapshot.used;
    let mut deleted = Vec::new();
    for network in snapshot.visible(exchange.caller.scope()) {
        let resource = &network.resource;
        let is_stored = cx.with(|kernel, _| {
            kernel
                .config
                .current()
                .contains::<ContainerNetworkResource>(&network.key)
        });
        let is_match = filters.matches_labels(|key| resource.labels.get(key).map(String::as_str))
            && resource.created.is_none_or(|it| it < until);
        if is_stored && is_match && !used.contains(&network.key) {
            delete(cx, exchange, snapshot, network).await?;
            deleted.push(resource.name.clone());
        }
    }
    exchange.reply_json(StatusCode::OK, &json!({ "NetworksDeleted": deleted }));
    Ok(())
}

/// Connects the container `reference` to `network`. If `endpoint` is `None`, disconnects the container instead.
async fn set_endpoint(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    network: &NetworkView,
    reference: &str,
    endpoint: Option<EndpointRequest>,
) -> Result<(), ApiError> {
    let container = exchange.caller.find_container(cx, reference).await?;
    let change = exchange.caller.authorize(container.project.as_deref())?;
    container::update(cx, &change, &container, &mut |config, settings, record| {
        match &endpoint {
            Some(endpoint) => {
                networking::connect(network, endpoint, settings, &mut record.requested)?
            }
            None => networking::disconnect(network, settings, &mut record.requested)?,
        }
        networks::update_isolation(&networks::list(config), settings);
        Ok(())
    })
    .await?;
    exchange.reply_empty(StatusCode::OK);
    Ok(())
}
