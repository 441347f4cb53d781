//! The endpoints for the life cycle of containers, and events.

use super::caller::ApiCaller;
use super::exchange::Exchange;
use super::networking::reassign_ports;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::operations::container::{self, OperationError, WaitCondition};
use crate::workloads::remote::sizes::RootSizes;
use crate::workloads::remote::{self, ContainerRequest, ProcessRequest, ReplicaRef};
use crate::workloads::schedule::events::{Event, EventLog};
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_docker::lifecycle::{EVENT_FILTERS, EventMessage};
use rayos_docker::{ApiError, LifecycleRoute, Query, StatusCode};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_init_protocol::signal_number;
use rayos_planner::run::{RunState, StopOptions};
use rayos_service_spec::process::GRACE_SECONDS_MAX;
use serde_json::json;

/// The longest time that `events` sleeps without reading the wall clock. The clock may be adjusted while a client waits
/// for the time in its `until` parameter.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl From<OperationError> for ApiError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Removed => Self::not_found("No such container: it has been removed"),
            OperationError::NameInUse(name) => Self::conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use; remove or rename that container"
            )),
            OperationError::Failed(failure) => failure.into(),
        }
    }
}

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: LifecycleRoute,
) -> Result<(), ApiError> {
    let caller = &exchange.caller;
    let query = exchange.query();
    let status = match route {
        LifecycleRoute::Start(_) if query.get("checkpoint").is_some() => {
            return Err(ApiError::unsupported(
                "there are no checkpoints; omit --checkpoint",
            ));
        }
        LifecycleRoute::Start(reference) => Box::pin(start(cx, caller, &reference)).await?,
        LifecycleRoute::Stop(reference) => Box::pin(stop(cx, caller, &reference, query)).await?,
        LifecycleRoute::Restart(reference) => Box::pin(restart(cx, exchange, &reference)).await?,
        LifecycleRoute::Rename(reference) => {
            let name = query.get("name").unwrap_or_default();
            Box::pin(rename(cx, caller, &reference, name)).await?
        }
        LifecycleRoute::Delete(reference) => Box::pin(delete(cx, exchange, &reference)).await?,
        LifecycleRoute::Wait(reference) => return wait(cx, exchange, &reference).await,
        LifecycleRoute::Prune => return Box::pin(prune(cx, exchange)).await,
        LifecycleRoute::Events => return events(cx, exchange).await,
    };
    exchange.reply_empty(status);
    Ok(())
}

pub(super) async fn start(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    reference: &str,
) -> Result<StatusCode, ApiError> {
    let view = caller.find_container(cx, reference).await?;
    let change = caller.authorize(view.project.as_deref())?;
    if view.status.state == RunState::Paused {
        return Err(ApiError::conflict(
            "cannot start a paused container; unpause it",
        ));
    }
    if view.status.state.is_alive() && view.is_enabled {
        return Ok(StatusCode::NOT_MODIFIED);
    }
    Box::pin(reassign_ports(cx, &change, &view)).await?;
    container::start(cx, &change, &view).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn stop(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    reference: &str,
    query: &Query,
) -> Result<StatusCode, ApiError> {
    let view = caller.find_container(cx, reference).await?;
    let change = caller.authorize(view.project.as_deref())?;
    let options = stop_options(query, &view)?;
    if is_stopped(&view) {
        return Ok(StatusCode::NOT_MODIFIED);
    }
    container::stop(cx, &change, &view, options).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn restart(
    cx: &mut TaskContext,
    exchange: &Exchange,
    reference: &str,
) -> Result<StatusCode, ApiError> {
    let view = exchange.caller.find_container(cx, reference).await?;
    let change = exchange.caller.authorize(view.project.as_deref())?;
    let options = stop_options(exchange.query(), &view)?;
    if let Some(node) = view.node
        && view.is_enabled
        && view.status.state.is_alive()
        && cx.with(|kernel, _| inventory::has_sibling(kernel, &view))
    {
        let request = ContainerRequest::Process(ReplicaRef::of(&view), ProcessRequest::Restart);
        remote::call(cx, node, request).await?;
        return Ok(StatusCode::NO_CONTENT);
    }
    Box::pin(reassign_ports(cx, &change, &view)).await?;
    container::restart(cx, &change, &view, options).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn rename(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    reference: &str,
    name: &str,
) -> Result<StatusCode, ApiError> {
    let view = caller.find_container(cx, reference).await?;
    let change = caller.authorize(view.project.as_deref())?;
    container::rename(cx, &change, &view, name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    cx: &mut TaskContext,
    exchange: &Exchange,
    reference: &str,
) -> Result<StatusCode, ApiError> {
    let query = exchange.query();
    if query.flag("link") {
        return Err(ApiError::unsupported(
            "cannot remove a link; create the container without it",
        ));
    }
    let view = exchange.caller.find_container(cx, reference).await?;
    let change = exchange.caller.authorize(view.project.as_deref())?;
    if !is_stopped(&view) && !query.flag("force") {
        return Err(ApiError::conflict(format!(
            "cannot remove container \"/{}\": it is running; stop the container before removing it, or use --force",
            view.name
        )));
    }
    container::remove(cx, &change, &view, query.flag("v")).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn is_stopped(view: &ContainerView) -> bool {
    let state = view.status.state;
    state == RunState::Exited || (state == RunState::Created && !view.is_enabled)
}

fn stop_options(query: &Query, view: &ContainerView) -> Result<StopOptions, ApiError> {
    let mut options = StopOptions::default();
    if let Some(name) = query.get("signal") {
        let invalid = || ApiError::bad_request(format!("invalid signal: {name}"));
        options.signal = Some(signal_number(name).ok_or_else(invalid)? as u8);
    }
    options.seconds = match query.number("t")? {
        None => None,
        Some(..0) => Some(GRACE_SECONDS_MAX as u32),
        Some(seconds) if seconds <= GRACE_SECONDS_MAX as i64 => Some(seconds as u32),
        Some(_) => {
            return Err(ApiError::bad_request(format!(
                "invalid timeout; expected 0 to {GRACE_SECONDS_MAX} seconds"
            )));
        }
    };
    let own_seconds = view.settings.spec.process.grace_seconds();
    let has_other_timeout = view.runtime.features().has_stop_signal
        && options
            .seconds
            .is_some_and(|it| u64::from(it) != own_seconds);
    if view.kind != ContainerKind::Retained && (has_other_timeout || options.signal.is_some()) {
        return Err(ApiError::bad_request(format!(
            "the service {} stops with its own signal and timeout; omit them, or use kill",
            view.service
        )));
    }
    Ok(options)
}

async fn wait(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    reference: &str,
) -> Result<(), ApiError> {
    let condition = exchange.query().get("condition").unwrap_or("not-running");
    let condition = WaitCondition::parse(condition).ok_or_else(|| {
        ApiError::bad_request("invalid condition; expected not-running, next-exit or removed")
    })?;
    let view = exchange.caller.find_container(cx, reference).await?;
    // Send the response headers before waiting. `docker run` calls this endpoint first, and starts the container only
    // after it has received the headers.
    exchange.start_stream(JSON_CONTENT_TYPE);
    let status = container::wait(cx, &view, condition).await;
    let result = json!({ "StatusCode": status.exit_code.unwrap_or(0) });
    exchange.write_json(cx, &result).await
}

/// Removes stopped containers that were created through the Docker API. Services that were stopped in the shell stay.
async fn prune(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let filters = exchange.query().filters(&["label", "label!", "until"])?;
    let now = cx.with(|kernel, _| kernel.clock.at(kernel.now()));
    let until_ns = filters.until(now)?.map_or(u64::MAX, |it| it.as_nanos());

    let mut deleted = Vec::new();
    let mut sizes = RootSizes::default();
    let mut reclaimed_bytes = 0_u64;
    for view in inventory::list(cx).await {
        let is_selected = view.kind == ContainerKind::Retained
            && exchange.caller.scope().sees(view.project.as_deref())
            && view.created_unix_ns <= until_ns
            && filters.matches_labels(|key| view.labels.get(key).map(|it| it.as_str()));
        if !is_selected {
            continue;
        }

        let bytes = sizes.get(cx, &view).await.unwrap_or(0);
        // Check the current state, because the container may have been started while others were removed.
        if cx.with(|kernel, _| inventory::get(kernel, &view.id).is_some_and(is_stopped)) {
            let change = exchange.caller.authorize(view.project.as_deref())?;
            match container::remove(cx, &change, &view, false).await {
                Ok(()) => {
                    deleted.push(view.id);
                    reclaimed_bytes = reclaimed_bytes.saturating_add(bytes);
                }
                Err(OperationError::Removed) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    exchange.reply_json(
        StatusCode::OK,
        &json!({ "ContainersDeleted": deleted, "SpaceReclaimed": reclaimed_bytes }),
    );
    Ok(())
}

async fn events(cx: &mut TaskContext, exchange: &mut Exchange) -> Result<(), ApiError> {
    let query = exchange.query();
    let filters = query.filters(EVENT_FILTERS)?;
    let since_ns = query.time("since")?.map(|it| it.as_nanos());
    let until_ns = query.time("until")?.map(|it| it.as_nanos());
    let times = since_ns.unwrap_or(0)..=until_ns.unwrap_or(u64::MAX);

    let kept = cx.with(|kernel, _| EventLog::of(kernel).numbers());
    let wants_past = since_ns.is_some() || until_ns.is_some();
    let mut number = if wants_past { kept.start } else { kept.end };

    exchange.start_stream(JSON_CONTENT_TYPE);
    loop {
        let left_ns = times
            .end()
            .saturating_sub(cx.with(|kernel, _| kernel.unix_ns()));
        let timeout = Duration::from_nanos(left_ns).min(CLOCK_CHECK_INTERVAL);
        let has_next = move |kernel: &KernelContext| number < EventLog::of(kernel).numbers().end;
        cx.wait_at_most(timeout, &has_next).await;

        let event = match cx.with(|kernel, _| EventLog::of(kernel).get(number).cloned()) {
            Some(event) => event,
            None if cx.with(|kernel, _| has_next(kernel)) => {
                return Err(ApiError::internal(
                    "events were lost, because the client is too slow",
                ));
            }
            None if left_ns == 0 => return Ok(()),
            None => continue,
        };

        number += 1;
        let message = message_of(exchange, &event);
        if exchange.caller.scope().sees(event.project.as_deref())
            && times.contains(&event.unix_ns)
            && message.matches(&filters)
        {
            exchange.write_json(cx, &message.to_json()).await?;
        }
    }
}

fn message_of<'a>(exchange: &Exchange, event: &'a Event) -> EventMessage<'a> {
    let mut attributes = (*event.labels).clone();
    attributes.retain(|key, _| exchange.caller.sees_label(key));
    attributes.insert("name".into(), event.name.clone());
    if let Some(image) = &event.image {
        attributes.insert("image".into(), image.clone());
    }
    if let Some(status) = event.status.as_ref().filter(|_| event.action == "die") {
        attributes.insert("exitCode".into(), status.exit_code.unwrap_or(0).to_string());
    }
    EventMessage {
        unix_ns: event.unix_ns,
        kind: event.kind,
        action: event.action,
        id: &event.id,
        attributes,
    }
}
