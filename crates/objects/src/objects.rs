//! Objects: data that is written once, then named in the catalog.
//!
//! Invariant: an object appears whole, after majorities have all of its chunks.

use crate::catalog::{self, Catalog, Edit, under};
use crate::chunk::{BLOCK_BYTES, Blocks, CHUNK_BYTES, Span};
use crate::error::{Outcome, StoreError};
use crate::map::Extent;
use crate::node::{Node, PATIENCE};
use crate::quorum::Source;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use md5::{Digest, Md5};
use rayos_base::digest::Hex;
use rayos_base::oneshot::Answer;
use serde::{Deserialize, Deserializer, Serialize};

/// Chunks that a reader fetches ahead.
const READ_AHEAD: usize = 3;

/// Also a part, and a multipart upload, which has no extents.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Object {
    pub extents: Vec<Extent>,
    pub etag: String,
    pub modified_secs: u64,
    /// Header lines that a GET returns.
    pub headers: String,
    /// Every replica has confirmed all of it, so only a move or a scrub has to look at it again.
    #[serde(deserialize_with = "false_if_absent")]
    pub is_confirmed: bool,
}

/// Records of older kernels end before the field.
fn false_if_absent<'a, D: Deserializer<'a>>(record: D) -> Result<bool, D::Error> {
    Ok(bool::deserialize(record).unwrap_or(false))
}

#[derive(Clone, Default)]
pub struct ObjectName {
    pub bucket: String,
    pub key: String,
}

/// An object that is being written. If it is dropped, its data is collected as garbage.
pub struct Draft {
    node: Node,
    field: Rc<String>,
    extent: Extent,
    written: u64,
    md5: Md5,
    /// Each says whether all replicas have confirmed it.
    writes: VecDeque<Answer<Outcome<bool>>>,
    is_confirmed: bool,
}

pub struct Reader {
    node: Node,
    extents: VecDeque<Extent>,
    /// What was not asked for yet, counted from the first extent.
    bytes: Range<u64>,
    reads: VecDeque<(Answer<Outcome<Blocks>>, Range<usize>)>,
}

impl Object {
    pub fn bytes(&self) -> u64 {
        self.extents.iter().map(|it| it.bytes).sum()
    }
}

pub fn check_name(name: &str) -> Outcome<()> {
    let is_valid = name
        .bytes()
        .all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'));
    (is_valid && (3..=63).contains(&name.len()))
        .then_some(())
        .ok_or(StoreError::BadName)
}

impl ObjectName {
    pub fn parse(path: &str) -> Self {
        let path = path.strip_prefix('/').unwrap_or(path);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        Self {
            bucket: bucket.into(),
            key: key.into(),
        }
    }

    pub fn field(&self) -> String {
        format!("o/{}/{}", self.bucket, self.key)
    }

    pub fn bucket_field(&self) -> String {
        format!("b/{}", self.bucket)
    }

    fn change_field(&self) -> String {
        format!("t/{}", self.bucket)
    }

    pub fn check_bucket(&self, catalog: &Catalog) -> Outcome<()> {
        catalog
            .contains(self.bucket_field().as_bytes())
            .then_some(())
            .ok_or(StoreError::NoBucket)
    }

    pub fn find(&self, catalog: &Catalog) -> Outcome<Object> {
        self.check_bucket(catalog)?;
        catalog::get(catalog, &self.field())?.ok_or(StoreError::NoObject)
    }

    pub fn put(&self, node: &Node, edit: &mut Edit<'_>, object: &Object) -> Outcome<()> {
        edit.require(&self.bucket_field(), StoreError::NoBucket)?;
        edit.set(&self.change_field(), &node.state().unique());
        edit.set(&self.field(), object);
        Ok(())
    }

    pub fn create_bucket(&self, edit: &mut Edit<'_>, wall_secs: u64) -> Outcome<()> {
        check_name(&self.bucket)?;
        if !edit.depend_on(&self.bucket_field()) {
            edit.set(&self.bucket_field(), &wall_secs);
        }
        Ok(())
    }

    pub fn delete_bucket(&self, edit: &mut Edit<'_>) -> Outcome<()> {
        edit.require(&self.bucket_field(), StoreError::NoBucket)?;
        // An object that arrives meanwhile makes this start again.
        edit.depend_on(&self.change_field());
        edit.remove(&self.change_field());
        edit.remove(&self.bucket_field());
        under(edit.catalog, &self.field())
            .next()
            .map_or(Ok(()), |_| Err(StoreError::NotEmpty))
    }
}

/// Which names a listing has.
#[derive(Default)]
pub struct Page<'a> {
    pub prefix: &'a str,
    pub delimiter: &'a str,
    pub after: &'a str,
    pub most: usize,
}

impl Page<'_> {
    /// The first names below `folder` with their records, or `None` for a common prefix; and whether more follow.
    pub fn of<'a>(
        &self,
        catalog: &'a Catalog,
        folder: &str,
    ) -> (BTreeMap<&'a str, Option<&'a [u8]>>, bool) {
        let (mut names, mut has_more) = (BTreeMap::new(), false);
        for (key, record) in under(catalog, folder) {
            let Some(rest) = key.strip_prefix(self.prefix) else {
                continue;
            };
            let (name, record) = match rest
                .split_once(self.delimiter)
                .filter(|_| !self.delimiter.is_empty())
            {
                Some((_, below)) => (&key[..key.len() - below.len()], None),
                None => (key, Some(record)),
            };
            if name > self.after {
                names.insert(name, record);
            }
            if names.len() > self.most {
                names.pop_last();
                has_more = self.most > 0;
            }
        }
        (names, has_more)
    }
}

impl Draft {
    pub async fn begin(node: &Node, bytes: u64) -> Outcome<Self> {
        let field = Rc::new(format!("w/{}/{:x}", node.number, node.state().unique()));
        node.state().drafts.push(Rc::downgrade(&field));
        // Of simultaneous allocations only one would succeed.
        let _turn = node
            .until(node.now() + PATIENCE, || node.state().allocations.take(1))
            .await;
        let (name, again) = (field.clone(), field.clone());
        let allocate = move |edit: &mut Edit<'_>| {
            edit.change_map(&mut |edit, map| {
                let extent = edit.allocate(map, bytes)?;
                edit.set(&name, &[extent].as_slice());
                Ok(())
            })
        };
        node.edit(allocate).await?;
        let extents = node
            .look_up(move |catalog| catalog::get::<Vec<Extent>>(catalog, &again))
            .await?;
        let extent = extents
            .and_then(|mut it| it.pop())
            .ok_or(StoreError::NoCatalog)?;
        Ok(Self {
            node: node.clone(),
            field,
            extent,
            written: 0,
            md5: Md5::new(),
            writes: VecDeque::new(),
            is_confirmed: true,
        })
    }

    /// How many bytes `write` wants next; `None` at the end.
    pub fn wanted(&self) -> Option<usize> {
        Some(CHUNK_BYTES.min((self.extent.bytes - self.written) as usize)).filter(|it| *it > 0)
    }

    pub async fn write(&mut self, data: Vec<u8>) -> Outcome<()> {
        let slot = self.node.transfer_slot(true).await?;
        let span = Span {
            chunk: self.extent.first + self.written / CHUNK_BYTES as u64,
            first: 0,
            count: data.len().div_ceil(BLOCK_BYTES),
        };
        self.written += data.len() as u64;
        self.md5.update(&data);
        let (blocks, field) = (
            Blocks::stamped(self.extent.epoch, 0, data),
            self.field.clone(),
        );
        self.writes.push_back(self.node.spawn(async move |node| {
            let result = node
                .replicate(span, &blocks, &|_| Ok(()), &mut || false)
                .await;
            node.count_write(result.is_ok(), span);
            let mut round = result?;
            round.finish().await;
            drop((slot, field));
            Ok(round.is_unanimous())
        }));
        // Waiting for its own writes gives other uploads their turn.
        self.wait_for_writes(crate::DISTSTORE_TRANSFERS_MAX / 2 - 1)
            .await
    }

    async fn wait_for_writes(&mut self, left_max: usize) -> Outcome<()> {
        while self.writes.len() > left_max
            && let Some(write) = self.writes.pop_front()
        {
            self.is_confirmed &= self.node.outcome(write).await?;
        }
        Ok(())
    }

    pub fn md5(&self) -> [u8; 16] {
        self.md5.clone().finalize().into()
    }

    /// `name` puts the finished object into the catalog.
    pub async fn publish(mut self, headers: String, name: Rc<Namer>) -> Outcome<Object> {
        self.wait_for_writes(0).await?;
        let (etag, modified_secs) = (Hex(&self.md5()).to_string(), self.node.state().wall_secs);
        let object = Object {
            extents: [self.extent].into(),
            etag,
            modified_secs,
            headers,
            is_confirmed: self.is_confirmed,
        };
        let (node, published) = (self.node.clone(), object.clone());
        let publish = move |edit: &mut Edit<'_>| {
            edit.require(&self.field, StoreError::NoCatalog)?;
            edit.remove(&self.field);
            name(&self.node, edit, &object)
        };
        node.edit(publish).await.map(|()| published)
    }
}

pub type Namer = dyn Fn(&Node, &mut Edit<'_>, &Object) -> Outcome<()>;

impl Reader {
    pub fn new(node: &Node, object: &Object, bytes: Range<u64>) -> Self {
        Self {
            node: node.clone(),
            extents: object.extents.clone().into(),
            bytes,
            reads: VecDeque::new(),
        }
    }

    pub async fn next(&mut self) -> Outcome<Option<Vec<u8>>> {
        while self.reads.len() < READ_AHEAD
            && !self.bytes.is_empty()
            && let Some(extent) = self.extents.front()
        {
            let Range { start, end } = self.bytes;
            if start >= extent.bytes {
                self.bytes = start - extent.bytes..end - extent.bytes;
                self.extents.pop_front();
                continue;
            }
            let (offset, skipped) = (start as usize % CHUNK_BYTES, start as usize % BLOCK_BYTES);
            let length = (CHUNK_BYTES - offset).min((end.min(extent.bytes) - start) as usize);
            let span = Span {
                chunk: extent.first + start / CHUNK_BYTES as u64,
                first: offset / BLOCK_BYTES,
                count: (skipped + length).div_ceil(BLOCK_BYTES),
            };
            self.reads.push_back((
                self.node.read(span, Source::Epoch(extent.epoch)),
                skipped..skipped + length,
            ));
            self.bytes.start += length as u64;
        }
        let Some((read, wanted)) = self.reads.pop_front() else {
            return Ok(None);
        };
        let mut data = self.node.outcome(read).await?.data;
        data.truncate(wanted.end);
        data.drain(..wanted.start);
        Ok(Some(data))
    }
}

impl Node {
    /// Stores an object that is in memory, and creates its bucket if need be.
    pub async fn put(&self, name: ObjectName, data: &[u8]) -> Outcome<Object> {
        let (bucket, wall_secs) = (name.clone(), self.state().wall_secs);
        self.edit(move |edit| bucket.create_bucket(edit, wall_secs))
            .await?;
        let mut draft = Draft::begin(self, data.len() as u64).await?;
        for chunk in data.chunks(CHUNK_BYTES) {
            draft.write(chunk.into()).await?;
        }
        draft
            .publish(
                String::new(),
                Rc::new(move |node, edit, object| name.put(node, edit, object)),
            )
            .await
    }

    pub async fn find(&self, name: ObjectName) -> Outcome<Object> {
        self.look_up(move |catalog| name.find(catalog)).await
    }

    /// The start of an object.
    pub async fn get(&self, object: &Object, bytes_max: u64) -> Outcome<Vec<u8>> {
        let (mut reader, mut data) = (Reader::new(self, object, 0..bytes_max), Vec::new());
        while let Some(piece) = reader.next().await? {
            data.extend_from_slice(&piece);
        }
        Ok(data)
    }
}
