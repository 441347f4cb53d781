//! Requests to the node of a container, which may be this one.
//!
//! A client may connect to any node, but only a container's own node can reach its processes and files. The client's
//! node authorises the request, and opens a `ContainerStream` to the container's node. The stream begins with one
//! `ContainerRequest`, and `ContainerFrame`s follow in both directions. A request to this node takes the same path.
//! `operations::serve` answers the requests.

pub mod health;
mod message;
pub(crate) mod sizes;

pub(crate) use crate::cluster::streams::unexpected_frame;
pub use message::{
    ContainerFrame, ContainerRequest, ExecConfig, ExecKey, ExecRequest, ExecState, LocalState,
    ProcessRequest, ReplicaRef,
};

use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use rayos_base::time::Duration;
use rayos_planner::state::NodeNumber;

/// The timeout of `call_briefly`. It is short, so that a node that has just died does not hold up `docker compose ps`.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) type ContainerStream = NodeStream<ContainerFrame>;

/// Sends a request to a node. If the node cannot be reached, or dies later, the stream returns an error.
pub(crate) fn open(
    cx: &mut KernelContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> ContainerStream {
    streams::open(cx, node, StreamService::Containers, &request)
}

/// Sends a request that is answered with one frame.
pub(crate) async fn call(
    cx: &mut TaskContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> Result<ContainerFrame, Failure> {
    let stream = cx.with(|cx, _| open(cx, node, request));
    stream.receive(cx).await
}

/// Like `call`, but returns `None` on an error or after `BRIEF_TIMEOUT`. It is for answers that are optional.
pub(super) async fn call_briefly(
    cx: &mut TaskContext,
    node: NodeNumber,
    request: ContainerRequest,
) -> Option<ContainerFrame> {
    let stream = cx.with(|cx, _| open(cx, node, request));
    let deadline = cx.with(|cx, _| cx.now()) + BRIEF_TIMEOUT;
    while cx.with(|cx, _| cx.now()) < deadline {
        if let Some(frame) = stream.try_receive().ok()? {
            return Some(frame);
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    None
}
