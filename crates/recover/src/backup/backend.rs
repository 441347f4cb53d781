//! A repository in a directory or a bucket, which can only be read.
//!
//! Each request and each computation runs on a thread of its own. The engine bounds their number.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rayos_backup::{Backend, FILE_BYTES_MAX, KeyFile, Listing, Pending, TransferLimits, s3_answer};
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::JobResult;
use rayos_base::verdict::Verdict;
use rayos_base::wall_time::WallTime;
use rayos_diststore::s3::S3Client;

use super::http::{HttpClient, unix_secs};
use crate::Result;
use crate::output::{at_path, printable};
use crate::progress::Progress;

/// How long a request waits for a server that has answered before.
const OUTAGE_MAX: Duration = Duration::from_secs(24 * 3600);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// More than the engine accepts in the folder of manifests, so that it notices the excess.
const LISTED_FILES_MAX: usize = 1 << 16;
const READ_ONLY: &str = "rayos-recover does not write to a repository";
/// The error of Linux for a bad sector.
const EIO: i32 = 5;

pub(crate) enum Location {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

pub(crate) struct S3Options {
    pub keys: KeyFile,
    pub region: String,
    pub roots_pem: Option<Vec<u8>>,
}

pub(crate) struct Bucket {
    client: S3Client,
    http: HttpClient,
    /// Until it has, a failure is more likely a wrong address than an outage.
    has_answered: AtomicBool,
    /// Whether the user has been told of the current outage.
    is_away: AtomicBool,
}

/// Ends when nobody waits for the result of a thread any more.
struct Interest(mpsc::Receiver<()>);

impl Interest {
    /// Returns `false`, at once, if the result is no longer wanted.
    fn pause(&self, duration: Duration) -> bool {
        self.0.recv_timeout(duration) == Err(RecvTimeoutError::Timeout)
    }
}

fn spawn<T: Send + 'static>(
    work: impl FnOnce(&Interest) -> Result<T> + Send + 'static,
) -> Pending<T> {
    let (interested, interest) = mpsc::channel();
    let thread = thread::Builder::new().spawn(move || work(&Interest(interest)));
    Box::pin(async move {
        let result = thread?.join();
        drop(interested);
        result.map_err(|_| "a thread has crashed")?
    })
}

impl Location {
    pub(crate) fn bucket(url: &str, options: S3Options) -> Result<Self> {
        let mut client = S3Client::new(url)?;
        if options.keys.access_key.is_empty() || options.keys.secret_key.is_empty() {
            return Err("S3 needs an access_key and a secret_key; add --key FILE".into());
        }
        client.access_key = options.keys.access_key;
        client.secret_key = options.keys.secret_key;
        client.region = options.region;
        Ok(Self::Bucket(Box::new(Bucket {
            client,
            http: HttpClient::new(options.roots_pem.as_deref())?,
            has_answered: AtomicBool::new(false),
            is_away: AtomicBool::new(false),
        })))
    }
}

impl Bucket {
    fn get(
        &self,
        path: &str,
        range: Option<&Range<u64>>,
        interest: &Interest,
    ) -> Result<Option<Vec<u8>>> {
        let started_at = Instant::now();
        let mut pause = PAUSE_MIN;
        loop {
            let failure = match self.get_once(path, range) {
                Err(failure) if failure.verdict == Verdict::Unavailable => failure,
                result => {
                    self.has_answered.store(true, Relaxed);
                    self.is_away.store(false, Relaxed);
                    return result;
                }
            };
            if !self.has_answered.load(Relaxed) || started_at.elapsed() > OUTAGE_MAX {
                return Err(failure);
            }

            // One failure is normal: servers close idle connections.
            if pause > PAUSE_MIN && !self.is_away.swap(true, Relaxed) {
                let text = printable(&failure.text);
                let _ = writeln!(io::stderr(), "\n{text}; trying again for up to a day");
            }
            if !interest.pause(pause) {
                return Err(failure);
            }
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    fn get_once(&self, path: &str, range: Option<&Range<u64>>) -> Result<Option<Vec<u8>>> {
        let now = WallTime::from_secs(unix_secs());
        let signed = self.client.sign("GET", path, &sha256(&[]), now);
        let (url, mut headers) = signed.ok_or("invalid S3 request")?;
        if let Some(range) = range {
            let last = range.end.saturating_sub(1).max(range.start);
            headers += &format!("Range: bytes={}-{last}\r\n", range.start);
        }
        let response = self.http.get(&url, &headers)?;
        s3_answer("GET", range, response.status, response.body)
    }

    fn list(&self, folder: &str, after: &str, interest: &Interest) -> Result<Listing> {
        let body = self.get(&self.client.listing_path(folder, after), None, interest)?;
        let listing = S3Client::parse_listing(&body.unwrap_or_default());
        Ok(listing.ok_or("the S3 server sent an invalid listing")?)
    }
}

fn read_file(path: &Path, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>> {
    let range = range.unwrap_or(0..FILE_BYTES_MAX as u64);
    let mut bytes = Vec::new();
    let mut read = || {
        // Opening a pipe would block.
        if !fs::metadata(path)?.is_file() {
            return Err(ErrorKind::NotFound.into());
        }
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(range.start))?;
        file.take(range.end - range.start).read_to_end(&mut bytes)
    };
    match read() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() != Some(EIO) => Err(at_path(path)(error)),
        // A bad sector cuts the data short, so the engine finds it damaged and can go on.
        _ => Ok(Some(bytes)),
    }
}

fn list_directory(path: &Path, after: &str) -> io::Result<Listing> {
    let mut listing = Listing::default();
    if !path.try_exists()? {
        return Ok(listing);
    }
    for entry in fs::read_dir(path)?.take(LISTED_FILES_MAX) {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if *name > *after {
            listing.files.insert(name, entry.metadata()?.len());
        }
    }
    Ok(listing)
}

pub(super) struct ReadOnlyBackend {
    location: Arc<Location>,
    progress: Rc<Progress>,
}

impl ReadOnlyBackend {
    pub(super) fn new(location: Location, progress: Rc<Progress>) -> Self {
        Self {
            location: Arc::new(location),
            progress,
        }
    }
}

impl Backend for ReadOnlyBackend {
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>> {
        let location = self.location.clone();
        let name = String::from(name);
        spawn(move |interest| match &*location {
            Location::Directory(root) => read_file(&root.join(name), range),
            Location::Bucket(bucket) => {
                bucket.get(&bucket.client.object_path(&name), range.as_ref(), interest)
            }
        })
    }

    fn put(&self, _: &str, _: Vec<u8>) -> Pending {
        Box::pin(async { Err(READ_ONLY.into()) })
    }

    fn remove(&self, _: &str) -> Pending {
        Box::pin(async { Err(READ_ONLY.into()) })
    }

    fn list(&self, folder: &str, after: &str) -> Pending<Listing> {
        let location = self.location.clone();
        let folder = String::from(folder);
        let after = String::from(after);
        spawn(move |interest| match &*location {
            Location::Directory(root) => {
                let path = root.join(folder);
                list_directory(&path, &after).map_err(at_path(&path))
            }
            Location::Bucket(bucket) => bucket.list(&folder, &after, interest),
        })
    }

    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult> {
        spawn(|_| Ok(work()))
    }

    /// Only the files that `put` refuses would use it.
    fn random(&self) -> Digest {
        Digest::default()
    }

    fn unix_secs(&self) -> u64 {
        unix_secs()
    }

    fn limits(&self) -> TransferLimits {
        TransferLimits::MAX
    }

    fn count_progress(&self, bytes: u64) {
        self.progress.add(bytes);
    }
}
