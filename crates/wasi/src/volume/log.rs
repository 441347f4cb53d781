//! The log of a volume's names, inodes and extents.
//!
//! The log has two regions. When it switches to the other one, its next frames also carry a fuzzy checkpoint: a pass
//! over the whole tree, while programs go on changing it. Once that is complete, the older region is obsolete.
//!
//! A frame begins at a block: `MAGIC`, the CRC-32C of the rest, the length of the body (32 bits), a sequence number
//! (64 bits), the blocks of a region (32 bits), and a `FrameBody` in postcard's encoding.

use super::{PAGE, PAGE_BYTES, REQUEST_BLOCKS_MAX};
use crate::tree::{FileTree, Inode, InodeContent, InodeTimes};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::Range;
use rayos_base::crc32c::crc32c;
use serde::{Deserialize, Serialize};

pub(super) const MAGIC: &[u8; 8] = b"RayOSfs1";
/// An upper bound for a record without its name.
const RECORD_BYTES: usize = 48;
/// With the operation that exceeds this, changes take a quarter of a frame. So a checkpoint outruns them.
const TRANSACTION_BYTES: usize = 20 << 10;
/// Leaves room for the longest record.
const BODY_BYTES: usize = (REQUEST_BLOCKS_MAX as usize - 2) * PAGE_BYTES;
/// The minimum length of the log before a checkpoint starts.
const CHECKPOINT_BLOCKS_MIN: u64 = 64;

/// A new state, so that applying it twice does no harm.
#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    Inode {
        inode: u32,
        kind: InodeKind,
        times: InodeTimes,
    },
    Remove {
        inode: u32,
    },
    Entry {
        inode: u32,
        name: Box<str>,
        child: Option<u32>,
    },
    Extent {
        inode: u32,
        first: u64,
        blocks: Range<u64>,
    },
    Truncate {
        inode: u32,
        pages: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum InodeKind {
    File { size: u64 },
    Directory,
    Link(Box<str>),
}

impl Record {
    pub(crate) fn of(inode: u32, node: &Inode) -> Self {
        let kind = match &node.content {
            InodeContent::Directory(_) => InodeKind::Directory,
            InodeContent::Link(target) => InodeKind::Link(target.clone()),
            _ => InodeKind::File { size: node.size() },
        };
        let times = node.times;
        Self::Inode { inode, kind, times }
    }

    fn bytes_max(&self) -> usize {
        match self {
            Self::Entry { name, .. }
            | Self::Inode {
                kind: InodeKind::Link(name),
                ..
            } => RECORD_BYTES + name.len(),
            _ => RECORD_BYTES,
        }
    }
}

/// The changes for the next frame.
#[derive(Default)]
pub(crate) struct Transaction {
    records: Vec<Record>,
    /// The inodes whose size or times have changed.
    touched: BTreeSet<u32>,
    bytes: usize,
}

impl Transaction {
    pub(crate) const fn is_full(&self) -> bool {
        self.bytes >= TRANSACTION_BYTES
    }

    pub(crate) fn push(&mut self, record: Record) {
        let extent = |record: &Record| match *record {
            Record::Extent { inode, first, .. } => Some((inode, first)),
            _ => None,
        };
        let is_extended =
            |last: &mut Record| extent(last).is_some() && extent(last) == extent(&record);
        if self.records.pop_if(is_extended).is_none() {
            self.bytes += record.bytes_max();
        }
        if let Record::Remove { inode } = record {
            self.touched.remove(&inode);
        }
        self.records.push(record);
    }

    pub(crate) fn touch(&mut self, inode: u32, node: &Inode) {
        if self.touched.insert(inode) {
            self.bytes += Record::of(inode, node).bytes_max();
        }
    }

    /// Fills the frame with a part of the checkpoint. Returns where to continue, or `None` if it is complete.
    fn add_checkpoint(&mut self, tree: &FileTree, mut at: Cursor) -> Option<Cursor> {
        loop {
            let inode = at.inode;
            if let Some(node) = tree.nodes.get(inode as usize)? {
                let mut record = Some(Record::of(inode, node));
                while let Some(next) = record {
                    self.push(next);
                    if self.bytes >= BODY_BYTES {
                        return Some(at);
                    }
                    record = at.advance(&node.content);
                }
            }
            at = Cursor {
                inode: inode + 1,
                ..Cursor::default()
            };
        }
    }
}

/// How far a checkpoint has come.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    inode: u32,
    last_name: Box<str>,
    next_page: u64,
}

impl Cursor {
    fn advance(&mut self, content: &InodeContent) -> Option<Record> {
        let inode = self.inode;
        match content {
            InodeContent::Directory(entries) => {
                let rest = (Excluded(&*self.last_name), Unbounded);
                let (name, child) = entries.range::<str, _>(rest).next()?;
                self.last_name = name.clone();
                Some(Record::Entry {
                    inode,
                    name: name.clone(),
                    child: Some(child.index),
                })
            }
            InodeContent::Mapped(file) => {
                let (&first, blocks) = file.extents.range(self.next_page..).next()?;
                self.next_page = first + 1;
                Some(Record::Extent {
                    inode,
                    first,
                    blocks: blocks.clone(),
                })
            }
            _ => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct FrameBody {
    pub is_populated: bool,
    checkpoint: Option<Cursor>,
    pub records: Vec<Record>,
}

pub(super) struct Frame<'a> {
    pub sequence: u64,
    pub region_blocks: u32,
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    const HEADER_BYTES: usize = 28;

    /// Reads `region_blocks` even from a torn frame. It is the same in all frames of a volume.
    pub(super) fn region_blocks_of(bytes: &[u8]) -> Option<u32> {
        let header = bytes.get(..Self::HEADER_BYTES)?.strip_prefix(MAGIC)?;
        header.last_chunk().copied().map(u32::from_le_bytes)
    }

    /// Returns `None` for blocks that hold no frame, or a torn one.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (crc, checked) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (length, rest) = checked.split_first_chunk()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (region_blocks, rest) = rest.split_first_chunk()?;
        let (body, padding) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let sequence = u64::from_le_bytes(*sequence);
        let is_intact =
            crc32c(&checked[..checked.len() - padding.len()]) == u32::from_le_bytes(*crc);
        is_intact.then_some(Self {
            sequence,
            region_blocks: u32::from_le_bytes(*region_blocks),
            body,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let length = (self.body.len() as u32).to_le_bytes();
        let checked = [
            &length[..],
            &self.sequence.to_le_bytes(),
            &self.region_blocks.to_le_bytes(),
            self.body,
        ]
        .concat();
        let mut bytes = [&MAGIC[..], &crc32c(&checked).to_le_bytes(), &checked].concat();
        bytes.resize(self.blocks() as usize * PAGE_BYTES, 0);
        bytes
    }

    pub(super) const fn blocks(&self) -> u64 {
        (Self::HEADER_BYTES + self.body.len()).div_ceil(PAGE_BYTES) as u64
    }
}

/// The end of the log.
#[derive(Default)]
pub(super) struct Log {
    pub region_blocks: u64,
    /// The region in use: 0 or 1.
    pub region: u64,
    used_blocks: u64,
    pub next_sequence: u64,
    pub checkpoint: Option<Cursor>,
    /// What `used_blocks` was when the checkpoint became complete.
    checkpoint_blocks: u64,
}

impl Log {
    pub(super) fn new(region_blocks: u64) -> Self {
        Self {
            region_blocks,
            ..Self::default()
        }
    }

    /// The memory of the largest tree whose checkpoint is sure to fit into a region. A tree takes more memory than log.
    pub(super) const fn tree_bytes_max(&self) -> usize {
        ((self.region_blocks - 2 * REQUEST_BLOCKS_MAX) * PAGE / 3) as usize
    }

    /// The block of the next frame, or `None` if the region is full.
    pub(super) fn position(&self) -> Option<u64> {
        let fits = self.used_blocks + REQUEST_BLOCKS_MAX <= self.region_blocks;
        fits.then_some(self.region * self.region_blocks + self.used_blocks)
    }

    pub(super) fn switch_to(&mut self, region: u64) {
        self.region = region;
        self.used_blocks = 0;
        self.checkpoint = Some(Cursor::default());
    }

    pub(super) fn advance(&mut self, frame: &Frame, body: &FrameBody) {
        self.used_blocks += frame.blocks();
        self.next_sequence = frame.sequence.wrapping_add(1);
        if core::mem::replace(&mut self.checkpoint, body.checkpoint.clone()).is_some() {
            self.checkpoint_blocks = self.used_blocks;
        }
    }

    /// Returns the position and the bytes of the next frame. Only a forged log can be full.
    ///
    /// The position follows from the log alone. So a node that takes over a distributed volume overwrites the frame
    /// that its predecessor may have left on a minority.
    pub(super) fn append(
        &mut self,
        tree: &FileTree,
        mut changes: Transaction,
        is_populated: bool,
    ) -> Option<(u64, Vec<u8>)> {
        let is_long = self.used_blocks >= CHECKPOINT_BLOCKS_MIN.max(2 * self.checkpoint_blocks);
        if self.checkpoint.is_none() && (is_long || self.position().is_none()) {
            self.switch_to(1 - self.region);
        }

        for &inode in &changes.touched {
            let node = tree.nodes[inode as usize].as_ref();
            changes.records.extend(node.map(|it| Record::of(inode, it)));
        }
        let body = FrameBody {
            is_populated,
            checkpoint: self
                .checkpoint
                .clone()
                .and_then(|it| changes.add_checkpoint(tree, it)),
            records: changes.records,
        };

        let frame = Frame {
            sequence: self.next_sequence,
            region_blocks: self.region_blocks as u32,
            body: &postcard::to_vec(&body).ok()?,
        };

        let position = self.position()?;
        self.advance(&frame, &body);
        Some((position, frame.encode()))
    }
}
