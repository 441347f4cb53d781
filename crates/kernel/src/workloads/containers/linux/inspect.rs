//! Asks the init for a container's processes and usage.
//!
//! The *init* is the first process in the virtual machine that runs a Linux container.

use super::{LinuxState, NO_ANSWER, PROTOCOL_ERROR, next_event};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::process::NOT_RUNNING;
use crate::workloads::containers::{Containers, Lookup};
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_oci::{ContainerUsage, Event, HostRequest, ProcessEntry};
use rayos_vmm::devices::vsock::VsockStream;

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const PROCESSES_MAX: usize = 1024;
const COMMAND_CHARS_MAX: usize = 256;

struct InitQuery {
    stream: VsockStream,
    deadline: Instant,
    /// While this exists, the virtual machine keeps running to answer the query, even if the container is paused.
    _token: Rc<()>,
}

impl InitQuery {
    fn send(
        cx: &mut KernelContext,
        name: &str,
        request: fn(u32) -> HostRequest,
    ) -> Result<Self, Failure> {
        let deadline = cx.now() + QUERY_TIMEOUT;
        cx.request_tick();
        let container = cx.get::<Containers>().table.get(name).ok_or(NOT_RUNNING)?;
        let LinuxState::Running(process) = &container.linux else {
            return Err(NOT_RUNNING.into());
        };
        Ok(Self {
            stream: process.member.init()?.request(&request(process.id)),
            deadline,
            _token: process.queries.clone(),
        })
    }

    async fn answer(&self, cx: &mut TaskContext) -> Result<Event, Failure> {
        let poll = |cx: &mut KernelContext| match next_event(&self.stream) {
            Ok(None) if cx.now() >= self.deadline => Some(Err(Failure::from(NO_ANSWER))),
            result => result.transpose(),
        };
        cx.poll_each_tick(poll).await
    }
}

pub(crate) async fn top(cx: &mut TaskContext, name: &str) -> Result<Vec<ProcessEntry>, Failure> {
    let request = |container| HostRequest::ListProcesses { container };
    let query = cx.with(|cx, _| InitQuery::send(cx, name, request))?;
    let mut processes = Vec::new();
    while let Event::Process(mut process) = query.answer(cx).await? {
        if processes.len() == PROCESSES_MAX {
            return Err("the container has too many processes to list; run ps in it".into());
        }
        let printable = process
            .command
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it });
        process.command = printable.take(COMMAND_CHARS_MAX).collect();
        processes.push(process);
    }
    Ok(processes)
}

pub(crate) async fn usage(cx: &mut TaskContext, name: &str) -> Result<ContainerUsage, Failure> {
    let request = |container| HostRequest::MeasureUsage { container };
    let query = cx.with(|cx, _| InitQuery::send(cx, name, request))?;
    match query.answer(cx).await? {
        Event::Usage(usage) => Ok(usage),
        _ => Err(PROTOCOL_ERROR.into()),
    }
}
