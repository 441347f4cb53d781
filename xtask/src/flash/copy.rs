//! Writes an image to a device and verifies it.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use rustix::fs::{Advice, OFlags};

use crate::outcome::UserError;

const CHUNK_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4096;

/// A page-aligned buffer, as direct I/O requires.
struct Chunk {
    bytes: Vec<u8>,
    begin: usize,
}

impl Chunk {
    fn new() -> Self {
        let bytes = vec![0; CHUNK_BYTES + PAGE_BYTES];
        let begin = bytes.as_ptr().align_offset(PAGE_BYTES);
        Chunk { bytes, begin }
    }

    fn whole(&mut self) -> &mut [u8] {
        &mut self.bytes[self.begin..self.begin + CHUNK_BYTES]
    }
}

/// Writes the image to the start of the device and syncs it.
pub fn write(image: &Path, device: &Path, mut progress: impl FnMut(u64)) -> anyhow::Result<()> {
    let mut source = open_image(image)?;
    let mut target = open_exclusively(device)?;
    let failed = || {
        format!(
            "cannot write {}; it may be broken or unplugged",
            device.display()
        )
    };
    let mut chunk = Chunk::new();
    let mut written = 0;
    loop {
        let count = read_full(&mut source, chunk.whole()).context("cannot read the image")?;
        if count == 0 {
            break;
        }
        target
            .write_all(&chunk.whole()[..count])
            .with_context(failed)?;
        // Sync each chunk, so that progress reflects the device rather than the page cache.
        target.sync_data().with_context(failed)?;
        written += count as u64;
        progress(written);
    }
    target.sync_all().with_context(failed)
}

/// Compares the device's contents with the image, and fails at the first difference.
pub fn compare(image: &Path, device: &Path, mut progress: impl FnMut(u64)) -> anyhow::Result<()> {
    let mut source = open_image(image)?;
    let mut target =
        open_uncached(device).with_context(|| format!("cannot read {}", device.display()))?;

    let mut expected = Chunk::new();
    let mut found = Chunk::new();
    let mut compared = 0;
    loop {
        let count = read_full(&mut source, expected.whole()).context("cannot read the image")?;
        if count == 0 {
            return Ok(());
        }

        let available = read_full(&mut target, found.whole()).with_context(|| {
            format!(
                "cannot read back from {}; it may be broken or unplugged",
                device.display()
            )
        })?;

        let pairs = expected.whole()[..count]
            .iter()
            .zip(&found.whole()[..available]);
        let equal = pairs
            .take_while(|(expected, found)| expected == found)
            .count();
        if equal < count {
            bail!(
                "{} returned wrong data at byte {}; it is broken, use another one",
                device.display(),
                compared + equal as u64
            );
        }

        compared += count as u64;
        progress(compared);
    }
}

fn open_image(image: &Path) -> anyhow::Result<File> {
    File::open(image).with_context(|| format!("cannot open {}", image.display()))
}

/// Opens the device exclusively. Linux refuses if the device has been mounted or claimed in the meantime.
fn open_exclusively(device: &Path) -> anyhow::Result<File> {
    match OpenOptions::new()
        .write(true)
        .custom_flags(flags(OFlags::EXCL))
        .open(device)
    {
        Ok(file) => Ok(file),
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            bail!(UserError(format!(
                "{} is in use; unmount it and try again",
                device.display()
            )))
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => bail!(UserError(format!(
            "no permission to write to {0}; `sudo chown $USER {0}` grants it until it is unplugged",
            device.display()
        ))),
        Err(error) => {
            Err(error).with_context(|| format!("cannot open {} for writing", device.display()))
        }
    }
}

/// Opens the device so that reads bypass the page cache.
fn open_uncached(device: &Path) -> io::Result<File> {
    match OpenOptions::new()
        .read(true)
        .custom_flags(flags(OFlags::DIRECT))
        .open(device)
    {
        // If direct I/O is unsupported, drop the cached pages instead.
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            let file = File::open(device)?;
            rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            Ok(file)
        }
        other => other,
    }
}

fn flags(flags: OFlags) -> i32 {
    // Linux's open flags fit in the C `int` that std uses.
    flags.bits() as i32
}

/// Reads until the buffer is full or the input ends.
fn read_full(file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;
    use std::fs;

    #[test]
    fn what_was_written_is_read_back_and_a_changed_byte_is_found() {
        let scratch = TempDir::new().unwrap();
        let image = scratch.path().join("image");
        let device = scratch.path().join("device");
        let bytes: Vec<u8> = (0..3 * CHUNK_BYTES / 2)
            .map(|index| (index % 251) as u8)
            .collect();
        fs::write(&image, &bytes).unwrap();
        fs::write(&device, vec![0xa5; 2 * CHUNK_BYTES]).unwrap();

        let mut steps = Vec::new();
        write(&image, &device, |bytes| steps.push(bytes as usize)).unwrap();
        compare(&image, &device, |bytes| steps.push(bytes as usize)).unwrap();
        assert_eq!(steps, [CHUNK_BYTES, bytes.len()].repeat(2));
        let device_bytes = fs::read(&device).unwrap();
        assert_eq!(
            (device_bytes.len(), device_bytes[bytes.len()]),
            (2 * CHUNK_BYTES, 0xa5),
            "the rest stays"
        );

        let mut damaged = device_bytes;
        damaged[CHUNK_BYTES + 7] ^= 1;
        fs::write(&device, damaged).unwrap();
        let message = compare(&image, &device, drop).unwrap_err().to_string();
        assert!(
            message.contains(&format!("wrong data at byte {}", CHUNK_BYTES + 7)),
            "{message}"
        );
    }

    #[test]
    fn a_device_that_ends_early_is_a_difference() {
        let scratch = TempDir::new().unwrap();
        let image = scratch.path().join("image");
        let device = scratch.path().join("device");
        fs::write(&image, vec![1; 4096]).unwrap();
        fs::write(&device, vec![1; 1024]).unwrap();
        let message = compare(&image, &device, drop).unwrap_err().to_string();
        assert!(message.contains("wrong data at byte 1024"), "{message}");
    }
}
