//! Where a repository is kept: the exchange partition, or an S3 server.

use super::{BackupTarget, Backups, Lookup, TIMEOUT};
use crate::clients::NetClients;
use crate::clients::limits::HTTP_FETCHES_MAX;
use crate::storage::commands::files::access_file;
use crate::subsystem::{Failure, TaskContext};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::{
    ArchiveReader, ArchiveWriter, Backend, FILE_BYTES_MAX, KeyFile, Repository, Result,
};
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedSet;
use rayos_base::time::Duration;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, listing};
use rayos_http::{Fetch, PostBody};
use rayos_objects::s3::S3Client;

pub(super) type Writer<'a> = ArchiveWriter<'a, TargetBackend>;
pub(super) type Reader<'a> = ArchiveReader<'a, TargetBackend>;

/// How often a request is tried. The pause starts at a second and doubles.
const ATTEMPTS: u32 = 5;
/// A chunk in its plain, encrypted and transmitted forms, and the IDs of stored chunks.
const MEMORY_BYTES_MIN: usize = 3 << 20;
/// Leaves half of the fetches to others. A node that is short of memory sends fewer chunks at once.
const UPLOADS_MAX: usize = HTTP_FETCHES_MAX / 2;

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

pub(super) struct TargetBackend {
    task: TaskContext,
    location: Location,
    /// The tasks that send chunks, oldest first.
    uploads: Vec<Receiver<Result>>,
}

pub(super) async fn open(
    task: &mut TaskContext,
    target: &BackupTarget,
    keys: KeyFile,
) -> Result<Repository<TargetBackend>> {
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
    if task.with(|cx, _| cx.spare_heap_bytes()) < MEMORY_BYTES_MIN {
        return Err("not enough memory; see mem".into());
    }
    Repository::open(TargetBackend::new(task.clone(), location), key).await
}

/// Writes a file, and creates the directories above it.
pub(super) async fn write_file(task: &mut TaskContext, path: &str, bytes: Vec<u8>) -> Result {
    for (end, _) in path.match_indices('/') {
        access_file(task, &path[..end], FileAction::MakeDirectory, Vec::new()).await?;
    }
    let written = access_file(task, path, FileAction::Receive, bytes).await?;
    Ok(written.map(drop).ok_or(FatError::NotFound)?)
}

impl TargetBackend {
    const fn new(task: TaskContext, location: Location) -> Self {
        Self {
            task,
            location,
            uploads: Vec::new(),
        }
    }

    fn has_upload_slot(&mut self) -> bool {
        let has_memory = self.task.with(|cx, _| cx.spare_heap_bytes()) >= MEMORY_BYTES_MIN;
        self.uploads.is_empty() || (has_memory && self.uploads.len() < UPLOADS_MAX)
    }

    fn count_progress(&mut self, bytes: usize) {
        self.task
            .with(|cx, _| cx.get_mut::<Backups>().transferred_bytes += bytes as u64);
    }

    /// Sends a request, and returns the body of the answer; `None` if the object does not exist.
    async fn request(
        &mut self,
        client: &S3Client,
        method: &'static str,
        path: String,
        body: Vec<u8>,
    ) -> Result<Option<Vec<u8>>> {
        let (digest, body) = self.compute(|| (sha256(&[&body]), body)).await?;
        let mut attempt = 0;
        loop {
            let (now, time) = self.task.with(|cx, _| (cx.now(), cx.clock.at(cx.now())));
            let signed = client.sign(method, &path, &digest, time.ok_or("the clock is not set")?);
            let (url, headers) = signed.ok_or("invalid S3 request")?;
            let mut fetch = Fetch::new(now, url).with_headers(headers).keeping_alive();
            if !body.is_empty() {
                let content_type = crate::subsystem::OCTET_STREAM;
                let body = body[..].into();
                fetch = fetch.with_body(PostBody { content_type, body });
            }
            let fetch = fetch.with_method(method).keeping_body(FILE_BYTES_MAX);

            let sent = self
                .task
                .start_request(|cx, reply| cx.get_mut::<NetClients>().fetch(fetch, reply));
            let answer = async {
                let fetch = sent?.await?;
                let status = fetch.result().ok_or("the request was cancelled")??.status;
                Ok::<_, Failure>((status, fetch.into_body()))
            };

            let (failure, is_temporary) = match answer.await {
                Ok((200..300, body)) => return Ok(Some(body)),
                Ok((status, body)) => match &*S3Client::error_code(&body).unwrap_or_default() {
                    "NoSuchKey" if method != "PUT" => return Ok(None),
                    code => (
                        format!("the S3 server answered {status} {code}").into(),
                        matches!(status, 408 | 429 | 500..=504),
                    ),
                },
                Err(failure) => (failure, true),
            };

            let pause = Duration::from_secs(1).doubled(attempt);
            attempt += 1;
            if !is_temporary || attempt == ATTEMPTS {
                return Err(failure);
            }
            self.task.sleep(pause).await;
        }
    }

    async fn access(
        &mut self,
        name: &str,
        method: &'static str,
        body: Vec<u8>,
    ) -> Result<Option<Vec<u8>>> {
        let path = match self.location.clone() {
            Location::Bucket(client) => {
                let path = client.object_path(name);
                return Box::pin(self.request(&client, method, path, body)).await;
            }
            Location::Directory(root) => format!("{root}/{name}"),
        };
        match method {
            "PUT" => write_file(&mut self.task, &path, body).await.map(|()| None),
            "GET" => access_file(&mut self.task, &path, FileAction::Send, body).await,
            _ => access_file(&mut self.task, &path, FileAction::Remove, body).await,
        }
    }
}

impl Backend for TargetBackend {
    async fn get(&mut self, name: &str) -> Result<Option<Vec<u8>>> {
        let file = self.access(name, "GET", Vec::new()).await?;
        self.count_progress(file.as_ref().map_or(0, Vec::len));
        Ok(file)
    }

    async fn put(&mut self, name: &str, bytes: Vec<u8>) -> Result {
        self.count_progress(bytes.len());
        self.access(name, "PUT", bytes).await.map(drop)
    }

    async fn start_put(&mut self, name: &str, bytes: Vec<u8>) -> Result {
        if matches!(self.location, Location::Directory(_)) {
            return self.put(name, bytes).await;
        }
        while !self.has_upload_slot() {
            self.uploads.remove(0).await??;
        }
        let location = self.location.clone();
        let name = String::from(name);
        let upload =
            async move |task: TaskContext| Self::new(task, location).put(&name, bytes).await;
        let started = self.task.with(|cx, _| cx.start_task(TIMEOUT, upload));
        self.uploads.push(started);
        Ok(())
    }

    async fn flush(&mut self) -> Result {
        while let Some(upload) = self.uploads.pop() {
            upload.await??;
        }
        Ok(())
    }

    async fn remove(&mut self, name: &str) -> Result {
        self.access(name, "DELETE", Vec::new()).await.map(drop)
    }

    async fn list(&mut self, folder: &str, after: &str) -> Result<(SortedSet<String>, bool)> {
        match self.location.clone() {
            Location::Bucket(client) => {
                let path = client.listing_path(folder, after);
                let body = Box::pin(self.request(&client, "GET", path, Vec::new())).await?;
                let listing = S3Client::parse_listing(&body.unwrap_or_default());
                Ok(listing.ok_or("the S3 server sent an invalid listing")?)
            }
            Location::Directory(root) => {
                let path = format!("{root}/{folder}");
                let rows = access_file(&mut self.task, &path, FileAction::List, Vec::new());
                let rows = rows.await?.unwrap_or_default();
                let rows = listing::parse_rows(&rows).filter(|it| it.name > after);
                Ok((rows.map(|it| it.name.into()).collect(), false))
            }
        }
    }

    async fn compute<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        self.task.wait_until(|cx| cx.jobs.has_capacity()).await;
        let options = JobOptions::normal(Duration::from_millis(2));
        Ok(self.task.with(|cx, _| cx.start_job(options, work))?.await?)
    }

    fn random(&mut self) -> Digest {
        self.task.with(|cx, _| cx.random_bytes())
    }

    fn unix_secs(&mut self) -> u64 {
        self.task.with(|cx, _| super::unix_secs(cx))
    }
}
