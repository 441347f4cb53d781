//! Connects Linux processes to their attached clients.
//!
//! The node talks to the init over one vsock stream for each process. That stream carries the process's input and
//! output, but also commands such as signals, and the exit code. If either side stopped reading to slow the other down,
//! those messages would be stuck too. Instead, the node sends at most `INPUT_BYTES_MAX` of input that the init has not
//! confirmed, and tells the init to hold back output while a client is behind.

use super::{LinuxProcess, next_event};
use crate::subsystem::Failure;
use crate::workloads::containers::process::TOO_MANY_EXECS;
use crate::workloads::containers::process::attach::{AttachedClients, INPUT_BYTES_MAX};
use crate::workloads::stdout::OutputStream;
use rayos_init_protocol::{
    ContainerCommand, Event, ExecSpec, HostRequest, SIGKILL, encode, signal_exit_code,
    start_failure_code,
};
use rayos_reconciler::NOT_RUNNING;
use rayos_vmm::devices::vsock::VsockStream;
use serde::{Deserialize, Serialize};

/// The most `exec` commands in one container, including those whose client has detached.
const EXECS_MAX: usize = 32;

/// The flow control state of a process's standard streams: how much of the sent input the init has yet to confirm, and
/// whether the node has told the init to close the input or to hold back the output.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct FlowControl {
    unconfirmed_bytes: usize,
    is_input_closed: bool,
    is_output_held: bool,
}

/// An `exec` command. Dropping it kills the process.
pub(super) struct ExecProcess {
    stream: VsockStream,
    flow: FlowControl,
    clients: AttachedClients,
    has_started: bool,
    /// Whether the command reads from a terminal. A terminal's input never ends, so a shell keeps running after its
    /// client has left.
    is_interactive: bool,
}

/// The output in an event, if it has any.
pub(super) fn output_of(event: &Event) -> Option<(OutputStream, &[u8])> {
    match event {
        Event::Output(bytes) => Some((OutputStream::Stdout, bytes.as_slice())),
        Event::ErrorOutput(bytes) => Some((OutputStream::Stderr, bytes.as_slice())),
        _ => None,
    }
}

impl FlowControl {
    pub(super) fn on_event(&mut self, event: &Event, clients: &AttachedClients) {
        if let Some((stream, bytes)) = output_of(event) {
            clients.on_output(stream, bytes);
        } else if let Event::InputTaken(count) = event {
            self.unconfirmed_bytes = self.unconfirmed_bytes.saturating_sub(*count);
        }
    }

    pub(super) fn send_commands(
        &mut self,
        stream: &VsockStream,
        clients: &mut AttachedClients,
        closes_input: bool,
    ) {
        // Send nothing while the stream's send buffer is full, so that the buffer cannot grow without bound. It fills
        // only if the sandbox is paused, or if a misbehaving init confirms input that it has not read.
        if !stream.has_room() {
            return;
        }
        let send = |command: ContainerCommand| stream.write_all(&encode(&command));
        if self.is_output_held != clients.holds_output() {
            self.is_output_held = clients.holds_output();
            send(ContainerCommand::HoldOutput(self.is_output_held));
        }
        let input = clients.take_input(INPUT_BYTES_MAX.saturating_sub(self.unconfirmed_bytes));
        if let Some(size) = clients.new_size.take() {
            send(ContainerCommand::Resize(size));
        }
        if !input.is_empty() {
            self.unconfirmed_bytes += input.len();
            send(ContainerCommand::Input(input));
        }
        if closes_input && clients.has_input_ended && !self.is_input_closed {
            self.is_input_closed = true;
            send(ContainerCommand::CloseInput);
        }
    }
}

impl ExecProcess {
    /// Exchanges input and output with the process. Returns whether the process is still running.
    pub(super) fn step(&mut self) -> bool {
        // The client has disconnected, and the command must not outlive it. Returning `false` drops this value, which
        // kills the process. The input is not closed first, because the process would then treat truncated input as
        // complete.
        if self.clients.is_abandoned() {
            return false;
        }
        match self.poll_exit() {
            Ok(None) => return true,
            Ok(Some(code)) => self.clients.on_exit(code, None),
            Err(why) => {
                let code = if self.has_started {
                    signal_exit_code(SIGKILL)
                } else {
                    start_failure_code(&why.text)
                };
                self.clients.on_exit(code, Some(why.text.as_str()));
            }
        }
        false
    }

    fn poll_exit(&mut self) -> Result<Option<u8>, Failure> {
        while !self.clients.is_full()
            && let Some(event) = next_event(&self.stream)?
        {
            match event {
                Event::Spawned(pid) => {
                    self.has_started = true;
                    self.clients.on_started(pid);
                }
                Event::Exited(code) => return Ok(Some(code)),
                _ => self.flow.on_event(&event, &self.clients),
            }
        }
        self.flow
            .send_commands(&self.stream, &mut self.clients, true);
        Ok(None)
    }
}

impl LinuxProcess {
    /// Asks the init to run a command in the container, and returns the stream of the command.
    pub(super) fn request_exec(&self, spec: ExecSpec) -> Result<VsockStream, &'static str> {
        let init = self.member.init().map_err(|_| NOT_RUNNING)?;
        let container = self.id;
        Ok(init.request(&HostRequest::Exec { container, spec }))
    }

    pub(super) fn exec(&mut self, spec: ExecSpec) -> Result<&mut AttachedClients, &'static str> {
        let is_interactive = spec.io.has_input && spec.io.terminal.is_some();
        // The request is only queued on a new stream. If the check below fails, the stream is dropped before the request
        // is delivered, so the command never starts.
        let stream = self.request_exec(spec)?;
        if self.execs.len() == EXECS_MAX {
            let is_forgotten = |it: &ExecProcess| it.is_interactive && it.clients.have_left();
            let oldest = self.execs.iter().position(is_forgotten);
            self.execs.remove(oldest.ok_or(TOO_MANY_EXECS)?);
        }
        let exec = self.execs.push_mut(ExecProcess {
            stream,
            flow: FlowControl::default(),
            clients: AttachedClients::default(),
            has_started: false,
            is_interactive,
        });
        Ok(&mut exec.clients)
    }
}
