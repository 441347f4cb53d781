//! Copying and moving: works with a second path.
//!
//! The source is located first, then the destination; a directory there means a file of the
//! source's name in it. Once a directory has changed both are located anew.

use super::{Ground, Phase, Turn, Work};
use crate::files::locate::{Locate, Located};
use crate::files::wish::Act;
use crate::{
    FatError, Found, Geometry, Item, LongName, SlotAt, Stop, names_a_directory, path_names,
};
use alloc::boxed::Box;
use alloc::format;

/// What a copy or a move knows besides its request.
pub struct Transfer {
    /// The destination, with the source's name once that belongs to it.
    pub to: Box<str>,
    is_in_directory: bool,
    /// `None` until the source was located.
    source: Option<Box<Item>>,
}

impl Transfer {
    pub fn new(to: &str) -> Box<Self> {
        Box::new(Self {
            to: to.into(),
            is_in_directory: false,
            source: None,
        })
    }

    /// The path that is followed now: the source's, then the destination.
    pub fn followed<'a>(&'a self, source: &'a str) -> &'a str {
        match self.source {
            Some(_) => &self.to,
            None => source,
        }
    }

    /// The destination is a directory: what is meant is a file in it.
    fn go_into(&mut self, path: &str) {
        let name = path_names(path).last().unwrap_or_default();
        self.to = format!("{}/{name}", self.to.trim_end_matches('/')).into();
        self.is_in_directory = true;
    }
}

impl Work {
    /// The path that is followed now, or that an error is about.
    pub fn path(&self) -> &str {
        match &self.transfer {
            Some(transfer) => transfer.followed(&self.wish.path),
            None => &self.wish.path,
        }
    }

    /// Both paths are to be followed again.
    pub(super) fn begin_transfer_anew(&mut self) {
        // A copy that only lacks its name has no more to do with its source.
        if let Some(to) = self.wish.destination().filter(|_| !self.is_prepared) {
            self.transfer = Some(Transfer::new(to));
        }
    }

    pub(super) fn on_transfer_located(
        &mut self,
        located: Located,
        ground: &Ground<'_>,
    ) -> Result<Phase, FatError> {
        let source = self.transfer.as_mut().and_then(|it| it.source.take());
        let Some(source) = source else {
            return self.on_source(located, ground.geometry);
        };
        let phase = self.on_destination(located, &source, ground);
        if let Some(transfer) = &mut self.transfer {
            transfer.source = Some(source);
        }
        phase
    }

    fn on_source(&mut self, located: Located, geometry: &Geometry) -> Result<Phase, FatError> {
        let Located::Entry {
            found: Found::Item(source),
            ..
        } = located
        else {
            return Err(FatError::NotFound);
        };
        let is_copy = matches!(self.wish.act, Act::Copy { .. });
        if source.is_directory && is_copy {
            return Err(FatError::IsADirectory);
        }
        if !source.is_directory && names_a_directory(&self.wish.path) {
            return Err(FatError::NotADirectory);
        }
        if source.is_directory && !geometry.has(source.first) {
            let cluster = source.first;
            return Err(FatError::BrokenChain { cluster });
        }
        let paused = self.paused.take();
        let avoided = if source.is_directory { source.first } else { 0 };
        let phase = match paused {
            Some(reading) if reading.is_of(&source) => Phase::Reading(reading),
            Some(_) => return Err(FatError::Changed),
            None => Phase::Locating(Box::new(Locate::avoiding(avoided))),
        };
        if let Some(transfer) = &mut self.transfer {
            transfer.source = Some(source);
        }
        Ok(phase)
    }

    fn on_destination(
        &mut self,
        located: Located,
        source: &Item,
        ground: &Ground<'_>,
    ) -> Result<Phase, FatError> {
        let Some(transfer) = &mut self.transfer else {
            return Ok(Phase::Ended);
        };
        let (name, parent, found) = match located {
            Located::Entry {
                name,
                parent,
                found,
            } => (name, parent, found),
            Located::Root => {
                transfer.go_into(&self.wish.path);
                return Ok(Phase::Locating(Box::default()));
            }
        };
        match &found {
            Found::Item(item) if item.is_directory && !transfer.is_in_directory => {
                transfer.go_into(&self.wish.path);
                let avoided = if source.is_directory { source.first } else { 0 };
                return Ok(Phase::Locating(Box::new(Locate::avoiding(avoided))));
            }
            Found::Item(item) if item.at == source.at => return Err(FatError::SameFile),
            Found::Item(item) if item.is_directory || source.is_directory => {
                return Err(FatError::Exists);
            }
            Found::Item(_) if names_a_directory(&transfer.to) => {
                return Err(FatError::NotADirectory);
            }
            Found::Item(item) if item.is_read_only => return Err(FatError::ReadOnly),
            Found::Item(_) => {}
            Found::Absent(_) if names_a_directory(&transfer.to) && !source.is_directory => {
                return Err(FatError::NotFound);
            }
            Found::Absent(_) => name.check_new()?,
        }
        if matches!(self.wish.act, Act::Move { .. }) {
            return Ok(Phase::Moving(parent, name, found));
        }
        if self.is_prepared {
            return Ok(Phase::Placing(name, found));
        }
        self.place = Some((ground.generation, name, found));
        Ok(self.begin_reading(source))
    }

    /// The buffer is full or the source at its end: what was read is written.
    pub(super) fn begin_writing(&mut self) {
        if let Phase::Reading(reading) = self.phase {
            self.has_all = reading.is_done();
            self.paused = (!self.has_all).then_some(reading);
            self.phase = Phase::Writing;
        }
    }

    pub(super) fn rename(&mut self, ground: &mut Ground<'_>) -> Result<(), Stop> {
        let source = self.transfer.as_ref().and_then(|it| it.source.as_ref());
        let (Phase::Moving(parent, name, found), Some(source)) = (&self.phase, source) else {
            return Ok(());
        };
        let search = self.search.unwrap_or(ground.search.anew());
        let target: (u32, &LongName, &Found) = (*parent, name, found);
        let renamed = crate::rename(ground.sectors, ground.geometry, search, source, target)?;
        self.search = Some(renamed.search);
        *ground.search = renamed.search;
        if let Some(at) = renamed.at {
            super::changing::take(ground.free, renamed.clusters);
            let replaced = match found {
                Found::Item(item) => item.first,
                Found::Absent(_) => 0,
            };
            self.has_replaced = matches!(found, Found::Item(_));
            self.phase = match at.sector == source.at.sector {
                true => self.freeing(replaced),
                false => Phase::EndingMove(at, replaced),
            };
        }
        Ok(())
    }

    pub(super) fn end_move(
        &mut self,
        at: SlotAt,
        replaced: u32,
        ground: &mut Ground<'_>,
    ) -> Result<Turn, Stop> {
        crate::end_move(ground.sectors, at)?;
        self.phase = self.freeing(replaced);
        Ok(Turn::More)
    }
}
