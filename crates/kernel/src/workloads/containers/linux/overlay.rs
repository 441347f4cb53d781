//! A writable disk on top of the read-only blocks of a snapshot or a backup.
//!
//! The file system in a snapshot was mounted, so Linux must replay its journal before it can read a file. The *overlay*
//! keeps those writes in memory.
//!
//! Each read of the *source* may cost round trips over a slow line, and Linux asks for little at a time. So the disk
//! reads *windows*. A window is one chunk at first, and doubles for as long as the reads are sequential. Hence a small
//! file causes few downloads, and a large one few round trips.
//!
//! Limits: `OVERLAY_BLOCKS_MAX` and `CACHED_BLOCKS_MAX`.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::failure::Failure;
use rayos_base::task::LocalBoxFuture;
use rayos_volumes::BLOCK_BYTES;

/// A backup stores blocks in chunks of this size, so a smaller read would download as much.
const CHUNK_BLOCKS: u64 = 64;
const WINDOW_BLOCKS_MAX: u64 = 16 * CHUNK_BLOCKS;
/// Leaves room for the windows with inodes and directories, beside the one in a large file.
const CACHED_BLOCKS_MAX: u64 = 2 * WINDOW_BLOCKS_MAX;
/// Four times the journal of a volume. After the replay, Linux also frees the files that were deleted while open.
const OVERLAY_BLOCKS_MAX: usize = (64 << 20) / BLOCK_BYTES;

pub(crate) type BlockRead<'a> = LocalBoxFuture<'a, Result<Vec<u8>, Failure>>;

/// The blocks of a volume, which never change.
pub(crate) trait BlockSource {
    fn read_blocks(&mut self, blocks: Range<u64>) -> BlockRead<'_>;
}

pub(crate) struct OverlayDisk {
    source: Box<dyn BlockSource>,
    pub(super) block_count: u64,
    /// How much has been read from the source.
    pub(super) read_bytes: u64,
    /// The window that was used last comes last.
    windows: VecDeque<Window>,
    overlay: BTreeMap<u64, Vec<u8>>,
}

struct Window {
    blocks: Range<u64>,
    data: Vec<u8>,
}

impl Window {
    const fn block_count(&self) -> u64 {
        self.blocks.end - self.blocks.start
    }

    const fn contains(&self, blocks: &Range<u64>) -> bool {
        self.blocks.start <= blocks.start && blocks.end <= self.blocks.end
    }

    /// Whether a read at `block` counts as sequential. It may skip some blocks, because ext4 leaves gaps between files.
    const fn is_continued_at(&self, block: u64) -> bool {
        self.blocks.start <= block && block < self.blocks.end + self.block_count()
    }
}

const fn bytes_of(blocks: Range<u64>) -> usize {
    (blocks.end - blocks.start) as usize * BLOCK_BYTES
}

impl OverlayDisk {
    pub(crate) fn new(source: Box<dyn BlockSource>, size_bytes: u64) -> Self {
        Self {
            source,
            block_count: size_bytes / BLOCK_BYTES as u64,
            read_bytes: 0,
            windows: VecDeque::new(),
            overlay: BTreeMap::new(),
        }
    }

    /// The blocks must lie within the disk.
    pub(super) async fn read(&mut self, blocks: Range<u64>) -> Result<Vec<u8>, Failure> {
        let window = match self.take_window(|it| it.contains(&blocks)) {
            Some(window) => window,
            None => self.read_ahead(&blocks).await?,
        };
        let offset = bytes_of(window.blocks.start..blocks.start);
        let mut data = window.data[offset..][..bytes_of(blocks.clone())].to_vec();

        self.windows.push_back(window);
        while self.windows.iter().map(Window::block_count).sum::<u64>() > CACHED_BLOCKS_MAX {
            self.windows.pop_front();
        }

        for (&block, written) in self.overlay.range(blocks.clone()) {
            data[bytes_of(blocks.start..block)..][..BLOCK_BYTES].copy_from_slice(written);
        }
        Ok(data)
    }

    pub(super) fn write(&mut self, blocks: Range<u64>, data: &[u8]) -> Result<(), Failure> {
        let (written, _) = data.as_chunks::<BLOCK_BYTES>();
        for (block, bytes) in blocks.zip(written) {
            self.overlay.insert(block, bytes.to_vec());
        }
        if self.overlay.len() > OVERLAY_BLOCKS_MAX {
            return Err("the journal of the file system is too large; restore the volume".into());
        }
        Ok(())
    }

    fn take_window(&mut self, matches: impl Fn(&Window) -> bool) -> Option<Window> {
        let index = self.windows.iter().rposition(matches)?;
        self.windows.remove(index)
    }

    /// Reads a new window that contains `needed`. It replaces the window that it continues.
    async fn read_ahead(&mut self, needed: &Range<u64>) -> Result<Window, Failure> {
        let count = match self.take_window(|it| it.is_continued_at(needed.start)) {
            Some(previous) => WINDOW_BLOCKS_MAX.min(2 * previous.block_count()),
            None => CHUNK_BLOCKS,
        };
        let start = needed.start - needed.start % CHUNK_BLOCKS;
        let end = needed.end.max(start + count).next_multiple_of(CHUNK_BLOCKS);

        match self.read_window(start..end.min(self.block_count)).await {
            Ok(window) => Ok(window),
            // Damage in the blocks of another file must not fail this one.
            Err(_) => self.read_window(needed.clone()).await,
        }
    }

    async fn read_window(&mut self, blocks: Range<u64>) -> Result<Window, Failure> {
        let data = self.source.read_blocks(blocks.clone()).await?;
        if data.len() != bytes_of(blocks.clone()) {
            return Err("a read of the volume has returned too few blocks".into());
        }
        self.read_bytes += data.len() as u64;
        Ok(Window { blocks, data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::rc::Rc;
    use core::cell::Cell;
    use rayos_base::task::poll_once;

    const BLOCK_COUNT: u64 = 100_001;
    const DAMAGED_BLOCK: u64 = 50_000;

    /// Fills each block with the low byte of its number, and counts the reads.
    struct CountingSource(Rc<Cell<u64>>);

    impl BlockSource for CountingSource {
        fn read_blocks(&mut self, blocks: Range<u64>) -> BlockRead<'_> {
            assert!(blocks.end <= BLOCK_COUNT);
            self.0.set(self.0.get() + 1);
            Box::pin(async move {
                if blocks.contains(&DAMAGED_BLOCK) {
                    return Err("damaged".into());
                }
                Ok(contents(blocks))
            })
        }
    }

    fn contents(blocks: Range<u64>) -> Vec<u8> {
        Vec::from_iter(blocks.map(|it| [it as u8; BLOCK_BYTES])).concat()
    }

    fn new_disk(reads: Rc<Cell<u64>>) -> OverlayDisk {
        OverlayDisk::new(
            Box::new(CountingSource(reads)),
            BLOCK_COUNT * BLOCK_BYTES as u64,
        )
    }

    fn assert_reads(disk: &mut OverlayDisk, blocks: Range<u64>) {
        let data = poll_once(disk.read(blocks.clone())).unwrap().unwrap();
        assert!(data == contents(blocks));
    }

    #[test]
    fn scattered_reads_take_one_chunk_each() {
        let mut disk = new_disk(Rc::default());
        for block in [0, 70_000, 9_000, 1, 70_001] {
            assert_reads(&mut disk, block..block + 1);
        }
        assert_eq!(disk.read_bytes, bytes_of(0..3 * CHUNK_BLOCKS) as u64);
        assert_reads(&mut disk, BLOCK_COUNT - 1..BLOCK_COUNT);
    }

    #[test]
    fn a_large_file_takes_few_reads_even_between_those_of_its_metadata() {
        let reads = Rc::<Cell<u64>>::default();
        let mut disk = new_disk(reads.clone());
        for start in (1_003..1_003 + 8 * WINDOW_BLOCKS_MAX).step_by(32) {
            assert_reads(&mut disk, start..start + 32);
            assert_reads(&mut disk, 5..6);
        }
        assert!(reads.get() <= 14, "{}", reads.get());
        assert!(disk.read_bytes <= bytes_of(0..10 * WINDOW_BLOCKS_MAX) as u64);
    }

    #[test]
    fn damage_fails_only_the_reads_that_need_the_block() {
        let mut disk = new_disk(Rc::default());
        assert_reads(&mut disk, DAMAGED_BLOCK - 2..DAMAGED_BLOCK);
        let damaged = disk.read(DAMAGED_BLOCK..DAMAGED_BLOCK + 1);
        assert!(poll_once(damaged).unwrap().is_err());
    }

    #[test]
    fn writes_hide_the_source_and_are_bounded() {
        let mut disk = new_disk(Rc::default());
        assert_reads(&mut disk, 0..4);
        assert_eq!(disk.write(1..3, &contents(8..10)), Ok(()));
        let expected = [contents(0..1), contents(8..10), contents(3..4)].concat();
        assert!(poll_once(disk.read(0..4)).unwrap().unwrap() == expected);

        let block = contents(0..1);
        let refused = (0..BLOCK_COUNT).find(|&it| disk.write(it..it + 1, &block).is_err());
        assert_eq!(refused, Some(OVERLAY_BLOCKS_MAX as u64));
    }
}
