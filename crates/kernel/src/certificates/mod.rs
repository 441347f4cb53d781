//! The certificates that TLS presents and trusts.
//!
//! Nothing is read or computed until the first handshake needs it. After that, everything is reloaded once a day,
//! whenever the node's names change, and on `tls reload`. On each load, the node issues itself a certificate with a new
//! key.
//!
//! Limits: `TLS_FILES_MAX`, `TLS_FILES_BYTES_MAX`.
//! Invariant: a file that cannot be used never replaces one that could.

mod commands;

use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::net::tls::{NODE_TLS_PORT, TlsPort};
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, emit};
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileTask, Files, listing};
use rayos_tls::{Authority, Certificate, Config, Provider, Roots, TlsError, is_server_name};

pub const DIRECTORY: &str = "tls";
pub const SECRET_FILE: &str = "authority.secret";
const EXTENSIONS: [&str; 3] = [".pem", ".crt", ".key"];
/// Retry interval while the disk or its files are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout for reading the directory. It is short, because handshakes wait for the read and a node with a stuck
/// disk must stay reachable.
const TIMEOUT: Duration = Duration::from_secs(5);

const ROOTS_FILE: &str = "roots.pem";
/// The certificate files that are used if the client sends no server name or an unknown one.
const DEFAULT_FILES: [&str; 2] = ["default.pem", "default.crt"];

limits! {
    /// Certificate and key files that are loaded.
    TLS_FILES_MAX = 64;
    /// Total bytes of certificate and key files; a bundle of all public root certificates is about 250 KB.
    TLS_FILES_BYTES_MAX = 512 * 1024;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage", "Network", "Cluster"],
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    routes: &[commands::AUTHORITY_ROUTE],
    ..SubsystemEntry::of(|_| Box::<Certificates>::default())
};

const RENEW_AFTER_SECS: u64 = 86_400;
/// How often the clock and the node's names are checked while there are handshakes.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Approximate time to derive the authority and issue a certificate.
const COST: Duration = Duration::from_millis(10);
const NO_CLOCK: &str = "TLS needs the date; set the clock";

type LoadResult = Result<Arc<CertificateBundle>, &'static str>;

#[derive(Default)]
pub struct Certificates {
    provider: Option<Provider>,
    bundle: Option<Arc<CertificateBundle>>,
    stage: Stage,
    check_at: Instant,
    /// Commands waiting for the next load, at most one per session. Those waiting for the current load are in
    /// `waiting`.
    queued: Vec<Sender<LoadResult>>,
    waiting: Vec<Sender<LoadResult>>,
    is_node_port_open: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Reading(Box<TlsDirectoryReader>, BundleSources),
    Building(Receiver<Result<CertificateBundle, TlsError>>),
}

/// The inputs that a node's certificate and authority depend on.
#[derive(Clone, PartialEq, Eq)]
struct IssueInputs {
    names: Vec<String>,
    cluster_secret: Option<[u8; 32]>,
    has_disk: bool,
}

impl IssueInputs {
    fn of(cx: &KernelContext) -> Self {
        let config = &cx.boot().config;
        let own = config
            .cluster
            .node
            .map_or("rayos".into(), |node| format!("node{node}"));
        let mut names = [&own, "localhost", "127.0.0.1", "::1"]
            .map(String::from)
            .to_vec();
        names.extend(config.hosts.iter().map(|host| host.as_str().into()));
        let responder = cx.get::<Network>().mdns.responder();
        names.extend(responder.and_then(|it| it.claimed_name()).map(String::from));
        names.extend(
            cx.get::<Network>()
                .view()
                .addresses()
                .map(|it| it.to_string()),
        );
        names.retain(|name| is_server_name(name));
        Self {
            names,
            cluster_secret: cx.get::<Cluster>().authority_secret(),
            has_disk: cx.get::<Storage>().files.is_mounted(),
        }
    }
}

impl Certificates {
    /// The loaded bundle, unless it is due for renewal.
    fn current(&self, cx: &KernelContext) -> Option<Arc<CertificateBundle>> {
        let (bundle, secs) = (self.bundle.as_ref()?, unix_secs(cx)?);
        let is_fresh = secs.abs_diff(bundle.issued_unix_secs) < RENEW_AFTER_SECS;
        (is_fresh && bundle.inputs == IssueInputs::of(cx)).then(|| bundle.clone())
    }

    fn is_due(&mut self, cx: &mut KernelContext) -> bool {
        if !cx.get::<Network>().has_waiting_handshakes() || cx.now() < self.check_at {
            return false;
        }
        self.check_at = cx.now() + CHECK_PERIOD;
        if let (Some(provider), Some(secs)) = (&self.provider, unix_secs(cx)) {
            provider.set_time(secs);
        }
        let is_due = self.current(cx).is_none();
        if is_due {
            // Stop using the old certificate, which will have expired if there was no handshake for a week.
            cx.get_mut::<Network>().tls.config = None;
        }
        is_due
    }

    fn begin(&mut self, cx: &mut KernelContext) -> Result<Stage, &'static str> {
        self.waiting.append(&mut self.queued);
        let unix_secs = unix_secs(cx).ok_or(NO_CLOCK)?;
        let (seed, secret) = (cx.seed(), cx.seed());
        let provider = self.provider.get_or_insert_with(|| Provider::new(seed));
        provider.set_time(unix_secs);
        let sources = BundleSources {
            provider: provider.clone(),
            inputs: IssueInputs::of(cx),
            unix_secs,
            // Reuse the secret, so that a disk formatted later gets the authority that clients already trust.
            secret: self.bundle.as_ref().map_or(secret, |it| it.secret),
            previous: self.bundle.clone(),
        };
        let own_secret = sources
            .inputs
            .cluster_secret
            .is_none()
            .then_some(sources.secret);
        Ok(Stage::Reading(
            Box::new(TlsDirectoryReader::new(cx.now(), own_secret)),
            sources,
        ))
    }

    fn build(
        mut sources: BundleSources,
        directory: TlsDirectory,
        cx: &mut KernelContext,
    ) -> Result<Stage, &'static str> {
        sources.inputs.has_disk = cx.get::<Storage>().files.is_mounted();
        let job = cx.start_job(JobOptions::normal(COST), move || {
            CertificateBundle::new(sources, directory)
        });
        job.map(Stage::Building)
    }

    fn advance(&mut self, cx: &mut KernelContext) -> Result<Stage, &'static str> {
        match core::mem::take(&mut self.stage) {
            Stage::Idle if self.is_due(cx) || !self.queued.is_empty() => self.begin(cx),
            Stage::Idle => Ok(Stage::Idle),
            Stage::Reading(mut reader, sources) => match reader.step(cx.now(), cx.get_mut()) {
                Some(directory) => Self::build(sources, directory, cx),
                None => Ok(Stage::Reading(reader, sources)),
            },
            Stage::Building(receiver) => {
                let Some(built) = receiver.try_recv() else {
                    return Ok(Stage::Building(receiver));
                };
                let bundle = built
                    .unwrap_or(Err(TlsError::Internal))
                    .map_err(TlsError::text)?;
                self.on_loaded(&Ok(Arc::new(bundle)), cx);
                Ok(Stage::Idle)
            }
        }
    }

    fn on_loaded(&mut self, loaded: &LoadResult, cx: &mut KernelContext) {
        if let Ok(bundle) = loaded {
            for problem in &bundle.problems {
                cx.write_log(Level::Warn, "tls", format_args!("{problem}"));
            }
            self.bundle = Some(bundle.clone());
        }
        let usable = self.bundle.clone().map_or_else(|| loaded.clone(), Ok);
        cx.get_mut::<Network>().tls.config = Some(usable.map(|it| it.config.clone()));
        self.waiting
            .drain(..)
            .for_each(|sender| sender.send(loaded.clone()));
    }

    fn maybe_open_node_port(&mut self, cx: &mut KernelContext) {
        if self.is_node_port_open || cx.get::<Cluster>().node().is_none() {
            return;
        }
        self.is_node_port_open = true;
        if let Err(why) = cx
            .get_mut::<Network>()
            .open_tls(NODE_TLS_PORT, TlsPort::Nodes)
        {
            cx.write_log(
                Level::Error,
                "tls",
                format_args!("port {NODE_TLS_PORT}: {why}"),
            );
        }
    }
}

impl Subsystem for Certificates {
    fn step(&mut self, cx: &mut KernelContext) {
        self.maybe_open_node_port(cx);
        match self.advance(cx) {
            Ok(stage) => self.stage = stage,
            Err(why) => self.on_loaded(&Err(why), cx),
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        match &self.stage {
            Stage::Idle => (!self.queued.is_empty()).then_some(Instant::ZERO),
            Stage::Reading(reader, _) => Some(reader.next_deadline()),
            Stage::Building(_) => None,
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut Visit<'_>) {
        for (file, certificate) in self.bundle.iter().flat_map(|it| &it.files) {
            let expiry = (
                "tls_certificate_expiry",
                "When a certificate expires, in seconds since 1970.",
                Value::Gauge(certificate.expires_unix_secs),
            );
            emit(&[("file", file)], visit, &[expiry]);
        }
    }
}

fn unix_secs(cx: &KernelContext) -> Option<u64> {
    cx.clock.at(cx.now()).map(|time| time.as_secs())
}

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

pub struct BundleSources {
    pub provider: Provider,
    inputs: IssueInputs,
    pub unix_secs: u64,
    /// The secret to use for the certificate authority if neither the cluster nor the disk has one.
    pub secret: [u8; 32],
    pub previous: Option<Arc<CertificateBundle>>,
}

/// The result of one load.
pub struct CertificateBundle {
    pub config: Arc<Config>,
    pub authority: Authority,
    /// Where the authority's secret comes from.
    pub origin: &'static str,
    pub secret: [u8; 32],
    pub files: BTreeMap<String, Certificate>,
    pub roots: Roots,
    pub problems: Vec<String>,
    inputs: IssueInputs,
    pub issued_unix_secs: u64,
}

/// The parsed contents of the directory.
#[derive(Default)]
struct Contents {
    secret: Option<[u8; 32]>,
    files: BTreeMap<String, Certificate>,
    roots: Option<Roots>,
    problems: Vec<String>,
}

impl CertificateBundle {
    pub fn new(sources: BundleSources, directory: TlsDirectory) -> Result<Self, TlsError> {
        let Contents {
            secret,
            files,
            roots,
            problems,
        } = Contents::parse(&directory, &sources);
        let (secret, origin) = match (sources.inputs.cluster_secret, secret) {
            (Some(secret), _) => (secret, "the cluster key"),
            (None, Some(secret)) => (secret, "tls/authority.secret"),
            (None, None) => (sources.secret, "memory; lost at reboot"),
        };
        let authority = match sources.previous.filter(|it| it.secret == secret) {
            Some(previous) => previous.authority.clone(),
            None => Authority::new(&secret)?,
        };
        let roots = roots.unwrap_or_else(Roots::public);
        let fallback = DEFAULT_FILES.iter().find_map(|name| files.get(*name));
        let config = Config::new(
            &sources.provider,
            &authority,
            &sources.inputs.names,
            files.values().cloned().collect(),
            fallback,
            roots.clone(),
        )?;
        Ok(Self {
            config: Arc::new(config),
            authority,
            origin,
            secret,
            files,
            roots,
            problems,
            inputs: sources.inputs,
            issued_unix_secs: sources.unix_secs,
        })
    }
}

impl Contents {
    fn parse(directory: &TlsDirectory, sources: &BundleSources) -> Self {
        let (mut own, previous) = (Self::default(), sources.previous.as_deref());
        if let Some(previous) = previous {
            (own.files, own.roots) = (previous.files.clone(), Some(previous.roots.clone()));
        }
        let found = match directory {
            Ok(found) => found,
            Err(why) => {
                own.problems.extend(
                    sources
                        .inputs
                        .has_disk
                        .then(|| format!("{DIRECTORY}: {why}")),
                );
                return own;
            }
        };
        own.files.retain(|name, _| found.contains_key(name));
        own.roots.take_if(|_| !found.contains_key(ROOTS_FILE));
        for (name, bytes) in found {
            let stem = name.rsplit_once('.').map_or("", |(stem, _)| stem);
            let key = found
                .get(&format!("{stem}.key"))
                .and_then(|it| it.as_deref().ok());
            let added = match bytes {
                Ok(bytes) => own.add_file(name, bytes, key.unwrap_or_default(), &sources.provider),
                Err(why) => Err(why.as_str()),
            };
            own.problems
                .extend(added.err().map(|why| format!("{DIRECTORY}/{name}: {why}")));
        }
        own
    }

    fn add_file(
        &mut self,
        name: &str,
        bytes: &[u8],
        key: &[u8],
        provider: &Provider,
    ) -> Result<(), &'static str> {
        match name {
            SECRET_FILE => {
                self.secret = Some(secret(bytes).ok_or("expected 64 hexadecimal digits")?)
            }
            ROOTS_FILE => {
                self.roots = Some(Roots::public().with_pem(bytes).map_err(TlsError::text)?)
            }
            _ if name.ends_with(".key") => {}
            _ => {
                let certificate = Certificate::from_pem(&[bytes, b"\n", key].concat(), provider);
                self.files
                    .insert(name.into(), certificate.map_err(TlsError::text)?);
            }
        }
        Ok(())
    }
}

fn secret(file: &[u8]) -> Option<[u8; 32]> {
    let digits = core::str::from_utf8(file).ok()?.trim();
    parse_hex(digits, &mut [0; 32])?.try_into().ok()
}
