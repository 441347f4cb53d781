//! A file that SFTP reads.
//!
//! The exchange partition is read from the front, so going back starts over.

use super::place::Place;
use super::{files, volumes};
use crate::subsystem::Cx;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_fat::FatError;
use rayos_fat::files::{Act, Files};
use rayos_ssh::sftp::Attributes;
use rayos_volumes::{BLOCK_BYTES, ObjectAct, Wish};

/// Of one answer; clients ask for 32 KiB.
const READ_BYTES_MAX: u64 = 64 * 1024;

pub struct Download {
    place: Place,
    pub attributes: Attributes,
    size: u64,
    work: Option<files::Work>,
    /// Bytes that were fetched, and the offset behind them.
    ahead: Vec<u8>,
    fetched: u64,
}

impl Download {
    pub async fn open(cx: &mut Cx, place: Place) -> Result<Self, Failure> {
        let attributes = place.stat(cx).await?;
        Ok(Self {
            place,
            attributes,
            size: attributes.size_bytes.ok_or(FatError::IsADirectory)?,
            work: None,
            ahead: Vec::new(),
            fetched: 0,
        })
    }

    /// `None` behind the end.
    pub async fn read(
        &mut self,
        cx: &mut Cx,
        offset: u64,
        bytes: u32,
    ) -> Result<Option<Vec<u8>>, Failure> {
        if offset >= self.size {
            return Ok(None);
        }
        let end = self.size.min(offset + READ_BYTES_MAX.min(bytes.into()));
        let is_behind = offset < self.fetched - self.ahead.len() as u64;
        match self.place {
            Place::File(_) if is_behind => {
                (self.work, self.ahead, self.fetched) = (None, Vec::new(), 0)
            }
            Place::File(_) => {}
            _ if is_behind || offset > self.fetched => {
                (self.ahead, self.fetched) = (Vec::new(), offset - offset % BLOCK_BYTES as u64);
            }
            _ => {}
        }
        loop {
            let wanted = self.fetched.saturating_sub(offset) as usize;
            self.ahead.drain(..self.ahead.len().saturating_sub(wanted));
            if self.fetched >= end {
                return Ok(Some(self.ahead.drain(..(end - offset) as usize).collect()));
            }
            let piece = self.fetch(cx).await?.ok_or(Files::CHANGED)?;
            self.fetched += piece.len() as u64;
            self.ahead.extend(piece);
        }
    }

    /// The bytes behind `fetched`; `None` if it is not the file that was opened any more.
    async fn fetch(&mut self, cx: &mut Cx) -> Result<Option<Vec<u8>>, Failure> {
        let offset = self.fetched;
        match &self.place {
            Place::File(path) => {
                let work = match &mut self.work {
                    Some(work) => work,
                    none => none.insert(files::Work::start(cx, path, Act::Send).await?),
                };
                let piece = work.read(cx).await?;
                Ok(piece.filter(|it| offset + it.len() as u64 <= self.size))
            }
            Place::Blocks(volume, _) => {
                let (volume, bytes) = (volume.clone(), BLOCK_BYTES);
                let found = volumes::ask(
                    cx,
                    Wish::Read {
                        volume,
                        offset,
                        bytes,
                    },
                )
                .await?;
                Ok(Some(found.block.into()))
            }
            Place::Key(volume, key) => {
                let found =
                    volumes::on_key(cx, volume, key, ObjectAct::Get { offset }, &[]).await?;
                Ok((found.size_bytes == self.size).then(|| found.block.into()))
            }
            Place::Root | Place::Volumes => Ok(None),
        }
    }
}
