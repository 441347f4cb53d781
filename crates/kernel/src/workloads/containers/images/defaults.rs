//! What an image declares: its kind, its default memory limit and its volumes.
//!
//! A service refers to its program, the image's file, by digest. The configuration's table of images caches these
//! values in a row for each image name, but other users can reassign or remove names. If no row refers to the program,
//! the values are read from the program's file.

use super::catalog::{ImageContents, read_program};
use super::{ImageResource, image_with_digest};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::wasm::sizing::ProgramShape;
use crate::workloads::loading::CHECK_ESTIMATE;
use alloc::boxed::Box;
use rayos_base::digest::Digest;
use rayos_base::job::JobOptions;

/// Returns what the program with this digest declares. Fails if the program has no name and this node lacks its file,
/// because a guess could leave a volume unmounted.
pub(crate) async fn read(cx: &mut TaskContext, digest: Digest) -> Result<ImageResource, Failure> {
    match cx.with(|kernel, _| image_with_digest(kernel.config.current(), digest)) {
        Some(row) => Ok(row),
        None => Box::pin(read_file(cx, digest)).await,
    }
}

async fn read_file(cx: &mut TaskContext, digest: Digest) -> Result<ImageResource, Failure> {
    if let ImageContents::Linux(image) = ImageContents::wait(cx, &digest).await? {
        return Ok(image.resource(None));
    }

    let bytes = read_program(cx, &digest).await?;
    let parse = move || ProgramShape::parse(&bytes)?.default_memory_mib();
    let options = JobOptions::long_running(CHECK_ESTIMATE);
    let parsed = cx.with(|kernel, _| kernel.start_job(options, parse))?;
    Ok(ImageResource {
        memory_mib: parsed.await?,
        ..ImageResource::default()
    })
}
