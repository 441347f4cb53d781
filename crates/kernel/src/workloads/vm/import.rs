//! `vm import`: writes a disk image file to a volume.

use super::Guests;
use super::claim::{COPY_TIMEOUT, transfer};
use super::volumes::{self, CHUNK_BLOCKS, CHUNK_BYTES, SizedVolume, VolumeTransfer, WRITE};
use crate::storage::commands::files::stream_chunks;
use crate::subsystem::CommandResult;
use crate::subsystem::{Call, CommandOutcome, KernelContext, TaskContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_volumes::BLOCK_BYTES;

const QCOW_SIGNATURE: &[u8] = b"QFI\xfb";

pub fn import(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [path, name] = [0, 1].map(|it| String::from(call.text(it).unwrap_or_default()));
    let volume = volumes::find(kernel, &name)?;
    let mut disks = kernel.get::<Guests>().running().flat_map(|it| &it.disk);
    if disks.any(|it| it.volume == volume.id) {
        return Err("the volume is the disk of a running machine".into());
    }
    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        let bytes = check(&mut cx, &path, volume.blocks * BLOCK_BYTES as u64).await?;
        let (mut buffer, mut chunks) = (Vec::new(), 0);
        stream_chunks(&mut cx, &path, async |cx, data| {
            buffer.extend_from_slice(data);
            while buffer.len() >= CHUNK_BYTES {
                write(cx, volume, chunks, &buffer[..CHUNK_BYTES]).await?;
                buffer.drain(..CHUNK_BYTES);
                chunks += 1;
            }
            Ok(())
        })
        .await?;
        if !buffer.is_empty() {
            buffer.resize(buffer.len().next_multiple_of(BLOCK_BYTES), 0);
            write(&mut cx, volume, chunks, &buffer).await?;
        }
        transfer(&mut cx, VolumeTransfer::flush(volume.id), &[]).await?;
        cx.print_line(format_args!("wrote {bytes} bytes to volume {name}"));
        Ok(())
    }))
}

/// Validates the image before anything is overwritten; returns its length.
async fn check(cx: &mut TaskContext, path: &str, capacity: u64) -> Result<u64, Failure> {
    let mut bytes = 0;
    stream_chunks(cx, path, async |_, data| {
        if bytes == 0 && data.starts_with(QCOW_SIGNATURE) {
            return Err("the image is qcow2; convert it with qemu-img convert -O raw".into());
        }
        bytes += data.len() as u64;
        Ok(())
    })
    .await?;
    match bytes <= capacity {
        true => Ok(bytes),
        false => Err(Failure::new(format_args!(
            "the image is larger than the volume: {bytes} bytes, not {capacity}"
        ))),
    }
}

async fn write(
    cx: &mut TaskContext,
    volume: SizedVolume,
    chunk: u64,
    bytes: &[u8],
) -> Result<(), Failure> {
    let (block, blocks) = (chunk * CHUNK_BLOCKS, (bytes.len() / BLOCK_BYTES) as u64);
    if block + blocks > volume.blocks {
        return Err("the image has grown while it was copied".into());
    }
    let request = VolumeTransfer {
        volume: volume.id,
        operation: WRITE,
        block,
        blocks,
    };
    transfer(cx, request, bytes).await.map(drop)
}
