//! Mounts a volume by replaying its log.
//!
//! Invariant: the log is not trusted, because it may come from a backup or from `storage write`.

use super::backing::{Backing, EXTENT_BYTES, FILE_BYTES_MAX};
use super::log::{Frame, FrameBody, InodeKind, Log, MAGIC, Record};
use super::space::{MappedFile, length};
use super::{FileVolume, PAGE, PAGE_BYTES, REQUEST_BLOCKS_MAX, VOLUME_BYTES_MIN};
use crate::path::PATH_BYTES_MAX;
use crate::tree::{
    ENTRY_BYTES, FileTree, Inode, InodeContent, InodeId, InodeTimes, NODE_BYTES, check_name,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::heap::{TryGrow, can_allocate};

/// Each region of the log takes this fraction of a new volume. Only what is written takes space in the pool.
pub(super) const REGION_DIVISOR: u64 = 16;
const REGION_BLOCKS_MIN: u64 = VOLUME_BYTES_MIN / PAGE / REGION_DIVISOR;
/// The heap that the records of one frame can take.
const FRAME_HEAP_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MountError {
    #[error("it is too small for files; the minimum is 16 MiB")]
    TooSmall,
    #[error("unknown file system; update the kernel, or choose another volume")]
    UnknownFormat,
    #[error("its file system is damaged; restore a snapshot or a backup")]
    Damaged,
    #[error("not enough memory for its files; stop other containers with volumes, or add memory")]
    NoMemory,
}

use MountError::{Damaged, NoMemory};

#[derive(Clone, Copy)]
enum Stage {
    /// Reads the first frame of this region.
    Probing(usize),
    Newer,
    /// The checkpoint of the newer region is incomplete, so the replay starts again with the older one.
    Older,
    NewerAgain,
    Done,
}

pub struct VolumeMount {
    stage: Stage,
    first_sequences: [Option<u64>; 2],
    log: Log,
    blocks: u64,
    tree: FileTree,
    is_populated: bool,
}

impl VolumeMount {
    /// `number` becomes the number of the file tree, which may take `memory_bytes`.
    pub fn new(number: u8, blocks: u64, memory_bytes: usize) -> Result<Self, MountError> {
        if blocks < VOLUME_BYTES_MIN / PAGE {
            return Err(MountError::TooSmall);
        }
        Ok(Self {
            stage: Stage::Probing(0),
            first_sequences: [None; 2],
            log: Log::new(blocks / REGION_DIVISOR),
            blocks,
            tree: FileTree::new(number, memory_bytes),
            is_populated: false,
        })
    }

    /// The blocks for `on_read`, or `None` when it is time for `finish`.
    pub fn next_read(&self) -> Option<Range<u64>> {
        let first = match self.stage {
            Stage::Probing(region) => region as u64 * self.log.region_blocks,
            Stage::Done => return None,
            _ => self.log.position()?,
        };
        Some(first..first + REQUEST_BLOCKS_MAX)
    }

    pub fn on_read(&mut self, bytes: &[u8]) -> Result<(), MountError> {
        if let Stage::Probing(region) = self.stage {
            return self.probe(region, bytes);
        }

        let mut rest = bytes;
        while self.log.position().is_some() {
            match Frame::parse(rest).filter(|it| it.sequence == self.log.next_sequence) {
                Some(frame) => {
                    self.replay(&frame)?;
                    rest = rest
                        .get(frame.blocks() as usize * PAGE_BYTES..)
                        .unwrap_or_default();
                }
                // The next frame may extend beyond this read.
                None if rest.len() < bytes.len() => return Ok(()),
                None => break,
            }
        }

        let other = 1 - self.log.region as usize;
        match (self.stage, &self.log.checkpoint) {
            (Stage::Newer, Some(_)) => {
                self.tree = FileTree::new(self.tree.number(), self.tree.limit);
                self.enter(Stage::Older, other)
            }
            (Stage::Older, None) if self.first_sequences[other] == Some(self.log.next_sequence) => {
                self.enter(Stage::NewerAgain, other)
            }
            (Stage::Older, _) => Err(Damaged),
            _ => {
                self.stage = Stage::Done;
                Ok(())
            }
        }
    }

    fn probe(&mut self, region: usize, bytes: &[u8]) -> Result<(), MountError> {
        if !bytes.starts_with(MAGIC) && bytes.iter().take(PAGE_BYTES).any(|it| *it != 0) {
            return Err(MountError::UnknownFormat);
        }
        // The log stays where it is when the volume grows.
        if region == 0
            && let Some(blocks) = Frame::region_blocks_of(bytes).map(u64::from)
        {
            if !(REGION_BLOCKS_MIN..=self.blocks / REGION_DIVISOR).contains(&blocks) {
                return Err(Damaged);
            }
            self.log.region_blocks = blocks;
        }
        self.first_sequences[region] = Frame::parse(bytes).map(|it| it.sequence);
        self.stage = match self.first_sequences {
            _ if region == 0 => Stage::Probing(1),
            [None, None] => Stage::Done,
            [first, second] => return self.enter(Stage::Newer, usize::from(second > first)),
        };
        Ok(())
    }

    fn enter(&mut self, stage: Stage, region: usize) -> Result<(), MountError> {
        self.log.next_sequence = self.first_sequences[region].ok_or(Damaged)?;
        self.log.switch_to(region as u64);
        self.stage = stage;
        Ok(())
    }

    fn replay(&mut self, frame: &Frame) -> Result<(), MountError> {
        let body: FrameBody = postcard::from_bytes(frame.body).or(Err(Damaged))?;
        self.log.advance(frame, &body);
        self.is_populated = body.is_populated;
        body.records.into_iter().try_for_each(|it| self.apply(it))?;
        let fits = self.tree.used <= self.tree.limit && can_allocate(FRAME_HEAP_BYTES);
        if !fits {
            return Err(NoMemory);
        }
        Ok(())
    }

    /// A change to an unknown inode is skipped, because the checkpoint has yet to reach it.
    fn apply(&mut self, record: Record) -> Result<(), MountError> {
        fn content(nodes: &mut [Option<Inode>], inode: u32) -> Option<&mut InodeContent> {
            Some(&mut nodes.get_mut(inode as usize)?.as_mut()?.content)
        }

        let tree = self.tree.number();
        let FileTree { nodes, used, .. } = &mut self.tree;
        match record {
            Record::Inode { inode, kind, times } => self.set_inode(inode as usize, kind, times)?,
            Record::Remove { inode: 0 } => return Err(Damaged),
            Record::Remove { inode } => {
                let node = nodes.get_mut(inode as usize).and_then(Option::take);
                *used -= node.as_ref().map_or(0, memory_bytes);
            }
            Record::Entry { name, .. } if check_name(&name).is_err() => return Err(Damaged),
            Record::Entry { inode, name, child } => {
                if let Some(InodeContent::Directory(entries)) = content(nodes, inode) {
                    let bytes = ENTRY_BYTES + name.len();
                    *used -= entries.remove(&name).map_or(0, |_| bytes);
                    *used += child.map_or(0, |_| bytes);
                    entries.extend(child.map(|index| (name, InodeId { tree, index })));
                }
            }
            Record::Extent {
                inode,
                first,
                blocks,
            } => {
                if blocks.is_empty() || blocks.end > self.blocks || first > FILE_BYTES_MAX / PAGE {
                    return Err(Damaged);
                }
                if let Some(InodeContent::Mapped(file)) = content(nodes, inode) {
                    *used += file
                        .extents
                        .insert(first, blocks)
                        .map_or(EXTENT_BYTES, |_| 0);
                }
            }
            Record::Truncate { inode, pages } => {
                if let Some(InodeContent::Mapped(file)) = content(nodes, inode) {
                    *used -= file.extents.len() * EXTENT_BYTES;
                    file.truncate(pages.min(FILE_BYTES_MAX));
                    *used += file.extents.len() * EXTENT_BYTES;
                }
            }
        }
        Ok(())
    }

    fn set_inode(
        &mut self,
        index: usize,
        kind: InodeKind,
        times: InodeTimes,
    ) -> Result<(), MountError> {
        let FileTree {
            nodes, used, limit, ..
        } = &mut self.tree;
        if index >= nodes.len() {
            if index > *limit / size_of::<Inode>()
                || nodes.try_grow(index + 1 - nodes.len()).is_err()
            {
                return Err(NoMemory);
            }
            nodes.resize_with(index + 1, || None);
        }

        let node = nodes[index].get_or_insert_with(|| {
            let node = Inode::new(match &kind {
                InodeKind::File { .. } => InodeContent::Mapped(MappedFile::default()),
                InodeKind::Directory => InodeContent::Directory(BTreeMap::new()),
                InodeKind::Link(target) => InodeContent::Link(target.clone()),
            });
            *used += memory_bytes(&node);
            node
        });

        node.times = times;
        match (kind, &mut node.content) {
            (
                InodeKind::File {
                    size: size @ ..=FILE_BYTES_MAX,
                },
                InodeContent::Mapped(file),
            ) => file.size = size,
            (InodeKind::Directory, InodeContent::Directory(_)) => {}
            (InodeKind::Link(target), InodeContent::Link(_)) if target.len() <= PATH_BYTES_MAX => {}
            _ => return Err(Damaged),
        }
        Ok(())
    }

    /// Checks the tree, and derives its link counts and free blocks. The time grows with the number of files.
    pub fn finish(mut self) -> Result<FileVolume, MountError> {
        let tree = &mut self.tree;
        let mut backing = Box::<Backing>::default();
        backing.free.insert(2 * self.log.region_blocks..self.blocks);

        let root = tree.entries(tree.root()).or(Err(Damaged))?;
        let mut pending = Vec::from_iter(root.values().copied());
        while let Some(id) = pending.pop() {
            let node = tree.node_mut(id).or(Err(Damaged))?;
            node.link_count += 1;
            match (&node.content, node.link_count) {
                (InodeContent::Directory(entries), 1) => pending.extend(entries.values()),
                (InodeContent::Directory(_), _) => return Err(Damaged),
                (InodeContent::Mapped(file), 1) => claim_blocks(file, &mut backing)?,
                _ => {}
            }
        }

        // These files were deleted, but still open.
        for orphan in tree
            .nodes
            .iter_mut()
            .filter_map(|slot| slot.take_if(|it| it.link_count == 0))
        {
            tree.used -= memory_bytes(&orphan);
        }

        tree.used -= backing.memory_bytes();
        tree.backing = Some(backing);
        Ok(FileVolume::new(
            self.tree,
            self.log,
            self.blocks,
            self.is_populated,
        ))
    }
}

fn claim_blocks(file: &MappedFile, backing: &mut Backing) -> Result<(), MountError> {
    let mut end = 0;
    for (first, blocks) in &file.extents {
        if *first < end || !backing.free.remove(blocks.clone()) {
            return Err(Damaged);
        }
        end = first + length(blocks);
        backing.data_blocks += length(blocks);
        backing.extent_count += 1;
    }
    if end > file.size.div_ceil(PAGE) {
        return Err(Damaged);
    }
    Ok(())
}

fn memory_bytes(node: &Inode) -> usize {
    NODE_BYTES
        + match &node.content {
            InodeContent::Directory(entries) => {
                entries.keys().map(|it| ENTRY_BYTES + it.len()).sum()
            }
            InodeContent::Mapped(file) => file.extents.len() * EXTENT_BYTES,
            _ => node.size() as usize,
        }
}
