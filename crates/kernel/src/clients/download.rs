//! Streams the body of a URL to a task, no faster than the task takes it.

use super::{Lookup, NetClients, PendingFetch, report};
use crate::net::network::Network;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::file_sink::{FileId, FileSink, SinkError};
use rayos_base::oneshot::{Sender, channel};
use rayos_base::time::Duration;
use rayos_http::Fetch;
use rayos_socket::packet::Endpoint;

const PIPE_BYTES: usize = 128 << 10;
/// How long downloads wait for a time server, once per boot. It allows for one lost request.
const TIME_SERVER_TIMEOUT: Duration = Duration::from_secs(25);
const TIME_SERVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a download may connect to a server.
pub(crate) type ServerFilter = fn(&KernelContext, Endpoint) -> bool;

/// Takes the place of the file that a fetch saves to.
pub(super) struct DownloadPipe {
    bytes: Rc<RefCell<Vec<u8>>>,
    notifier: Sender<()>,
    pub(super) is_partial: Rc<Cell<bool>>,
    pub(super) filter: Option<ServerFilter>,
}

impl FileSink for DownloadPipe {
    fn write_space(&mut self, _: FileId) -> usize {
        PIPE_BYTES.saturating_sub(self.bytes.borrow().len())
    }

    fn write(&mut self, _: FileId, bytes: &[u8]) -> usize {
        self.bytes.borrow_mut().extend_from_slice(bytes);
        self.notifier.send_replace(());
        bytes.len()
    }

    fn end(&mut self, _: FileId) {}

    fn abort(&mut self, _: FileId) {}

    fn outcome(&mut self, _: FileId) -> Option<Result<u64, SinkError>> {
        Some(Ok(0))
    }
}

/// Streams the file from `offset` on. Returns the finished fetch, which may have failed; see `check_fetch`.
pub(crate) async fn stream_body(
    cx: &mut TaskContext,
    mut fetch: Box<Fetch>,
    offset: u64,
    filter: Option<ServerFilter>,
    mut consume: impl AsyncFnMut(&mut TaskContext, &[u8]) -> Result<(), Failure>,
) -> Result<Box<Fetch>, Failure> {
    let address = fetch.url().address();
    cx.wait_until(|kernel| kernel.get::<Network>().stack().is_ready_for(address))
        .await;
    while fetch.url().is_https && cx.with(|kernel, _| should_wait_for_time(kernel)) {
        cx.sleep(TIME_SERVER_POLL_INTERVAL).await;
    }

    if offset > 0 {
        *fetch = fetch.with_headers(format!("Range: bytes={offset}-\r\n"));
    }
    *fetch = fetch.saving_to(FileId(0));
    if filter.is_some() {
        fetch.require_review();
    }

    let is_partial = Rc::new(Cell::new(false));
    let bytes = Rc::new(RefCell::new(Vec::new()));
    let (notifier, mut arrivals) = channel();
    let finished = cx.start_request(|kernel, reply| {
        let bytes = bytes.clone();
        let pipe = Some(DownloadPipe {
            bytes,
            notifier,
            is_partial: is_partial.clone(),
            filter,
        });
        let fetches = &mut kernel.get_mut::<NetClients>().fetches;
        let pushed = fetches.push(PendingFetch { reply, fetch, pipe });
        pushed.map_err(|_| NetClients::BUSY_MESSAGE)
    })?;

    // A server may ignore the range, and send the whole file (RFC 9110, 14.2).
    let mut unwanted_bytes = offset as usize;
    while arrivals.recv().await.is_ok() {
        cx.with(|kernel, _| kernel.get_mut::<NetClients>().has_more = true);
        if is_partial.get() {
            unwanted_bytes = 0;
        }
        let chunk: Vec<u8> = bytes.take();
        let skipped = unwanted_bytes.min(chunk.len());
        unwanted_bytes -= skipped;
        consume(cx, &chunk[skipped..]).await?;
    }
    Ok(finished.await?)
}

/// Whether a time server is about to set the clock. Until then, certificates may seem to be invalid.
fn should_wait_for_time(cx: &mut KernelContext) -> bool {
    let stack = cx.get::<Network>().stack();
    let leased = stack.time_servers();
    let name_servers = stack.name_servers(&cx.boot_view().config.dns);
    let client = &cx.get::<NetClients>().time.client;
    if !client.expects_first_reply(&leased, &name_servers) {
        return false;
    }

    let now = cx.now();
    let wait_ends = &mut cx.get_mut::<NetClients>().time_wait_ends;
    now < *wait_ends.get_or_insert(now + TIME_SERVER_TIMEOUT)
}

pub(crate) fn check_fetch(fetch: &Fetch) -> Result<(), Failure> {
    match fetch.result() {
        Some(Err(error)) => Err(report::failure(error, fetch).into()),
        Some(Ok(summary)) if summary.status == 206 => {
            Err("the server sent only a part of the file".into())
        }
        _ => Ok(()),
    }
}
