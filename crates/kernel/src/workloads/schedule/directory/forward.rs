//! Forwards file requests and syncs to the node that has the volume.
//!
//! A client repeats its request until it has the reply. The server remembers `CALLS_MAX` calls, to run each only once.
//! Syncs are counted apart, so that a backup of many volumes displaces no request for a file.

use super::server::{DirectoryReply, DirectoryRequest, DirectoryServer};
use super::sync;
use crate::cluster::Cluster;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::schedule::{Lookup, Scheduler};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::{Duration, Instant};
use rayos_peer::ClusterChannel;
use rayos_workloads::state::{NodeNumber, decode, encode};
use serde::{Deserialize, Serialize};

const CALLS_MAX: usize = 64;
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// A call is forgotten when its client has not repeated it for this long.
const CALL_EXPIRY: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub enum DirectoryMessage {
    Request(u64, DirectoryRequest),
    Reply(u64, DirectoryReply),
    /// Asks to sync any volume of a container, given by its name in `storage`. Answered by `Synced`.
    Sync(u64, String),
}

#[derive(Default)]
pub(crate) struct DirectoryCalls {
    outgoing: Vec<(u64, Sender<DirectoryReply>)>,
    incoming: Vec<IncomingCall>,
}

struct IncomingCall {
    id: u64,
    from: NodeNumber,
    heard_at: Instant,
    result: Receiver<DirectoryReply>,
    /// The encoded reply, once it has been sent. It is kept in case the client repeats the request.
    reply: Option<Vec<u8>>,
    sync_task: Option<Receiver<Result<(), Failure>>>,
}

impl IncomingCall {
    const fn is_sync(&self) -> bool {
        self.sync_task.is_some()
    }
}

pub(super) async fn call(
    cx: &mut TaskContext,
    node: NodeNumber,
    message_with_id: impl FnOnce(u64) -> DirectoryMessage,
    deadline: Instant,
) -> DirectoryReply {
    let id = cx.with(|kernel, _| u64::from_le_bytes(kernel.random_bytes()));
    let message = encode(&message_with_id(id));
    let (sender, receiver) = channel();
    cx.with(|kernel, _| {
        let calls = &mut kernel.get_mut::<Scheduler>().directory_calls;
        calls.outgoing.push((id, sender));
    });
    let mut resend_at = Instant::ZERO;
    let reply = cx.poll_each_tick(|kernel| {
        let now = kernel.now();
        if let Some(Ok(reply)) = receiver.try_recv() {
            return Some(reply);
        } else if now < resend_at {
            return None;
        } else if now >= deadline || !kernel.get::<Cluster>().joined_nodes().contains(&node) {
            return Some(DirectoryReply::Retry);
        }
        resend_at = now + RESEND_INTERVAL;
        send(kernel, node, &message);
        None
    });
    reply.await
}

fn send(cx: &mut KernelContext, node: NodeNumber, message: &[u8]) {
    // Ignore a failed send, because the client repeats its request.
    let _ = cx
        .get_mut::<Cluster>()
        .send(node, ClusterChannel::Files, message);
}

impl DirectoryCalls {
    pub(crate) const fn is_idle(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.is_empty()
    }

    pub(crate) fn step(&mut self, server: &mut DirectoryServer, cx: &mut KernelContext) {
        let mut messages = Vec::new();
        cx.with(|cluster: &mut Cluster, _| {
            while let Some((from, bytes)) = cluster.next_message(ClusterChannel::Files) {
                messages
                    .extend(decode::<DirectoryMessage>(bytes).map(|(message, _)| (from, message)));
            }
        });

        for (from, message) in messages {
            match message {
                DirectoryMessage::Request(id, request) => {
                    if self.admit(id, |it| !it.is_sync(), cx) {
                        let result = server.submit(cx, request);
                        self.add_incoming(id, from, cx.now(), result, None);
                    }
                }
                DirectoryMessage::Sync(id, volume) => {
                    if self.admit(id, IncomingCall::is_sync, cx) {
                        let (reply, result) = channel();
                        let task = sync::serve(cx, volume, reply);
                        self.add_incoming(id, from, cx.now(), result, Some(task));
                    }
                }
                DirectoryMessage::Reply(id, reply) => {
                    if let Some((_, sender)) = self.outgoing.iter().find(|(own, _)| *own == id) {
                        sender.send_replace(reply);
                        server.needs_tick = true;
                    }
                }
            }
        }

        for call in self.incoming.iter_mut().filter(|it| it.reply.is_none()) {
            if let Some(result) = call.result.try_recv() {
                let reply = result.unwrap_or(DirectoryReply::Retry);
                let message = encode(&DirectoryMessage::Reply(call.id, reply));
                send(cx, call.from, &message);
                call.reply = Some(message);
            }
        }

        self.incoming
            .retain(|it| cx.now() < it.heard_at + CALL_EXPIRY);
        self.outgoing.retain(|(_, sender)| !sender.is_closed());
    }

    /// Returns whether the call is new and there is room for it. If the call is a repeat, sends its reply again.
    fn admit(
        &mut self,
        id: u64,
        is_same_kind: fn(&IncomingCall) -> bool,
        cx: &mut KernelContext,
    ) -> bool {
        if let Some(call) = self.incoming.iter_mut().find(|it| it.id == id) {
            call.heard_at = cx.now();
            if let Some(reply) = &call.reply {
                send(cx, call.from, reply);
            }
            return false;
        }
        if self.incoming.iter().filter(|it| is_same_kind(it)).count() == CALLS_MAX {
            let is_evictable = |it: &IncomingCall| is_same_kind(it) && it.reply.is_some();
            let Some(oldest) = self.incoming.iter().position(is_evictable) else {
                return false;
            };
            self.incoming.remove(oldest);
        }
        true
    }

    fn add_incoming(
        &mut self,
        id: u64,
        from: NodeNumber,
        heard_at: Instant,
        result: Receiver<DirectoryReply>,
        sync_task: Option<Receiver<Result<(), Failure>>>,
    ) {
        self.incoming.push(IncomingCall {
            id,
            from,
            heard_at,
            result,
            reply: None,
            sync_task,
        });
    }
}
