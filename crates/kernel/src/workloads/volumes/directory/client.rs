//! Operations on a file in the directory of a project.
//!
//! A sandbox mounts the directory's volume and answers the requests, so the responses are not trusted. Callers must
//! check the user's rights.

use super::forward::{self, CallError};
use super::server::{self, DirectoryReply, DirectoryRequest, REQUEST_TIMEOUT};
use crate::cluster::streams::StreamService;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::schedule::{ROUND, node};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;
use rayos_init_protocol::files::{
    CHUNK_BYTES, ENTRIES_PER_RESPONSE, PathError, PathOperation, PathRequest, PathResponse,
    PathResult, PathStat,
};
use rayos_planner::state::NodeNumber;
use rayos_service_spec::project::ProjectName;

pub(crate) const PROJECTS_PATH: &str = "/projects/";
pub(crate) const FILE_MODE: u32 = 0o644;
pub(crate) const DIRECTORY_MODE: u32 = 0o755;
const PATH_BYTES_MAX: usize = 4096;
const ERROR_CHARS_MAX: usize = 300;
const ENTRIES_MAX: usize = 100_000;
/// A listing may take at most the spare heap divided by this number.
const LISTING_HEAP_DIVISOR: usize = 8;
const INVALID_RESPONSE: &str = "the project's virtual machine sent an invalid response";

#[derive(Clone)]
pub(crate) struct ProjectFile {
    pub project: ProjectName,
    /// The path within the project's directory. Empty for the directory itself.
    pub path: String,
    /// The ID of the volume's mount at the time of the first write; each mount gets a new random ID. Later requests
    /// fail if the ID differs, because a remount may have lost the written data.
    written_mount: Option<u64>,
}

impl ProjectFile {
    /// Parses `PROJECT[/PATH]`.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let mut names = text.split('/').filter(|it| !matches!(*it, "" | "."));
        let project = names.next().and_then(ProjectName::parse);
        let names = Vec::from_iter(names);
        let is_valid = text.len() <= PATH_BYTES_MAX && !names.contains(&"..");
        let Some(project) = project.filter(|_| is_valid) else {
            return Err("invalid path; expected PROJECT/PATH, such as shop/.env".into());
        };
        Ok(Self {
            project,
            path: names.join("/"),
            written_mount: None,
        })
    }

    pub(crate) fn project_names(cx: &KernelContext) -> Vec<String> {
        server::project_names(cx)
    }

    pub(crate) fn failure(&self, error: &PathError) -> Failure {
        let verdict = match error {
            PathError::NotFound => Verdict::Unknown,
            PathError::Failed(_) => Verdict::Failed,
        };
        let Self { project, path, .. } = self;
        Failure::with_verdict(
            verdict,
            format_args!("{PROJECTS_PATH}{project}/{path}: {error}"),
        )
    }

    pub(crate) async fn stat(&mut self, cx: &mut TaskContext) -> PathResult<PathStat> {
        match self.request(cx, PathOperation::Stat).await? {
            PathResponse::Stat(stat) => Ok(stat),
            _ => Err(INVALID_RESPONSE.into()),
        }
    }

    pub(crate) async fn list(
        &mut self,
        cx: &mut TaskContext,
    ) -> PathResult<Vec<(String, PathStat)>> {
        let bytes_max = cx.with(|kernel, _| kernel.spare_heap_bytes()) / LISTING_HEAP_DIVISOR;
        let mut all = Vec::new();
        let mut name_bytes = 0;
        let mut position = 0;
        for _ in 0..ENTRIES_MAX / ENTRIES_PER_RESPONSE {
            let response = self.request(cx, PathOperation::List { position }).await?;
            let PathResponse::Entries { entries, next } = response else {
                return Err(INVALID_RESPONSE.into());
            };
            for (name, stat) in entries.into_iter().filter(|(name, _)| is_file_name(name)) {
                name_bytes += name.len();
                all.push((name, stat));
            }
            match next {
                None => return Ok(all),
                Some(_) if name_bytes + size_of_val(&all[..]) > bytes_max => break,
                Some(next) => position = next,
            }
        }
        Err("the directory has too many entries to list".into())
    }

    /// Reads one chunk at `offset`. It has fewer than `CHUNK_BYTES` only at the end of the file.
    pub(crate) async fn read(&mut self, cx: &mut TaskContext, offset: u64) -> PathResult<Vec<u8>> {
        match self.request(cx, PathOperation::Read { offset }).await? {
            PathResponse::Data(bytes) => Ok(bytes),
            _ => Err(INVALID_RESPONSE.into()),
        }
    }

    pub(crate) async fn read_to_end(
        &mut self,
        cx: &mut TaskContext,
        bytes_max: usize,
    ) -> PathResult<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let chunk = self.read(cx, bytes.len() as u64).await?;
            bytes.extend_from_slice(&chunk);
            if bytes.len() > bytes_max {
                return Err("the file is too large".into());
            } else if chunk.len() < CHUNK_BYTES {
                return Ok(bytes);
            }
        }
    }

    pub(crate) async fn write(
        &mut self,
        cx: &mut TaskContext,
        mut offset: u64,
        data: &[u8],
    ) -> PathResult<()> {
        for chunk in data.chunks(CHUNK_BYTES) {
            let bytes = chunk.into();
            self.request(cx, PathOperation::Write { offset, bytes })
                .await?;
            offset = offset.saturating_add(chunk.len() as u64);
        }
        Ok(())
    }

    pub(crate) async fn request(
        &mut self,
        cx: &mut TaskContext,
        operation: PathOperation,
    ) -> PathResult {
        let is_write = matches!(operation, PathOperation::Write { .. });
        let caller = cx.caller();
        let user = cx.with(|kernel, _| kernel.charged_user(caller));
        let path = self.path.clone();
        let request = DirectoryRequest {
            project: self.project.to_string(),
            user: user.map(|it| it.name().into()),
            file: PathRequest { path, operation },
        };

        let deadline = cx.with(|kernel, _| kernel.now() + REQUEST_TIMEOUT);
        while cx.with(|kernel, _| kernel.now()) < deadline {
            let home = cx.with(|kernel, _| server::home_of(kernel, &self.project));
            match send(cx, home, &request, deadline).await {
                DirectoryReply::Retry => {
                    cx.set_progress(format!("waiting for node {home}, which has the directory"));
                    cx.sleep(ROUND).await;
                }
                DirectoryReply::Error(error) => return Err(sanitized(error)),
                DirectoryReply::Response { mount, response } => {
                    if self.written_mount.is_some_and(|it| it != mount) {
                        return Err(
                            "the directory was remounted during the upload; send the file again"
                                .into(),
                        );
                    } else if is_write {
                        self.written_mount = Some(mount);
                    }
                    return Ok(response);
                }
            }
        }
        Err("no node serves the project's directory; see status".into())
    }
}

/// Sends a request once to `home`, the node that serves the directory.
async fn send(
    cx: &mut TaskContext,
    home: NodeNumber,
    request: &DirectoryRequest,
    deadline: Instant,
) -> DirectoryReply {
    if home == cx.with(|kernel, _| node(kernel)) {
        return server::run(cx, request.clone()).await;
    }

    match forward::call(cx, home, StreamService::Directories, request, deadline).await {
        Ok(reply) => reply,
        Err(CallError::NoReply) if !request.file.operation.is_idempotent() => {
            let text = format!("no answer from node {home}; check whether the change was made");
            DirectoryReply::Error(PathError::Failed(text))
        }
        Err(CallError::NoReply | CallError::NotSent) => DirectoryReply::Retry,
    }
}

/// Whether an entry of a listing is a plain file name. A name such as `..` would make a client that downloads the
/// directory write outside it.
fn is_file_name(name: &str) -> bool {
    const NAME_BYTES_MAX: usize = 255;
    let is_special = matches!(name, "" | "." | "..");
    !is_special && name.len() <= NAME_BYTES_MAX && !name.contains(['/', '\0'])
}

fn sanitized(error: PathError) -> PathError {
    let PathError::Failed(text) = error else {
        return error;
    };
    let printable = text.chars().filter(|it| !it.is_control());
    PathError::Failed(printable.take(ERROR_CHARS_MAX).collect())
}
