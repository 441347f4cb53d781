//! A model of the images in a node's pool, with its write cache.

use crate::chunk::BLOCK_BYTES;
use crate::volume::{
    ChangeBase, ChangeList, ImageIo, ImageOperation, VolumeFault, VolumeReply, VolumeResponse,
    WriteKind,
};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

/// Small, so that lists need several requests.
const LISTED_BLOCKS_MAX: usize = 5;

#[derive(Clone)]
pub(super) struct Block {
    birth: u64,
    /// `None` once it is discarded. Images share a block if they have the same allocation.
    pub data: Option<Rc<[u8]>>,
    pub is_damaged: bool,
    /// The block's page of the block map is damaged, so the block can be neither listed nor written.
    pub has_damaged_page: bool,
}

type Image = BTreeMap<u64, Block>;
type Contents = Vec<(u64, Rc<[u8]>, bool)>;

#[derive(Clone, Default)]
pub(crate) struct Pool {
    pub(super) images: BTreeMap<u64, Image>,
    pub(super) durable: BTreeMap<u64, Image>,
    generation: u64,
    /// Whether blocks have been written since the last commit.
    pub(super) is_dirty: bool,
    pub read_blocks: u64,
    pub written_blocks: u64,
    pub flush_count: u64,
}

impl Pool {
    pub(super) fn lose_power(&mut self) {
        self.images = self.durable.clone();
    }

    pub(super) fn commit(&mut self) {
        self.durable = self.images.clone();
        self.generation += 1;
        self.is_dirty = false;
    }

    pub(super) fn used_blocks(&self) -> usize {
        let data = self
            .images
            .values()
            .flat_map(Image::values)
            .flat_map(|it| &it.data);
        data.map(|it| it.as_ptr()).collect::<BTreeSet<_>>().len()
    }

    /// The blocks that do not read as zeroes, each with whether it is damaged.
    pub(super) fn contents(&self, image: u64) -> Option<Contents> {
        let blocks = self.images.get(&image)?.iter();
        let mapped = blocks.filter_map(|(at, it)| Some((*at, it.data.clone()?, it.is_damaged)));
        Some(mapped.filter(|it| *it.1 != [0; BLOCK_BYTES]).collect())
    }

    pub(super) fn has_data(&self, image: u64, blocks: Range<u64>) -> bool {
        let image = self.images.get(&image);
        image.is_some_and(|image| image.range(blocks).any(|it| it.1.data.is_some()))
    }

    fn image(&mut self, image: u64) -> Result<&mut Image, VolumeFault> {
        self.images.get_mut(&image).ok_or(VolumeFault::NoImage)
    }

    pub(super) fn serve(&mut self, io: ImageIo, is_full: bool) -> VolumeResponse {
        let mut reply = VolumeReply::default();
        let birth = self.generation + 1;
        let is_damaged = matches!(io.operation, ImageOperation::Write(_, WriteKind::Poison));
        let block = |data| Block {
            birth,
            data,
            is_damaged,
            has_damaged_page: false,
        };

        match io.operation {
            ImageOperation::Read(blocks) => reply.data = self.read(io.image, blocks)?.into(),
            ImageOperation::Write(blocks, kind) => {
                let old = self.image(io.image)?.range(blocks.clone());
                if old.clone().any(|it| it.1.has_damaged_page) {
                    return Err(VolumeFault::NoImage);
                }
                let mapped_count = old.filter(|(_, it)| it.data.is_some()).count();
                let adds_blocks = mapped_count < blocks.clone().count();
                if is_full && adds_blocks && kind == WriteKind::Data {
                    return Err(VolumeFault::Full);
                }

                self.is_dirty = true;
                self.written_blocks += blocks.end - blocks.start;
                let written = io.data.chunks(BLOCK_BYTES).map(|it| block(Some(it.into())));
                self.image(io.image)?.extend(blocks.zip(written));
            }
            ImageOperation::Discard(blocks) => {
                self.image(io.image)?
                    .range_mut(blocks)
                    .for_each(|it| *it.1 = block(None));
            }
            ImageOperation::Flush | ImageOperation::Commit => {
                let image = self.image(io.image)?;
                if image.values().any(|it| it.data.is_some()) {
                    reply.generation = image.values().map(|it| it.birth).max().unwrap();
                }
                self.flush_count += 1;
                self.commit();
            }
            ImageOperation::ListChanges(blocks, base) => {
                reply.changes = self.list(io.image, blocks, base)?
            }
            ImageOperation::Create { origin } => {
                let image = origin.map(|it| self.image(it).cloned()).transpose()?;
                if self.images.contains_key(&io.image) {
                    return Err(VolumeFault::Unavailable);
                }
                self.images.insert(io.image, image.unwrap_or_default());
                self.commit();
            }
            ImageOperation::Delete => {
                self.images.remove(&io.image);
                self.commit();
            }
        }
        Ok(reply)
    }

    fn read(&mut self, image: u64, blocks: Range<u64>) -> Result<Vec<u8>, VolumeFault> {
        let mut data = Vec::new();
        for at in blocks {
            self.read_blocks += 1;
            match self
                .image(image)?
                .get(&at)
                .and_then(|it| Some((it.data.as_ref()?, it.is_damaged)))
            {
                Some((_, true)) => return Err(VolumeFault::Damaged),
                Some((bytes, false)) => data.extend_from_slice(bytes),
                None => data.extend([0; BLOCK_BYTES]),
            }
        }
        Ok(data)
    }

    fn list(
        &self,
        image: u64,
        blocks: Range<u64>,
        base: ChangeBase,
    ) -> Result<ChangeList, VolumeFault> {
        let find = |image| self.images.get(&image).ok_or(VolumeFault::NoImage);
        let new = find(image)?;
        let old = match base {
            ChangeBase::Image(base) => find(base)?,
            _ => &Image::new(),
        };
        let pointer = |image: &Image, at| Some(image.get(&at)?.data.as_ref()?.as_ptr());
        let known = new.range(blocks.clone()).chain(old.range(blocks.clone()));
        let known: BTreeSet<_> = known.map(|it| *it.0).collect();
        let mut changed = known.into_iter().filter(|at| match base {
            ChangeBase::Generation(since) => new[at].birth > since,
            _ => pointer(new, *at) != pointer(old, *at),
        });
        let mut list = ChangeList::default();
        for at in changed.by_ref().take(LISTED_BLOCKS_MAX) {
            if new.get(&at).is_some_and(|it| it.has_damaged_page) {
                return Err(VolumeFault::NoImage);
            }
            list.push(at..at + 1, pointer(new, at).is_none());
        }
        list.end = changed.next().unwrap_or(blocks.end);
        Ok(list)
    }
}
