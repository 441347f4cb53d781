//! A program's WASI context: arguments, clocks, files and connections.
//!
//! The context has no access to the kernel. All I/O goes through queues, which the kernel drains and fills between
//! slices.

use crate::connections::WasiConnections;
use crate::descriptor::{DescriptorTable, DescriptorTarget, FileDescriptor, Flags};
use crate::errno::Errno;
use crate::exchange::CgiExchange;
use crate::mounts::{Mount, MountTable};
use crate::transit::Transit;
use crate::tree::InodeId;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::csprng::Csprng;
use rayos_base::fixed::Queue;
use rayos_base::time::{Clock, Instant};
use rayos_base::wall_clock::WallClock;

/// Size of the output queue; a program blocks when it is full.
pub(crate) const OUTPUT_BYTES: usize = 4_096;
const RANDOM_BYTES_PER_SLICE: usize = 64 << 10;

pub struct WasiContext {
    /// Command-line arguments, starting with the program's name.
    pub arguments: Vec<String>,
    /// Entries such as `A=1`.
    pub environment: Vec<String>,
    pub clock: Clock,
    pub wall: WallClock,
    pub output: Box<Queue<u8, OUTPUT_BYTES>>,
    pub files: MountTable,
    pub descriptors: DescriptorTable,
    pub connections: WasiConnections,
    pub exchange: CgiExchange,
    /// Calls that failed with `NotPermitted` and with `Fault` since the kernel last read these counters.
    pub forbidden_calls: u16,
    pub bad_buffers: u16,
    /// Counted because the clock is a program's only timer for a side-channel attack.
    pub clock_reads: u64,
    random: Csprng,
    /// Bytes that the `random_get` in progress has filled.
    random_filled: usize,
    /// Set while the program migrates.
    pub transit: Option<Box<Transit>>,
    /// Added to the node's time, so that the program's clock is continuous across a migration.
    pub(crate) clock_offset_ns: u64,
    /// When the blocked call began, by the program's clock.
    pub waits_since: Option<Instant>,
    /// The write-back failure count when the current call began to wait for the disk.
    failures_before: Option<u64>,
}

/// Why a host call did not return success.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WasiStop {
    Failed(Errno),
    /// Blocked until the deadline, or until the kernel has drained or filled a queue.
    Blocked(Option<Instant>),
    Exit(u32),
}

pub type WasiResult = Result<(), WasiStop>;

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

impl WasiContext {
    pub fn new(config: WasiConfig) -> Self {
        let mut wasi = Self {
            arguments: config.arguments,
            environment: config.environment,
            clock: config.clock,
            wall: config.wall,
            output: Box::default(),
            files: MountTable::new(config.file_bytes, config.mounts),
            descriptors: DescriptorTable::default(),
            connections: WasiConnections::new(config.ports),
            exchange: CgiExchange::EMPTY,
            forbidden_calls: 0,
            clock_reads: 0,
            bad_buffers: 0,
            random: Csprng::new(config.seed),
            random_filled: 0,
            transit: None,
            clock_offset_ns: 0,
            waits_since: None,
            failures_before: None,
        };
        // The root exists, so this cannot fail.
        let _ = wasi.files.hold(InodeId::ROOT);
        let ports = (0..config.ports).map(DescriptorTarget::Listener);
        let volumes = wasi.files.mounts.iter().map(|it| InodeId::root(it.number));
        let is_covered = wasi.files.mounts.iter().any(|it| it.path == "/");
        let root = (config.file_bytes > 0 && !is_covered).then_some(InodeId::ROOT);
        let roots: Vec<InodeId> = root.into_iter().chain(volumes).collect();
        let directories = roots.into_iter().map(|node| DescriptorTarget::Directory {
            node,
            is_preopened: true,
        });
        // The table is empty, so these get descriptors 0, 1 and 2, and the ports start at 3.
        for target in [
            DescriptorTarget::Input,
            DescriptorTarget::Output,
            DescriptorTarget::Output,
        ]
        .into_iter()
        .chain(ports)
        .chain(directories)
        {
            let _ = wasi.descriptors.add(FileDescriptor {
                target,
                flags: Flags::default(),
                can_read: target != DescriptorTarget::Output,
                can_write: target != DescriptorTarget::Input,
            });
        }
        wasi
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
    pub fn time(&self) -> u64 {
        let now = self.now();
        let time = self.wall.at(now);
        time.map_or(now.as_nanos(), |time| time.as_nanos())
    }

    /// Fills `bytes` with random data; a large request takes several slices.
    pub(crate) fn fill_random(&mut self, bytes: &mut [u8]) -> WasiResult {
        let filled = core::mem::take(&mut self.random_filled);
        let rest = bytes.get_mut(filled..).unwrap_or_default();
        let count = rest.len().min(RANDOM_BYTES_PER_SLICE);
        self.random.fill(&mut rest[..count]);
        if count == rest.len() {
            return Ok(());
        }
        self.random_filled = filled + count;
        Err(WasiStop::Blocked(Some(self.now())))
    }

    /// Closes the descriptors that an instance left open, and installs `descriptors` for the next instance.
    pub fn reopen(&mut self, descriptors: DescriptorTable) {
        let left = core::mem::replace(&mut self.descriptors, descriptors);
        left.iter().for_each(|it| self.on_closed(it));
        (self.waits_since, self.failures_before, self.random_filled) = (None, None, 0);
    }

    /// Blocks until a volume node's changes are on disk.
    pub(crate) fn sync(&mut self, node: InodeId) -> WasiResult {
        let tree = self.files.tree_mut(node)?;
        let failures = tree
            .writeback
            .as_ref()
            .map_or(0, |writeback| writeback.failures);
        let before = *self.failures_before.get_or_insert(failures);
        let Some(result) = tree.sync(node, before) else {
            return Err(WasiStop::Blocked(None));
        };
        self.failures_before = None;
        Ok(result?)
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
}
