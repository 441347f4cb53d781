//! Copies of the source tree in which some files are changed.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use xtask::workspace;

/// The files and folders needed for a host build.
const COPIED: [&str; 7] = [
    ".cargo",
    "Cargo.toml",
    "Cargo.lock",
    "crates",
    "docs",
    "tests",
    "xtask",
];

/// A copy of the tree. It persists between runs and unchanged files are not rewritten, so cargo builds incrementally.
pub(super) struct TreeCopy {
    pub(super) root: PathBuf,
}

impl TreeCopy {
    /// Tests run at the same time, so each names a folder of its own.
    pub(super) fn new(folder: &str, changes: &[(String, String)]) -> TreeCopy {
        let copy = TreeCopy {
            root: workspace::cache_root().join(folder),
        };
        let mut wanted = Vec::new();
        for name in COPIED {
            files_below(&workspace::root().join(name), &mut wanted);
        }

        let mut retained: HashSet<PathBuf> = changes
            .iter()
            .map(|(path, _)| copy.root.join(path))
            .collect();
        for source in wanted {
            let path = source.strip_prefix(workspace::root()).unwrap();
            let target = copy.root.join(path);
            if !retained.contains(&target) {
                write_if_new(&target, &fs::read(&source).unwrap());
                // Cargo executes the compiler's wrapper.
                fs::set_permissions(&target, source.metadata().unwrap().permissions()).unwrap();
                retained.insert(target);
            }
        }

        for (path, text) in changes {
            write_if_new(&copy.root.join(path), text.as_bytes());
        }

        // Files that an earlier run left in the folder are removed.
        let mut present = Vec::new();
        files_below(&copy.root, &mut present);
        for path in present.iter().filter(|path| !retained.contains(*path)) {
            fs::remove_file(path).unwrap();
        }
        copy
    }
}

fn files_below(path: &Path, files: &mut Vec<PathBuf>) {
    if path.is_file() {
        return files.push(path.to_path_buf());
    }
    let Ok(entries) = fs::read_dir(path) else {
        return;
    };
    for entry in entries {
        let path = entry.unwrap().path();
        if !path.ends_with("target") {
            files_below(&path, files);
        }
    }
}

fn write_if_new(path: &Path, bytes: &[u8]) {
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return;
    }
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}
