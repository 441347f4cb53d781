//! Shares machine code among the nodes that have the same compiler.
//!
//! A node asks each peer in turn before it compiles, and waits for one that is busy with the same module. Of nodes that
//! ask at once, the one with the lowest number compiles.
//!
//! Limits: a node holds the code of one module in memory for its peers.
//! Invariant: code is sent only after its tag was verified, so access to one disk gives no access to other nodes.

use super::disk_key::DiskKey;
use super::loader::{FOREIGN_CODE, LoadStage, read_cached};
use super::program::{Program, ProgramError};
use super::{Containers, Lookup};
use crate::cluster::Cluster;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::{LOAD_TIMEOUT, code_bytes_max, run_job};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::heap::TryGrow;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_peer::ClusterChannel;
use rayos_workloads::message::{CodeMessage, CodeResponse, Message, PART_BYTES};
use rayos_workloads::state::encode;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum consecutive unanswered requests.
const TRIES_MAX: usize = 20;
/// How long one peer may take to compile and send a program.
const PEER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Offered code is dropped from memory after this long without a request.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct PeerCode {
    /// The request in flight for each module.
    requests: SortedMap<Digest, CodeRequest>,
    offer: Option<CodeOffer>,
}

struct CodeRequest {
    node: u8,
    offset: usize,
    response: Option<(CodeResponse, Vec<u8>)>,
}

struct CodeOffer {
    module: Digest,
    response: CodeResponse,
    code: Vec<u8>,
    is_in_use: bool,
    _task: Receiver<Result<(), Failure>>,
}

impl Containers {
    /// Returns the response, if the message is a request.
    pub(crate) fn on_code_message(
        &mut self,
        from: u8,
        mut message: CodeMessage,
        part: &[u8],
        cx: &mut KernelContext,
    ) -> Option<Vec<u8>> {
        let is_same_compiler = cx.boot_view().config.compiler == Some(message.compiler);
        if let Some(response) = message.response {
            let request = self.peer_code.requests.get_mut(&message.module)?;
            if is_same_compiler && request.node == from && request.offset == message.offset {
                request.response = Some((response, part.into()));
            }
            return None;
        }
        let (response, code) = match self.loader.stage(&message.module) {
            _ if !is_same_compiler => (CodeResponse::Missing, &[][..]),
            Some(LoadStage::AskingPeers) if from < cx.config.current().node() => {
                (CodeResponse::Missing, &[][..])
            }
            Some(_) => (CodeResponse::Busy, &[][..]),
            None => self.offer(message.module, cx),
        };
        message.response = Some(response);
        let mut bytes = encode(&Message::Code(message));
        bytes.extend(code.iter().skip(message.offset).take(PART_BYTES));
        Some(bytes)
    }

    fn offer(&mut self, module: Digest, cx: &mut KernelContext) -> (CodeResponse, &[u8]) {
        let key = self.loader.cache_key(&self.disk_key, &module, cx);
        let key = match key {
            Some(key) if self.programs.contains(&module) => key,
            _ => return (CodeResponse::Missing, &[]),
        };
        let offer = self.peer_code.offer.get_or_insert_with(|| CodeOffer {
            module,
            response: CodeResponse::Busy,
            code: Vec::new(),
            is_in_use: true,
            _task: cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                hold_offer(&mut cx, module, key).await;
                Ok(())
            }),
        });
        if offer.module != module {
            return (CodeResponse::Busy, &[]);
        }
        offer.is_in_use = true;
        (offer.response, &offer.code)
    }
}

fn state(cx: &mut KernelContext) -> &mut PeerCode {
    &mut cx.get_mut::<Containers>().peer_code
}

/// Fills the offer from the cache, and withdraws it when nobody asks any more.
async fn hold_offer(cx: &mut TaskContext, module: Digest, key: DiskKey) {
    let read = read_verified(cx, &module, key).await;
    cx.with(|kernel, _| {
        if let Some(offer) = &mut state(kernel).offer {
            (offer.response, offer.code) = read.unwrap_or((CodeResponse::Missing, Vec::new()));
        }
    });
    let withdraw_if_unused = |peer_code: &mut PeerCode| {
        let Some(offer) = &mut peer_code.offer else {
            return false;
        };
        if offer.is_in_use {
            offer.is_in_use = false;
            return false;
        }
        peer_code.offer = None;
        true
    };
    while !cx.with(|kernel, _| withdraw_if_unused(state(kernel))) {
        cx.sleep(OFFER_TIMEOUT).await;
    }
}

async fn read_verified(
    cx: &mut TaskContext,
    module: &Digest,
    key: DiskKey,
) -> Result<(CodeResponse, Vec<u8>), ProgramError> {
    let mut file = read_cached(cx, module).await?;
    run_job(cx, move || {
        let code = key.verify(&file).ok_or(FOREIGN_CODE)?;
        let digest = code.digest();
        let size = code.bytes().len();
        file.truncate(size);
        Ok((CodeResponse::Part(digest, size), file))
    })
    .await
}

/// Forgets that a module's code was missing, now that it is cached.
pub(super) fn on_cached(cx: &mut KernelContext) {
    let peer_code = state(cx);
    if let Some(offer) = &peer_code.offer
        && matches!(offer.response, CodeResponse::Missing)
    {
        peer_code.offer = None;
    }
}

/// Returns the first peer that has the module's code, with the program and the code.
pub(super) async fn fetch(
    cx: &mut TaskContext,
    compiler: Digest,
    module: Digest,
) -> Option<(u8, Program, Vec<u8>)> {
    let request = CodeMessage {
        compiler,
        module,
        offset: 0,
        response: None,
    };
    let nodes = cx.with(|kernel, _| kernel.get::<Cluster>().joined_nodes());
    let own = cx.with(|kernel, _| kernel.config.current().node());
    // A node with a lower number may have begun meanwhile, and does not wait for this one.
    let lower_nodes = nodes.iter().filter(|node| **node < own);
    for &node in nodes.iter().chain(lower_nodes) {
        let downloaded = download(cx, node, request).await;
        cx.with(|kernel, _| state(kernel).requests.remove(&module));
        let Some((digest, bytes)) = downloaded else {
            continue;
        };
        let load = move || {
            let code = HashedBytes::new(&bytes);
            if code.digest() != digest {
                return Err("the code changed during the transfer".into());
            }
            let program = Program::from_trusted_code(code)?;
            Ok((node, program, bytes))
        };
        if let Ok(loaded) = run_job(cx, load).await {
            return Some(loaded);
        }
    }
    None
}

async fn download(
    cx: &mut TaskContext,
    node: u8,
    mut request: CodeMessage,
) -> Option<(Digest, Vec<u8>)> {
    let (deadline, bytes_max) =
        cx.with(|kernel, _| (kernel.now() + PEER_TIMEOUT, code_bytes_max(kernel)));
    let mut code = Vec::new();
    while cx.with(|kernel, _| kernel.now() < deadline) {
        request.offset = code.len();
        match call(cx, node, request).await? {
            (CodeResponse::Busy, _) => cx.sleep(RESEND_INTERVAL).await,
            (CodeResponse::Part(digest, size), part)
                if !part.is_empty() && code.len() + part.len() <= size && size <= bytes_max =>
            {
                // With room for its tag, the code is cached without a copy.
                code.try_grow_exact(size + rayos_peer::cipher::TAG_BYTES - code.len())
                    .ok()?;
                code.extend(part);
                if code.len() == size {
                    return Some((digest, code));
                }
            }
            _ => break,
        }
    }
    None
}

async fn call(
    cx: &mut TaskContext,
    node: u8,
    message: CodeMessage,
) -> Option<(CodeResponse, Vec<u8>)> {
    let CodeMessage { module, offset, .. } = message;
    let bytes = encode(&Message::Code(message));
    for _ in 0..TRIES_MAX {
        let deadline = cx.with(|kernel, _| {
            state(kernel).requests.insert(
                module,
                CodeRequest {
                    node,
                    offset,
                    response: None,
                },
            );
            // Ignore a send error, because the request is repeated.
            let _ = kernel
                .get_mut::<Cluster>()
                .send(node, ClusterChannel::Images, &bytes);
            kernel.now() + RESEND_INTERVAL
        });
        let take = |kernel: &mut KernelContext| {
            let request = state(kernel).requests.get_mut(&module);
            request.and_then(|it| it.response.take()).ok_or(())
        };
        if let Ok(response) = cx.retry(POLL_INTERVAL, deadline, take).await {
            return Some(response);
        }
    }
    None
}
