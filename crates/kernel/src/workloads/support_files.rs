//! Finds the files that workloads need beside the kernel, such as a BIOS.

use super::loading::{code_bytes_max, read_file, run_job};
use crate::clients::{NetClients, report};
use crate::cmdline::CompileService;
use crate::net::network::Network;
use crate::storage::commands::files::is_storage_ready;
use crate::storage::{Storage, boot_volume, bundle};
use crate::subsystem::{Failure, TaskContext, uses};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::digest::{Digest, HashedBytes, Hasher};
use rayos_base::time::Duration;
use rayos_block::region::DiskRegion;
use rayos_boot::{BundledFile, CodeSignature};
use rayos_http::{Fetch, PostBody, Url};
use rayos_shell::plain_text::PlainTextFilter;

uses!(NetClients: Storage, Network);

const ERROR_BYTES_MAX: usize = 200;
/// How much of a file one tick hashes.
const HASH_BYTES: usize = 64 << 10;

/// Reads a file from the first source that has it: a boot partition, the exchange partition, the compile service.
pub(crate) async fn read(cx: &mut TaskContext, name: &str) -> Result<Vec<u8>, Failure> {
    cx.wait_until(is_storage_ready).await;
    let mut problem = String::from("not found");
    for partition in SupportPartition::all(cx) {
        let bytes_max = cx.with(|kernel, _| code_bytes_max(kernel));
        match partition.read(cx, name, bytes_max).await {
            Ok(Some(file)) => return Ok(file),
            Ok(None) => {}
            Err(why) => problem = why,
        }
    }
    if let Some(service) = cx.with(|kernel, _| kernel.boot_view().config.compile_service) {
        match fetch_file(cx, service, name).await {
            Ok(file) => return Ok(file),
            Err(why) => problem = format!("compile service: {}", why.text),
        }
    }
    Err(format_args!(
        "{name}: {problem}; take it from a release's stick or from cargo xtask support-file {name}, and copy it here with net fetch"
    )
    .into())
}

/// Reads a file that ships with the kernel, and checks it against the `trusted` digest. If the node runs an installed
/// update that has the file, reads that copy. Otherwise searches all partitions.
pub(super) async fn read_bundled(
    cx: &mut TaskContext,
    file: BundledFile,
    trusted: Digest,
    bytes_max: usize,
) -> Result<Vec<u8>, String> {
    let set_damaged = |cx: &mut TaskContext, is_damaged| {
        cx.with(|kernel, _| {
            kernel.get_mut::<Storage>().bundle.is_damaged[file as usize] = is_damaged
        });
    };

    let update = cx.with(|kernel, _| kernel.get::<Storage>().bundle.find_in_update(file));
    let partitions = match update {
        Some((slot, entry)) => Vec::from([SupportPartition::Update(slot, entry.range)]),
        None => SupportPartition::all(cx),
    };

    let mut problem = String::from("not found, or too large for this node's memory");
    for partition in partitions {
        match partition.read(cx, file.name(), bytes_max).await {
            Ok(Some(bytes)) => {
                let is_intact = hash(cx, &bytes).await == trusted;
                set_damaged(cx, !is_intact);
                if is_intact {
                    return Ok(bytes);
                }
                problem = "it does not match the trusted SHA-256".into();
            }
            Ok(None) => {}
            Err(why) => problem = why,
        }
    }
    Err(problem)
}

/// Hashes `bytes` in the control loop, spread over several ticks. A job might be queued behind the compilation of a
/// program, which may take minutes.
async fn hash(cx: &mut TaskContext, bytes: &[u8]) -> Digest {
    let mut hasher = Hasher::default();
    for chunk in bytes.chunks(HASH_BYTES) {
        hasher.update(chunk);
        cx.sleep(Duration::from_micros(1)).await;
    }
    hasher.finish()
}

enum SupportPartition {
    /// The disk region of an installed update, and the byte range of the file in that region.
    Update(DiskRegion, Range<u64>),
    Boot(DiskRegion),
    Exchange,
}

impl SupportPartition {
    /// The partitions, in the order in which they are searched.
    fn all(cx: &mut TaskContext) -> Vec<Self> {
        cx.with(|kernel, _| {
            let volumes = kernel.get::<Storage>().layouts.boot_volumes();
            volumes.map(Self::Boot).chain([Self::Exchange]).collect()
        })
    }

    async fn read(
        self,
        cx: &mut TaskContext,
        name: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, String> {
        match self {
            Self::Update(_, range) if range.end - range.start > bytes_max as u64 => Ok(None),
            Self::Update(slot, range) => bundle::read_slot(cx, slot, range)
                .await
                .map(Some)
                .map_err(|it| it.text),
            Self::Boot(volume) => boot_volume::read_file(cx, volume, name, bytes_max)
                .await
                .map_err(|it| it.text),
            Self::Exchange => read_file(cx, name, bytes_max).await,
        }
    }
}

/// Fetches a support file from the compile service, and verifies its signature. The service signs it like compiled
/// code, but with the digest of the file's name in place of the compiler's digest, and zeros in place of the module's
/// digest. So a support file can never be accepted as compiled code.
async fn fetch_file(
    cx: &mut TaskContext,
    service: CompileService,
    name: &str,
) -> Result<Vec<u8>, Failure> {
    const UNSIGNED: &str = "the file has no valid signature";
    let mut response = request_from_service(cx, service, name, Vec::new()).await?;
    let name = HashedBytes::new(name.as_bytes()).digest();
    let verify = move || -> Result<_, String> {
        let (file, signature) = response.split_last_chunk().ok_or(UNSIGNED)?;
        let digest = HashedBytes::new(file).digest();
        let signed_name = CodeSignature(*signature).verify(&[0; 32], &digest, &service.key);
        if signed_name != Some(name) {
            return Err(UNSIGNED.into());
        }
        response.truncate(file.len());
        Ok(response)
    };
    Ok(run_job(cx, verify).await?)
}

pub(super) async fn request_from_service(
    cx: &mut TaskContext,
    service: CompileService,
    path: &str,
    module: Vec<u8>,
) -> Result<Vec<u8>, Failure> {
    let url = Url::parse(&format!("http://{}/{path}", service.address))?;
    cx.wait_until(|it| it.get::<Network>().stack().is_ready_for(url.address()))
        .await;

    let body = PostBody {
        content_type: "application/wasm",
        body: module.into(),
    };
    let fetch = cx.request(|kernel, reply| {
        let fetch = Fetch::new(kernel.now(), url)
            .with_method("PUT")
            .with_body(body)
            .keeping_body(code_bytes_max(kernel));
        kernel.get_mut::<NetClients>().fetch(fetch, reply)
    });
    let fetch = fetch.await?;

    let body = fetch.body_preview();
    match fetch.result() {
        Some(Err(error)) => Err(report::failure(error, &fetch).into()),
        Some(Ok(summary)) if summary.body_bytes > body.len() as u64 => {
            Err("the response is too large for this node; add memory".into())
        }
        Some(Ok(summary)) if summary.status == 200 => Ok(fetch.into_body()),
        _ => Err(PlainTextFilter::default()
            .filter(&body[..body.len().min(ERROR_BYTES_MAX)])
            .into()),
    }
}
