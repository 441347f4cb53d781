//! The clients that are attached to the standard streams of a process.
//!
//! A client, such as `docker attach` or `exec`, holds an `Attachment`, and the container holds `AttachedClients`. The
//! two ends share only the client's queues, so a client can go on reading after the container was removed.
//!
//! Invariants: a client gets all output from the moment it attaches, followed by the exit code. So that no output is
//! lost, the process's writes block while a client is slow to read. The one exception is a Linux container that is
//! being stopped: `detach_full` then disconnects the clients whose queues are full.

use crate::subsystem::KernelContext;
use crate::workloads::stdout::{OutputStream, is_spare};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_init_protocol::{SIGKILL, WindowSize, signal_exit_code};

const CLIENTS_MAX: usize = 8;
pub(crate) const INPUT_BYTES_MAX: usize = 64 << 10;
/// When a client has this much unread output, the node stops taking output from the process.
const HOLD_BYTES: usize = 64 << 10;
/// The limit on a client's unread output. It is higher than `HOLD_BYTES`, at which the process is told to pause its
/// output, because more can still arrive: output that is already in transit, and what is left in the process's pipes
/// when it ends.
const QUEUED_BYTES_MAX: usize = 512 << 10;
const CUT_NOTICE: &[u8] =
    b"\n[the container was stopped before all output was read; see its logs]\n";

pub enum ProcessEvent {
    /// A piece of output, of at most 16 KiB.
    Output(OutputStream, Vec<u8>),
    /// The process has ended. This event follows all output, and every later call of `Attachment::next_event` returns
    /// it again.
    Exited(ProcessExit),
}

#[derive(Clone)]
pub struct ProcessExit {
    pub code: u8,
    /// Why the process could not start, or why the node ended it.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Default)]
pub struct ProcessStatus {
    /// The process ID, once the process has started. A WebAssembly program is process 1.
    pub pid: Option<u32>,
    pub exit_code: Option<u8>,
}

/// A client's connection to the streams of a process. Dropping it detaches the client, and ends the client's input.
pub struct Attachment {
    queues: Rc<RefCell<ClientQueues>>,
    /// The status of the process. A clone of this `Rc` is still updated after the client has detached.
    pub status: Rc<Cell<ProcessStatus>>,
}

#[derive(Default)]
struct ClientQueues {
    output: VecDeque<(OutputStream, Vec<u8>)>,
    /// The memory that `output` takes.
    queued_bytes: usize,
    exit: Option<ProcessExit>,
    has_input: bool,
    input: Vec<u8>,
    has_input_ended: bool,
    is_detached: bool,
    new_size: Option<WindowSize>,
}

/// The clients that are attached to a process. They are detached when the process exits, so a container that restarts
/// begins without them.
#[derive(Default)]
pub(crate) struct AttachedClients {
    all: Vec<Rc<RefCell<ClientQueues>>>,
    status: Rc<Cell<ProcessStatus>>,
    /// Whether a client has ended its input, and the process has taken all of it.
    pub has_input_ended: bool,
    /// Whether the process is to be killed when its client detaches.
    pub needs_client: bool,
    /// A window size that a client has asked for, and that is not yet applied to the terminal.
    pub new_size: Option<WindowSize>,
}

const fn queued_size(bytes: &[u8]) -> usize {
    bytes.len() + size_of::<(OutputStream, Vec<u8>)>()
}

impl Attachment {
    pub fn next_event(&self, cx: &mut KernelContext) -> Option<ProcessEvent> {
        let event = self.queues.borrow_mut().next_event()?;
        cx.request_tick();
        Some(event)
    }

    /// Queues input for the process, and returns how many bytes were taken. If the process cannot get input from this
    /// client, the bytes are discarded and count as taken.
    pub fn write(&self, cx: &mut KernelContext, bytes: &[u8]) -> usize {
        let count = self.queues.borrow_mut().write(bytes);
        if count > 0 {
            cx.request_tick();
        }
        count
    }

    /// Ends this client's input. The process then reads end of file if it is an `exec` command, or if its container has
    /// `--stdin-once`. A process with a terminal does not read end of file in either case.
    pub fn close_input(&self, cx: &mut KernelContext) {
        let mut queues = self.queues.borrow_mut();
        if !queues.has_input_ended {
            queues.has_input_ended = true;
            cx.request_tick();
        }
    }

    pub fn resize(&self, size: WindowSize) {
        self.queues.borrow_mut().new_size = Some(size);
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        let mut queues = self.queues.borrow_mut();
        queues.is_detached = true;
        queues.has_input_ended = true;
        queues.output = VecDeque::new();
        queues.queued_bytes = 0;
    }
}

impl ClientQueues {
    /// Whether the client has at least `bytes` of unread output. While the kernel's heap is nearly full, any unread
    /// output counts as too much, so that the queue stops growing.
    fn lags_by(&self, bytes: usize) -> bool {
        self.queued_bytes >= bytes || (self.queued_bytes > 0 && !is_spare(HOLD_BYTES))
    }

    fn push(&mut self, stream: OutputStream, bytes: &[u8]) {
        self.queued_bytes += queued_size(bytes);
        self.output.push_back((stream, bytes.into()));
    }

    fn next_event(&mut self) -> Option<ProcessEvent> {
        let Some((stream, bytes)) = self.output.pop_front() else {
            return self.exit.clone().map(ProcessEvent::Exited);
        };
        self.queued_bytes -= queued_size(&bytes);
        Some(ProcessEvent::Output(stream, bytes))
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        if !self.has_input || self.has_input_ended || self.exit.is_some() {
            return bytes.len();
        }
        let count = bytes.len().min(INPUT_BYTES_MAX - self.input.len());
        self.input.extend_from_slice(&bytes[..count]);
        count
    }
}

impl AttachedClients {
    pub(crate) fn attach(&mut self, has_input: bool) -> Result<Attachment, &'static str> {
        if self.all.len() == CLIENTS_MAX {
            self.all.retain(|it| !it.borrow().is_detached);
        }
        if self.all.len() == CLIENTS_MAX {
            return Err("too many clients are attached to the container; follow its logs instead");
        }

        let queues = Rc::new(RefCell::new(ClientQueues {
            has_input,
            ..ClientQueues::default()
        }));
        self.all.push(queues.clone());
        Ok(Attachment {
            queues,
            status: self.status.clone(),
        })
    }

    pub(crate) fn on_started(&self, pid: u32) {
        self.status.set(ProcessStatus {
            pid: Some(pid),
            exit_code: None,
        });
    }

    pub(crate) fn on_output(&self, stream: OutputStream, bytes: &[u8]) {
        for client in &self.all {
            let mut client = client.borrow_mut();
            if !client.is_detached {
                client.push(stream, bytes);
            }
        }
    }

    /// Reports the exit to all clients, and detaches them. If this is called again, the first exit code stays.
    pub(crate) fn on_exit(&mut self, code: u8, error: Option<&str>) {
        let mut status = self.status.get();
        status.exit_code.get_or_insert(code);
        self.status.set(status);
        for client in self.all.drain(..) {
            let error = error.map(String::from);
            client.borrow_mut().exit = Some(ProcessExit { code, error });
        }
    }

    pub(crate) fn holds_output(&self) -> bool {
        self.all.iter().any(|it| it.borrow().lags_by(HOLD_BYTES))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.all
            .iter()
            .any(|it| it.borrow().lags_by(QUEUED_BYTES_MAX))
    }

    /// Disconnects the clients whose queues are full. Each gets a notice and the exit code of SIGKILL. This is for
    /// stopping a Linux container: while a queue is full, the node reads no events from the process, not even its exit,
    /// so a stalled client would block the stop.
    pub(crate) fn detach_full(&mut self) {
        self.all.retain(|client| {
            let mut client = client.borrow_mut();
            if client.queued_bytes < QUEUED_BYTES_MAX {
                return true;
            }
            client.push(OutputStream::Stderr, CUT_NOTICE);
            client.exit = Some(ProcessExit {
                code: signal_exit_code(SIGKILL),
                error: None,
            });
            false
        });
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.needs_client && self.have_left()
    }

    pub(crate) fn have_left(&self) -> bool {
        self.all.iter().all(|it| it.borrow().is_detached)
    }

    /// Returns up to `bytes_max` of input, and updates `has_input_ended` and `new_size`.
    pub(crate) fn take_input(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut input = Vec::new();
        self.all.retain(|client| {
            let mut client = client.borrow_mut();
            let count = client.input.len().min(bytes_max - input.len());
            input.extend(client.input.drain(..count));
            self.new_size = client.new_size.take().or(self.new_size);
            if client.has_input && client.has_input_ended && client.input.is_empty() {
                self.has_input_ended = true;
            }
            !client.is_detached || !client.input.is_empty()
        });
        input
    }
}

impl Drop for AttachedClients {
    fn drop(&mut self) {
        self.on_exit(signal_exit_code(SIGKILL), Some("the container has ended"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_client_holds_the_output_and_reads_it_after_the_removal() {
        let mut clients = AttachedClients::default();
        let slow = clients.attach(false).unwrap();
        let mut written = 0;
        while !clients.holds_output() {
            clients.on_output(OutputStream::Stderr, &[0; 1000]);
            written += 1000;
        }
        clients.on_exit(3, None);
        drop(clients);

        let mut read = 0;
        let code = loop {
            match slow.queues.borrow_mut().next_event().unwrap() {
                ProcessEvent::Output(_, bytes) => read += bytes.len(),
                ProcessEvent::Exited(exit) => break exit.code,
            }
        };
        assert_eq!((read, code), (written, 3));
        assert_eq!(slow.status.get().exit_code, Some(3));
    }

    #[test]
    fn a_stop_cuts_off_only_the_client_whose_queue_is_full() {
        let mut clients = AttachedClients::default();
        let stalled = clients.attach(false).unwrap();
        clients.on_output(OutputStream::Stdout, &b"x".repeat(QUEUED_BYTES_MAX));
        let other = clients.attach(false).unwrap();
        clients.detach_full();
        assert!(!clients.is_full());
        assert!(stalled.queues.borrow().exit.is_some());
        assert!(other.queues.borrow().exit.is_none());
    }

    #[test]
    fn a_client_that_leaves_holds_nothing_and_its_input_precedes_its_end() {
        let mut clients = AttachedClients::default();
        drop(clients.attach(false));
        let writer = clients.attach(true).unwrap();
        writer.queues.borrow_mut().write(b"abc");
        clients.on_output(OutputStream::Stdout, &b"x".repeat(HOLD_BYTES));
        drop(writer);
        assert!(!clients.holds_output());
        assert_eq!(clients.take_input(2), b"ab");
        assert!(!clients.has_input_ended);
        assert_eq!(clients.take_input(2), b"c");
        assert!(clients.has_input_ended);
    }
}
