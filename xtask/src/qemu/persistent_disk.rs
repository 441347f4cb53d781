//! Persistent disk images; a machine gets the first one that is free.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use rustix::fs::{FlockOperation, flock};

/// The size of a new disk image, which is a sparse file. An eighth of it holds images and their machine code.
pub(crate) const IMAGE_BYTES: u64 = 4 << 30;
/// Maximum number of images. It exceeds the number of machines that anyone runs at once on one host.
const IMAGES_MAX: u32 = 64;

/// A disk image, reserved by a lock.
#[derive(Clone, Debug)]
pub struct PersistentDisk {
    pub image: PathBuf,
    /// The lock, held until the last clone is dropped. It is on a separate file because QEMU locks the image itself.
    pub lock: Arc<File>,
}

/// Locks the first free image in `directory`, creating it if necessary.
pub fn lock_unused_image(directory: &Path) -> anyhow::Result<PersistentDisk> {
    lock_unused_image_with_size(directory, IMAGE_BYTES)
}

/// Like `lock_unused_image`, but a new image has the size `bytes`.
pub(crate) fn lock_unused_image_with_size(
    directory: &Path,
    bytes: u64,
) -> anyhow::Result<PersistentDisk> {
    let Some((number, lock)) = take_number(directory, "disk")? else {
        bail!(
            "all {IMAGES_MAX} disk images in {} are in use; name one with --disk FILE",
            directory.display()
        );
    };
    let image = directory.join(format!("disk{number}.img"));
    if !image.exists() {
        make(&image, bytes)?;
    }
    Ok(PersistentDisk { image, lock })
}

/// Locks the first unlocked file `<name><number>.lock` in `directory`, and returns its number and the lock.
pub(super) fn take_number(
    directory: &Path,
    name: &str,
) -> anyhow::Result<Option<(u32, Arc<File>)>> {
    fs::create_dir_all(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    for number in 0..IMAGES_MAX {
        let lock_path = directory.join(format!("{name}{number}.lock"));
        let lock = File::create(&lock_path)
            .with_context(|| format!("cannot open {}", lock_path.display()))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return Ok(Some((number, Arc::new(lock))));
        }
    }
    Ok(None)
}

/// Creates the image if it is missing, and grows it to at least `bytes`.
pub(crate) fn make(image: &Path, bytes: u64) -> anyhow::Result<()> {
    let file = File::options().create(true).append(true).open(image);
    let result = file.and_then(|file| file.set_len(bytes.max(file.metadata()?.len())));
    result.with_context(|| format!("cannot create {}", image.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;

    #[test]
    fn two_machines_get_two_images_and_a_later_one_the_first_again() {
        let scratch = TempDir::new().unwrap();
        let first = lock_unused_image(scratch.path()).unwrap();
        let second = lock_unused_image(scratch.path()).unwrap();
        assert_ne!(first.image, second.image);
        assert_eq!(fs::metadata(&first.image).unwrap().len(), IMAGE_BYTES);
        let image = first.image.clone();
        drop(first);
        assert_eq!(lock_unused_image(scratch.path()).unwrap().image, image);
    }

    #[test]
    fn what_was_written_is_still_there() {
        let scratch = TempDir::new().unwrap();
        let image = lock_unused_image(scratch.path()).unwrap().image;
        fs::write(&image, b"kept").unwrap();
        let image = lock_unused_image(scratch.path()).unwrap().image;
        assert_eq!(&fs::read(&image).unwrap()[..4], b"kept");
    }
}
