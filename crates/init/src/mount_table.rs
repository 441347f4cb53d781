//! Keeps a copy from missing a mount, and from emptying one.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use rayos_init_protocol::archive::{AbsentMount, ArchiveSpec};

/// The resolved targets of all mounts, outer ones first.
#[derive(Default)]
pub struct MountTable<'a>(Vec<(PathBuf, Option<&'a AbsentMount>)>);

impl<'a> MountTable<'a> {
    pub fn new(spec: &'a ArchiveSpec) -> Self {
        let absent = spec.absent_mounts.iter().map(|it| (&it.target, Some(it)));
        let all = absent.chain(spec.mounts.iter().map(|it| (&it.target, None)));
        let mut mounts = Vec::from_iter(all.map(|(target, it)| (resolve(Path::new(target)), it)));
        mounts.sort_by_key(|(target, _)| target.as_os_str().len());
        Self(mounts)
    }

    pub fn check_read(&self, path: &Path) -> Result<()> {
        let path = resolve_parent(path);
        for (target, absent) in &self.0 {
            if let Some(volume) = absent.filter(|it| it.is_volume) {
                ensure!(!target.starts_with(&path), "{}", volume.error);
            }
        }
        self.check_present(&path)
    }

    pub fn check_write(&self, path: &Path, is_directory: bool) -> Result<()> {
        let path = resolve_parent(path);
        let leads_to_mount = self.0.iter().any(|(target, _)| target.starts_with(&path));
        if is_directory && leads_to_mount {
            return Ok(());
        }
        self.check_present(&path)?;
        // Removing the directory would fail only after all files of the mount are gone.
        ensure!(
            !(leads_to_mount && path.is_dir()),
            "a file cannot replace the directory {path:?}, which has a mount"
        );
        Ok(())
    }

    fn check_present(&self, path: &Path) -> Result<()> {
        match self.0.iter().rfind(|(target, _)| path.starts_with(target)) {
            Some((_, Some(absent))) => bail!("{}", absent.error),
            _ => Ok(()),
        }
    }
}

/// Follows symbolic links as far as the path exists.
fn resolve(path: &Path) -> PathBuf {
    for ancestor in path.ancestors() {
        if let Ok(mut resolved) = ancestor.canonicalize() {
            resolved.extend(path.iter().skip(ancestor.iter().count()));
            return resolved;
        }
    }
    path.into()
}

/// A symbolic link at the end is itself copied or replaced.
fn resolve_parent(path: &Path) -> PathBuf {
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if path.is_symlink() => resolve(parent).join(name),
        _ => resolve(path),
    }
}
