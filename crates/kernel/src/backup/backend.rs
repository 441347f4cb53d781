//! Where a repository is kept: the exchange partition, or an S3 server.
//!
//! Each request is a task of its own, so it goes on while the operation waits for something else.

use super::progress::Progress;
use super::{BackupTarget, Lookup, TIMEOUT};
use crate::clients::NetClients;
use crate::storage::commands::files::access_file;
use crate::subsystem::{Failure, OCTET_STREAM, TaskContext};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_backup::{
    Backend, FILE_BYTES_MAX, KeyFile, Listing, Pending, Repository, Result, TransferLimits,
    s3_answer,
};
use rayos_base::digest::{Digest, Hasher};
use rayos_base::heap::TryGrow;
use rayos_base::job::{JobOptions, JobResult};
use rayos_base::oneshot::channel;
use rayos_base::time::Duration;
use rayos_base::verdict::Verdict;
use rayos_diststore::s3::S3Client;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, listing};
use rayos_http::{Fetch, PostBody};

/// How long a request is repeated while a person waits for the answer.
pub(super) const INTERACTIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// On a slow line, the send buffer can take long to drain, and the server is silent meanwhile.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// What the smallest `TransferLimits` need.
const MEMORY_BYTES_MIN: usize = 3 << 20;
const PACK_BYTES_MIN: usize = 256 << 10;
/// A file of the exchange partition can only be read as a whole.
const DIRECTORY_PACK_BYTES_MAX: usize = 1 << 20;
const JOB_ESTIMATE: Duration = Duration::from_millis(2);

#[derive(Clone)]
pub(super) enum Location {
    Directory(String),
    Bucket(Box<S3Client>),
}

impl Location {
    pub(super) fn parse(text: &str) -> core::result::Result<Self, &'static str> {
        match text.trim_matches('/') {
            _ if text.contains(':') => Ok(Self::Bucket(Box::new(S3Client::new(text)?))),
            "" => Err("expected a directory or a URL"),
            path => Ok(Self::Directory(path.into())),
        }
    }
}

/// What all requests to a repository share.
struct Connection {
    location: Location,
    limits: TransferLimits,
    /// In bytes per second, for all requests together.
    upload_limit: Option<u64>,
    download_limit: Option<u64>,
    /// How long a request is repeated after its first failure.
    retry_timeout: Duration,
    progress: Rc<Progress>,
}

/// Only the task that has opened the repository may use it.
struct TargetBackend {
    task: TaskContext,
    connection: Rc<Connection>,
}

/// Opens a repository for a command whose user should soon hear that the server is away.
pub(super) async fn open(
    task: &mut TaskContext,
    target: &BackupTarget,
    keys: KeyFile,
) -> Result<Repository> {
    open_with_timeout(task, target, keys, INTERACTIVE_TIMEOUT, &Rc::default()).await
}

/// Fails soon if the location is wrong. Once the server has answered, it is worth waiting for.
pub(super) async fn open_for_download(
    task: &mut TaskContext,
    target: &BackupTarget,
    keys: KeyFile,
    retry_timeout: Duration,
    progress: &Rc<Progress>,
) -> Result<Repository> {
    open(task, target, keys.clone()).await?;
    open_with_timeout(task, target, keys, retry_timeout, progress).await
}

pub(super) async fn open_with_timeout(
    task: &mut TaskContext,
    target: &BackupTarget,
    keys: KeyFile,
    retry_timeout: Duration,
    progress: &Rc<Progress>,
) -> Result<Repository> {
    let mut location = Location::parse(&target.location)?;
    let key = keys.repository_key()?;
    if let Location::Bucket(client) = &mut location {
        if keys.access_key.is_empty() || keys.secret_key.is_empty() {
            return Err("S3 needs an access_key and a secret_key; add --credentials FILE".into());
        }
        client.access_key = keys.access_key;
        client.secret_key = keys.secret_key;
        client.region = target.region.clone();
    }

    let spare_bytes = task.with(|cx, _| cx.spare_heap_bytes());
    if spare_bytes < MEMORY_BYTES_MIN {
        return Err("not enough memory; see mem".into());
    }
    let connection = Connection {
        limits: limits_for(&location, spare_bytes),
        location,
        upload_limit: target.upload_limit(),
        download_limit: target.download_limit(),
        retry_timeout,
        progress: progress.clone(),
    };
    let backend = TargetBackend {
        task: task.clone(),
        connection: Rc::new(connection),
    };
    Repository::open(Rc::new(backend), key).await
}

/// An operation takes up to about a quarter of the memory that is spare when it begins.
fn limits_for(location: &Location, spare_bytes: usize) -> TransferLimits {
    let TransferLimits {
        pack_bytes,
        transfers,
    } = TransferLimits::MAX;
    let pack_bytes = pack_bytes.min(spare_bytes / 4 / (2 * transfers));
    let (pack_bytes_max, transfers) = match location {
        Location::Bucket(_) if pack_bytes >= PACK_BYTES_MIN => (pack_bytes, transfers),
        _ => (DIRECTORY_PACK_BYTES_MAX, 2),
    };
    TransferLimits {
        pack_bytes: pack_bytes.clamp(PACK_BYTES_MIN, pack_bytes_max),
        transfers,
    }
}

/// Writes a file, and creates the directories above it.
pub(super) async fn write_file(task: &mut TaskContext, path: &str, bytes: Vec<u8>) -> Result {
    for (end, _) in path.match_indices('/') {
        access_file(task, &path[..end], FileAction::MakeDirectory, Vec::new()).await?;
    }
    let written = access_file(task, path, FileAction::Receive, bytes).await?;
    Ok(written.map(drop).ok_or(FatError::NotFound)?)
}

async fn run_job<T: Send + 'static>(
    task: &mut TaskContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    task.wait_until(|cx| cx.jobs.has_capacity()).await;
    let started = task.with(|cx, _| cx.start_job(JobOptions::normal(JOB_ESTIMATE), work));
    Ok(started.map_err(unavailable)?.await?)
}

fn unavailable(reason: impl core::fmt::Display) -> Failure {
    Failure::unavailable(format_args!("{reason}"))
}

/// One request to an S3 server.
struct S3Request {
    method: &'static str,
    path: String,
    range: Option<Range<u64>>,
    body: Vec<u8>,
}

impl Connection {
    /// Repeats a request while its failures may pass. Returns the body of the answer; `None` if there is no such object.
    async fn request(
        &self,
        task: &mut TaskContext,
        client: &S3Client,
        mut request: S3Request,
    ) -> Result<Option<Vec<u8>>> {
        // Containers share the cores that run jobs, so a pack is hashed in pieces.
        let mut hasher = Hasher::default();
        for start in (0..request.body.len()).step_by(PACK_BYTES_MIN) {
            let hash = move || {
                let end = request.body.len().min(start + PACK_BYTES_MIN);
                hasher.update(&request.body[start..end]);
                (hasher, request)
            };
            (hasher, request) = run_job(task, hash).await?;
        }
        let digest = hasher.finish();

        let mut deadline = None;
        let mut pause = Duration::from_secs(1);
        loop {
            let failure = match self.send(task, client, &request, &digest).await {
                Err(failure) if failure.verdict == Verdict::Unavailable => failure,
                result => {
                    // A server that is full still answers other requests, so their success ends no outage.
                    if deadline.is_some() {
                        self.progress.outage.take();
                    }
                    return result;
                }
            };

            let now = task.with(|cx, _| cx.now());
            self.progress.on_failure(now, &failure);
            if now + pause > *deadline.get_or_insert(now + self.retry_timeout) {
                return Err(failure);
            }
            task.sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause.doubled(1));
        }
    }

    async fn send(
        &self,
        task: &mut TaskContext,
        client: &S3Client,
        request: &S3Request,
        digest: &Digest,
    ) -> Result<Option<Vec<u8>>> {
        let S3Request { method, range, .. } = request;
        let (now, time) = task.with(|cx, _| (cx.now(), cx.clock.at(cx.now())));
        let time = time.ok_or_else(|| unavailable("the clock is not set"))?;
        let signed = client.sign(method, &request.path, digest, time);
        let (url, mut headers) = signed.ok_or("invalid S3 request")?;
        if let Some(Range { start, end }) = range {
            headers += &format!("Range: bytes={start}-{}\r\n", (*end).max(start + 1) - 1);
        }

        let mut fetch = Fetch::new(now, url)
            .with_headers(headers)
            .with_method(method)
            .keeping_alive()
            .keeping_body(FILE_BYTES_MAX);
        if self.retry_timeout > INTERACTIVE_TIMEOUT {
            fetch = fetch.with_idle_timeout(IDLE_TIMEOUT);
        }

        // Each request gets its share of a limit. With one bucket for all, the last would starve and time out.
        let mut limit = self.download_limit;
        let mut share_count = self.limits.transfers;
        if !request.body.is_empty() {
            let mut body = Vec::new();
            let reserved = body.try_grow_exact(request.body.len());
            reserved.map_err(|_| unavailable("not enough memory; see mem"))?;
            body.extend_from_slice(&request.body);
            fetch = fetch.with_body(PostBody {
                content_type: OCTET_STREAM,
                body: body.into(),
            });
            limit = self.upload_limit;
            share_count = self.limits.uploads();
        }
        if let Some(bytes_per_s) = limit {
            fetch = fetch.with_rate_limit(bytes_per_s / share_count as u64);
        }

        let sent = task.with(|cx, _| cx.get_mut::<NetClients>().fetch_reserved(fetch));
        let fetch = sent.await?;
        let summary = fetch.result().ok_or("the request was cancelled")?;
        let status = summary.map_err(unavailable)?.status;
        s3_answer(method, range.as_ref(), status, fetch.into_body())
    }

    async fn access(
        &self,
        task: &mut TaskContext,
        mut request: S3Request,
    ) -> Result<Option<Vec<u8>>> {
        let path = match &self.location {
            Location::Bucket(client) => {
                request.path = client.object_path(&request.path);
                return self.request(task, client, request).await;
            }
            Location::Directory(root) => format!("{root}/{}", request.path),
        };
        match request.method {
            "PUT" => write_file(task, &path, request.body).await.map(|()| None),
            "GET" => match access_file(task, &path, FileAction::Send, Vec::new()).await? {
                // That is how a server answers which ignores the range.
                Some(file) => s3_answer("GET", request.range.as_ref(), 200, file),
                None => Ok(None),
            },
            _ => access_file(task, &path, FileAction::Remove, Vec::new()).await,
        }
    }

    async fn list(&self, task: &mut TaskContext, folder: &str, after: &str) -> Result<Listing> {
        let root = match &self.location {
            Location::Directory(root) => root,
            Location::Bucket(client) => {
                let request = S3Request::new("GET", &client.listing_path(folder, after));
                let body = self.request(task, client, request).await?;
                let listing = S3Client::parse_listing(&body.unwrap_or_default());
                return Ok(listing.ok_or("the S3 server sent an invalid listing")?);
            }
        };

        let path = format!("{root}/{folder}");
        let rows = access_file(task, &path, FileAction::List, Vec::new()).await?;
        let mut found = Listing::default();
        for row in listing::parse_rows(&rows.unwrap_or_default()) {
            if row.name > after {
                found.files.insert(row.name.into(), row.size.into());
            }
        }
        Ok(found)
    }
}

impl S3Request {
    fn new(method: &'static str, path: &str) -> Self {
        Self {
            method,
            path: path.into(),
            range: None,
            body: Vec::new(),
        }
    }
}

/// Starts `work` as a task, which ends if the result is dropped.
pub(super) fn spawn<T: 'static>(
    task: &TaskContext,
    timeout: Duration,
    work: impl AsyncFnOnce(TaskContext) -> Result<T> + 'static,
) -> Pending<T> {
    let (sender, value) = channel();
    let work = async move |task| {
        sender.send(work(task).await?);
        Ok(())
    };
    let ended = task.clone().with(|cx, _| cx.start_task(timeout, work));
    Box::pin(async move {
        ended.await??;
        Ok(value.await?)
    })
}

impl TargetBackend {
    fn access(&self, request: S3Request) -> Pending<Option<Vec<u8>>> {
        let connection = self.connection.clone();
        let work = async move |mut task| connection.access(&mut task, request).await;
        spawn(&self.task, TIMEOUT, work)
    }

    fn change(&self, request: S3Request) -> Pending {
        let answer = self.access(request);
        Box::pin(async move { answer.await.map(drop) })
    }
}

impl Backend for TargetBackend {
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>> {
        self.access(S3Request {
            range,
            ..S3Request::new("GET", name)
        })
    }

    fn put(&self, name: &str, body: Vec<u8>) -> Pending {
        self.change(S3Request {
            body,
            ..S3Request::new("PUT", name)
        })
    }

    fn remove(&self, name: &str) -> Pending {
        self.change(S3Request::new("DELETE", name))
    }

    fn list(&self, folder: &str, after: &str) -> Pending<Listing> {
        let connection = self.connection.clone();
        let [folder, after] = [folder, after].map(String::from);
        let work = async move |mut task| connection.list(&mut task, &folder, &after).await;
        spawn(&self.task, TIMEOUT, work)
    }

    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult> {
        let mut task = self.task.clone();
        if !task.with(|cx, _| cx.jobs.has_capacity()) {
            return Box::pin(async move { run_job(&mut task, work).await });
        }
        let started = task.with(|cx, _| cx.start_job(JobOptions::normal(JOB_ESTIMATE), work));
        Box::pin(async move { Ok(started.map_err(unavailable)?.await?) })
    }

    fn random(&self) -> Digest {
        self.task.clone().with(|cx, _| cx.random_bytes())
    }

    fn unix_secs(&self) -> u64 {
        self.task.clone().with(|cx, _| super::unix_secs(cx))
    }

    fn limits(&self) -> TransferLimits {
        self.connection.limits
    }

    fn count_progress(&self, bytes: u64) {
        let now = self.task.clone().with(|cx, _| cx.now());
        self.connection.progress.advance(now, bytes);
    }
}
