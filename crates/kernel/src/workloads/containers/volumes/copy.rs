//! Copies files between a volume and the exchange partition.
//!
//! Running programs may change the volume during a copy, so each step of the copy looks up its file by path again
//! instead of keeping an inode.

use super::{OpenVolume, SharedVolume};
use crate::storage::Storage;
use crate::storage::commands::files::{access_file, stream_chunks, task_owner, write_chunks};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::Lookup;
use alloc::collections::BTreeMap;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cell::RefCell;
use core::ops::Bound::{Excluded, Unbounded};
use rayos_fat::files::{FileAction, listing};
use rayos_wasi::{Errno, FileTree, InodeContent, WasiResult, WasiStop};

/// The maximum length of a copied path. On a damaged FAT partition a directory can contain itself, and without this
/// limit the copy would never end.
const PATH_BYTES_MAX: usize = 4096;
const CHUNK_BYTES: usize = 64 << 10;

/// A task's access to a volume. It does not keep the volume mounted.
pub(super) struct TreeAccess(Weak<RefCell<OpenVolume>>);

fn join(directory: &str, name: &str) -> Result<String, Failure> {
    let path = format!("{directory}/{name}");
    if path.len() > PATH_BYTES_MAX {
        return Err("a path is longer than 4096 bytes".into());
    }
    Ok(path)
}

async fn wait_for_slot(cx: &mut TaskContext) {
    cx.poll_each_tick(|it| it.get::<Storage>().files.has_free_slot().then_some(()))
        .await;
}

impl TreeAccess {
    pub(super) fn new(volume: &SharedVolume) -> Self {
        Self(Rc::downgrade(volume))
    }

    pub(super) fn volume(&self) -> Result<SharedVolume, Failure> {
        let volume = self.0.upgrade().ok_or("the volume was unmounted")?;
        if let Some(failure) = &volume.borrow().failure {
            return Err(failure.clone().into());
        }
        Ok(volume)
    }

    /// Runs `operation` on the volume's file tree. If the tree is in use by a program, or `operation` must wait for
    /// disk I/O, it is tried again later. `operation` gets the tree and the Unix time in nanoseconds. `path` is used
    /// only in error messages.
    pub(super) async fn run<T>(
        &self,
        cx: &mut TaskContext,
        path: &str,
        mut operation: impl FnMut(&mut FileTree, u64) -> WasiResult<T>,
    ) -> Result<T, Failure> {
        let mut attempt = |now| {
            let volume = self.volume()?;
            let mut volume = volume.borrow_mut();
            volume.is_claimed = volume.tree().is_none();
            let Some(tree) = volume.tree() else {
                return Ok(None);
            };

            let why = match operation(tree, now) {
                Ok(value) => return Ok(Some(value)),
                Err(WasiStop::Failed(errno)) => match errno {
                    Errno::NoEntry => "no such file or directory",
                    Errno::NotDirectory => "not a directory",
                    Errno::IsDirectory => "not a file",
                    Errno::NameTooLong => "the name is too long",
                    Errno::NoSpace => "the volume or the pool is full",
                    _ => "the data is damaged; see storage status",
                },
                _ => return Ok(None),
            };
            Err(format!("/{}: {why}", path.trim_start_matches('/')).into())
        };

        cx.poll_each_tick(|kernel| attempt(kernel.unix_ns()).transpose())
            .await
    }

    pub(super) async fn sync(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        let version = self.run(cx, "", |tree, _| Ok(tree.version())).await?;
        self.run(cx, "", |tree, _| tree.sync(version)).await
    }

    /// Copies the contents of the directory `source` on the exchange partition into the volume. Returns the number of
    /// files copied, or `None` if `source` does not exist.
    pub(super) async fn import(
        &self,
        cx: &mut TaskContext,
        source: &str,
    ) -> Result<Option<u64>, Failure> {
        let mut pending = vec![String::new()];
        let mut count = 0;
        while let Some(directory) = pending.pop() {
            // With the trailing slash, the listing reports "not found" if `source` is a regular file. Without it, the
            // file would be listed like a directory that contains just that file.
            let Some(rows) = access_file(
                cx,
                &format!("{source}{directory}/"),
                FileAction::List,
                Vec::new(),
            )
            .await?
            else {
                return Ok(None);
            };

            for row in listing::parse_rows(&rows) {
                let path = join(&directory, row.name)?;
                let create = |tree: &mut FileTree, now| {
                    let content = match (tree.lookup(&path), row.is_directory) {
                        (Ok(id), true) => {
                            tree.entries(id)?;
                            return Ok(());
                        }
                        (Ok(id), false) => return tree.set_size(id, 0, now),
                        (Err(_), true) => InodeContent::Directory(BTreeMap::new()),
                        (Err(_), false) => InodeContent::File(Vec::new()),
                    };
                    tree.create(tree.lookup(&directory)?, row.name, content, now)
                        .map(drop)
                };
                self.run(cx, &path, create).await?;

                if row.is_directory {
                    pending.push(path);
                } else {
                    self.import_file(cx, &format!("{source}{path}"), &path)
                        .await?;
                    count += 1;
                }
            }
        }
        Ok(Some(count))
    }

    async fn import_file(
        &self,
        cx: &mut TaskContext,
        source: &str,
        path: &str,
    ) -> Result<(), Failure> {
        let mut offset = 0;
        wait_for_slot(cx).await;
        stream_chunks(cx, source, async |cx, bytes| {
            for chunk in bytes.chunks(CHUNK_BYTES) {
                let count = self
                    .run(cx, path, |tree, now| {
                        tree.write(tree.lookup(path)?, offset, chunk, now)
                    })
                    .await?;
                offset += count as u64;
            }
            Ok(())
        })
        .await
    }

    /// Copies the volume's contents into the directory `target` on the exchange partition. Returns the number of files
    /// copied, and the number of symbolic links, which are skipped.
    pub(super) async fn export(
        &self,
        cx: &mut TaskContext,
        target: &str,
    ) -> Result<(u64, u64), Failure> {
        // The directory being copied, and the last entry copied from it. Entries are sorted by name, so the walk needs
        // no other state.
        let mut directory = String::new();
        let mut last_name = String::new();
        let mut files = 0;
        let mut links = 0;
        create_directory(cx, target).await?;

        loop {
            let next = self.run(cx, &directory, |tree, _| {
                let rest = (Excluded(&*last_name), Unbounded);
                let entries = tree.entries(tree.lookup(&directory)?)?;
                for (name, id) in entries.range::<str, _>(rest) {
                    let node = tree.node(*id)?;
                    if !matches!(node.content, InodeContent::Link(_)) {
                        return Ok(Some((String::from(&**name), node.is_directory())));
                    }
                    links += 1;
                }
                Ok(None)
            });

            let Some((name, is_directory)) = next.await? else {
                let Some((parent, name)) = directory.rsplit_once('/') else {
                    return Ok((files, links));
                };
                last_name = name.into();
                directory = parent.into();
                continue;
            };

            let path = join(&directory, &name)?;
            // A container's program has chosen this name, so check that it is a valid FAT name. Otherwise FAT could
            // read the name as a path, and the file could be written outside `target`.
            let checked = rayos_fat::LongName::parse(&name).and_then(|it| it.check_creatable());
            checked.map_err(|why| format!("{}: {why}", path.escape_debug()))?;

            if is_directory {
                create_directory(cx, &format!("{target}{path}")).await?;
                directory = path;
                last_name = String::new();
            } else {
                self.export_file(cx, &path, &format!("{target}{path}"))
                    .await?;
                files += 1;
                last_name = name;
            }
        }
    }

    async fn export_file(
        &self,
        cx: &mut TaskContext,
        path: &str,
        target: &str,
    ) -> Result<(), Failure> {
        // Refuse to overwrite a file. FAT ignores case, so two files of the volume can have the same name there.
        if access_file(cx, target, FileAction::List, Vec::new())
            .await?
            .is_some()
        {
            return Err(format!("{target}: already exists").into());
        }

        let mut offset = 0;
        wait_for_slot(cx).await;
        let owner = task_owner(cx);
        write_chunks(cx, owner, target, FileAction::Receive, async |cx| {
            let mut chunk = vec![0; CHUNK_BYTES];
            let count = self
                .run(cx, path, |tree, _| {
                    tree.read(tree.lookup(path)?, offset, &mut chunk)
                })
                .await?;
            offset += count as u64;
            chunk.truncate(count);
            Ok(chunk)
        })
        .await
    }
}

async fn create_directory(cx: &mut TaskContext, path: &str) -> Result<(), Failure> {
    let created = access_file(cx, path, FileAction::MakeDirectory, Vec::new()).await?;
    if created.is_none() {
        return Err(format!("{path}: no such file or directory").into());
    }
    Ok(())
}
