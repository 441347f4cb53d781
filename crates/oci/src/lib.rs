//! What a node and the init of a Linux container tell each other.
//!
//! Both listen on vsock port [`PORT`]. The side that opens a stream sends one request, and its peer answers with
//! [`Event`]s. A message is its length as a little-endian `u32`, followed by its postcard encoding. The node does not
//! trust the guest.
//!
//! The init's own parsers are here, too, because they do no I/O and the fuzz targets cannot link the init.
//!
//! ```
//! use rayos_oci::{Event, decode, encode};
//!
//! let bytes = encode(&Event::Exited(3));
//! assert_eq!(decode::<Event>(&bytes[..2]), Ok(None));
//! assert_eq!(decode(&bytes), Ok(Some((Event::Exited(3), bytes.len()))));
//! ```

#![no_std]

extern crate alloc;

pub mod archive;
pub mod files;
mod options;
mod process;
mod resources;
mod sockets;
mod user;

pub use options::{
    LinuxOptions, OPEN_FILES_MAX, TmpfsMount, Ulimit, binary_size, capability_mask, is_dotted_name,
    signal_number,
};
pub use process::{
    ContainerUsage, ExecSpec, NO_SUCH_FILE, NOT_IN_PATH, PERMISSION_DENIED, ProcessEntry,
    ProcessIo, SIGKILL, SIGTERM, TransferredBytes, UsageSample, WindowSize, proc_field,
    signal_exit_code, start_failure_code,
};
pub use resources::{CacheAllowance, ContainerResources, INIT_CACHE_BYTES_MAX};
pub use sockets::listening_address;
pub use user::UnixUser;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Change this whenever a message changes. Prefer adding one, because all nodes share a runtime during an update.
pub const VERSION: u32 = 6;
pub const PORT: u32 = 1;
/// The longest message that a guest may send, with its length.
pub const MESSAGE_BYTES_MAX: usize = 8 << 10;
/// The longest time between two answers to `Watch`.
pub const REPORT_INTERVAL_SECONDS_MAX: u64 = 5;
/// Begins the console line with which the init gives up.
pub const INIT_FAILED: &str = "the init failed: ";
/// A runtime file has this signature, the kernel's length as a little-endian `u32`, the kernel, and the initramfs.
pub const RUNTIME_SIGNATURE: &[u8; 8] = b"RAYLINUX";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestRequest {
    /// The init is listening, and its machine can be cloned. This is not answered.
    Ready { version: u32 },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRequest {
    /// Formats the first disk and applies the layers, whose bytes follow. `Exited(0)` means that the disk is unmounted.
    Unpack { layer_sizes: Vec<u64> },
    /// Starts a container. [`ContainerCommand`]s follow. After `Exited` or `Failed`, none of its processes is left.
    Start(Box<ContainerSpec>),
    /// Runs another process with the first one's directory and environment. [`ContainerCommand`]s follow.
    /// Closing the stream kills it.
    Exec { container: u32, spec: ExecSpec },
    /// Answered by one `Process` for each, and `Exited(0)`.
    ListProcesses { container: u32 },
    /// Answered by `Usage`.
    MeasureUsage { container: u32 },
    /// Sets the wall clock, in nanoseconds since 1970. This is not answered.
    SetTime(u64),
    /// Fits the file systems to the volumes. Answered by `Exited(0)`.
    FitVolumes(Vec<VolumeSpace>),
    /// Answered by `Listening` and `Usage` again and again, and by `OutOfMemory`.
    Watch { container: u32 },
    /// Followed by a [`CacheAllowance`] whenever that changes. The init keeps answering with [`Event::Reclaimable`].
    LimitCaches,
    /// The first request to a clone, and only the first: its own entropy, and the time as in `SetTime`. Answered by
    /// `Started`.
    Resume {
        seed: [u8; 32],
        time_ns: Option<u64>,
    },
    /// Mounts a volume, which is formatted if it is blank, or makes it writable again. Answered by `Exited(0)`.
    Mount { slot: usize },
    /// After `Exited(0)`, Linux no longer writes to the volume. This fails while a deleted file is in use.
    MakeReadOnly { slot: usize },
    /// After `Exited(0)`, the disk is unmounted, and can be detached.
    Unplug { slot: usize },
    /// After `Started`, each [`files::PathRequest`] is answered by a [`files::PathResult`].
    ServeFiles { slot: usize },
    /// Answered by [`archive::ArchiveEvent`]s.
    Archive(Box<archive::ArchiveSpec>),
    /// After `Exited(0)`, the volume has all that was written to its files before.
    Sync { slot: usize },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerCommand {
    /// The answer to `Mounted`.
    Run,
    Freeze,
    Thaw,
    Limit(ContainerResources),
    /// Sends the signal, by default the container's stop signal, and SIGKILL after the grace period.
    Stop {
        signal: Option<i32>,
        grace_seconds: u64,
    },
    Kill,
    Signal(i32),
    /// The node limits how much of it `InputTaken` has yet to confirm, so the init can always read commands.
    Input(Vec<u8>),
    CloseInput,
    Resize(WindowSize),
    /// While this is true, the init leaves the output in its pipes, unless the process has ended.
    HoldOutput(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpace {
    pub slot: usize,
    pub size_bytes: u64,
    /// How much the pools can still store. Beyond that, writers must get `ENOSPC`.
    pub room_bytes: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Started,
    /// Standard output, and standard error if the process has a terminal.
    Output(Vec<u8>),
    /// The exit code, or 128 plus the signal.
    Exited(u8),
    /// Ends any stream, with a message for the user.
    Failed(String),
    ErrorOutput(Vec<u8>),
    /// The first answer to `Start`. The node sends `Run` once it refuses writes to the read-only disks, and only then
    /// does any code of the image run.
    Mounted,
    /// The TCP ports that listen on an address other than loopback.
    Listening(Vec<u16>),
    /// Linux has killed a process of the container for lack of memory.
    OutOfMemory,
    /// In an answer to `Watch`, only `cpu_us` and `memory_bytes` are set.
    Usage(ContainerUsage),
    /// How many bytes of cache the machine has beyond its reservation.
    Reclaimable(u64),
    /// The process of `Start` or `Exec` runs. This is its number in the machine.
    Spawned(u32),
    InputTaken(usize),
    Process(ProcessEntry),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountSpec {
    pub slot: usize,
    /// A directory or a file of the volume. Empty means all of it.
    pub subpath: String,
    pub target: String,
    pub is_read_only: bool,
    /// Whether an empty source stays empty, whatever the image has at the target.
    pub is_nocopy: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// No two starts in a machine have the same.
    pub id: u32,
    pub root: archive::RootSpec,
    pub hostname: String,
    pub arguments: Vec<String>,
    /// `NAME=VALUE`; later entries override earlier ones.
    pub environment: Vec<String>,
    /// `USER[:GROUP]`, as names or numbers. Empty means root.
    pub user: String,
    /// Empty means `/`.
    pub working_directory: String,
    /// A name or a number. Empty means SIGTERM.
    pub stop_signal: String,
    pub mounts: Vec<MountSpec>,
    /// The files of `/run/secrets`.
    pub secrets: Vec<(String, Vec<u8>)>,
    pub network: NetworkSpec,
    pub options: LinuxOptions,
    pub resources: ContainerResources,
    pub io: ProcessIo,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Containers with the same address share a network namespace.
    pub address: [u8; 4],
    pub prefix_length: u8,
    /// Also the name server.
    pub gateway: [u8; 4],
    pub gateway_mac: [u8; 6],
    /// The address of the machine's card.
    pub mac: [u8; 6],
    pub mtu: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidMessage;

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let body = postcard::to_allocvec(message).unwrap_or_default();
    [&(body.len() as u32).to_le_bytes(), &body[..]].concat()
}

/// Returns the guest's message at the start of `bytes` and its length, once it is complete.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<Option<(T, usize)>, InvalidMessage> {
    decode_within(bytes, MESSAGE_BYTES_MAX)
}

/// Like `decode`, with another limit.
pub fn decode_within<T: DeserializeOwned>(
    bytes: &[u8],
    bytes_max: usize,
) -> Result<Option<(T, usize)>, InvalidMessage> {
    let Some(header) = bytes.first_chunk() else {
        return Ok(None);
    };
    let end = header.len() + u32::from_le_bytes(*header) as usize;
    match bytes.get(header.len()..end) {
        _ if end > bytes_max => Err(InvalidMessage),
        None => Ok(None),
        Some(body) => {
            postcard::from_bytes(body).map_or(Err(InvalidMessage), |it| Ok(Some((it, end))))
        }
    }
}
