//! Imports the files that earlier versions kept in the directory `tls`.

use super::{Certificates, TLS_PEM_BYTES_MAX};
use crate::storage::Storage;
use crate::subsystem::TaskContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::parse_hex;
use rayos_base::log::Level;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_config::Configuration;
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileOwner, FileTask, Files, listing};
use rayos_tls::{
    AuthorityOrigin, AuthoritySecret, ImportedCertificate, ImportedRoots, certificates_pem,
};

/// The saved list that marks the import as done, so that removed certificates do not come back.
pub(super) const IMPORTED_LIST: &str = "tls files imported";
const SECRET_FILE: &str = "authority.secret";
/// Handshakes wait for the import, and a node with a stuck disk must stay reachable.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn import_files(task: &mut TaskContext) -> Result<(), String> {
    if !task.with(|cx, _| cx.get::<Certificates>().has_imported == Some(false)) {
        return Ok(());
    }
    let files = read_directory(task).await?;
    task.with(|cx, _| {
        let own = cx.get_mut::<Certificates>();
        own.has_imported = Some(true);
        if let Some(secret) = files
            .get(SECRET_FILE)
            .and_then(|it| parse_hex(it.trim(), &mut [0; 32])?.try_into().ok())
        {
            own.spare_authority = Some(AuthoritySecret::new(secret, AuthorityOrigin::File));
        }
        cx.is_unsaved = true;
        cx.import_config(|config| convert(&files, config));
        cx.apply_config(false);
    });
    Ok(())
}

fn convert(files: &SortedMap<String, String>, config: &mut Configuration) {
    for (file, text) in files {
        match (file.rsplit_once('.'), certificates_pem(text.as_bytes())) {
            (Some((name @ "roots", "pem")), Ok(pem)) => config.put(name, &ImportedRoots { pem }),
            (Some((name, "pem" | "crt")), Ok(_)) => {
                let key = files.get(&format!("{name}.key")).map_or("", String::as_str);
                config.put(
                    name,
                    &ImportedCertificate {
                        pem: format!("{text}\n{key}"),
                    },
                );
            }
            _ => {}
        }
    }
}

async fn read_directory(task: &mut TaskContext) -> Result<SortedMap<String, String>, String> {
    let deadline = task.with(|cx, _| cx.now() + TIMEOUT);
    let (mut files, mut bytes_left) = (SortedMap::new(), TLS_PEM_BYTES_MAX);
    let list =
        |it: &mut _| FileTask::read(it, FileOwner::KERNEL, "tls", FileAction::List, bytes_left);
    let rows = match run_file(task, deadline, &list).await? {
        Err(FileError::Fat(FatError::NotFound)) => Vec::new(),
        rows => rows?,
    };
    let mut names =
        Vec::from_iter(listing::parse_rows(&rows).map(|it| it.name.to_ascii_lowercase()));
    names.retain(|name| {
        [".pem", ".crt", ".key", SECRET_FILE]
            .iter()
            .any(|it| name.ends_with(it))
    });
    names.sort_indirect_by_key(|it| it != SECRET_FILE);
    for name in names {
        let path = format!("tls/{name}");
        let read =
            |it: &mut _| FileTask::read(it, FileOwner::KERNEL, &path, FileAction::Send, bytes_left);
        match run_file(task, deadline, &read).await? {
            Ok(bytes) => {
                bytes_left -= bytes.len();
                files.insert(name, String::from_utf8_lossy(&bytes).into());
            }
            Err(why) if name == SECRET_FILE => return Err(why.into()),
            Err(why) => task.with(|cx, _| {
                cx.write_log(
                    Level::Warn,
                    "tls",
                    format_args!("{path}: not imported: {why}"),
                )
            }),
        }
    }
    Ok(files)
}

/// Runs a file operation as soon as the disk accepts it. The outer error means that the disk is missing or stuck.
async fn run_file(
    cx: &mut TaskContext,
    deadline: Instant,
    start: &dyn Fn(&mut Files) -> Result<FileTask, FileError>,
) -> Result<Result<Vec<u8>, FileError>, String> {
    let mut work: Option<FileTask> = None;
    cx.poll_each_tick(|kernel| {
        let (now, storage) = (kernel.now(), kernel.get_mut::<Storage>());
        if now >= deadline {
            if let Some(work) = work.take() {
                work.abort(&mut storage.files);
            }
            return Some(Err("the disk does not answer".into()));
        }
        if !storage.files.is_mounted() && work.is_none() {
            return (!storage.is_preparing()).then(|| Err(FileError::NoDisk.into()));
        }
        match work.take().map_or_else(|| start(&mut storage.files), Ok) {
            Ok(started) => work.insert(started).step(&mut storage.files).map(Ok),
            Err(FileError::Busy) => None,
            Err(why) => Some(Ok(Err(why))),
        }
    })
    .await
}
