//! Serves the requests about the processes of a container on this node.

use super::Lookup;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::process::attach::{Attachment, ProcessEvent, ProcessExit};
use crate::workloads::containers::{Container, ContainerState, Containers, process};
use crate::workloads::logs::{self, LogRead};
use crate::workloads::remote::{
    ContainerFrame, ContainerStream, ProcessRequest, ReplicaRef, health, unexpected_frame,
};
use crate::workloads::stdout::{OutputStream, log_time_ns};
use crate::workloads::vm::sandbox::worker_count;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::time::Duration;
use rayos_init_protocol::{SIGKILL, UsageSample, signal_exit_code};
use rayos_monitoring::logs::{LogFrame, RecordKind};
use rayos_service_spec::project::ProjectName;

const START_SECONDS_MAX: u64 = 120;

impl ReplicaRef {
    pub(super) fn find<'a>(&self, cx: &'a KernelContext) -> Result<&'a Container, &'static str> {
        let container = cx.get::<Containers>().table.get(&self.name);
        let is_meant = |it: &&Container| {
            it.settings.parent.is_none()
                && it.settings.project().map(ProjectName::as_str) == self.project.as_deref()
        };
        container
            .filter(is_meant)
            .ok_or("the container is not running")
    }
}

pub(super) async fn serve(
    cx: &mut TaskContext,
    stream: &ContainerStream,
    replica: &ReplicaRef,
    request: ProcessRequest,
) -> Result<(), Failure> {
    if matches!(request, ProcessRequest::Attach { .. }) {
        // Wait for the container to appear, because the client's node may have learned of its placement before this
        // node.
        cx.wait_until(|cx| replica.find(cx).is_ok() || stream.is_closed())
            .await;
    }

    let name = replica.name.as_str();
    cx.with(|cx, _| replica.find(cx).map(drop))?;

    let mut reply = ContainerFrame::Done;
    match request {
        ProcessRequest::Attach {
            has_input,
            replays_log,
            is_late,
        } => {
            let attachment = cx.with(|cx, _| process::attach(cx, name, has_input))?;
            let has_ended =
                cx.with(|cx, _| replica.find(cx).map(|it| it.lifecycle.finished().is_some()))?;
            stream.push(&ContainerFrame::Done);
            if replays_log {
                Box::pin(replay_log(cx, stream, replica)).await?;
            }

            reply = ContainerFrame::End;
            if !(is_late && has_ended) {
                let exit = relay(cx, stream, &attachment).await?;
                let has_started = attachment.status.get().pid.is_some();
                if !has_started && exit.code == signal_exit_code(SIGKILL) {
                    reply = ContainerFrame::Withdrawn;
                }
            }
        }
        ProcessRequest::Resize(size) => cx.with(|cx, _| process::resize(cx, name, size))?,
        ProcessRequest::Signal(signal) => cx.with(|cx, _| process::signal(cx, name, signal))?,
        ProcessRequest::Pause | ProcessRequest::Resume => {
            let is_paused = matches!(request, ProcessRequest::Pause);
            cx.with(|cx, _| cx.get_mut::<Containers>().table.set_paused(name, is_paused))?;
        }
        ProcessRequest::Restart => restart(cx, replica).await?,
        ProcessRequest::Top => reply = ContainerFrame::Processes(process::top(cx, name).await?),
        ProcessRequest::HealthLog => {
            let log = cx.with(|cx, _| health::local_log(cx, replica.find(cx).ok()?));
            reply = ContainerFrame::HealthLog(log.unwrap_or_default());
        }
        ProcessRequest::Usage => {
            let usage = process::usage(cx, name).await?;
            let sample = cx.with(|cx, _| UsageSample {
                usage,
                time_ns: log_time_ns(cx),
                uptime_ns: cx.now().as_nanos(),
                cores: worker_count(cx) as u64,
            });
            reply = ContainerFrame::Usage(sample);
        }
    }

    stream.push(&reply);
    Ok(())
}

/// Stops a replica, and waits until the scheduler has started it again.
async fn restart(cx: &mut TaskContext, replica: &ReplicaRef) -> Result<(), Failure> {
    let grace_seconds = cx.with(|cx, _| -> Result<_, Failure> {
        let now = cx.now();
        let container = cx.get_mut::<Containers>().table.find(&replica.name)?;
        container.stop(now)?;
        Ok(container.settings.spec.process.grace_seconds())
    })?;
    let has_started = |cx: &KernelContext| {
        use ContainerState::{Exited, Failed, Restarting, Running};
        let state = replica.find(cx).map(Container::state);
        matches!(state, Ok(Running | Restarting | Exited | Failed))
    };
    let timeout = Duration::from_secs(grace_seconds + START_SECONDS_MAX);
    cx.wait_at_most(timeout, &has_started).await;
    if !cx.with(|cx, _| has_started(cx)) {
        return Err("the replica has not started again; see schedule containers".into());
    }
    Ok(())
}

/// Sends the output that the container has written so far. The caller has attached to the container, and must first
/// poll this future in the same tick of the control loop. The attachment gets all output from that tick on, so reading
/// the log later would send some lines twice.
async fn replay_log(
    cx: &mut TaskContext,
    stream: &ContainerStream,
    replica: &ReplicaRef,
) -> Result<(), Failure> {
    let mut request = LogRead::default();
    request.query.source = cx.with(|cx, _| replica.find(cx).map(Container::log_selector))?;
    request.query.has_exits = false;
    let has_room = || (!stream.is_closed()).then(|| stream.has_room());
    let mut send = |frame: LogFrame| {
        if let LogFrame::Lines(lines) = frame {
            for line in lines {
                stream.push(&ContainerFrame::Output {
                    is_stderr: line.kind != RecordKind::Stdout,
                    bytes: line.bytes,
                });
            }
        }
    };
    logs::read(cx, request, &has_room, &mut send).await
}

pub(super) fn output(stream: OutputStream, bytes: Vec<u8>) -> ContainerFrame {
    ContainerFrame::Output {
        is_stderr: stream == OutputStream::Stderr,
        bytes,
    }
}

/// Passes input and output until the process exits. Fails if the client leaves.
pub(super) async fn relay(
    cx: &mut TaskContext,
    stream: &ContainerStream,
    attachment: &Attachment,
) -> Result<ProcessExit, Failure> {
    let mut input: Vec<u8> = Vec::new();
    let mut has_started = false;
    let mut poll = |cx: &mut KernelContext| -> Result<Option<ProcessExit>, Failure> {
        if !has_started && attachment.status.get().pid.is_some() {
            has_started = true;
            stream.push(&ContainerFrame::Started);
        }

        loop {
            let count = attachment.write(cx, &input);
            input.drain(..count);
            // Stop reading from the client while the process has not taken all input. But if the client has left, read
            // on, so that `try_receive` fails and ends the relay.
            if !input.is_empty() && !stream.is_closed() {
                break;
            }
            match stream.try_receive()? {
                Some(ContainerFrame::Data(bytes)) => input = bytes,
                Some(ContainerFrame::End) => attachment.close_input(cx),
                Some(_) => return Err(unexpected_frame()),
                None => break,
            }
        }

        while stream.has_room()
            && let Some(event) = attachment.next_event(cx)
        {
            match event {
                ProcessEvent::Output(source, bytes) => stream.push(&output(source, bytes)),
                ProcessEvent::Exited(exit) => return Ok(Some(exit)),
            }
        }
        Ok(None)
    };
    cx.poll_each_tick(|cx| poll(cx).transpose()).await
}
