//! Asks the init for a container's processes and usage.

use super::{LinuxProcess, NO_ANSWER, PROTOCOL_ERROR, next_event};
use crate::subsystem::Failure;
use crate::workloads::containers::runtime::Query;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{ContainerUsage, Event, HostRequest, ProcessEntry};
use rayos_vmm::devices::vsock::VsockStream;

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const PROCESSES_MAX: usize = 1024;
const COMMAND_CHARS_MAX: usize = 256;

struct InitQuery {
    stream: VsockStream,
    deadline: Instant,
    /// While this exists, the sandbox keeps running to answer the query, even if the container is paused.
    _token: Rc<()>,
}

impl InitQuery {
    fn poll(&self, now: Instant) -> Result<Option<Event>, Failure> {
        match next_event(&self.stream)? {
            None if now >= self.deadline => Err(NO_ANSWER.into()),
            event => Ok(event),
        }
    }

    /// Adds the processes that have arrived to the list. Returns the list once it is complete.
    fn poll_processes(
        &self,
        now: Instant,
        processes: &mut Vec<ProcessEntry>,
    ) -> Result<Option<Vec<ProcessEntry>>, Failure> {
        while let Some(event) = self.poll(now)? {
            let Event::Process(mut process) = event else {
                return Ok(Some(core::mem::take(processes)));
            };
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
        Ok(None)
    }
}

impl LinuxProcess {
    fn query(&self, now: Instant, request: &HostRequest) -> Result<InitQuery, Failure> {
        Ok(InitQuery {
            stream: self.member.init()?.request(request),
            deadline: now + QUERY_TIMEOUT,
            _token: self.queries.clone(),
        })
    }

    pub(super) fn top(&self, now: Instant) -> Result<Query<Vec<ProcessEntry>>, Failure> {
        let query = self.query(now, &HostRequest::ListProcesses { container: self.id })?;
        let mut processes = Vec::new();
        Ok(Box::new(move |now| {
            query.poll_processes(now, &mut processes).transpose()
        }))
    }

    pub(super) fn usage(&self, now: Instant) -> Result<Query<ContainerUsage>, Failure> {
        let query = self.query(now, &HostRequest::MeasureUsage { container: self.id })?;
        Ok(Box::new(move |now| match query.poll(now).transpose()? {
            Ok(Event::Usage(usage)) => Some(Ok(usage)),
            Ok(_) => Some(Err(PROTOCOL_ERROR.into())),
            Err(failure) => Some(Err(failure)),
        }))
    }
}
