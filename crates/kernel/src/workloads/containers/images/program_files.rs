//! The program files on this node's disk.
//!
//! Every image has one *program file*. For WebAssembly, that is the module. For Linux, it is an encoded `LinuxImage`:
//! the configuration and the list of layers. A node keeps the files that the cluster's images, containers, services
//! and snapshots refer to, and deletes the others after `RETENTION`.
//!
//! The environment variables in a Linux image's configuration may be passwords. The files are on the exchange partition
//! (the node's FAT partition), which is never encrypted, so a node with encrypted disks encrypts these files itself.
//!
//! Invariant: a program's file is named after its SHA-256, so reassigning a name never affects a running container.

use super::image_name::digest_of;
use super::linux_image::{LinuxImage, SIGNATURE};
use super::{FOLDER, code_path_of, path_of};
use crate::cluster::fetch::{Download, FileHeader, Upload};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::service::resource::node_views;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::{CHECK_ESTIMATE, LOAD_TIMEOUT, read_file, run_file_task};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedSet;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileOwner, FileTask, listing};
use rayos_transport::cipher::{self, Key};

/// How long an unused program is kept. A `config rollback` within this time can bring back a configuration that needs
/// the program.
const RETENTION: Duration = Duration::from_secs(3600);
/// The largest program that is hashed in an ordinary job. Running containers share the workers for ordinary jobs, so a
/// larger program is hashed on the separate worker for long-running jobs.
const QUICK_HASH_BYTES_MAX: usize = 1 << 20;
const LISTING_BYTES_MAX: usize = 1 << 20;
const LISTING_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The first bytes of a Linux image's file when the file is encrypted. An unencrypted file begins with `SIGNATURE`.
const ENCRYPTED_SIGNATURE: &[u8; SIGNATURE.len()] = b"RAYENC01";

pub(crate) struct StoredProgram {
    size_bytes: u64,
    /// When the file was last needed.
    needed_at: Instant,
}

#[derive(Default)]
pub(crate) struct ProgramFiles {
    pub(crate) stored: BTreeMap<Digest, StoredProgram>,
    /// The programs that have an image name in the configuration, that a snapshot of a project keeps, or that a
    /// container bound to one particular node uses.
    configured: SortedSet<Digest>,
    /// The programs of the services that the cluster schedules, including the versions to which they can roll back.
    pub scheduled: SortedSet<Digest>,
    /// The configuration from which `configured` was computed.
    source: Option<Configuration>,
    listing: Option<Receiver<Result<(), Failure>>>,
    /// Whether the directory of program files has been listed, so that `stored` has every file on the disk.
    pub is_listed: bool,
    removal: Option<Receiver<Result<(), Failure>>>,
}

impl ProgramFiles {
    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.stored.contains_key(digest)
    }

    pub(crate) fn size(&self, digest: &Digest) -> Option<u64> {
        self.stored.get(digest).map(|it| it.size_bytes)
    }

    pub(crate) fn needed(&self) -> impl Iterator<Item = &Digest> {
        let configured = self.configured.iter();
        let only_configured = configured.filter(|digest| !self.scheduled.contains(*digest));
        self.scheduled.iter().chain(only_configured)
    }

    /// Returns the programs that have not been needed after `time`.
    pub(crate) fn unused_since(&self, time: Instant) -> impl Iterator<Item = Digest> {
        let old = self
            .stored
            .iter()
            .filter(move |(_, file)| file.needed_at <= time)
            .map(|(digest, _)| *digest);
        old.filter(|it| !self.configured.contains(it) && !self.scheduled.contains(it))
    }

    /// Recomputes `configured` if the configuration has changed, and starts listing the files once the disk is mounted.
    ///
    /// Changes are detected by comparing the configuration with `source`. This node is not notified when the containers
    /// or images of other nodes change, but `configured` includes their programs too.
    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        let config = cx.config.current();
        let previous = self.source.replace(config.clone());
        if previous.as_ref() != Some(config) {
            self.configured = node_views(config)
                .flat_map(|it| super::configured_digests(&it))
                .collect();
        }
        if !cx.get::<Storage>().files.is_mounted() {
            self.stored.clear();
            self.listing = None;
            self.is_listed = false;
        } else if self.listing.is_none() && self.needed().next().is_some() {
            self.listing = Some(cx.start_task(LOAD_TIMEOUT, async |mut cx| {
                while list(&mut cx).await.is_err() {
                    cx.sleep(LISTING_RETRY_INTERVAL).await;
                }
                Ok(())
            }));
        }
    }

    /// Deletes the programs that have been unused for `RETENTION`. `is_current` says whether this node's copy of the
    /// configuration is known to be up to date. While it is false, every program counts as needed.
    pub(crate) fn expire(&mut self, is_current: bool, cx: &mut KernelContext) {
        let now = cx.now();
        let mut expired = None;
        for (digest, StoredProgram { needed_at, .. }) in &mut self.stored {
            if !is_current || self.configured.contains(digest) || self.scheduled.contains(digest) {
                *needed_at = now;
            } else if now >= *needed_at + RETENTION {
                expired = Some(*needed_at);
            }
        }
        if let Some(time) = expired
            && self.removal.as_ref().is_none_or(Receiver::is_ready)
        {
            self.removal = Some(cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                remove_unused(&mut cx, Some(time)).await;
                Ok(())
            }));
        }
    }
}

pub(crate) async fn list(cx: &mut TaskContext) -> Result<(), FileError> {
    let task = cx.with(|kernel, _| {
        FileTask::read(
            &mut kernel.get_mut::<Storage>().files,
            FileOwner::KERNEL,
            FOLDER,
            FileAction::List,
            LISTING_BYTES_MAX,
        )
    });
    let rows = match run_file_task(cx, task?).await {
        Err(FileError::Fat(FatError::NotFound)) => Vec::new(),
        rows => rows?,
    };

    cx.with(|kernel, _| {
        let now = kernel.now();
        let programs = &mut kernel.get_mut::<Containers>().programs;
        for row in listing::parse_rows(&rows) {
            if let Some(digest) = row.name.strip_suffix(".wasm").and_then(digest_of) {
                let file = StoredProgram {
                    size_bytes: row.size.into(),
                    needed_at: now,
                };
                programs.stored.insert(digest, file);
            }
        }
        programs.is_listed = true;
        kernel.wake_all();
    });
    Ok(())
}

/// Deletes the files of unused programs. If `time` is given, the programs that were still needed after `time` are kept.
pub(crate) async fn remove_unused(cx: &mut TaskContext, time: Option<Instant>) {
    let take = |containers: &mut Containers, kernel: &mut KernelContext| {
        let programs = &mut containers.programs;
        programs.step(kernel);
        let digest = programs.unused_since(time.unwrap_or(kernel.now())).next()?;
        programs.stored.remove(&digest);
        Some(digest)
    };
    while let Some(digest) = cx.with(|kernel, _| kernel.with(take)) {
        for path in [code_path_of(&digest), path_of(&digest)] {
            // Ignore errors, because a leftover file only wastes space.
            let _ = files::execute_as(cx, FileOwner::KERNEL, &path, FileAction::Remove, &[]).await;
        }
    }
    super::linux_image::delete_unused_snapshots(cx).await;
    super::layers::collect(cx, Duration::ZERO).await;
}

/// Returns the owner of a program's file or of its machine code. The owner decides whose disk quota is charged.
/// Normally the user who started the task pays. If the kernel itself fetches or compiles the program, the user who owns
/// the image pays.
fn file_owner(cx: &mut TaskContext, digest: &Digest) -> FileOwner {
    let payer = match cx.caller() {
        Subject::KERNEL => cx.with(|kernel, _| super::owner(kernel.config.current(), digest)),
        _ => files::task_owner(cx).payer,
    };
    FileOwner {
        payer,
        ..FileOwner::KERNEL
    }
}

/// Writes the compiled machine code of the program `digest` to `path`.
pub(crate) async fn write_file(
    cx: &mut TaskContext,
    digest: &Digest,
    path: &str,
    bytes: &[u8],
) -> Result<(), Failure> {
    let owner = file_owner(cx, digest);
    files::execute_as(cx, owner, path, FileAction::Receive, bytes).await
}

/// Returns the key that encrypts the program's file, or `None` if the node's disks are not encrypted.
fn file_key(cx: &mut TaskContext, digest: &Digest) -> Option<Key> {
    cx.with(|kernel, _| Some(kernel.get::<Storage>().layouts.keys()?.file_key(digest)))
}

/// Encrypts or decrypts a file with ChaCha20, and overwrites the file's first bytes with `signature`.
///
/// A fixed nonce is safe, because the key is derived from the program's digest and so encrypts no other content. No
/// authentication tag is needed, because the file's name is the SHA-256 of its content.
fn apply_cipher(key: &Key, file: &mut [u8], signature: &[u8; SIGNATURE.len()]) {
    if let Some((head, body)) = file.split_first_chunk_mut() {
        *head = *signature;
        cipher::seal(key, 0, &[], body);
    }
}

fn decrypt(cx: &mut TaskContext, digest: &Digest, mut file: Vec<u8>) -> Result<Vec<u8>, String> {
    if file.starts_with(ENCRYPTED_SIGNATURE) {
        let key = file_key(cx, digest).ok_or("the image is encrypted; see storage unlock")?;
        apply_cipher(&key, &mut file, SIGNATURE);
    }
    Ok(file)
}

/// Reads and decrypts a program's file, without checking the caller's permissions. Returns `None` if there is no such
/// file.
pub(crate) async fn read(
    cx: &mut TaskContext,
    digest: &Digest,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, String> {
    let file = read_file(cx, &path_of(digest), bytes_max).await?;
    file.map(|it| decrypt(cx, digest, it)).transpose()
}

/// Writes a program whose digest has been verified.
pub(crate) async fn write(
    cx: &mut TaskContext,
    digest: Digest,
    bytes: &[u8],
) -> Result<(), Failure> {
    let mut encrypted = None;
    if bytes.starts_with(SIGNATURE)
        && let Some(key) = file_key(cx, &digest)
    {
        apply_cipher(&key, encrypted.insert(bytes.to_vec()), ENCRYPTED_SIGNATURE);
    }

    let mut bytes = encrypted.as_deref().unwrap_or(bytes);
    let size = bytes.len();
    write_chunks(cx, digest, size, async |_| Ok(core::mem::take(&mut bytes))).await
}

/// Writes a program's file from the chunks that `produce` returns. If `produce` fails, no file is created.
async fn write_chunks<Chunk: AsRef<[u8]>>(
    cx: &mut TaskContext,
    digest: Digest,
    size: usize,
    produce: impl AsyncFnMut(&mut TaskContext) -> Result<Chunk, Failure>,
) -> Result<(), Failure> {
    // Ignore the error, because the directory may exist already.
    let _ = files::execute_as(
        cx,
        FileOwner::KERNEL,
        FOLDER,
        FileAction::MakeDirectory,
        &[],
    )
    .await;
    let owner = file_owner(cx, &digest);
    files::write_chunks(cx, owner, &path_of(&digest), FileAction::Receive, produce).await?;
    cx.with(|kernel, _| {
        let file = StoredProgram {
            size_bytes: size as u64,
            needed_at: kernel.now(),
        };
        let containers = kernel.get_mut::<Containers>();
        containers.programs.stored.insert(digest, file);
        containers.layers.forget_program(&digest);
    });
    Ok(())
}

impl Containers {
    /// Returns the programs that the cluster uses and this node has.
    pub fn stored_programs(cx: &KernelContext) -> Vec<Digest> {
        let programs = &cx.get::<Self>().programs;
        Vec::from_iter(
            programs
                .needed()
                .copied()
                .filter(|it| programs.contains(it)),
        )
    }

    /// Returns the programs that the cluster uses and this node lacks.
    pub fn missing_programs(cx: &KernelContext) -> Vec<Digest> {
        let programs = &cx.get::<Self>().programs;
        Vec::from_iter(
            programs
                .needed()
                .copied()
                .filter(|it| !programs.contains(it)),
        )
    }

    pub async fn load_program(cx: &mut TaskContext, digest: &Digest) -> Result<Vec<u8>, Failure> {
        let file = super::read_program(cx, &path_of(digest)).await?;
        Ok(decrypt(cx, digest, file)?)
    }

    /// Deletes the unused programs if less than a quarter of the exchange partition would be free after writing `bytes`
    /// more.
    pub(crate) async fn make_room(cx: &mut TaskContext, bytes: usize) {
        let is_short = cx.with(|kernel, _| {
            let stats = kernel.get::<Storage>().files.stats()?;
            Some(stats.free_bytes()? < stats.total_bytes() / 4 + bytes as u64)
        });
        if is_short == Some(true) {
            remove_unused(cx, None).await;
        }
    }

    pub(crate) async fn download_program(
        cx: &mut TaskContext,
        download: &mut Download,
        digest: Digest,
    ) -> Result<(), Failure> {
        let size = download.size;
        Self::make_room(cx, size).await;
        if size as u64 > LinuxImage::FILE_BYTES_MAX {
            return write_chunks(cx, digest, size, async |cx| download.read(cx).await).await;
        }

        // A file this small may describe a Linux image, so it is collected in memory and encrypted as a whole.
        let mut bytes = Vec::new();
        while bytes.len() < size {
            bytes.extend(download.read(cx).await?);
        }
        write(cx, digest, &bytes).await
    }

    pub(crate) async fn upload_program(
        cx: &mut TaskContext,
        upload: &mut Upload,
        digest: Digest,
    ) -> Result<(), Failure> {
        let Some(size) = cx.with(|kernel, _| kernel.get::<Self>().programs.size(&digest)) else {
            return Ok(());
        };

        if size <= LinuxImage::FILE_BYTES_MAX {
            // A file this small may describe a Linux image, so it is read into memory and decrypted as a whole.
            let bytes = Self::load_program(cx, &digest).await?;
            let size = bytes.len();
            return upload.write(cx, FileHeader { digest, size }, &bytes).await;
        }

        files::stream_with_size(cx, &path_of(&digest), async |cx, chunk, size| {
            upload.write(cx, FileHeader { digest, size }, &chunk).await
        })
        .await
    }

    /// Stores a program if it matches its digest.
    pub async fn store_program(
        cx: &mut TaskContext,
        digest: Digest,
        bytes: Vec<u8>,
    ) -> Result<(), Failure> {
        let options = if bytes.len() > QUICK_HASH_BYTES_MAX {
            JobOptions::long_running(CHECK_ESTIMATE)
        } else {
            JobOptions::normal(CHECK_ESTIMATE)
        };
        let check = move || (sha256(&[&bytes]) == digest).then_some(bytes);
        let checked = cx.with(|kernel, _| kernel.start_job(options, check))?;
        let bytes = checked
            .await?
            .ok_or("the program does not match its SHA-256 digest; pull or upload it again")?;
        write(cx, digest, &bytes).await
    }
}
