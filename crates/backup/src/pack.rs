//! Packs, and how blobs are read from them.
//!
//! A pack is nothing but its blobs, one after the other. Only the index of a section says where each begins.

use crate::keys::BlobId;
use crate::{FILE_BYTES_MAX, Pending, Repository};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::failure::Failure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const FOLDERS: u8 = 16;
/// A download includes a gap of up to this size between two blobs, because another request would cost more.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// The packs of one series. They hold 16 TiB even at their smallest.
const SERIES_PACKS_MAX: u32 = 1 << 26;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PackId {
    /// Drawn at random each time that a section is written, so no two writers ever choose the same name.
    pub(crate) series: u64,
    pub(crate) number: u32,
}

impl PackId {
    pub(crate) const fn folder(self) -> u8 {
        (self.series.wrapping_add(self.number as u64) % FOLDERS as u64) as u8
    }

    pub(crate) fn path(self) -> String {
        let Self { series, number } = self;
        format!("packs/{:x}/{series:016x}-{number:x}", self.folder())
    }

    /// Parses the last component of a path.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (series, number) = name.split_once('-')?;
        Some(Self {
            series: u64::from_str_radix(series, 16).ok()?,
            number: u32::from_str_radix(number, 16).ok()?,
        })
    }
}

/// A bitmap of numbers for each series. The packs of a terabyte take 32 KiB.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct PackSet(BTreeMap<u64, Vec<u8>>);

impl PackSet {
    /// Ignores a number that no writer uses, which only a hostile index has.
    pub(crate) fn insert(&mut self, pack: PackId) {
        if pack.number >= SERIES_PACKS_MAX {
            return;
        }
        let index = pack.number as usize / 8;
        let bitmap = self.0.entry(pack.series).or_default();
        if bitmap.len() <= index {
            bitmap.resize(index + 1, 0);
        }
        bitmap[index] |= 1 << (pack.number % 8);
    }

    pub(crate) fn contains(&self, pack: PackId) -> bool {
        let bitmap = self.0.get(&pack.series);
        let byte = bitmap.and_then(|it| it.get(pack.number as usize / 8));
        byte.is_some_and(|it| it & (1 << (pack.number % 8)) != 0)
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        for (series, added) in &other.0 {
            let bitmap = self.0.entry(*series).or_default();
            bitmap.resize(bitmap.len().max(added.len()), 0);
            for (byte, added) in bitmap.iter_mut().zip(added) {
                *byte |= added;
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = PackId> {
        self.0.iter().flat_map(|(&series, bitmap)| {
            let bytes = (0..).zip(bitmap).filter(|(_, byte)| **byte != 0);
            bytes.flat_map(move |(index, byte): (u32, &u8)| {
                let bits = (0..8).filter(move |bit| byte & (1 << bit) != 0);
                bits.map(move |bit| PackId {
                    series,
                    number: index * 8 + bit,
                })
            })
        })
    }
}

/// Where a blob is stored.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub id: BlobId,
    pub pack: PackId,
    pub offset: u32,
    pub bytes: u32,
}

impl Blob {
    fn range(&self) -> Range<u64> {
        let start = u64::from(self.offset);
        start..start + u64::from(self.bytes).min(FILE_BYTES_MAX as u64)
    }
}

#[derive(Debug)]
pub enum ReadError {
    /// Says nothing about the data.
    Backend(Failure),
    /// A reader can go on after this, with the data that follows.
    Damaged { pack: PackId, is_missing: bool },
}

impl ReadError {
    pub(crate) const fn damaged(blob: &Blob) -> Self {
        Self::Damaged {
            pack: blob.pack,
            is_missing: false,
        }
    }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> Self {
        Self::Backend(failure)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Backend(failure) => failure,
            ReadError::Damaged { pack, is_missing } => {
                let state = if is_missing { "missing" } else { "damaged" };
                format!("{} is {state}", pack.path()).into()
            }
        }
    }
}

pub(crate) type ReadResult<T> = Result<T, ReadError>;

/// Neighbouring blobs of one pack, which take one request.
struct Download {
    blobs: VecDeque<Blob>,
    start: u64,
    response: Pending<Option<Vec<u8>>>,
}

#[derive(Default)]
struct Downloaded {
    blobs: VecDeque<Blob>,
    start: u64,
    /// `None` if the pack is missing.
    bytes: Option<Vec<u8>>,
}

struct Decryption {
    blob: Blob,
    is_missing: bool,
    plain: Pending<Option<Vec<u8>>>,
}

/// Reads blobs in the order in which they were queued, with several requests in flight.
pub(crate) struct BlobReader {
    repository: Repository,
    queued: VecDeque<Blob>,
    downloads: VecDeque<Download>,
    downloaded: Downloaded,
    decryptions: VecDeque<Decryption>,
}

impl BlobReader {
    pub(crate) fn new(repository: &Repository, blobs: VecDeque<Blob>) -> Self {
        Self {
            repository: repository.clone(),
            queued: blobs,
            downloads: VecDeque::new(),
            downloaded: Downloaded::default(),
            decryptions: VecDeque::new(),
        }
    }

    pub(crate) fn push(&mut self, blob: Blob) {
        self.queued.push_back(blob);
    }

    /// Returns the contents of the next blob. The caller must have queued one.
    pub(crate) async fn next(&mut self) -> ReadResult<Vec<u8>> {
        self.start_downloads();
        let is_idle = self.downloaded.blobs.is_empty() && self.decryptions.is_empty();
        if is_idle && let Some(download) = self.downloads.pop_front() {
            self.downloaded = Downloaded::default();
            self.downloaded.bytes = download.response.await?;
            self.downloaded.blobs = download.blobs;
            self.downloaded.start = download.start;
            self.start_downloads();
        }
        self.start_decryptions();

        let next = self.decryptions.pop_front();
        let next = next.ok_or_else(|| Failure::from("no blob is queued"))?;
        next.plain.await?.ok_or(ReadError::Damaged {
            pack: next.blob.pack,
            is_missing: next.is_missing,
        })
    }

    /// Like `next`, for a blob of the index. `blob` must be the one that is next.
    pub(crate) async fn next_value<T: DeserializeOwned>(&mut self, blob: &Blob) -> ReadResult<T> {
        postcard::from_bytes(&self.next().await?).map_err(|_| ReadError::damaged(blob))
    }

    fn start_downloads(&mut self) {
        let limits = self.repository.limits();
        while self.downloads.len() < limits.transfers
            && let Some(first) = self.queued.pop_front()
        {
            let mut range = first.range();
            let mut blobs = VecDeque::from([first]);
            while let Some(&next) = self.queued.front()
                && next.pack == first.pack
                && (range.end..=range.end + GAP_BYTES_MAX).contains(&next.range().start)
                && next.range().end - range.start <= limits.pack_bytes as u64 / 2
            {
                range.end = next.range().end;
                blobs.extend(self.queued.pop_front());
            }

            let start = range.start;
            let response = self.repository.backend.get(&first.pack.path(), Some(range));
            self.downloads.push_back(Download {
                blobs,
                start,
                response,
            });
        }
    }

    fn start_decryptions(&mut self) {
        let key = self.repository.key;
        let Downloaded {
            blobs,
            start,
            bytes,
        } = &mut self.downloaded;
        while self.decryptions.len() < self.repository.limits().jobs()
            && let Some(blob) = blobs.pop_front()
        {
            let range = blob.range();
            let range = (range.start - *start) as usize..(range.end - *start) as usize;
            let sealed = bytes.as_ref().and_then(|it| it.get(range)).map(Vec::from);
            self.decryptions.push_back(Decryption {
                blob,
                is_missing: bytes.is_none(),
                plain: self.repository.compute(move || key.open(&blob.id, sealed?)),
            });
        }
    }
}
