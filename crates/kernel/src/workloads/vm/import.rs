//! `vm import`: a disk image from a file becomes the contents of a volume.

use super::Guests;
use super::claim::{LONG, transfer};
use super::volumes::{self, CHUNK_BLOCKS, CHUNK_BYTES, Transfer, WRITE};
use crate::storage::commands::files::pass_pieces;
use crate::subsystem::{Around, Call, Cx, Then};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::report::Report;
use rayos_volumes::{BLOCK_BYTES, VolumeId};

const QCOW_SIGNATURE: &[u8] = b"QFI\xfb";

pub fn import(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let [path, name] = [0, 1].map(|it| String::from(call.text(it).unwrap_or_default()));
    let volume = volumes::find(around, &name)?;
    let mut disks = around.get::<Guests>().running().flat_map(|it| &it.disk);
    if disks.any(|it| it.volume == volume.0) {
        return Err("the volume is the disk of a running machine".into());
    }
    Ok(Then::wait(LONG, async move |mut cx| {
        let bytes = check(&mut cx, &path, volume.1 * BLOCK_BYTES as u64).await?;
        let (mut waiting, mut chunks) = (Vec::new(), 0);
        pass_pieces(&mut cx, &path, async |cx, piece| {
            waiting.extend_from_slice(piece);
            while waiting.len() >= CHUNK_BYTES {
                write(cx, volume, chunks, &waiting[..CHUNK_BYTES]).await?;
                waiting.drain(..CHUNK_BYTES);
                chunks += 1;
            }
            Ok(())
        })
        .await?;
        if !waiting.is_empty() {
            waiting.resize(waiting.len().next_multiple_of(BLOCK_BYTES), 0);
            write(&mut cx, volume, chunks, &waiting).await?;
        }
        transfer(&mut cx, Transfer::flush(volume.0), &[]).await?;
        cx.say(format_args!("wrote {bytes} bytes to volume {name}"));
        Ok(())
    }))
}

/// Reads the image once without writing, so that one that is refused costs no data; answers its length.
async fn check(cx: &mut Cx, path: &str, room: u64) -> Result<u64, Failure> {
    let mut bytes = 0;
    pass_pieces(cx, path, async |_, piece| {
        if bytes == 0 && piece.starts_with(QCOW_SIGNATURE) {
            return Err("the image is qcow2; convert it with qemu-img convert -O raw".into());
        }
        bytes += piece.len() as u64;
        Ok(())
    })
    .await?;
    match bytes <= room {
        true => Ok(bytes),
        false => Err(Failure::new(format_args!(
            "the image is larger than the volume: {bytes} bytes, not {room}"
        ))),
    }
}

async fn write(
    cx: &mut Cx,
    (volume, size): (VolumeId, u64),
    chunk: u64,
    bytes: &[u8],
) -> Result<(), Failure> {
    let (block, blocks) = (chunk * CHUNK_BLOCKS, (bytes.len() / BLOCK_BYTES) as u64);
    if block + blocks > size {
        return Err("the image has grown while it was copied".into());
    }
    let wanted = Transfer {
        volume,
        operation: WRITE,
        block,
        blocks,
    };
    transfer(cx, wanted, bytes).await.map(drop)
}
