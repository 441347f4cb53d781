//! Shares machine code among the nodes that have the same compiler.
//!
//! Before a node compiles a WebAssembly module, it asks each other node in turn for the machine code. If the other node
//! is still loading the same module, the asking node waits for it. If several nodes ask for the same module at once,
//! the node with the lowest node number compiles the module, and the others wait.
//!
//! Limits: a node keeps a module's whole machine code in memory while it sends that code.
//!
//! Invariant: a node verifies the authentication tag of code from its disk cache before it sends the code. So an
//! attacker who can write to one node's disk cannot make other nodes run forged code.

use super::disk_key::cache_key;
use super::loader::{FOREIGN_CODE, read_cached};
use super::program::WasmProgram;
use crate::cluster::Cluster;
use crate::cluster::fetch::{Download, Fetch, FetchRequest, FileHeader, Upload};
use crate::storage::bundle;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::loader::LoadStage;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::{code_bytes_max, run_job};
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::heap::TryGrow;
use rayos_base::time::Duration;
use rayos_boot::BundledFile;
use rayos_transport::cipher::TAG_BYTES;

/// How long to wait for another node that is compiling the same program.
const PEER_TIMEOUT: Duration = Duration::from_secs(3600);

enum CodeOffer {
    Missing,
    Busy,
    /// The disk cache may have the code.
    Cached,
}

impl Containers {
    pub(crate) async fn upload_code(
        cx: &mut TaskContext,
        mut upload: Upload,
        compiler: Digest,
        module: Digest,
    ) -> Result<(), Failure> {
        let offer = cx.with(|kernel, _| code_offer(kernel, upload.node(), compiler, &module));
        let sent = match offer {
            CodeOffer::Busy => return Ok(()),
            CodeOffer::Missing => Ok(()),
            CodeOffer::Cached => send_verified(cx, &mut upload, &compiler, &module).await,
        };
        upload.finish(cx, sent).await
    }
}

fn code_offer(cx: &KernelContext, client: u8, compiler: Digest, module: &Digest) -> CodeOffer {
    if bundle::trusted_digest(cx, BundledFile::Compiler) != Some(compiler) {
        return CodeOffer::Missing;
    }

    let containers = cx.get::<Containers>();
    match containers.loader.stage(module) {
        Some(LoadStage::AskingPeers) if client < cx.config.current().node() => CodeOffer::Missing,
        Some(_) => CodeOffer::Busy,
        None if containers.programs.contains(module) => CodeOffer::Cached,
        None => CodeOffer::Missing,
    }
}

async fn send_verified(
    cx: &mut TaskContext,
    upload: &mut Upload,
    compiler: &Digest,
    module: &Digest,
) -> Result<(), Failure> {
    let file = read_cached(cx, module).await?;
    let key = cache_key(cx, compiler, module).await;
    let (header, file) = run_job(cx, move || {
        let code = key.verify(&file).ok_or(FOREIGN_CODE)?;
        let header = FileHeader {
            digest: code.digest(),
            size: code.bytes().len(),
        };
        Ok((header, file))
    })
    .await?;
    upload.write(cx, header, &file[..header.size]).await
}

/// Asks the other nodes for the module's machine code. Returns the number of the first node that has it, the loaded
/// program, and the code.
pub(crate) async fn fetch(
    cx: &mut TaskContext,
    compiler: Digest,
    module: Digest,
) -> Option<(u8, WasmProgram, Vec<u8>)> {
    let request = FetchRequest::Code { compiler, module };
    let all_nodes = cx.with(|kernel, _| kernel.get::<Cluster>().joined_nodes());
    let own = cx.with(|kernel, _| kernel.config.current().node());
    // Ask all nodes, and then ask the nodes with lower numbers again. If such a node has asked for the same module in
    // the meantime, this node told it not to wait. So that node may now be compiling the module.
    let lower_nodes = Vec::from_iter(all_nodes.iter().copied().filter(|node| *node < own));
    for nodes in [all_nodes, lower_nodes] {
        let mut fetch = Fetch::new(request, nodes, PEER_TIMEOUT);
        while let Some(download) = fetch.next_download(cx).await {
            let node = download.node;
            let Some(code) = read_code(cx, download).await else {
                continue;
            };
            let load = move || {
                let program = WasmProgram::from_trusted_code(HashedBytes::new(&code))?;
                Ok((node, program, code))
            };
            if let Ok(loaded) = run_job(cx, load).await {
                return Some(loaded);
            }
        }
    }
    None
}

async fn read_code(cx: &mut TaskContext, mut download: Download) -> Option<Vec<u8>> {
    if download.size > cx.with(|kernel, _| code_bytes_max(kernel)) {
        return None;
    }
    let mut code = Vec::new();
    // Reserve room for the authentication tag too. The tag is appended before the code is written to the disk cache,
    // and growing the vector then would copy all of the code.
    code.try_grow_exact(download.size + TAG_BYTES).ok()?;
    loop {
        let chunk = download.read(cx).await.ok()?;
        if chunk.is_empty() {
            return Some(code);
        }
        code.extend_from_slice(&chunk);
    }
}
