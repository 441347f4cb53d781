//! The program against repositories that the engine has written.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use rayos_backup::{
    Backend, BackupWriter, Listing, LocalVolume, Pending, Repository, RepositoryKey,
    RepositoryLock, SectionKind, SnapshotSource, Survey, TransferLimits, save_volume,
};
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::JobResult;
use rayos_base::prng::Prng;
use rayos_diststore::volume::ChangeList;
use rayos_testkit::scratch::ScratchDir;
use rayos_tls::{Alpn, Authority, Config, Provider, Role, TlsBuffers, TrustedRoots};

use super::backend::ReadOnlyBackend;
use super::http::unix_secs;
use super::{Location, block_on};
use crate::progress::Progress;
use crate::{Output, Result};

const BLOCK: u64 = 4096;
const VOLUME_BLOCKS: u64 = 3 << 20;
/// Whole chunks, a part of one, and another table of the index.
const WRITTEN: [Range<u64>; 3] = [0..200, 20_001..20_003, 2_500_000..2_500_070];

fn ready<T: 'static>(value: T) -> Pending<T> {
    Box::pin(async { Ok(value) })
}

/// Adds writing to the program's backend.
struct WritableDirectory {
    root: PathBuf,
    reader: ReadOnlyBackend,
    draws: Cell<u64>,
}

impl Backend for WritableDirectory {
    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<Option<Vec<u8>>> {
        self.reader.get(name, range)
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> Pending {
        let path = self.root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
        ready(())
    }

    fn remove(&self, name: &str) -> Pending {
        let _ = fs::remove_file(self.root.join(name));
        ready(())
    }

    fn list(&self, folder: &str, after: &str) -> Pending<Listing> {
        self.reader.list(folder, after)
    }

    fn compute(&self, work: Box<dyn FnOnce() -> JobResult + Send>) -> Pending<JobResult> {
        ready(work())
    }

    fn random(&self) -> Digest {
        self.draws.update(|it| it + 1);
        sha256(&[&self.draws.get().to_le_bytes()])
    }

    fn unix_secs(&self) -> u64 {
        1_800_000_000
    }

    fn limits(&self) -> TransferLimits {
        TransferLimits {
            pack_bytes: 256 << 10,
            transfers: 2,
        }
    }

    fn count_progress(&self, _: u64) {}
}

struct NoiseVolume {
    name: &'static str,
    bytes: u64,
}

fn noise(block: u64) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK as usize];
    Prng::new(block).fill(&mut bytes);
    bytes
}

impl SnapshotSource for NoiseVolume {
    fn kind(&self) -> SectionKind {
        SectionKind::LocalVolume(LocalVolume {
            name: self.name.into(),
            kind: "block".into(),
            bytes: self.bytes,
            ..LocalVolume::default()
        })
    }

    fn block_count(&self) -> u64 {
        VOLUME_BLOCKS
    }

    fn used_bytes(&self) -> u64 {
        0
    }

    fn base_of(&self, _: &SectionKind) -> Option<u64> {
        None
    }

    fn changes(&self, _: Option<u64>, blocks: Range<u64>) -> Pending<ChangeList> {
        let mut changes = ChangeList::default();
        let parts = WRITTEN.map(|it| it.start.max(blocks.start)..it.end.min(blocks.end));
        for part in parts.into_iter().filter(|it| !it.is_empty()) {
            changes.push(part, false);
        }
        changes.end = blocks.end;
        ready(changes)
    }

    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>> {
        ready(blocks.flat_map(noise).collect())
    }
}

/// Has the repository `vault` and the file `keys`.
struct Laptop {
    scratch: ScratchDir,
    backend: Rc<WritableDirectory>,
}

impl Laptop {
    fn new() -> Self {
        let scratch = ScratchDir::new().unwrap();
        let key = "07".repeat(32);
        let keys = format!("backup_key = {key}\naccess_key = a\nsecret_key = b");
        fs::write(scratch.path().join("keys"), keys).unwrap();

        let root = scratch.path().join("vault");
        let location = Location::Directory(root.clone());
        let backend = Rc::new(WritableDirectory {
            root,
            reader: ReadOnlyBackend::new(location, Rc::new(Progress::new())),
            draws: Cell::new(0),
        });
        let laptop = Self { scratch, backend };
        laptop.back_up("ext4.db", VOLUME_BLOCKS * BLOCK);
        laptop
    }

    fn back_up(&self, name: &'static str, bytes: u64) {
        let backup = async {
            let repository = Repository::open(self.backend.clone(), RepositoryKey([7; 32])).await?;
            let mut lock = RepositoryLock::new(&repository, "node1".into());
            lock.acquire(&|_| false).await?;
            let survey = Survey::take(&mut lock, true).await?;
            let base = repository.base(1).await?;
            let mut writer = BackupWriter::new(&mut lock, &survey, base, 1);
            save_volume(&mut writer, &NoiseVolume { name, bytes }).await??;
            writer.finish().await?;
            lock.release().await
        };
        block_on(backup).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Returns the answer, which ends with the error if there is one. `@` stands for the scratch directory.
    fn run(&self, line: &str) -> String {
        let folder = format!("{}/", self.scratch.path().display());
        let line = format!("rayos-recover {line} --key @keys");
        let words = line.split(' ').map(|it| it.replace('@', &folder).into());
        let mut answer = Vec::new();
        let result: Result = crate::run(words, &mut Output(&mut answer));
        let error = result.err().map(|it| format!("error: {}", it.text));
        String::from_utf8(answer).unwrap() + &error.unwrap_or_default()
    }

    #[track_caller]
    fn expect(&self, line: &str, part: &str) -> String {
        let answer = self.run(line);
        assert!(answer.contains(part), "{line}: {answer}");
        answer
    }

    /// The written blocks that an image does not have.
    fn wrong_blocks(&self, image: &str) -> Vec<u64> {
        let file = fs::File::open(self.path(image)).unwrap();
        let is_wrong = |block: &u64| {
            let mut bytes = vec![0; BLOCK as usize];
            file.read_exact_at(&mut bytes, block * BLOCK).unwrap();
            bytes != noise(*block)
        };
        WRITTEN.into_iter().flatten().filter(is_wrong).collect()
    }
}

fn files_below(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

#[test]
fn a_volume_becomes_a_sparse_file_and_replaces_none() {
    let laptop = Laptop::new();
    laptop.back_up("other", VOLUME_BLOCKS * BLOCK);
    laptop.expect("list @vault", "other   block  12.0 GiB");
    laptop.expect("list @vault --id 1", "ext4.db");
    laptop.expect("verify @vault", "verified 1.1 MiB");

    laptop.expect("extract @vault db @db.img", "backup 1 (node 1");
    assert_eq!(laptop.wrong_blocks("db.img"), [0; 0]);
    let metadata = fs::metadata(laptop.path("db.img")).unwrap();
    assert_eq!(metadata.len(), VOLUME_BLOCKS * BLOCK);
    assert!(metadata.blocks() * 512 < 64 << 20);

    laptop.expect("extract @vault other @db.img", "db.img already exists");
    laptop.expect("extract @vault db @new.img --id 2", "error: no volume db");
    laptop.expect("list @", "error: there is no backup");
    fs::write(
        laptop.path("keys"),
        format!("backup_key={}", "0".repeat(64)),
    )
    .unwrap();
    laptop.expect("list @vault", "error: wrong key");
}

#[test]
fn damage_is_named_and_never_passes_for_a_whole_image() {
    let laptop = Laptop::new();
    let packs = files_below(&laptop.path("vault/packs"));
    let mut damaged_count = 0;
    // A pack has data in the middle, and may have a part of the index at its end.
    let spots = packs
        .iter()
        .flat_map(|(path, bytes)| [bytes.len() / 2, bytes.len() - 1].map(|offset| (path, offset)));
    for (number, (path, offset)) in spots.enumerate() {
        let original = &packs[path];
        let mut bytes = original.clone();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
        let before = files_below(&laptop.path("vault"));

        if !laptop.run("verify @vault").contains("ext4.db: packs/") {
            // Only a checkpoint has used this blob.
            laptop.expect(&format!("extract @vault db @{number}"), "wrote");
            assert_eq!(laptop.wrong_blocks(&number.to_string()), [0; 0]);
            fs::write(path, original).unwrap();
            continue;
        }
        damaged_count += 1;
        laptop.expect(
            &format!("extract @vault db @{number}a"),
            "is damaged; --skip",
        );
        let skipping = format!("extract @vault db @{number}b --skip-damage");
        let answer = laptop.expect(&skipping, "error: ");
        for image in ["a", "b"] {
            assert!(!laptop.path(&format!("{number}{image}")).exists());
        }
        assert!(files_below(&laptop.path("vault")) == before);

        let lost = Vec::from_iter(answer.lines().filter_map(|line| {
            let (first, last) = line.strip_prefix("lost: bytes ")?.split_once(" to ")?;
            Some(first.parse::<u64>().unwrap()..=last.parse().unwrap())
        }));
        let is_named = |block: &u64| lost.iter().any(|it| it.contains(&(block * BLOCK)));
        let named = Vec::from_iter(WRITTEN.into_iter().flatten().filter(is_named));
        assert!(!named.is_empty(), "{answer}");
        assert_eq!(laptop.wrong_blocks(&format!("{number}b.damaged")), named);
        fs::write(path, original).unwrap();
    }
    assert!(damaged_count > packs.len());
}

#[test]
fn a_hostile_manifest_commands_no_terminal_and_writes_nothing_outside_its_volume() {
    let laptop = Laptop::new();
    laptop.back_up("\x1b[2Jsmall", BLOCK);
    laptop.expect("list @vault", "?[2Jsmall");
    let extract = "extract @vault \x1b[2Jsmall @image";
    laptop.expect(extract, "error: the source has blocks outside");

    fs::write(laptop.path("vault/backups/2"), "garbage").unwrap();
    laptop.expect("extract @vault db @db.img", "choose another with --id");
    laptop.expect("extract @vault db @db.img --id 1", "wrote");
}

/// Turns the number of a request and the proper response into what is sent. `None` closes the connection.
type Fault = fn(usize, Vec<u8>) -> Option<Vec<u8>>;

/// Serves the scratch directory, in which `vault` is a bucket. It ignores signatures.
struct S3Server {
    root: PathBuf,
    tls: Option<Config>,
    fault: Fault,
    request_count: AtomicUsize,
}

impl S3Server {
    /// Returns the port.
    fn start(laptop: &Laptop, tls: Option<Config>, fault: Fault) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = Arc::new(Self {
            root: laptop.path(""),
            tls,
            fault,
            request_count: AtomicUsize::new(0),
        });
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(socket));
            }
        });
        port
    }

    fn serve(&self, mut socket: TcpStream) -> io::Result<()> {
        let role = Role::Server(Alpn::Http1);
        let peer = socket.peer_addr()?;
        let connect = |config: &Config| config.new_connection(&role, peer).unwrap();
        let mut tls = self.tls.as_ref().map(connect);
        let mut buffers = TlsBuffers::default();
        let mut bytes = [0; 4096];
        while let count @ 1.. = socket.read(&mut bytes)? {
            buffers.incoming.extend(&bytes[..count]);
            match &mut tls {
                Some(tls) => tls.receive(&mut buffers).or(Err(io::ErrorKind::Other))?,
                None => buffers.plain.append(&mut buffers.incoming),
            }

            if buffers.plain.ends_with(b"\r\n\r\n") {
                let request = String::from_utf8(std::mem::take(&mut buffers.plain)).unwrap();
                let number = self.request_count.fetch_add(1, Relaxed);
                let Some(response) = (self.fault)(number, self.answer(&request)) else {
                    break;
                };
                match &mut tls {
                    Some(tls) => tls.send(&response, &mut buffers).unwrap(),
                    None => buffers.outgoing = response,
                }
            }
            socket.write_all(&std::mem::take(&mut buffers.outgoing))?;
        }
        Ok(())
    }

    fn answer(&self, request: &str) -> Vec<u8> {
        let path = request.split(' ').nth(1).unwrap();
        if path.contains("list-type") {
            let body = "<ListBucketResult><IsTruncated>false</IsTruncated>\
                <Contents><Key>backups/1</Key><Size>1</Size></Contents></ListBucketResult>";
            let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            return format!("{head}{:x}\r\n{body}\r\n0\r\n\r\n", body.len()).into();
        }

        let file = fs::read(self.root.join(&path[1..])).unwrap();
        let mut lines = request.lines();
        let range = lines.find_map(|it| it.strip_prefix("Range: bytes=")?.split_once('-'));
        match range {
            Some((first, last)) => {
                response(206, &file[first.parse().unwrap()..=last.parse().unwrap()])
            }
            None => response(200, &file),
        }
    }
}

fn response(status: u16, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n");
    [head.as_bytes(), body].concat()
}

#[test]
fn an_extraction_over_https_outlasts_broken_connections_and_a_busy_server() {
    let laptop = Laptop::new();
    let provider = Provider::new([1; 32]);
    provider.set_time(unix_secs());
    let authorities = [Authority::new(b"test").unwrap()];
    fs::write(laptop.path("ca.pem"), authorities[0].root_pem()).unwrap();
    let names = ["localhost".into()];
    let roots = TrustedRoots::mozilla();
    let tls = Config::new(&provider, &authorities, &names, Vec::new(), None, roots);

    let port = S3Server::start(&laptop, tls.ok(), |number, proper| match number {
        2 | 6 => None,
        3 | 8 => Some(response(503, b"")),
        _ => Some(proper),
    });
    let source = format!("https://localhost:{port}/vault");
    laptop.expect(
        &format!("list {source}"),
        "unknown authority; see --ca-file",
    );
    let extract = format!("extract {source} db @db.img --ca-file @ca.pem");
    laptop.expect(&extract, "wrote");
    assert_eq!(laptop.wrong_blocks("db.img"), [0; 0]);
}

#[test]
fn a_wrong_or_hostile_server_gets_an_error_at_once() {
    let laptop = Laptop::new();
    let faults: [(Fault, &str); 5] = [
        (|_, _| None, "it closed the connection"),
        (|_, _| Some(b"SSH-2.0\r\n".into()), "does not speak HTTP"),
        (|_, _| Some(response(403, b"")), "answered 403"),
        (
            |_, _| Some(response(200, &vec![0; 9 << 20])),
            "sent more than",
        ),
        (
            |number, proper| {
                Some(if number == 0 {
                    proper
                } else {
                    response(200, b"<")
                })
            },
            "invalid listing",
        ),
    ];
    for (fault, error) in faults {
        let port = S3Server::start(&laptop, None, fault);
        laptop.expect(&format!("list http://127.0.0.1:{port}/vault"), error);
    }
}
