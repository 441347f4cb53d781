//! The messages between a client's node and the node of a container.
//!
//! The client's node opens a stream and sends one `ContainerRequest`. Then both nodes send `ContainerFrame`s. In the
//! comments below, "answered with" names a variant of `ContainerFrame`.

use crate::workloads::schedule::inventory::ContainerView;
use crate::workloads::vm::scheduled::MigrationProgress;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_init_protocol::archive::{ArchiveEvent, ArchiveOperation};
use rayos_init_protocol::{ExecSpec, ProcessEntry, UsageSample, WindowSize};
use serde::{Deserialize, Serialize};

/// The first message of a stream. The sending node has already authorised the request.
#[derive(Serialize, Deserialize)]
pub enum ContainerRequest {
    Process(ReplicaRef, ProcessRequest),
    Exec(ExecKey, ExecRequest),
    /// Accesses the container's files, as for `docker cp`. Answered with `Archive` frames. For `ArchiveOperation::Put`,
    /// the client sends the archive as `Data` frames, and then `End`.
    Archive {
        id: String,
        operation: ArchiveOperation,
    },
    /// Deletes a volume's storage once it is no longer mounted. Answered with `Done`.
    DeleteVolume {
        key: String,
        storage_name: String,
    },
    /// Asks how much disk space each container on the node takes. Answered with `RootSizes`.
    RootSizes,
    /// Asks what data would be lost if the node were removed from the cluster. Answered with `LocalState`.
    LocalState,
    /// Announces a request to power off, and asks for the number of the node's current boot. Answered with `Boot`.
    Boot,
    /// Asks how far the node has copied the sandbox or virtual machine that is leaving it. Answered with
    /// `MigrationProgress`.
    MigrationProgress,
}

/// The messages after the request, in either direction.
#[derive(Serialize, Deserialize)]
pub enum ContainerFrame {
    /// The request has been accepted or carried out.
    Done,
    Data(Vec<u8>),
    /// No more data follows in this direction.
    End,
    Archive(ArchiveEvent),
    Output {
        is_stderr: bool,
        bytes: Vec<u8>,
    },
    Started,
    /// The container was taken off this node before it started.
    Withdrawn,
    Processes(Vec<ProcessEntry>),
    Usage(UsageSample),
    HealthLog(HealthLog),
    Exec(Box<ExecConfig>, ExecState),
    /// The ID of each container on the node, and the bytes of disk space that it takes beyond its image.
    RootSizes(Vec<(String, u64)>),
    LocalState(LocalState),
    Boot(u64),
    MigrationProgress(Option<MigrationProgress>),
}

/// The data that would be lost if a node were removed from the cluster, as far as only that node knows of it.
#[derive(Default, Serialize, Deserialize)]
pub struct LocalState {
    /// The names of the users' volumes in the node's pool, or `None` if it cannot read that pool.
    pub volumes: Option<Vec<String>>,
    pub is_needed_by_ledger: bool,
}

/// Names a container in the container table of its node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ReplicaRef {
    pub name: String,
    /// The project for which the request was authorised. The container's node checks the project, because the name may
    /// since have passed to a container of another project.
    pub project: Option<String>,
}

impl ReplicaRef {
    pub(crate) fn of(view: &ContainerView) -> Self {
        Self {
            name: view.replica.clone(),
            project: view.project.clone(),
        }
    }
}

/// A request about a container's processes. The answer is `Done`, unless the variant names another.
#[derive(Serialize, Deserialize)]
pub enum ProcessRequest {
    /// Attaches to the container's input and output. After `Done`, the node sends `Started`, `Output`, and finally
    /// `End` or `Withdrawn`. The client sends `Data` and `End`.
    Attach {
        has_input: bool,
        replays_log: bool,
        /// Whether the container's start was requested before this request. If so, and the container has already ended,
        /// the stream ends instead of waiting for the next start.
        is_late: bool,
    },
    Resize(WindowSize),
    Signal(i32),
    Pause,
    Resume,
    /// Answered with `Processes`.
    Top,
    /// Answered with `Usage`.
    Usage,
    /// Answered with `HealthLog`.
    HealthLog,
    /// Restarts the container in place. This is only for a replica of an ordinary service, not for a container that the
    /// Docker API has created.
    Restart,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecKey {
    pub id: String,
    /// The user who has created the exec instance.
    pub owner: String,
}

/// A request about an exec instance. The answer is `Done`, unless the variant names another.
#[derive(Serialize, Deserialize)]
pub enum ExecRequest {
    Create(Box<ExecConfig>),
    /// Answered with `Exec` if the instance exists.
    Inspect,
    Resize(WindowSize),
    /// Starts the command. The same frames follow as for `ProcessRequest::Attach`. Once the client has received `End`,
    /// an `Inspect` request returns the exit code.
    Start,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ExecConfig {
    pub container_id: String,
    pub replica: ReplicaRef,
    pub spec: ExecSpec,
    pub has_stdout: bool,
    pub has_stderr: bool,
    pub detach_keys: String,
}

#[derive(Serialize, Deserialize)]
pub struct ExecState {
    pub is_running: bool,
    pub pid: Option<u32>,
    pub exit_code: Option<u8>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct HealthLog {
    pub failing_streak: u32,
    pub results: Vec<HealthResult>,
}

#[derive(Serialize, Deserialize)]
pub struct HealthResult {
    pub started_unix_ns: Option<u64>,
    pub ended_unix_ns: Option<u64>,
    pub exit_code: Option<u8>,
    pub output: String,
}
