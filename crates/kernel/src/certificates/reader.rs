//! Reads the directory `tls`, and saves a single node's secret there.

use super::{TLS_FILES_BYTES_MAX, TLS_FILES_MAX};
use crate::storage::Storage;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::time::{Duration, Instant};
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileTask, Files, listing};

pub const DIRECTORY: &str = "tls";
pub const SECRET_FILE: &str = "authority.secret";
const EXTENSIONS: [&str; 3] = [".pem", ".crt", ".key"];
/// Retry interval while the disk or its files are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Short, because handshakes wait for the read and a node with a stuck disk must stay reachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// File contents by lower-case name, with errors per file or for the whole directory.
pub type TlsDirectory = Result<BTreeMap<String, Result<Vec<u8>, String>>, String>;

pub struct TlsDirectoryReader {
    steps: VecDeque<Step>,
    work: Option<FileTask>,
    found: BTreeMap<String, Result<Vec<u8>, String>>,
    /// The secret to save if the directory has none.
    secret: Option<Vec<u8>>,
    bytes_left: usize,
    began: Instant,
    next_at: Instant,
}

enum Step {
    List,
    Read(String),
    MakeDirectory,
    Save(Vec<u8>),
}

impl TlsDirectoryReader {
    pub fn new(now: Instant, secret: Option<[u8; 32]>) -> Self {
        Self {
            steps: [Step::List].into(),
            work: None,
            found: BTreeMap::new(),
            secret: secret.map(|it| format!("{}\n", Hex(&it)).into_bytes()),
            bytes_left: TLS_FILES_BYTES_MAX,
            began: now,
            next_at: now,
        }
    }

    pub const fn next_deadline(&self) -> Instant {
        self.next_at
    }

    /// Returns the directory once it has been read completely.
    pub fn step(&mut self, now: Instant, storage: &mut Storage) -> Option<TlsDirectory> {
        self.next_at = now + RETRY_INTERVAL;
        if now.since(self.began) >= TIMEOUT {
            if let Some(work) = self.work.take() {
                work.abort(&mut storage.files);
            }
            return Some(Err("the disk does not answer".into()));
        }
        if !storage.files.is_mounted() && self.work.is_none() {
            return (!storage.is_preparing()).then(|| Err(FileError::NoDisk.into()));
        }
        while let Some(step) = self.steps.front() {
            let work = self
                .work
                .take()
                .map_or_else(|| self.start(step, &mut storage.files), Ok);
            let result = match work {
                Ok(work) => self.work.insert(work).step(&mut storage.files)?,
                Err(FileError::Busy) => return None,
                Err(why) => Err(why),
            };
            self.work = None;
            if let Err(why) = self.on_done(result) {
                return Some(Err(why));
            }
        }
        Some(Ok(core::mem::take(&mut self.found)))
    }

    fn start(&self, step: &Step, files: &mut Files) -> Result<FileTask, FileError> {
        let path = |name: &str| format!("{DIRECTORY}/{name}");
        match step {
            Step::List => FileTask::read(files, DIRECTORY, FileAction::List, self.bytes_left),
            Step::Read(name) => {
                FileTask::read(files, &path(name), FileAction::Send, self.bytes_left)
            }
            Step::MakeDirectory => {
                FileTask::write(files, DIRECTORY, FileAction::MakeDirectory, Vec::new())
            }
            Step::Save(secret) => FileTask::write(
                files,
                &path(SECRET_FILE),
                FileAction::Receive,
                secret.clone(),
            ),
        }
    }

    fn on_done(&mut self, result: Result<Vec<u8>, FileError>) -> Result<(), String> {
        match self.steps.pop_front() {
            Some(Step::List) if result == Err(FatError::NotFound.into()) => {
                if let Some(secret) = self.secret.take() {
                    self.steps.extend([Step::MakeDirectory, Step::Save(secret)]);
                }
            }
            Some(Step::List) => self.plan(&result?)?,
            Some(Step::Read(name)) => {
                self.bytes_left -= result.as_ref().map_or(0, Vec::len);
                self.found.insert(name, result.map_err(String::from));
            }
            Some(Step::Save(secret)) => {
                self.found.insert(
                    SECRET_FILE.into(),
                    result.map(|_| secret).map_err(String::from),
                );
            }
            Some(Step::MakeDirectory) | None => drop(result?),
        }
        Ok(())
    }

    fn plan(&mut self, rows: &[u8]) -> Result<(), String> {
        for row in listing::rows(rows).filter(|row| !row.is_directory) {
            let name = row.name.to_ascii_lowercase();
            if name == SECRET_FILE && self.secret.take().is_some() {
                self.steps.push_front(Step::Read(name));
            } else if EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
                self.steps.push_back(Step::Read(name));
            }
            if self.steps.len() > TLS_FILES_MAX {
                return Err(format!("more than {TLS_FILES_MAX} files; remove some"));
            }
        }
        self.steps.extend(self.secret.take().map(Step::Save));
        Ok(())
    }
}
