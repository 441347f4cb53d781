//! Fetches a file from other nodes by its digest.
//!
//! The client opens a bulk stream and sends a `FetchRequest`. The server answers with a `FileHeader` and the file, or
//! with `None` if it lacks the file. A busy server ends the stream without an answer.
//!
//! Limits: `TRANSFERS_MAX` in each direction. Each buffers one chunk besides its stream's window.
//! Invariant: a download of an image or of code yields its last chunk only if the file matches its digest.

use super::{Cluster, Lookup};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hasher};
use rayos_base::time::{Duration, Instant};
use rayos_transport::bulk::{BulkError, BulkService, BulkStreamId, BulkStreams};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The most downloads, and the most uploads. The remaining bulk streams are left to migrations.
const TRANSFERS_MAX: usize = 2;
const CHUNK_BYTES: usize = 32 << 10;
/// How long the other node may take to send or read one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum FetchRequest {
    Image(Digest),
    /// Machine code. Only the server knows its digest, so the client must trust the server.
    Code {
        compiler: Digest,
        module: Digest,
    },
    /// The update whose header has this digest. The client must verify it by its signature.
    Update(Digest),
    /// A layer of a Linux image, from `offset` on. The client verifies it while it stores it.
    Layer {
        digest: Digest,
        size: u64,
        offset: u64,
    },
    /// Like `Image`, but only from a node that also has its layers.
    CompleteImage(Digest),
}

impl FetchRequest {
    const fn service(self) -> BulkService {
        match self {
            Self::Image(_) | Self::CompleteImage(_) | Self::Code { .. } | Self::Layer { .. } => {
                BulkService::Files
            }
            Self::Update(_) => BulkService::Updates,
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct FileHeader {
    pub digest: Digest,
    pub size: usize,
}

/// Asks nodes for a file, one after the other.
pub(crate) struct Fetch {
    request: FetchRequest,
    nodes: VecDeque<u8>,
    busy_nodes: VecDeque<u8>,
    /// How long to wait for busy nodes, and for one node's answer.
    timeout: Duration,
}

impl Fetch {
    pub(crate) fn new(request: FetchRequest, nodes: Vec<u8>, timeout: Duration) -> Self {
        Self {
            request,
            nodes: nodes.into(),
            busy_nodes: VecDeque::new(),
            timeout,
        }
    }

    /// Starts a download from the next node that has the file.
    pub(crate) async fn next_download(&mut self, cx: &mut TaskContext) -> Option<Download> {
        let deadline = now(cx) + self.timeout;
        loop {
            while let Some(node) = self.nodes.pop_front() {
                match self.ask(cx, node).await {
                    Ok(Some(download)) => return Some(download),
                    Ok(None) | Err(BulkError::TimedOut) => {}
                    Err(BulkError::Full | BulkError::Closed) => self.busy_nodes.push_back(node),
                }
            }
            if self.busy_nodes.is_empty() || now(cx) >= deadline {
                return None;
            }
            self.nodes.append(&mut self.busy_nodes);
            cx.sleep(BUSY_RETRY_INTERVAL).await;
        }
    }

    async fn ask(&self, cx: &mut TaskContext, node: u8) -> Result<Option<Download>, BulkError> {
        let stream = cx.with(|kernel, _| Stream::open(kernel, node, self.request.service()))?;
        stream.write_message(cx, &self.request).await?;
        let answer = stream
            .read_message::<Option<FileHeader>>(cx, self.timeout)
            .await?;
        let Some(header) = answer.flatten() else {
            return Ok(None);
        };
        let digest = match self.request {
            FetchRequest::Image(digest) | FetchRequest::CompleteImage(digest) => Some(digest),
            FetchRequest::Code { .. } => Some(header.digest),
            FetchRequest::Update(_) | FetchRequest::Layer { .. } => None,
        };
        Ok(Some(Download {
            node,
            size: header.size,
            has_failed: false,
            stream,
            digest,
            received: 0,
            hasher: Hasher::default(),
        }))
    }
}

pub(crate) struct Download {
    pub node: u8,
    /// The size that the server claims. The caller must limit it.
    pub size: usize,
    /// Whether `read` has failed, so that another node is worth trying.
    pub has_failed: bool,
    stream: Stream,
    digest: Option<Digest>,
    received: usize,
    hasher: Hasher,
}

impl Download {
    /// Returns the next chunk, which is empty at the end of the file.
    pub(crate) async fn read(&mut self, cx: &mut TaskContext) -> Result<Vec<u8>, Failure> {
        let count = CHUNK_BYTES.min(self.size - self.received);
        let read = self.stream.read(cx, count, CHUNK_TIMEOUT).await;
        let chunk = read.inspect_err(|_| self.has_failed = true)?;
        self.received += count;
        let Some(digest) = self.digest else {
            return Ok(chunk);
        };
        self.hasher.update(&chunk);
        if self.received == self.size && self.hasher.clone().finish() != digest {
            self.has_failed = true;
            let node = self.node;
            return Err(Failure::new(format_args!(
                "the copy on node {node} does not match its SHA-256 digest"
            )));
        }
        Ok(chunk)
    }
}

/// The server's end of a fetch. Dropping it before it has answered makes the client ask again.
pub(crate) struct Upload {
    stream: Stream,
    has_answered: bool,
}

impl Upload {
    pub(crate) fn accept(cx: &mut KernelContext, service: BulkService) -> Option<Self> {
        let (streams, bulk) = cx.get_mut::<Cluster>().fetch_streams()?;
        if streams.uploads.len() == TRANSFERS_MAX {
            return None;
        }
        let id = Rc::new(bulk.accept(service)?);
        streams.uploads.push(id.clone());
        Some(Self {
            stream: Stream(id),
            has_answered: false,
        })
    }

    pub(crate) fn node(&self) -> u8 {
        self.stream.0.node
    }

    pub(crate) async fn request(&self, cx: &mut TaskContext) -> Result<FetchRequest, Failure> {
        let request = self
            .stream
            .read_message::<FetchRequest>(cx, CHUNK_TIMEOUT)
            .await?;
        Ok(request.ok_or("invalid request")?)
    }

    /// Sends the next bytes of the file that `header` describes.
    pub(crate) async fn write(
        &mut self,
        cx: &mut TaskContext,
        header: FileHeader,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            if !self.has_answered {
                self.has_answered = true;
                self.stream.write_message(cx, &Some(header)).await?;
            }
            self.stream.write(cx, chunk).await?;
        }
        Ok(())
    }

    /// Ends the upload with the result of sending the file. If nothing was sent, the file is reported as missing.
    pub(crate) async fn finish(
        self,
        cx: &mut TaskContext,
        sent: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if self.has_answered {
            sent?;
        } else {
            self.stream.write_message(cx, &None::<FileHeader>).await?;
        }
        // Dropping the stream discards its buffer, so wait until the client ends it.
        let _ = self.stream.read(cx, 1, CHUNK_TIMEOUT).await;
        Ok(())
    }
}

struct Stream(Rc<BulkStreamId>);

impl Stream {
    fn open(cx: &mut KernelContext, node: u8, service: BulkService) -> Result<Self, BulkError> {
        let now = cx.now();
        let cluster = cx.get_mut::<Cluster>();
        let (streams, bulk) = cluster.fetch_streams().ok_or(BulkError::Closed)?;
        streams.abort_dropped(bulk);
        if streams.downloads.len() == TRANSFERS_MAX {
            return Err(BulkError::Full);
        }
        let id = Rc::new(bulk.open(now, node, service)?);
        streams.downloads.push(id.clone());
        Ok(Self(id))
    }

    /// Writes a message after its length, which fits in one byte.
    async fn write_message(
        &self,
        cx: &mut TaskContext,
        message: &impl Serialize,
    ) -> Result<(), BulkError> {
        // Writing to a vector does not fail.
        let bytes = postcard::to_vec(message).unwrap_or_default();
        self.write(cx, &[bytes.len() as u8]).await?;
        self.write(cx, &bytes).await
    }

    /// Returns `None` for an invalid message.
    async fn read_message<T: DeserializeOwned>(
        &self,
        cx: &mut TaskContext,
        timeout: Duration,
    ) -> Result<Option<T>, BulkError> {
        let length = self.read(cx, 1, timeout).await?;
        let bytes = self.read(cx, length[0].into(), CHUNK_TIMEOUT).await?;
        Ok(postcard::from_bytes(&bytes).ok())
    }

    async fn write(&self, cx: &mut TaskContext, bytes: &[u8]) -> Result<(), BulkError> {
        transfer(cx, bytes.len(), CHUNK_TIMEOUT, |bulk, offset| {
            bulk.write(*self.0, &bytes[offset..])
        })
        .await
    }

    async fn read(
        &self,
        cx: &mut TaskContext,
        count: usize,
        timeout: Duration,
    ) -> Result<Vec<u8>, BulkError> {
        let mut bytes = vec![0; count];
        if count > 0 {
            transfer(cx, count, timeout, |bulk, offset| {
                bulk.read(*self.0, &mut bytes[offset..])
            })
            .await?;
        }
        Ok(bytes)
    }
}

/// Calls `copy` with the current offset in each tick, until it has copied `count` bytes.
async fn transfer(
    cx: &mut TaskContext,
    count: usize,
    timeout: Duration,
    mut copy: impl FnMut(&mut BulkStreams, usize) -> Result<usize, BulkError>,
) -> Result<(), BulkError> {
    let deadline = now(cx) + timeout;
    let mut offset = 0;
    cx.poll_each_tick(|kernel| {
        match copy(kernel.get_mut::<Cluster>().bulk_streams()?, offset) {
            Ok(copied) => offset += copied,
            Err(error) => return Some(Err(error)),
        }
        if offset == count {
            return Some(Ok(()));
        }
        (kernel.now() >= deadline).then_some(Err(BulkError::TimedOut))
    })
    .await
}

fn now(cx: &mut TaskContext) -> Instant {
    cx.with(|kernel, _| kernel.now())
}
