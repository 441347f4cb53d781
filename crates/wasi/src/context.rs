//! A program's WASI context: arguments, clocks, files and connections.
//!
//! The context has no access to the kernel. All I/O goes through queues, which the kernel drains and fills between
//! slices.
//!
//! When a saved context is restored, arguments and environment variables are rebuilt from the container's settings, and
//! a new random seed is used.
//!
//! Limits: an HTTP handler writes at most `OUTPUT_BYTES_MAX`.

use crate::connections::{DialState, WasiConnection, WasiConnections};
use crate::descriptor::DescriptorTarget::{ErrorOutput, Input, Output};
use crate::descriptor::{DescriptorTable, DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::guest::copy_prefix;
use crate::mounts::{Mount, MountTable};
use crate::transit::EngineMigration;
use crate::tree::{FileTree, InodeId};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::ops::Range;
use rayos_base::entropy::Csprng;
use rayos_base::fixed::Queue;
use rayos_base::heap::TryGrow;
use rayos_base::span::{SERVED_REQUESTS_MAX, ServedRequest};
use rayos_base::time::{Clock, Instant};
use rayos_base::wall_clock::WallClock;
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

/// Size of the output queue; a program blocks when it is full.
pub(crate) const OUTPUT_BYTES: usize = 4_096;
const RANDOM_BYTES_PER_SLICE: usize = 64 << 10;

const OUTPUT_BYTES_MAX: usize = 1 << 20;

pub struct WasiContext {
    /// Command-line arguments, starting with the program's name.
    pub arguments: Vec<String>,
    /// Environment variables, in the form `A=1`.
    pub environment: Vec<String>,
    /// Names and values for `wasi:config`. The files in `/run/secrets` are copies, which the program can change.
    pub secrets: Vec<(String, Vec<u8>)>,
    pub store: Option<Arc<StoreAccess>>,
    pub clock: Clock,
    pub wall: WallClock,
    pub output: Box<Queue<u8, OUTPUT_BYTES>>,
    /// The parts of `output` that are standard error. One queue keeps the order between the streams.
    error_ranges: Vec<Range<usize>>,
    /// Whether the kernel may still add to `exchange.input`.
    pub is_input_open: bool,
    pub files: MountTable,
    pub descriptors: DescriptorTable,
    pub connections: WasiConnections,
    pub exchange: CgiExchange,
    /// The number of calls that failed with `NotPermitted` since the kernel last read this counter.
    pub forbidden_calls: u16,
    pub bad_buffers: u16,
    /// The number of clock reads. The threat monitor watches this count, because timing attacks read the clock very
    /// often.
    pub clock_reads: u64,
    random: Csprng,
    /// The number of bytes that the blocked call of preview 1 has transferred so far.
    pub(crate) transferred: usize,
    /// The migration state, or `None` if the program is not migrating.
    pub transit: Option<Box<EngineMigration>>,
    /// Added to the node's time, so that the program's clock is continuous across a migration.
    pub(crate) clock_offset_ns: u64,
    /// When the blocked call began, by the program's clock.
    pub waits_since: Option<Instant>,
    /// The version of a file tree that the blocked call of preview 1 is syncing.
    pub(crate) sync_version: Option<u64>,
}

/// How `wasi:keyvalue` logs in to the store.
pub struct StoreAccess {
    pub endpoint: Endpoint,
    pub user: String,
    pub password: String,
    pub key_prefixes: Vec<String>,
}

/// Why a host call did not return success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WasiStop {
    Failed(Errno),
    /// Blocked until the deadline, or until the kernel has drained or filled a queue.
    Blocked(Option<Instant>),
    Exit(u32),
}

pub type WasiResult<T = ()> = Result<T, WasiStop>;

/// How a time slice has ended.
#[derive(Debug)]
pub enum SliceOutcome {
    Preempted,
    /// Blocked until the deadline, or until the WASI context changes.
    Blocked(Option<Instant>),
    Exited(u32),
    /// Trapped on an out-of-bounds access or a stack overflow.
    MemoryTrap(String),
    Failed(String),
}

impl From<Errno> for WasiStop {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

/// The parameters of a new WASI context.
pub struct WasiConfig {
    pub arguments: Vec<String>,
    pub environment: Vec<String>,
    /// Number of listening ports.
    pub ports: usize,
    /// Size limit of the private files; with 0, no root directory is preopened.
    pub file_bytes: usize,
    pub mounts: Vec<Mount>,
    pub seed: [u8; 32],
    pub clock: Clock,
    pub wall: WallClock,
}

/// The saved form of a WASI context. `Files` is borrowed when serialising, and owned when deserialising.
#[derive(Serialize, Deserialize)]
pub struct SavedWasiContext<Files = FileTree> {
    files: Files,
    descriptors: DescriptorTable,
    waiting: Vec<VecDeque<usize>>,
    dialed: VecDeque<(usize, Endpoint)>,
    slots: Vec<Option<SavedSlot>>,
    clock_ns: u64,
    waits_since_ns: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct SavedSlot {
    received: Vec<u8>,
    sent: Vec<u8>,
    endpoints: Option<(IpAddr, u16)>,
    flags: [bool; 4],
    dial: DialState,
    error: Option<Errno>,
}

impl WasiContext {
    pub fn new(config: WasiConfig) -> Self {
        let mut wasi = Self {
            arguments: config.arguments,
            environment: config.environment,
            secrets: Vec::new(),
            store: None,
            clock: config.clock,
            wall: config.wall,
            output: Box::default(),
            error_ranges: Vec::new(),
            is_input_open: false,
            files: MountTable::new(config.file_bytes, config.mounts),
            descriptors: DescriptorTable::default(),
            connections: WasiConnections::new(config.ports),
            exchange: CgiExchange::EMPTY,
            forbidden_calls: 0,
            clock_reads: 0,
            bad_buffers: 0,
            random: Csprng::new(config.seed),
            transferred: 0,
            transit: None,
            clock_offset_ns: 0,
            waits_since: None,
            sync_version: None,
        };

        // The root exists, so this cannot fail.
        let _ = wasi.files.own.hold(InodeId::ROOT);
        let ports = (0..config.ports).map(DescriptorTarget::Listener);
        let volumes = wasi.files.mounts.iter().map(|it| InodeId::root(it.number));
        let is_covered = wasi.files.mounts.iter().any(|it| it.path == "/");
        let root = (config.file_bytes > 0 && !is_covered).then_some(InodeId::ROOT);
        let roots = root.into_iter().chain(volumes);
        let directories = roots.map(|node| DescriptorTarget::Directory {
            node,
            is_preopened: true,
        });

        // The table is empty, so these get descriptors 0, 1 and 2, and the ports start at 3.
        let standard = [Input, Output, ErrorOutput].into_iter();
        for target in standard.chain(ports).chain(directories) {
            let descriptor = FileDescriptor::new(target, FdFlags::empty());
            let _ = wasi.descriptors.add(descriptor);
        }
        wasi
    }

    /// Returns how many bytes fit.
    pub(crate) fn write_output(&mut self, is_error: bool, bytes: &[u8]) -> usize {
        let start = self.output.len();
        let count = self.output.push_partial(bytes);
        if is_error && count > 0 {
            match self.error_ranges.last_mut() {
                Some(last) if last.end == start => last.end += count,
                _ => self.error_ranges.push(start..start + count),
            }
        }
        count
    }

    /// Empties `output`. `take` gets each part, and whether it is standard error.
    pub fn drain_output(&mut self, take: &mut dyn FnMut(bool, &[u8])) {
        let total = self.output.len();
        let mut take_until = |is_error: bool, end: usize| {
            while self.output.len() + end > total && !self.output.is_empty() {
                let front = self.output.front_slice();
                let count = front.len().min(self.output.len() + end - total);
                take(is_error, &front[..count]);
                self.output.skip(count);
            }
        };
        for range in self.error_ranges.drain(..) {
            take_until(false, range.start);
            take_until(true, range.end);
        }
        take_until(false, total);
    }

    pub(crate) fn lacks_input(&self) -> bool {
        self.is_input_open && self.exchange.input.is_empty()
    }

    pub const fn count_failure(&mut self, errno: Errno) {
        match errno {
            Errno::NotPermitted => self.forbidden_calls = self.forbidden_calls.saturating_add(1),
            Errno::Fault => self.bad_buffers = self.bad_buffers.saturating_add(1),
            _ => {}
        }
    }

    pub fn now(&self) -> Instant {
        (self.clock)()
    }

    /// The program's monotonic clock.
    pub(crate) fn monotonic(&self) -> Instant {
        Instant::from_nanos(self.now().as_nanos().wrapping_add(self.clock_offset_ns))
    }

    /// Nanoseconds since 1970, or since boot if the wall clock is not set.
    pub fn wall_time_ns(&self) -> u64 {
        let now = self.now();
        let time = self.wall.at(now);
        time.map_or(now.as_nanos(), |time| time.as_nanos())
    }

    /// Fills `bytes` with random data. A large request takes several slices, between which the caller keeps `progress`.
    pub(crate) fn fill_random(&mut self, bytes: &mut [u8], progress: &mut usize) -> WasiResult {
        let filled = core::mem::take(progress);
        let rest = bytes.get_mut(filled..).unwrap_or_default();
        let count = rest.len().min(RANDOM_BYTES_PER_SLICE);
        self.random.fill(&mut rest[..count]);
        if count == rest.len() {
            return Ok(());
        }
        *progress = filled + count;
        Err(WasiStop::Blocked(Some(self.now())))
    }

    /// Closes the descriptors that an instance left open, and installs `descriptors` for the next instance.
    pub fn reset_descriptors(&mut self, descriptors: DescriptorTable) {
        let left = core::mem::replace(&mut self.descriptors, descriptors);
        left.iter().for_each(|it| self.on_closed(it));
        self.waits_since = None;
        self.sync_version = None;
        self.transferred = 0;
    }

    /// Releases the resources of a closed or replaced descriptor.
    pub(crate) fn on_closed(&mut self, descriptor: FileDescriptor) {
        match descriptor.target {
            DescriptorTarget::Connection(index) => self.connections.close(index),
            target => {
                if let Some(node) = target.node() {
                    self.files.release(node);
                }
            }
        }
    }

    /// Approximate size of the saved state.
    pub fn saved_state_size(&self) -> usize {
        let connections = self.connections.slots.iter().flatten();
        let queued = connections.map(|it| it.received.len() + it.sent.len());
        self.files.own.used_bytes() + queued.sum::<usize>()
    }

    pub fn save(&self) -> SavedWasiContext<&FileTree> {
        let slots = self.connections.slots.iter();
        SavedWasiContext {
            files: &self.files.own,
            descriptors: self.descriptors.clone(),
            waiting: self.connections.waiting.clone(),
            dialed: self.connections.dialed.clone(),
            slots: slots.map(|it| it.as_deref().map(SavedSlot::of)).collect(),
            clock_ns: self.monotonic().as_nanos(),
            waits_since_ns: self.waits_since.map(Instant::as_nanos),
        }
    }

    pub fn restore(&mut self, saved: SavedWasiContext) {
        self.files.own = saved.files;
        self.descriptors = saved.descriptors;
        self.connections.waiting = saved.waiting;
        self.connections.dialed = saved.dialed;
        for (slot, saved) in self.connections.slots.iter_mut().zip(saved.slots) {
            *slot = saved.map(SavedSlot::restore);
        }
        self.clock_offset_ns = saved.clock_ns.wrapping_sub(self.now().as_nanos());
        self.waits_since = saved.waits_since_ns.map(Instant::from_nanos);
    }
}

impl SavedSlot {
    fn of(it: &WasiConnection) -> Self {
        Self {
            received: it.received.iter().copied().collect(),
            sent: it.sent.iter().copied().collect(),
            endpoints: it.endpoints,
            flags: [it.is_ended, it.is_broken, it.is_finished, it.is_closed],
            dial: it.dial,
            error: it.error,
        }
    }

    fn restore(self) -> Box<WasiConnection> {
        let mut it = Box::<WasiConnection>::default();
        it.received.push_partial(&self.received);
        it.sent.push_partial(&self.sent);
        [it.is_ended, it.is_broken, it.is_finished, it.is_closed] = self.flags;
        it.endpoints = self.endpoints;
        it.dial = self.dial;
        it.error = self.error;
        it
    }
}

pub struct CgiExchange {
    /// The unread part of the standard input, which for a handler is the request's body.
    pub input: VecDeque<u8>,
    /// The response so far. It becomes `None` if a write fails, so that a partial response is never sent as complete.
    pub output: Option<Vec<u8>>,
    /// The number of bytes of the container's memory that the output may use.
    pub output_budget_bytes: usize,
    /// The number of answered requests that the kernel has not yet added to its counters.
    pub answered: u64,
    pub failed: u64,
    /// The requests that have ended, until the kernel makes spans of them.
    pub served: Vec<ServedRequest>,
}

impl CgiExchange {
    pub(crate) const EMPTY: Self = Self {
        input: VecDeque::new(),
        output: Some(Vec::new()),
        output_budget_bytes: 0,
        answered: 0,
        failed: 0,
        served: Vec::new(),
    };

    pub fn queue_span(&mut self, request: ServedRequest) {
        if self.served.len() < SERVED_REQUESTS_MAX {
            self.served.push(request);
        }
    }

    pub(crate) fn read(&mut self, into: &mut [u8]) -> usize {
        let count = copy_prefix(self.input.make_contiguous(), into);
        self.input.drain(..count);
        count
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<usize, Errno> {
        let count = bytes.len();
        let max_bytes = self.output_budget_bytes.min(OUTPUT_BYTES_MAX);
        self.output
            .take_if(|it| it.len() + count > max_bytes || it.try_grow(count).is_err());
        let output = self.output.as_mut().ok_or(Errno::FileTooBig)?;
        output.extend_from_slice(bytes);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GuestMemory, HostLookup, WasiArguments, WasiConfig, WasiStop, poll};

    fn context_at(nanos: u64) -> WasiContext {
        WasiContext::new(WasiConfig {
            arguments: Vec::new(),
            environment: Vec::new(),
            ports: 0,
            file_bytes: 1_000,
            mounts: Vec::new(),
            seed: [0; 32],
            clock: Box::new(move || Instant::from_nanos(nanos)),
            wall: Default::default(),
        })
    }

    #[test]
    fn the_standard_streams_stay_apart_and_an_open_input_blocks() {
        let call = |wasi: &mut WasiContext, name: &str, fd: u64| {
            // One iovec: 2 bytes at address 8.
            let mut memory = *b"\x08\0\0\0\x02\0\0\0hi";
            let import = crate::IMPORTS.iter().find(|it| it.name == name).unwrap();
            let arguments = WasiArguments::new([fd, 0, 1, 0].into_iter());
            (import.function)(wasi, &mut memory, &arguments).map(|()| memory[0])
        };
        let mut wasi = context_at(0);
        for fd in [1, 2, 2, 1] {
            call(&mut wasi, "fd_write", fd).unwrap();
        }
        let mut parts = Vec::new();
        wasi.drain_output(&mut |is_error, bytes| parts.push((is_error, bytes.len())));
        assert_eq!(parts, [(false, 2), (true, 4), (false, 2)]);
        wasi.is_input_open = true;
        wasi.exchange.input.push_back(b'x');
        assert_eq!(call(&mut wasi, "fd_read", 0), Ok(1));
        assert_eq!(call(&mut wasi, "fd_read", 0), Err(WasiStop::Blocked(None)));
        wasi.is_input_open = false;
        assert_eq!(call(&mut wasi, "fd_read", 0), Ok(0));
    }

    #[test]
    fn snapshot_0_has_its_own_whence_filestat_and_subscription() {
        let mut wasi = context_at(0);
        let mut call = |memory: &mut [u8], name, arguments: &[u64]| {
            let (_, import) = crate::imports()
                .find(|it| (it.0, it.1.name) == ("wasi_unstable", name))
                .unwrap();
            let arguments = WasiArguments::new(arguments.iter().copied());
            (import.function)(&mut wasi, memory, &arguments)
        };
        let mut memory = [b'f'; 56];
        call(&mut memory, "path_open", &[3, 0, 0, 1, 1, !0, 0, 0, 8]).unwrap();
        call(&mut memory, "fd_filestat_set_size", &[4, 50]).unwrap();
        call(&mut memory, "path_filestat_get", &[3, 0, 0, 1, 0]).unwrap();
        assert_eq!(memory[16..25], [4, 0, 0, 0, 1, 0, 0, 0, 50]);
        for (whence, offset) in [(1, 53), (0, 56), (2, 3)] {
            call(&mut memory, "fd_seek", &[4, 3, whence, 0]).unwrap();
            assert_eq!(memory[0], offset);
        }
        let mut timers = [0; 2 * 56];
        timers[32] = 90;
        timers[56 + 32] = 70;
        let blocked = WasiStop::Blocked(Some(Instant::from_nanos(70)));
        assert_eq!(
            call(&mut timers, "poll_oneoff", &[0, 0, 2, 0]),
            Err(blocked)
        );
    }

    #[test]
    fn concurrent_and_abandoned_lookups_do_not_disturb_each_other() {
        let mut wasi = context_at(0);
        let address = IpAddr::from([10, 0, 0, 1]);
        let blocked = Err(WasiStop::Blocked(None));
        for (host, answer) in [("abandoned", None), ("a", Some(address)), ("b", None)] {
            assert_eq!([host, "b"].map(|it| wasi.resolve(it)), [blocked; 2]);
            assert!(matches!(&wasi.connections.lookup, HostLookup::Requested(it) if it == host));
            wasi.connections.lookup = HostLookup::Done(host.into(), answer);
        }
        assert_eq!(["a", "A"].map(|it| wasi.resolve(it)), [Ok(address); 2]);
        assert_eq!(wasi.resolve("b"), Err(Errno::NoEntry.into()));
        wasi.clock = context_at(2_000_000_000).clock;
        assert_eq!(wasi.resolve("a"), blocked);
    }

    #[test]
    fn clock_and_sleep_continue_on_a_node_that_booted_later() {
        let mut memory = [0; 128];
        memory[24] = 100;
        let mut wait = |wasi: &mut WasiContext| {
            poll::poll_oneoff::<1>(wasi, &mut GuestMemory::new(&mut memory), 0, 64, 1, 96)
        };
        let until = |nanos| Err(WasiStop::Blocked(Some(Instant::from_nanos(nanos))));
        let mut source = context_at(9_000);
        let mut destination = context_at(5);
        assert_eq!(wait(&mut source), until(9_100));
        source.clock = context_at(9_060).clock;
        let bytes = postcard::to_vec(&source.save()).unwrap();
        destination.restore(postcard::from_bytes(&bytes).unwrap());
        assert_eq!(destination.monotonic().as_nanos(), 9_060);
        assert_eq!(wait(&mut destination), until(45));
    }
}
