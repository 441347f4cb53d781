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
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, TaskContext};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::{Hex, parse_hex};
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::{Duration, Instant};
use rayos_fat::FatError;
use rayos_fat::files::{FileAction, FileError, FileTask, Files, listing};
use rayos_tls::{
    Authority, Certificate, Config, Provider, TlsError, TrustedRoots, is_valid_server_name,
};

pub const TLS_DIRECTORY: &str = "tls";
pub const SECRET_FILE: &str = "authority.secret";
const EXTENSIONS: [&str; 3] = [".pem", ".crt", ".key"];
/// Retry interval while the disk or its files are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout for reading the directory. It is short, because handshakes wait for the read and a node with a stuck
/// disk must stay reachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for loading the certificates. It is in effect unlimited, because the background job may have to wait for
/// a core.
const LOAD_TIMEOUT: Duration = Duration::from_secs(RENEW_AFTER_SECS);
const ROOTS_FILE: &str = "roots.pem";
/// The certificate files that are used if the client sends no server name or an unknown one.
const DEFAULT_FILES: [&str; 2] = ["default.pem", "default.crt"];

limits! {
    /// Certificate and key files that are loaded.
    TLS_FILES_MAX = 64;
    /// Total bytes of certificate and key files. All public root certificates take about 250 KB.
    TLS_FILES_BYTES_MAX = 512 * 1024;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage", "Network", "Cluster"],
    commands: &[commands::COMMANDS],
    limits: &[LIMITS],
    routes: &[commands::AUTHORITY_ROUTE],
    ..SubsystemEntry::with_constructor(|_| Box::<Certificates>::default())
};

const RENEW_AFTER_SECS: u64 = 86_400;
/// The interval at which to check the clock and the node's names for changes. Checks run only while handshakes occur.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Approximate time to derive the authority and issue a certificate.
const COST: Duration = Duration::from_millis(10);
const NO_CLOCK: &str = "TLS needs the date; set the clock";

type LoadResult = Result<Arc<CertificateBundle>, &'static str>;
type TaskHandle = Receiver<Result<(), Failure>>;

#[derive(Default)]
pub struct Certificates {
    provider: Option<Provider>,
    bundle: Option<Arc<CertificateBundle>>,
    /// The result of the load in progress, and the handle that keeps its task alive.
    loading: Option<(Receiver<LoadResult>, TaskHandle)>,
    check_at: Instant,
    /// Commands waiting for the next load, at most one per session. Those waiting for the current load are in
    /// `waiting`.
    queued: Vec<Sender<LoadResult>>,
    waiting: Vec<Sender<LoadResult>>,
    is_node_port_open: bool,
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
        let config = &cx.boot_view().config;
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
                .stack()
                .addresses()
                .map(|it| it.to_string()),
        );
        names.retain(|name| is_valid_server_name(name));
        Self {
            names,
            cluster_secret: cx.get::<Cluster>().shared_secret(),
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

    fn begin(&mut self, cx: &mut KernelContext) -> Result<(), &'static str> {
        self.waiting.append(&mut self.queued);
        let unix_secs = unix_secs(cx).ok_or(NO_CLOCK)?;
        let (seed, secret) = (cx.random_bytes(), cx.random_bytes());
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
        let (sender, loaded) = channel();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            sender.send(load(&mut cx, sources).await);
            Ok(())
        });
        self.loading = Some((loaded, task));
        Ok(())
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
        if self.is_node_port_open || cx.get::<Cluster>().node_id().is_none() {
            return;
        }
        self.is_node_port_open = true;
        if let Err(why) = cx
            .get_mut::<Network>()
            .open_tls_port(NODE_TLS_PORT, TlsPort::Nodes)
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
        if let Some(loaded) = self.loading.as_ref().and_then(|it| it.0.try_recv()) {
            self.loading = None;
            self.on_loaded(&loaded.unwrap_or(Err(TlsError::Internal.text())), cx);
        } else if self.loading.is_none()
            && (self.is_due(cx) || !self.queued.is_empty())
            && let Err(why) = self.begin(cx)
        {
            self.on_loaded(&Err(why), cx);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        match &self.loading {
            None => (!self.queued.is_empty()).then_some(Instant::ZERO),
            Some((loaded, _)) if loaded.is_ready() => Some(Instant::ZERO),
            Some(_) => Some(cx.now() + RETRY_INTERVAL),
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.loading.is_none()
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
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

/// The contents of the TLS directory, keyed by lower-case file name. Reading can fail for a single file or for the
/// whole directory.
pub type TlsDirectory = Result<BTreeMap<String, Result<Vec<u8>, String>>, String>;

async fn load(cx: &mut TaskContext, mut sources: BundleSources) -> LoadResult {
    let needs_secret = sources.inputs.cluster_secret.is_none();
    let directory = read_directory(cx, needs_secret.then_some(sources.secret)).await;
    sources.inputs.has_disk = cx.with(|kernel, _| kernel.get::<Storage>().files.is_mounted());
    let build = move || CertificateBundle::new(sources, directory);
    let job = cx.with(|kernel, _| kernel.start_job(JobOptions::normal(COST), build))?;
    let bundle = job.await.unwrap_or(Err(TlsError::Internal));
    bundle.map(Arc::new).map_err(TlsError::text)
}

/// Reads the TLS directory. If it contains no secret file, `secret` is saved there.
async fn read_directory(cx: &mut TaskContext, mut secret: Option<[u8; 32]>) -> TlsDirectory {
    let deadline = cx.with(|kernel, _| kernel.now() + TIMEOUT);
    let (mut names, mut found, mut bytes_left) = (Vec::new(), BTreeMap::new(), TLS_FILES_BYTES_MAX);
    let list = |it: &mut _| FileTask::read(it, TLS_DIRECTORY, FileAction::List, bytes_left);
    let create =
        |it: &mut _| FileTask::write(it, TLS_DIRECTORY, FileAction::MakeDirectory, Vec::new());
    let rows = match run_file(cx, deadline, &list).await? {
        Err(FileError::Fat(FatError::NotFound)) if secret.is_none() => Vec::new(),
        Err(FileError::Fat(FatError::NotFound)) => run_file(cx, deadline, &create).await??,
        rows => rows?,
    };
    for row in listing::parse_rows(&rows).filter(|row| !row.is_directory) {
        let name = row.name.to_ascii_lowercase();
        if name == SECRET_FILE && secret.take().is_some() {
            names.insert(0, name);
        } else if EXTENSIONS.iter().any(|extension| name.ends_with(extension)) {
            names.push(name);
        }
        if names.len() > TLS_FILES_MAX {
            return Err(format!("more than {TLS_FILES_MAX} files; remove some"));
        }
    }
    for name in names {
        let path = format!("{TLS_DIRECTORY}/{name}");
        let read = |it: &mut _| FileTask::read(it, &path, FileAction::Send, bytes_left);
        let result = run_file(cx, deadline, &read).await?;
        bytes_left -= result.as_ref().map_or(0, Vec::len);
        found.insert(name, result.map_err(String::from));
    }
    if let Some(bytes) = secret.map(|it| format!("{}\n", Hex(&it)).into_bytes()) {
        let path = format!("{TLS_DIRECTORY}/{SECRET_FILE}");
        let save = |it: &mut _| FileTask::write(it, &path, FileAction::Receive, bytes.clone());
        let result = run_file(cx, deadline, &save).await?.map_err(String::from);
        found.insert(SECRET_FILE.into(), result.map(|_| bytes));
    }
    Ok(found)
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

pub struct BundleSources {
    pub provider: Provider,
    inputs: IssueInputs,
    pub unix_secs: u64,
    /// The secret to use for the certificate authority if neither the cluster nor the disk has one.
    pub secret: [u8; 32],
    pub previous: Option<Arc<CertificateBundle>>,
}

/// The certificates that were loaded or issued together.
pub struct CertificateBundle {
    pub config: Arc<Config>,
    pub authority: Authority,
    /// Where the authority's secret comes from.
    pub origin: &'static str,
    pub secret: [u8; 32],
    pub files: BTreeMap<String, Certificate>,
    pub roots: TrustedRoots,
    pub problems: Vec<String>,
    inputs: IssueInputs,
    pub issued_unix_secs: u64,
}

/// The parsed contents of the directory.
#[derive(Default)]
struct Contents {
    secret: Option<[u8; 32]>,
    files: BTreeMap<String, Certificate>,
    roots: Option<TrustedRoots>,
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
        let roots = roots.unwrap_or_else(TrustedRoots::mozilla);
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
                        .then(|| format!("{TLS_DIRECTORY}: {why}")),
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
            own.problems.extend(
                added
                    .err()
                    .map(|why| format!("{TLS_DIRECTORY}/{name}: {why}")),
            );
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
                self.roots = Some(
                    TrustedRoots::mozilla()
                        .with_pem(bytes)
                        .map_err(TlsError::text)?,
                )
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
