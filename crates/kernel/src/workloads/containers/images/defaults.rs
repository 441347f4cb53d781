//! Reads the defaults that an image declares for its containers.
//!
//! The defaults are whether the image is for Linux, its memory limit, and its volumes. They come from the image's
//! program, and the cluster's configuration caches them under each name of the image. A service refers to the program
//! by digest, so the service may outlive all of those names. The defaults are then read from the program itself.

use super::catalog::{ImageContents, read_program};
use super::{ImageResource, image_with_digest};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::wasm::sizing::ProgramShape;
use crate::workloads::loading::run_job;
use alloc::boxed::Box;
use rayos_base::digest::Digest;

/// Returns the defaults of the program with this digest. If no image name refers to the program, the program's file is
/// read, and the call fails unless that file reaches this node. Guessing the defaults instead could leave a volume
/// unmounted.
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
    let shape = run_job(cx, move || Ok(ProgramShape::parse(&bytes))).await?;
    Ok(ImageResource {
        memory_mib: shape.and_then(|it| it.default_memory_mib()),
        ..ImageResource::default()
    })
}
