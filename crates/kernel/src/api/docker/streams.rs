//! The endpoints for the processes of containers.

use super::access;
use super::exchange::Exchange;
use super::relay::{Relay, RelayEnd};
use crate::cluster::streams::member_nodes;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::logs::{LogClient, LogRead};
use crate::workloads::operations::container::{self, OperationError, WaitCondition};
use crate::workloads::operations::execs::{exec_node, new_exec_id};
use crate::workloads::remote::{
    self, ContainerFrame, ContainerRequest, ContainerStream, ExecConfig, ExecKey, ExecRequest,
    ExecState, ProcessRequest, ReplicaRef, unexpected_frame,
};
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::task::Poll;
use rayos_base::failure::excerpt;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_docker::streams::{self, DetachKeys, OutputEncoder};
use rayos_docker::{ApiError, SHORT_ID_DIGITS, StatusCode, StreamRoute, json as fields};
use rayos_http::JSON_CONTENT_TYPE;
use rayos_init_protocol::{SIGKILL, UsageSample, signal_number};
use rayos_monitoring::logs::RecordKind;
use rayos_planner::run::{RunState, StopOptions};
use rayos_planner::state::NodeNumber;
use serde_json::json;

const STATS_INTERVAL: Duration = Duration::from_secs(1);

type ApiResult<T = ()> = Result<T, ApiError>;

pub(super) async fn handle(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    route: StreamRoute,
) -> ApiResult {
    match route {
        StreamRoute::Logs(name) => logs(cx, exchange, &name).await,
        StreamRoute::Attach(name) => attach(cx, exchange, &name).await,
        StreamRoute::Resize(name) => resize(cx, exchange, &name).await,
        StreamRoute::Kill(name) => kill(cx, exchange, &name).await,
        StreamRoute::Pause(name) => change_state(cx, exchange, &name, ProcessRequest::Pause).await,
        StreamRoute::Unpause(name) => {
            change_state(cx, exchange, &name, ProcessRequest::Resume).await
        }
        StreamRoute::Top(name) => top(cx, exchange, &name).await,
        StreamRoute::Stats(name) => stats(cx, exchange, &name).await,
        StreamRoute::ExecCreate(name) => create_exec(cx, exchange, &name).await,
        StreamRoute::ExecStart(id) => start_exec(cx, exchange, &id).await,
        StreamRoute::ExecResize(id) => resize_exec(cx, exchange, &id).await,
        StreamRoute::ExecInspect(id) => inspect_exec(cx, exchange, &id).await,
    }
}

fn wrong_state(view: &ContainerView) -> ApiError {
    let state = match view.status.state {
        RunState::Paused => "paused; unpause it first",
        RunState::Restarting => "restarting; wait until it is running",
        _ => "not running",
    };
    ApiError::conflict(format!("container {} is {state}", view.id))
}

fn open(
    cx: &mut TaskContext,
    view: &ContainerView,
    request: ProcessRequest,
) -> ApiResult<ContainerStream> {
    let node = view.node.ok_or_else(|| wrong_state(view))?;
    let request = ContainerRequest::Process(ReplicaRef::of(view), request);
    Ok(cx.with(|cx, _| remote::open(cx, node, request)))
}

/// Converts an error from the node that runs a container. The generic `Verdict::Failed` becomes 409 Conflict, because
/// such a failure means that the container is in the wrong state for the request.
fn node_error(failure: Failure) -> ApiError {
    match failure.verdict {
        Verdict::Failed => ApiError::conflict(failure.text),
        _ => failure.into(),
    }
}

async fn call(
    cx: &mut TaskContext,
    view: &ContainerView,
    request: ProcessRequest,
) -> ApiResult<ContainerFrame> {
    let stream = open(cx, view, request)?;
    stream.receive(cx).await.map_err(node_error)
}

async fn logs(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let view = exchange.caller.find_container(cx, name).await?;
    let query = exchange.query();
    let encoder = OutputEncoder::for_logs(view.settings.spec.process.has_terminal, query)?;
    let until_ns = query.time("until")?.map(|it| it.as_nanos());
    let mut request = LogRead::default();
    request.query.tail = query.get("tail").and_then(|it| it.parse().ok());
    request.query.range.since_ns = query.time("since")?.map_or(0, |it| it.as_nanos());
    request.query.range.until_ns = until_ns.filter(|it| *it > 0).unwrap_or(u64::MAX);
    request.follows = query.flag("follow");
    exchange.start_stream(encoder.content_type());
    Box::pin(send_log(cx, exchange, &view, request, encoder)).await;
    Ok(())
}

async fn send_log(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    view: &ContainerView,
    mut request: LogRead,
    mut encoder: OutputEncoder,
) {
    let follows = request.follows;
    request.query.source = cx.with(|cx, _| inventory::log_selector(cx, view));
    request.query.has_exits = false;
    request.container = Some(view.replica.clone());
    request.ends_at_restart = true;

    let nodes = match view.kind {
        ContainerKind::Bound => Vec::from_iter(view.node),
        _ => cx.with(|cx, _| member_nodes(cx)),
    };
    let mut client = cx.with(|cx, _| LogClient::new(cx, &nodes, request));

    let poll = |cx: &mut KernelContext| {
        while exchange.is_writable()
            && let Poll::Ready(next) = client.poll_line()
        {
            let Some(line) = next else {
                return Some(());
            };
            let is_stderr = line.kind != RecordKind::Stdout;
            exchange.write_now(&encoder.encode(is_stderr, line.time_ns, &line.bytes));
            cx.wake_all();
        }
        exchange.is_closed().then_some(())
    };
    cx.poll_each_tick(poll).await;

    // Other nodes were asked too, because the container may have run there earlier. Most containers have not, so report
    // a failure only if it comes from the container's current node.
    let Some((_, failure)) = client.failures().find(|(node, _)| view.node == Some(*node)) else {
        return;
    };
    // If the client follows the log, or the container's node has failed, send a notice instead of an error. An error
    // would make Compose end the logs of all its containers; after a notice, it resumes this log when the container
    // starts again.
    if follows || cx.with(|cx, _| inventory::is_on_failed_node(cx, view)) {
        exchange.write_now(&encoder.encode_notice(&failure.text));
    } else {
        exchange.write_now(&encoder.encode_error(&failure.text));
    }
}

async fn attach(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let mut view = exchange.caller.find_container(cx, name).await?;
    exchange.caller.authorize(view.project.as_deref())?;
    if matches!(view.status.state, RunState::Paused | RunState::Restarting) {
        return Err(wrong_state(&view));
    }

    let query = exchange.query();
    let has_terminal = view.settings.spec.process.has_terminal;
    let has_input = query.flag("stdin");
    let replays_log = query.flag("logs");
    let keys = DetachKeys::parse(query.get("detachKeys").unwrap_or_default())?;
    let encoder = OutputEncoder::new(has_terminal, query.flag("stdout"), query.flag("stderr"));

    if !query.flag("stream") {
        exchange.hijack(cx, encoder.content_type()).await;
        if replays_log {
            Box::pin(send_log(cx, exchange, &view, LogRead::default(), encoder)).await;
        }
        return Ok(());
    }

    let request = ProcessRequest::Attach {
        has_input,
        replays_log,
        is_late: false,
    };
    // `docker run` starts the container as soon as it has this response. So attach before responding, or the first
    // output could be lost. The exception is a container on a failed node, which can be attached only after it has
    // moved to another node. In that case, respond first and attach later.
    let stream = if cx.with(|cx, _| inventory::is_on_failed_node(cx, &view)) {
        exchange.hijack(cx, encoder.content_type()).await;
        let Some(moved) = wait_for_live_node(cx, &view.id).await else {
            return Ok(());
        };
        view = moved;
        attach_late(cx, &view, has_input)?
    } else {
        let stream = open(cx, &view, request)?;
        stream.receive(cx).await.map_err(node_error)?;
        exchange.hijack(cx, encoder.content_type()).await;
        stream
    };

    let mut relay = Relay::new(stream, encoder);
    relay.has_input = has_input;
    relay.detach_keys = has_terminal.then_some(keys);
    follow_start(cx, exchange, view, relay).await
}

/// Waits until the container is no longer on a failed node. Returns `None` if the container is removed first.
async fn wait_for_live_node(cx: &mut TaskContext, id: &str) -> Option<ContainerView> {
    let poll = |cx: &mut KernelContext| match inventory::get(cx, id) {
        Some(view) if inventory::is_on_failed_node(cx, view) => None,
        view => Some(view.cloned()),
    };
    cx.poll_each_tick(poll).await
}

fn attach_late(
    cx: &mut TaskContext,
    view: &ContainerView,
    has_input: bool,
) -> ApiResult<ContainerStream> {
    let request = ProcessRequest::Attach {
        has_input,
        replays_log: true,
        is_late: true,
    };
    open(cx, view, request)
}

/// Relays input and output between the client and the container until the stream ends. Before the container has
/// started, the scheduler may still move it to another node or recreate it there. This function then attaches again.
async fn follow_start(
    cx: &mut TaskContext,
    exchange: &mut Exchange,
    mut view: ContainerView,
    mut relay: Relay,
) -> ApiResult {
    loop {
        let mut seen = None;
        let end = cx.poll_each_tick(|cx| {
            let end = relay.poll(cx, exchange);
            let version = Some(inventory::version(cx));
            if end.is_some() || relay.has_started || seen == version {
                return end;
            }
            seen = version;
            let current = inventory::get(cx, &view.id)?;
            let has_moved = current.node != view.node || current.replica != view.replica;
            has_moved.then_some(Ok(RelayEnd::Withdrawn))
        });
        let end = end.await?;

        view = match (end, cx.with(|cx, _| inventory::get(cx, &view.id).cloned())) {
            (RelayEnd::Withdrawn, Some(current)) => current,
            (RelayEnd::Withdrawn, None) => {
                let last = container::wait(cx, &view, WaitCondition::Removed).await;
                if last.starts > view.status.starts {
                    let text = "the container was removed before its output was read";
                    exchange.write_now(&relay.encoder.encode_error(text));
                }
                return Ok(());
            }
            (RelayEnd::Finished, _) => return Ok(()),
        };
        relay.stream = attach_late(cx, &view, relay.has_input)?;
    }
}

async fn resize(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let view = exchange.caller.find_container(cx, name).await?;
    exchange.caller.authorize(view.project.as_deref())?;
    let size = streams::parse_resize(exchange.query())?;
    call(cx, &view, ProcessRequest::Resize(size)).await?;
    exchange.reply_empty(StatusCode::OK);
    Ok(())
}

async fn kill(cx: &mut TaskContext, exchange: &Exchange, name: &str) -> ApiResult {
    let view = exchange.caller.find_container(cx, name).await?;
    let change = exchange.caller.authorize(view.project.as_deref())?;
    let text = exchange.query().get("signal").unwrap_or("KILL");
    let signal = signal_number(text)
        .ok_or_else(|| ApiError::bad_request(format!("invalid signal: {}", excerpt(text))))?;
    if !view.status.state.is_alive() {
        return Err(wrong_state(&view));
    }
    let has_sibling = cx.with(|kernel, _| inventory::has_sibling(kernel, &view));
    // Send the signal to the container's node. Skip that for `SIGKILL` to a container that was created through the
    // Docker API (`Retained`), because `container::stop` below kills such a container itself. Any other container needs
    // the signal, because `container::stop` would stop it gracefully.
    if signal != SIGKILL || view.kind != ContainerKind::Retained {
        call(cx, &view, ProcessRequest::Signal(signal)).await?;
    }
    // After `SIGKILL`, also mark the container as stopped, so that it is not restarted. That is not possible for one of
    // several replicas of a service, because scaling the service down might stop a different replica. Such a replica is
    // treated as if it had crashed.
    if signal != SIGKILL || has_sibling {
        return Ok(());
    }
    match Box::pin(container::stop(cx, &change, &view, StopOptions::KILL)).await {
        Err(OperationError::Failed(failure)) => Err(failure.into()),
        _ => Ok(()),
    }
}

/// Pauses or resumes a container, and waits until this node's list of containers shows the new state.
async fn change_state(
    cx: &mut TaskContext,
    exchange: &Exchange,
    name: &str,
    request: ProcessRequest,
) -> ApiResult {
    let view = exchange.caller.find_container(cx, name).await?;
    exchange.caller.authorize(view.project.as_deref())?;
    let old_state = match request {
        ProcessRequest::Pause => RunState::Running,
        _ => RunState::Paused,
    };
    if old_state == RunState::Running && view.status.state == RunState::Paused {
        return Err(ApiError::conflict(format!(
            "container {} is already paused",
            view.id
        )));
    }
    call(cx, &view, request).await?;
    let is_shown = |cx: &KernelContext| {
        inventory::get(cx, &view.id).is_none_or(|it| it.status.state != old_state)
    };
    cx.wait_until(is_shown).await;
    if !cx.with(|cx, _| is_shown(cx)) {
        let text = "the container's node has made the change, but the cluster has not confirmed it; see schedule status";
        return Err(Failure::unavailable(format_args!("{text}")).into());
    }
    Ok(())
}

async fn top(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let view = exchange.caller.find_container(cx, name).await?;
    if !matches!(exchange.query().get("ps_args"), None | Some("-ef")) {
        return Err(ApiError::bad_request(
            "top takes no options of ps; use docker exec CONTAINER ps",
        ));
    }
    let ContainerFrame::Processes(processes) = call(cx, &view, ProcessRequest::Top).await? else {
        return Err(unexpected_frame().into());
    };
    exchange.reply_json(StatusCode::OK, &streams::top_json(processes));
    Ok(())
}

/// Returns `None` for a container that does not run.
async fn sample(cx: &mut TaskContext, view: &ContainerView) -> ApiResult<Option<UsageSample>> {
    if !view.status.state.has_process() {
        return Ok(None);
    }
    match call(cx, view, ProcessRequest::Usage).await {
        Ok(ContainerFrame::Usage(sample)) => Ok(Some(sample)),
        Err(error) if error.status != StatusCode::CONFLICT => Err(error),
        _ => Ok(None),
    }
}

async fn stats(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let mut view = exchange.caller.find_container(cx, name).await?;
    let is_stream = exchange.query().flag_or("stream", true);
    let is_one_shot = exchange.query().flag("one-shot");
    if is_stream && is_one_shot {
        return Err(ApiError::bad_request("one-shot needs stream=false"));
    }

    let mut previous = None;
    let mut latest = sample(cx, &view).await?;
    if !is_stream && !is_one_shot && latest.is_some() {
        cx.sleep(STATS_INTERVAL).await;
        previous = latest;
        latest = sample(cx, &view).await?;
    }

    exchange.start_stream(JSON_CONTENT_TYPE);
    loop {
        let stats = streams::stats_json(
            &view.id,
            view.name.as_str(),
            latest.as_ref(),
            previous.as_ref(),
        );
        exchange.write_json(cx, &stats).await?;
        if !is_stream {
            return Ok(());
        }

        cx.sleep(STATS_INTERVAL).await;
        let Some(current) = cx.with(|cx, _| inventory::get(cx, &view.id).cloned()) else {
            return Ok(());
        };
        let is_same_run = current.node == view.node && current.status.starts == view.status.starts;
        view = current;
        previous = latest.filter(|_| is_same_run);
        latest = sample(cx, &view).await?;
    }
}

/// A reference to an exec instance, the object that Docker's API creates for each `docker exec`. The instance is kept
/// on `node`, the node of its container.
struct ExecRef<'a> {
    id: &'a str,
    node: NodeNumber,
}

impl<'a> ExecRef<'a> {
    fn request(&self, cx: &TaskContext, request: ExecRequest) -> ContainerRequest {
        let key = ExecKey {
            id: self.id.into(),
            owner: cx.caller().to_string(),
        };
        ContainerRequest::Exec(key, request)
    }

    async fn call(&self, cx: &mut TaskContext, request: ExecRequest) -> ApiResult<ContainerFrame> {
        let request = self.request(cx, request);
        remote::call(cx, self.node, request)
            .await
            .map_err(node_error)
    }

    /// Finds an exec instance that the caller has created. Also checks that the caller may still see the container's
    /// project, because the caller may have lost access to it since then.
    async fn find(
        cx: &mut TaskContext,
        exchange: &Exchange,
        id: &'a str,
    ) -> ApiResult<(Self, Box<ExecConfig>, ExecState)> {
        if let Some(node) = cx.with(|cx, _| exec_node(cx, id)) {
            let exec = Self { id, node };
            if let ContainerFrame::Exec(config, state) = exec.call(cx, ExecRequest::Inspect).await?
                && exchange
                    .caller
                    .scope()
                    .sees(config.replica.project.as_deref())
            {
                return Ok((exec, config, state));
            }
        }
        Err(ApiError::not_found(format!("No such exec instance: {id}")))
    }
}

async fn create_exec(cx: &mut TaskContext, exchange: &mut Exchange, name: &str) -> ApiResult {
    let body = exchange.json(cx).await?;
    let view = exchange.caller.find_container(cx, name).await?;
    exchange.caller.authorize(view.project.as_deref())?;

    let config = Box::new(ExecConfig {
        container_id: view.id.clone(),
        replica: ReplicaRef::of(&view),
        spec: streams::parse_exec(&body)?,
        has_stdout: fields::flag(&body, "AttachStdout")?,
        has_stderr: fields::flag(&body, "AttachStderr")?,
        detach_keys: fields::text(&body, "DetachKeys")?.into(),
    });
    DetachKeys::parse(&config.detach_keys)?;
    let (Some(node), RunState::Running) = (view.node, view.status.state) else {
        return Err(wrong_state(&view));
    };

    // Authorise the request a second time, so that the audit trail records the command to be executed. The first audit
    // record was written before the request body, which holds that command, had arrived.
    let command = rayos_compose::join_words(&config.spec.arguments);
    let summary = format!(
        "exec {:.SHORT_ID_DIGITS$} {}",
        view.id,
        command.escape_default()
    );
    let caller = cx.caller();
    cx.with(|cx, _| access::authorize(cx, caller, "containers exec", &summary))?;

    let id = cx.with(|cx, _| new_exec_id(cx, node));
    let exec = ExecRef { id: &id, node };
    exec.call(cx, ExecRequest::Create(config)).await?;
    exchange.reply_json(StatusCode::CREATED, &json!({ "Id": id }));
    Ok(())
}

async fn start_exec(cx: &mut TaskContext, exchange: &mut Exchange, id: &str) -> ApiResult {
    let body = exchange.json(cx).await?;
    let (exec, config, _) = ExecRef::find(cx, exchange, id).await?;
    exchange
        .caller
        .authorize(config.replica.project.as_deref())?;
    let is_detached = fields::flag(&body, "Detach")?;
    // The field `Tty` of this start request decides whether stdout and stderr are sent raw or multiplexed. Whether the
    // process has a terminal, which its create request decided, does not matter for that.
    let encoder = OutputEncoder::new(
        fields::flag(&body, "Tty")?,
        config.has_stdout,
        config.has_stderr,
    );
    let keys = DetachKeys::parse(&config.detach_keys)?;
    if let Some(size) = streams::parse_console_size(&body)? {
        exec.call(cx, ExecRequest::Resize(size)).await?;
    }
    let request = exec.request(cx, ExecRequest::Start);
    let stream = cx.with(|cx, _| remote::open(cx, exec.node, request));
    stream.receive(cx).await.map_err(node_error)?;
    if is_detached {
        exchange.reply_empty(StatusCode::OK);
        return Ok(());
    }
    exchange.hijack(cx, encoder.content_type()).await;
    let mut relay = Relay::new(stream, encoder);
    relay.has_input = config.spec.io.has_input;
    relay.detach_keys = config.spec.io.terminal.map(|_| keys);
    relay.run(cx, exchange).await
}

async fn resize_exec(cx: &mut TaskContext, exchange: &mut Exchange, id: &str) -> ApiResult {
    let (exec, ..) = ExecRef::find(cx, exchange, id).await?;
    let size = streams::parse_resize(exchange.query())?;
    exec.call(cx, ExecRequest::Resize(size)).await?;
    exchange.reply_empty(StatusCode::OK);
    Ok(())
}

async fn inspect_exec(cx: &mut TaskContext, exchange: &mut Exchange, id: &str) -> ApiResult {
    let (_, config, state) = ExecRef::find(cx, exchange, id).await?;
    let body = json!({
        "ID": id,
        "ContainerID": config.container_id,
        "Running": state.is_running,
        "ExitCode": state.exit_code,
        "Pid": state.pid.unwrap_or(0),
        "OpenStdin": config.spec.io.has_input,
        "OpenStdout": config.has_stdout,
        "OpenStderr": config.has_stderr,
        "ProcessConfig": streams::process_json(&config.spec),
    });
    exchange.reply_json(StatusCode::OK, &body);
    Ok(())
}
