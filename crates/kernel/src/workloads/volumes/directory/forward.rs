//! Forwards requests to access or flush a volume to the node that has it.
//!
//! A *call* sends one request and receives one reply over a stream between two nodes. Opening a stream costs no round
//! trip, because all streams to a node share one connection. A request is delivered at most once, so the caller decides
//! whether to repeat a call.

use super::server::serve_forwarded;
use super::sync::serve_sync;
use crate::cluster::Cluster;
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::volumes::Lookup;
use alloc::boxed::Box;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use rayos_base::time::Instant;
use rayos_planner::state::NodeNumber;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) enum CallError {
    /// The node is down, or the deadline had already passed.
    NotSent,
    /// The stream broke, or the deadline passed. The node may have run the request.
    NoReply,
}

pub(crate) fn listen(cx: &mut KernelContext) {
    streams::listen(cx, StreamService::Directories, |cx, stream| {
        Box::pin(stream.serve(cx, serve_forwarded))
    });
    streams::listen(cx, StreamService::VolumeSyncs, |cx, stream| {
        Box::pin(stream.serve(cx, serve_sync))
    });
}

pub(crate) fn is_down(cx: &KernelContext, peer: NodeNumber) -> bool {
    !cx.get::<Cluster>().joined_nodes().contains(&peer)
}

/// Sends a request to another node, and waits for the reply.
pub(super) async fn call<F: Serialize + DeserializeOwned>(
    cx: &mut TaskContext,
    node: NodeNumber,
    service: StreamService,
    request: &impl Serialize,
    deadline: Instant,
) -> Result<F, CallError> {
    if cx.with(|kernel, _| kernel.now() >= deadline || is_down(kernel, node)) {
        return Err(CallError::NotSent);
    }

    let stream: NodeStream<F> = cx.with(|kernel, _| streams::open(kernel, node, service, request));
    let reply = cx.poll_each_tick(|kernel| match stream.try_receive() {
        Ok(Some(reply)) => Some(Ok(reply)),
        Ok(None) if kernel.now() < deadline => None,
        Ok(None) | Err(_) => Some(Err(CallError::NoReply)),
    });
    reply.await
}

/// Sends the result of `work` to the client. If the client gives up first, `work` is cancelled or never started.
pub(crate) async fn answer<F: Serialize + DeserializeOwned>(
    cx: &mut TaskContext,
    client: &NodeStream<F>,
    work: impl AsyncFnOnce(&mut TaskContext) -> F,
) {
    let mut observer = cx.clone();
    let mut closed = pin!(observer.poll_each_tick(|_| client.is_closed().then_some(())));
    let mut working = pin!(work(cx));

    let finished = poll_fn(|context| {
        if closed.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        working.as_mut().poll(context).map(Some)
    });
    if let Some(reply) = finished.await {
        client.push(&reply);
    }
}
