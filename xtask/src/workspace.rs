//! Paths: the checkout, its target directory, and scratch space that is removed after use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;

/// The maximum number of serial logs to keep. The oldest are removed first.
const SERIAL_LOGS_MAX: usize = 200;

/// The root of the checkout that this process works on.
///
/// The path comes from cargo at run time. A compiled-in path would be wrong in a copied checkout, whose binaries were
/// built in the original.
pub fn root() -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let starts = [
        manifest,
        std::env::current_dir().ok(),
        std::env::current_exe().ok(),
    ];
    let mut starts = starts.into_iter().flatten();
    // If no checkout is found, use the current directory. Later errors then name the missing files.
    starts
        .find_map(|start| root_above(&start))
        .unwrap_or_default()
}

/// The nearest directory from `start` upwards that is a checkout of RayOS.
fn root_above(start: &Path) -> Option<PathBuf> {
    let is_root = |directory: &&Path| {
        ["crates/kernel/Cargo.toml", "xtask/Cargo.toml"]
            .iter()
            .all(|manifest| directory.join(manifest).is_file())
    };
    start.ancestors().find(is_root).map(Path::to_path_buf)
}

/// Returns cargo's target directory, respecting `CARGO_TARGET_DIR`.
pub fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(directory) if !directory.is_empty() => root().join(directory),
        _ => root().join("target"),
    }
}

/// Returns a command that runs cargo in the root of the checkout. It uses the same cargo that started xtask.
pub fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root());
    cargo
}

/// All files below a directory, or the path itself if it is not a directory.
pub fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|it| files_below(&it.path()))
            .collect(),
        Err(_) => vec![path.to_path_buf()],
    }
}

/// xtask's cache directory: stamps, downloaded benchmark peers and logs.
pub fn cache_root() -> PathBuf {
    target_dir().join("xtask")
}

/// Locks a part of the cache against other threads and processes until the file is dropped.
pub fn lock(part: &str) -> anyhow::Result<File> {
    let path = cache_root().join(format!("{part}.lock"));
    let file = fs::create_dir_all(cache_root()).and_then(|()| File::create(&path));
    file.and_then(|file| file.lock().map(|()| file))
        .with_context(|| format!("cannot lock {}", path.display()))
}

/// Returns a cache directory, calling `make` to fill it on first use. The result of an interrupted call is discarded.
pub fn cached_dir(
    name: &str,
    make: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let _lock = lock(name)?;
    let whole = cache_root().join(name);
    let part = cache_root().join(format!("{name}.part"));
    if !whole.exists() {
        if part.exists() {
            fs::remove_dir_all(&part)?;
        }
        fs::create_dir(&part)?;
        make(&part)?;
        fs::rename(&part, &whole)?;
    }
    Ok(whole)
}

/// Returns a path for a new serial log, after creating its directory and pruning old logs.
pub fn new_serial_log() -> io::Result<PathBuf> {
    let directory = cache_root().join("serial");
    fs::create_dir_all(&directory)?;
    prune(&directory, SERIAL_LOGS_MAX - 1)?;
    Ok(directory.join(format!("{}.log", unique_name())))
}

/// A private temporary directory, removed on drop.
///
/// The directory is in the system's temporary directory rather than under `target_dir`, because the path of a Unix socket
/// must fit in 108 bytes.
#[derive(Debug)]
pub struct TempDir(PathBuf);

impl TempDir {
    pub fn new() -> io::Result<Self> {
        let mut base = std::env::temp_dir();
        if base.as_os_str().len() > 60 {
            base = PathBuf::from("/tmp");
        }
        let path = base.join(format!("rayos-{}", unique_name()));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(TempDir(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // The system cleans up any leftovers.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A name unique across processes and threads; names sort by creation time.
fn unique_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    format!("{}-{}-{count}", now.as_millis(), std::process::id())
}

/// Removes the oldest files, judged by name, until `keep` remain. Ignores files that another process has already
/// removed.
fn prune(directory: &Path, keep: usize) -> io::Result<()> {
    let mut names: Vec<PathBuf> = fs::read_dir(directory)?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .collect();
    names.sort();
    for name in names.iter().take(names.len().saturating_sub(keep)) {
        match fs::remove_file(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_is_the_nearest_checkout_above() {
        let scratch = TempDir::new().unwrap();
        let copy = scratch.path().join("target/copy");
        for root in [scratch.path(), &copy] {
            for member in ["crates/kernel", "xtask"] {
                fs::create_dir_all(root.join(member)).unwrap();
                fs::write(root.join(member).join("Cargo.toml"), "").unwrap();
            }
        }
        assert_eq!(root_above(&copy.join("xtask")), Some(copy.clone()));
        assert_eq!(
            root_above(copy.parent().unwrap()).as_deref(),
            Some(scratch.path())
        );
        assert_eq!(root_above(Path::new("/")), None);
    }

    #[test]
    fn a_scratch_directory_is_gone_after_use() {
        let scratch = TempDir::new().unwrap();
        let path = scratch.path().to_path_buf();
        fs::write(path.join("file"), "text").unwrap();
        drop(scratch);
        assert!(!path.exists());
    }

    #[test]
    fn of_several_threads_one_fills_a_cached_directory_and_a_failure_leaves_nothing() {
        let name = unique_name();
        let made = AtomicU32::new(0);
        let failed = cached_dir(&name, |part| {
            fs::write(part.join("half"), "")?;
            anyhow::bail!("interrupted")
        });
        assert!(failed.is_err());
        let make = |part: &Path| {
            made.fetch_add(1, Ordering::Relaxed);
            (0..200).try_for_each(|it| Ok(fs::write(part.join(it.to_string()), "")?))
        };
        let files = || {
            fs::read_dir(cached_dir(&name, make).unwrap())
                .unwrap()
                .count()
        };
        std::thread::scope(|scope| {
            for thread in [(); 8].map(|()| scope.spawn(files)) {
                assert_eq!(thread.join().unwrap(), 200);
            }
        });
        assert_eq!(made.into_inner(), 1);
        fs::remove_dir_all(cache_root().join(&name)).unwrap();
        fs::remove_file(cache_root().join(format!("{name}.lock"))).unwrap();
    }

    #[test]
    fn pruning_removes_the_oldest_and_keeps_the_rest() {
        let scratch = TempDir::new().unwrap();
        for name in ["1", "2", "3"] {
            fs::write(scratch.path().join(name), "").unwrap();
        }
        prune(scratch.path(), 2).unwrap();
        assert!(!scratch.path().join("1").exists());
        assert!(scratch.path().join("2").exists() && scratch.path().join("3").exists());
    }
}
