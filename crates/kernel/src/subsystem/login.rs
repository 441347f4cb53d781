//! Remote sessions: the state shared between a server and the shell.

use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use core::cell::RefCell;
use rayos_base::caller::Caller;
use rayos_base::console::{Console, ConsoleView};
use rayos_base::oneshot::Sender;
use rayos_base::verdict::Verdict;

/// The size of the output buffer. When the buffer is full, the session waits for the client to read.
const OUTPUT_BYTES: usize = 32 * 1024;

/// A request for a session; the kernel takes it from `KernelContext::logins`.
pub struct Login {
    pub pipe: SharedPipe,
    pub caller: Caller,
    pub has_terminal: bool,
    /// Lines to run instead of reading commands from the input.
    pub script: Option<String>,
}

pub type SharedPipe = Rc<RefCell<Pipe>>;

/// The streams between a client and the program that serves it.
#[derive(Default)]
pub struct Pipe {
    pub input: VecDeque<u8>,
    pub output: VecDeque<u8>,
    pub errors: VecDeque<u8>,
    /// The size of the client's terminal, as columns and rows.
    pub size: Option<(u16, u16)>,
    pub has_input_ended: bool,
    /// Whether the client has disconnected.
    pub is_disconnected: bool,
    /// The exit status; set once the program has ended and all its output is in the pipe.
    pub verdict: Option<Verdict>,
    /// The command line that will run in the next tick. The server writes it to the audit trail.
    pub started_line: Option<String>,
    /// Whether the program holds a resource that others may be waiting for.
    pub is_holding: bool,
    /// Wakes the program's task when the client does something. Used only if the program runs as a task.
    pub notifier: Option<Sender<()>>,
    pub counts: ConsoleView,
    /// Whether an HTTP connection has become a raw stream, whose client may end its input and go on reading.
    pub is_upgraded: bool,
}

impl Pipe {
    pub fn notify(&self) {
        self.notifier
            .iter()
            .for_each(|notifier| notifier.send_replace(()));
    }
}

impl Console for Pipe {
    fn name(&self) -> &'static str {
        "remote"
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.input.len());
        let pairs = buffer.iter_mut().zip(self.input.drain(..count));
        pairs.for_each(|(slot, byte)| *slot = byte);
        count
    }

    fn write_space(&self) -> usize {
        OUTPUT_BYTES.saturating_sub(self.output.len() + self.errors.len())
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.write_space());
        self.output.extend(&bytes[..count]);
        count
    }

    fn is_drained(&self) -> bool {
        self.output.is_empty()
    }

    fn columns(&self) -> Option<u16> {
        self.size.map(|(columns, _)| columns)
    }

    fn rows(&self) -> Option<u16> {
        self.size.map(|(_, rows)| rows)
    }

    fn view(&self) -> ConsoleView {
        ConsoleView {
            name: self.name(),
            ..self.counts
        }
    }
}
