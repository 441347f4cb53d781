//! The protocol between a node and the init process of its sandboxes.
//!
//! RayOS runs Linux containers in virtual machines, called *sandboxes*. Process 1 of each is the *init*, which mounts
//! disks, and starts and watches containers on behalf of the node (the *host*). A *slot* is the position at which the
//! node has attached a disk to the sandbox. The *runtime* is the file with Linux and the init.
//!
//! Both sides listen on vsock port `PORT`. The side that opens a stream sends one request, and its peer answers with
//! `Event`s. A message is its length as a little-endian `u32`, followed by its postcard encoding. The node does not
//! trust the guest.
//!
//! This crate also holds the parsers that the init uses, such as those for `/etc/passwd` and `/proc`. They do no I/O,
//! and the fuzz targets can link this crate but not the init.
//!
//! ```
//! use rayos_init_protocol::{Event, decode, encode};
//!
//! let bytes = encode(&Event::Exited(3));
//! assert_eq!(decode::<Event>(&bytes[..2]), Ok(None));
//! assert_eq!(decode(&bytes), Ok(Some((Event::Exited(3), bytes.len()))));
//! ```

#![no_std]

extern crate alloc;

pub mod archive;
pub mod files;
pub mod fsck;
mod network_mount;
mod options;
mod process;
mod resources;
mod sockets;
mod user;

pub use network_mount::{NFS_PORT, NetworkFileSystem, NetworkMount, SERVE_NFS_OPTION};
pub use options::{
    LinuxOptions, OPEN_FILES_MAX, TmpfsMount, Ulimit, VIRTUAL_DEVICES, binary_size,
    capability_mask, is_dotted_name, signal_number,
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

/// The protocol version. It must change whenever an existing message changes. Prefer adding a new message to changing
/// one: during a rolling update, old and new nodes have to work with the same runtime, and so with the same init.
pub const VERSION: u32 = 10;
pub const PORT: u32 = 1;
/// The size limit for a message from the guest, including its length prefix.
pub const MESSAGE_BYTES_MAX: usize = 8 << 10;
/// The longest time between two reports that the init sends in answer to `HostRequest::Watch`.
pub const REPORT_INTERVAL_SECONDS_MAX: u64 = 10;
/// The prefix of the console line that the init prints when it fails fatally.
pub const INIT_FAILED: &str = "the init failed: ";
/// The first bytes of a runtime file. They are followed by the Linux kernel's length as a little-endian `u32`, the
/// kernel, and the initramfs.
pub const RUNTIME_SIGNATURE: &[u8; 8] = b"RAYLINUX";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestRequest {
    /// The init has booted and accepts requests. The node may now clone the virtual machine to get sandboxes without
    /// booting them. The node does not answer.
    Ready { version: u32 },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRequest {
    /// Formats the first disk and unpacks image layers onto it; their bytes follow on the stream. `Exited(0)` means
    /// that the disk is complete and unmounted.
    Unpack { layer_sizes: Vec<u64> },
    /// Starts a container. [`ContainerCommand`]s follow. After `Exited` or `Failed`, none of its processes is left.
    Start(Box<ContainerSpec>),
    /// Runs another process in a container, by default with the main process's directory and environment.
    /// `ContainerCommand`s follow. Closing the stream kills the process.
    Exec { container: u32, spec: ExecSpec },
    /// Lists a container's processes. Answered by one `Process` event for each process, and then `Exited(0)`.
    ListProcesses { container: u32 },
    /// Asks for a container's resource usage. Answered by `Usage`.
    MeasureUsage { container: u32 },
    /// Sets the wall clock, in nanoseconds since 1970. A small error is slewed. This is not answered.
    SetTime(u64),
    /// Grows each volume's file system to the volume's size, and limits the file system's free space to what the node
    /// can still store. Answered by `Exited(0)`.
    FitVolumes(Vec<VolumeSpace>),
    /// Monitors a container. The init keeps sending `Listening`, also `Usage` unless the container sleeps, and
    /// `OutOfMemory` when that occurs.
    Watch { container: u32 },
    /// Opens the stream on which the node sends a `CacheAllowance` whenever the allowance changes. The init keeps
    /// answering with `Event::Reclaimable`.
    LimitCaches,
    /// Gives a sandbox that was just cloned from the template a new seed for its random number generator, and sets its
    /// wall clock as `SetTime` does. This must be the first request, and is sent only once. Answered by `Started`.
    Resume {
        seed: [u8; 32],
        time_ns: Option<u64>,
    },
    /// Mounts a volume, and formats it first if it is blank. Answered by `Plugged`, and then `Exited(0)` or `Damaged`.
    /// If the volume is already mounted read-only, makes it writable again, and is answered by `Exited(0)` alone.
    Mount { slot: usize },
    /// Makes a volume read-only. After `Exited(0)`, Linux no longer writes to it. Fails while a deleted file is in use.
    MakeReadOnly { slot: usize },
    /// Unmounts a disk. After `Exited(0)`, the node can detach it.
    Unplug { slot: usize },
    /// Gives the node access to a volume's files. After `Started`, each `PathRequest` is answered by a `PathResult`.
    ServeFiles { slot: usize },
    /// Copies files into or out of a container. Answered by `ArchiveEvent`s.
    Archive(Box<archive::ArchiveSpec>),
    /// Flushes a volume's file system. After `Exited(0)`, all earlier writes to its files have reached the volume.
    Sync { slot: usize },
    /// Mounts a disk read-only, which replays its journal, and reads files from it. Answered by `ArchiveEvent`s. The
    /// disk cannot be used again, so the node must end the sandbox afterwards.
    Fetch(archive::FetchSpec),
    /// Runs `e2fsck` on a volume that is not mounted. Answered by `Output`, by `FsckProgress` about once a second, and
    /// then by `Exited` with the exit code of `e2fsck`.
    Fsck { slot: usize, mode: fsck::FsckMode },
    /// Waits for a client of the container's Docker socket. After `Started`, the stream carries that client's bytes.
    AcceptDockerClient { container: u32 },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerCommand {
    /// Lets the container's process start. It is the node's answer to `Event::Mounted`.
    Run,
    Freeze,
    Thaw,
    Limit(ContainerResources),
    /// Sends `signal`, or the container's stop signal if that is `None`. Sends SIGKILL after `grace_seconds`.
    Stop {
        signal: Option<i32>,
        grace_seconds: u64,
    },
    Kill,
    Signal(i32),
    /// Bytes for the process's standard input. The init confirms them with `Event::InputTaken`, and the node sends only
    /// a limited number of unconfirmed bytes. So even if the process reads no input, the stream does not fill up and
    /// block later commands such as `Kill`.
    Input(Vec<u8>),
    CloseInput,
    Resize(WindowSize),
    /// Pauses (true) or resumes (false) the forwarding of output. While paused, the init leaves the output in the
    /// process's pipes, unless the process has ended.
    HoldOutput(bool),
    /// For a container with the host's network: the published ports, which it must reach at `localhost`.
    SetHostPorts(Vec<HostPort>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpace {
    pub slot: usize,
    pub size_bytes: u64,
    /// How many more bytes the node's storage can take for this volume. This can be less than the free space of the
    /// file system, because a volume takes up storage only as it is written. Writes beyond this must fail with
    /// `ENOSPC`.
    pub room_bytes: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Started,
    /// Bytes from the process's standard output. If the process has a terminal, they include its standard error.
    Output(Vec<u8>),
    /// The process's exit code, or 128 plus the number of the signal that killed it. For a request that runs no
    /// process, `Exited(0)` means success.
    Exited(u8),
    /// The request has failed, with this message for the user. This can answer any request, and ends the stream.
    Failed(String),
    ErrorOutput(Vec<u8>),
    /// The first answer to `Start`: the container's disks are mounted. The node then write-protects the read-only disks
    /// and sends `Run`. No code of the image runs before that.
    Mounted,
    /// The TCP ports that listen on an address other than loopback.
    Listening(Vec<u16>),
    /// Linux has killed a process of the container for lack of memory.
    OutOfMemory,
    /// A container's resource usage. In an answer to `Watch`, only `cpu_us` and `memory_bytes` are set.
    Usage(ContainerUsage),
    /// How many bytes of cache the sandbox could give back to the node. Cache within the memory that is reserved for
    /// the containers does not count.
    Reclaimable(u64),
    /// The process of a `Start` or `Exec` request is running. The field is its PID in the sandbox's root namespace.
    Spawned(u32),
    InputTaken(usize),
    Process(ProcessEntry),
    /// In an answer to `Watch`: the bytes of a container's memory that Linux can free only by killing a process.
    Unreclaimable(u64),
    /// The name that Linux has given to a volume's disk, such as `vdb`.
    Plugged(String),
    /// Linux has refused a volume's file system, or has mounted one that has a record of corruption. I/O errors can
    /// look the same to the init.
    Damaged {
        is_mounted: bool,
    },
    FsckProgress(fsck::FsckProgress),
    /// In an answer to `Watch`, for a container that has shares or is on the LAN.
    Faults(NetworkFaults),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkFaults {
    /// The container still uses an address whose DHCP lease has ended.
    pub has_lost_lease: bool,
    /// The server of a share does not answer.
    pub has_silent_share: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountSpec {
    pub slot: usize,
    /// The directory or file of the volume to mount. Empty means the whole volume.
    pub subpath: String,
    pub target: String,
    pub is_read_only: bool,
    /// Docker's `nocopy`: an empty volume is not filled with the files that the image has at the target.
    pub is_nocopy: bool,
    /// For a bind mount, the command with which the user copies a missing file to the cluster.
    pub copy_command: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Identifies the container in later requests. Each start in a sandbox gets a new ID.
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
    /// Replaces the time zone of the image.
    pub time_zone: Option<TimeZone>,
    pub network: NetworkSpec,
    pub options: LinuxOptions,
    pub resources: ContainerResources,
    pub io: ProcessIo,
    /// The first address and the prefix length of each subnet from which peers with a fixed address connect.
    pub peer_subnets: Vec<([u8; 4], u8)>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeZone {
    /// Such as `Europe/Berlin`.
    pub name: String,
    /// The contents of `/etc/localtime` (RFC 8536).
    pub file: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Containers with the same address share a network namespace.
    pub address: [u8; 4],
    pub prefix_length: u8,
    /// The address of the gateway, which is also the name server.
    pub gateway: [u8; 4],
    pub gateway_mac: [u8; 6],
    /// The MAC address of the sandbox's network card.
    pub mac: [u8; 6],
    pub mtu: u16,
    pub lan: Option<LanSpec>,
}

/// A second link, whose frames the node bridges to the LAN. It is a VLAN on the sandbox's network card.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LanSpec {
    pub vlan: u16,
    pub mac: [u8; 6],
    /// `None` means DHCP.
    pub fixed: Option<FixedAddress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedAddress {
    pub address: [u8; 4],
    pub prefix_length: u8,
    pub router: Option<[u8; 4]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPort {
    /// The IP protocol number of TCP or UDP.
    pub protocol: u8,
    pub port: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub struct InvalidMessage;

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let body = postcard::to_vec(message).unwrap_or_default();
    [&(body.len() as u32).to_le_bytes(), &body[..]].concat()
}

/// Decodes the guest's message at the start of `bytes`, and returns it with the number of bytes that it takes up.
/// Returns `Ok(None)` if the message is still incomplete.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<Option<(T, usize)>, InvalidMessage> {
    decode_within(bytes, MESSAGE_BYTES_MAX)
}

/// Like `decode`, but accepts messages of up to `bytes_max`.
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
