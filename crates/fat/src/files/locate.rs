//! Resolves a path to an existing entry, or to the place for a new entry.

use crate::{FatAbort, FatError, FatLookup, FatLookupResult, FatVolume, LongName, path_components};
use alloc::boxed::Box;

/// The result of resolving a path.
pub(crate) struct ResolvedPath {
    pub name: Box<LongName>,
    /// The parent directory's first cluster; 0 for the root.
    pub parent: u32,
    pub found: FatLookupResult,
}

/// The state of a path resolution.
#[derive(Default)]
pub(crate) struct PathWalk {
    at: usize,
    /// The directory being searched; `None` for the root.
    directory: Option<u32>,
    lookup: Option<FatLookup>,
    /// The first cluster of a directory that the path must not pass through, or 0 if there is no such restriction.
    avoided: u32,
}

impl PathWalk {
    /// Resolves the destination of a directory move, which must not be inside `directory`.
    pub(crate) fn avoiding(directory: u32) -> Self {
        Self {
            avoided: directory,
            ..Self::default()
        }
    }

    /// Continues resolving the path. Returns `None` for the root directory, which has no entry.
    pub(crate) fn step(
        &mut self,
        path: &str,
        fat: &mut FatVolume<'_>,
    ) -> Result<Option<ResolvedPath>, FatAbort> {
        let names = path_components(path);
        loop {
            let Some(name) = names.clone().nth(self.at) else {
                return Ok(None);
            };

            let directory = self.directory.unwrap_or(fat.geometry.root_cluster());
            let lookup = match &mut self.lookup {
                Some(lookup) => lookup,
                none => {
                    let name = LongName::parse(name).map_err(FatError::Name)?;
                    none.insert(FatLookup::new(directory, name))
                }
            };

            let found = lookup.step(fat)?;
            if names.clone().count() == self.at + 1 {
                return Ok(Some(ResolvedPath {
                    name: Box::new(lookup.name().clone()),
                    parent: self.directory.unwrap_or(0),
                    found,
                }));
            }

            let FatLookupResult::Present(item) = found else {
                return Err(FatError::NotFound.into());
            };
            if !item.is_directory {
                return Err(FatError::NotADirectory.into());
            }
            fat.geometry.check_cluster(item.first)?;
            if item.first == self.avoided {
                return Err(FatError::IntoItself.into());
            }

            self.directory = Some(item.first);
            self.lookup = None;
            self.at += 1;
        }
    }
}
