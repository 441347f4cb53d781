//! Copy and move: operations with a second path.
//!
//! The source is resolved first, then the destination. If the destination is a directory, the source's name is
//! appended. Both paths are resolved again whenever a directory changes.

use super::{FatContext, FileOperation, Phase, freeing};
use crate::files::client::FileAction;
use crate::files::locate::{PathWalk, ResolvedPath};
use crate::{
    FatAbort, FatEntry, FatError, FatGeometry, FatLookupResult, is_directory_path, path_components,
};
use alloc::boxed::Box;
use alloc::format;

/// The state of a copy or move.
pub(crate) struct CopyOrMove {
    /// The destination path. If it names a directory, the source's name is appended.
    pub to: Box<str>,
    is_in_directory: bool,
    /// The source's entry, or `None` until it has been located.
    source: Option<Box<FatEntry>>,
}

impl CopyOrMove {
    pub(crate) fn new(to: &str) -> Box<Self> {
        Box::new(Self {
            to: to.into(),
            is_in_directory: false,
            source: None,
        })
    }

    /// The path being resolved: first the source, then the destination.
    pub(crate) fn current_path<'a>(&'a self, source: &'a str) -> &'a str {
        match self.source {
            Some(_) => &self.to,
            None => source,
        }
    }

    /// Appends the source's name to a destination that is a directory.
    fn append_name(&mut self, path: &str) {
        let name = path_components(path).last().unwrap_or_default();
        self.to = format!("{}/{name}", self.to.trim_end_matches('/')).into();
        self.is_in_directory = true;
    }
}

impl FileOperation {
    /// Returns the path that is being resolved. Error messages name this path.
    pub(crate) fn path(&self) -> &str {
        match &self.transfer {
            Some(transfer) => transfer.current_path(&self.request.path),
            None => &self.request.path,
        }
    }

    /// Resolves both paths again.
    pub(super) fn restart_transfer(&mut self) {
        // Once all data is copied, only the directory entry remains to be written, so the source is not needed.
        if let Some(to) = self.request.destination().filter(|_| !self.is_prepared) {
            self.transfer = Some(CopyOrMove::new(to));
        }
    }

    pub(super) fn on_transfer_located(
        &mut self,
        located: Option<ResolvedPath>,
        cx: &FatContext<'_>,
    ) -> Result<Phase, FatError> {
        let source = self.transfer.as_mut().and_then(|it| it.source.take());
        let Some(source) = source else {
            return self.on_source(located, cx.fat.geometry);
        };
        let phase = self.on_destination(located, &source, cx);
        if let Some(transfer) = &mut self.transfer {
            transfer.source = Some(source);
        }
        phase
    }

    fn on_source(
        &mut self,
        located: Option<ResolvedPath>,
        geometry: &FatGeometry,
    ) -> Result<Phase, FatError> {
        let Some(FatLookupResult::Present(source)) = located.map(|it| it.found) else {
            return Err(FatError::NotFound);
        };
        let is_copy = matches!(self.request.action, FileAction::Copy { .. });
        if source.is_directory && is_copy {
            return Err(FatError::IsADirectory);
        }
        if !source.is_directory && is_directory_path(&self.request.path) {
            return Err(FatError::NotADirectory);
        }
        if source.is_directory {
            geometry.check_cluster(source.first)?;
        }
        let paused = self.paused.take();
        let avoided = if source.is_directory { source.first } else { 0 };
        let phase = match paused {
            Some(reading) if reading.is_reading(&source) => Phase::Reading(reading),
            Some(_) => return Err(FatError::Changed),
            None => Phase::Locating(Box::new(PathWalk::avoiding(avoided))),
        };
        if let Some(transfer) = &mut self.transfer {
            transfer.source = Some(source);
        }
        Ok(phase)
    }

    fn on_destination(
        &mut self,
        located: Option<ResolvedPath>,
        source: &FatEntry,
        cx: &FatContext<'_>,
    ) -> Result<Phase, FatError> {
        let transfer = invariant!(some self.transfer.as_mut(), "the source was located");
        let Some(ResolvedPath {
            name,
            parent,
            found,
        }) = located
        else {
            transfer.append_name(&self.request.path);
            return Ok(Phase::Locating(Box::default()));
        };

        match &found {
            FatLookupResult::Present(item) if item.is_directory && !transfer.is_in_directory => {
                transfer.append_name(&self.request.path);
                let avoided = if source.is_directory { source.first } else { 0 };
                return Ok(Phase::Locating(Box::new(PathWalk::avoiding(avoided))));
            }
            FatLookupResult::Present(item) if item.at == source.at => {
                return Err(FatError::SameFile);
            }
            FatLookupResult::Present(item) if item.is_directory || source.is_directory => {
                return Err(FatError::Exists);
            }
            FatLookupResult::Present(_) if is_directory_path(&transfer.to) => {
                return Err(FatError::NotADirectory);
            }
            FatLookupResult::Present(item) if item.is_read_only => return Err(FatError::ReadOnly),
            FatLookupResult::Present(_) => {}
            FatLookupResult::Absent(_)
                if is_directory_path(&transfer.to) && !source.is_directory =>
            {
                return Err(FatError::NotFound);
            }
            FatLookupResult::Absent(_) => name.check_creatable()?,
        }

        if matches!(self.request.action, FileAction::Move { .. }) {
            return Ok(Phase::Moving(parent, name, found));
        }
        if self.is_prepared {
            return Ok(Phase::Publishing(name, found));
        }
        self.target = Some((cx.generation, name, found));
        Ok(self.begin_reading(source))
    }

    /// Switches to writing when the buffer is full or the source is exhausted.
    pub(super) fn begin_writing(&mut self) {
        if let Phase::Reading(reading) = self.phase {
            self.is_input_complete = reading.is_done();
            self.paused = (!self.is_input_complete).then_some(reading);
            self.phase = Phase::Writing;
        }
    }

    pub(super) fn rename(&mut self, cx: &mut FatContext<'_>) -> Result<(), FatAbort> {
        let source = self.transfer.as_ref().and_then(|it| it.source.as_ref());
        let (Phase::Moving(parent, name, found), Some(source)) = (&self.phase, source) else {
            unreachable!("not moving");
        };
        let renamed = cx.allocate(&mut self.search, *parent, |fat, search| {
            crate::rename(fat, search, source, *parent, name, found)
        })?;
        if let Some(at) = renamed {
            let replaced = found.first_cluster();
            self.has_replaced = matches!(found, FatLookupResult::Present(_));
            self.phase = if at.sector == source.at.sector {
                freeing(replaced)
            } else {
                Phase::EndingMove(at, replaced)
            };
        }
        Ok(())
    }
}
