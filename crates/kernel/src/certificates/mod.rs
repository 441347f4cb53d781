//! The certificates that TLS presents and trusts.
//!
//! Nothing is read or computed before the first handshake needs it. From then on everything is loaded again once a day,
//! when the node's names change, and by `tls reload`; each time the node issues itself a certificate with a new key.
//!
//! Limits: `TLS_FILES_MAX`, `TLS_FILES_BYTES_MAX`.
//! Invariant: a file that cannot be used never replaces one that could.

mod bundle;
mod commands;
mod reader;

use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::net::tls::{NODE_TLS_PORT, TlsPort};
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bundle::{BundleSources, CertificateBundle};
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, emit};
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_tls::{Provider, TlsError, is_server_name};
use reader::{TlsDirectory, TlsDirectoryReader};

limits! {
    /// Certificate and key files that are loaded.
    TLS_FILES_MAX = 64;
    /// Total bytes of certificate and key files; a bundle of all public root certificates is about 250 KB.
    TLS_FILES_BYTES_MAX = 512 * 1024;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage", "Network", "Cluster"],
    commands: &[commands::ROWS],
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
        names.extend(responder.and_then(|it| it.claimed()).map(String::from));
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
