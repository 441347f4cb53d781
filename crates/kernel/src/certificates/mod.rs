//! The certificates that TLS presents and trusts.
//!
//! No key is read or computed until the first handshake needs it. After that, everything is reloaded once a day,
//! whenever the node's names or the resources change, and on `tls reload`. On each load, the node issues itself a
//! certificate with a new key.
//!
//! Invariant: no handshake starts with an authority or a root that the configuration no longer has.

mod acme;
mod bundle;
mod commands;

pub(crate) use acme::ensure_certificate;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::network::Network;
use crate::net::tls::{NODE_TLS_PORT, TlsPort};
use crate::subsystem::{
    ConfigDisk, Controller, KernelContext, Subsystem, SubsystemEntry, TaskContext, uses,
};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bundle::{CertificateBundle, IssueInputs, LoadResult};
use core::task::Poll;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Resource, ResourceError, Schema};
use rayos_http::virtual_hosts::HostSet;
use rayos_tls::acme::{CHALLENGE_PATH, without_wildcard};
use rayos_tls::{
    AcmeCertificate, AcmeDomain, AuthorityOrigin, AuthoritySecret, DnsProvider,
    ImportedCertificate, ImportedRoots, Provider, TlsError, TrustedRoots, UserCertificate,
    certificate_expiry, certificate_names, is_valid_server_name,
};

uses!(Certificates: Network, NetClients, Cluster, Database);

/// Retry interval while the disk or its files are busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The timeout for loading the certificates. It is in effect unlimited, because the background job may have to wait for
/// a core.
const LOAD_TIMEOUT: Duration = Duration::from_secs(RENEW_AFTER_SECS);
const ROOTS_PATH: &str = "/ca.pem";

limits! {
    /// Named certificates of each kind. Every load parses all of them.
    TLS_CERTIFICATES_MAX = 64;
    /// Bytes of an imported PEM file, which becomes a part of the configuration.
    TLS_PEM_BYTES_MAX = 64 * 1024;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, acme::COMMANDS, acme::dns01::COMMANDS],
    controllers: &[Controller {
        kinds: &[
            Schema::of::<AuthoritySecret>(),
            Schema::of::<ImportedCertificate>(),
            Schema::of::<ImportedRoots>(),
            Schema::of::<AcmeDomain>(),
            Schema::of::<AcmeCertificate>(),
            Schema::of::<DnsProvider>(),
        ],
        check,
        apply,
    }],
    limits: &[LIMITS],
    ..SubsystemEntry::with_constructor(|_| Box::<Certificates>::default())
};

const RENEW_AFTER_SECS: u64 = 86_400;
/// The interval at which to check the clock and the node's names for changes. Checks run only while handshakes occur.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// Approximate time to derive the authority and issue a certificate.
const COST: Duration = Duration::from_millis(10);
const NO_CLOCK: &str = "TLS needs the date; set the clock";

type TaskHandle = Receiver<Result<(), Failure>>;

#[derive(Default)]
pub struct Certificates {
    /// The names in imported and ACME certificates, which clients trust without knowing the cluster.
    pub(crate) names: HostSet,
    /// The name and expiry of each imported certificate. The bundle has them only after a handshake.
    imported_expiries: Vec<(String, u64)>,
    provider: Option<Provider>,
    bundle: Option<Arc<CertificateBundle>>,
    /// The result of the load in progress, and the handle that keeps its task alive.
    loading: Option<(Receiver<LoadResult>, TaskHandle)>,
    check_at: Instant,
    /// Commands waiting for a load, at most one per session.
    waiting: Vec<Sender<LoadResult>>,
    /// Whether a load is needed although no handshake or command waits for it.
    is_wanted: bool,
    is_node_port_open: bool,
    /// Counts the changes of the resources.
    generation: u64,
    /// The authority in the configuration.
    authority: Option<AuthoritySecret>,
    /// The authority of a single node until the configuration has one.
    spare_authority: Option<AuthoritySecret>,
    acme: acme::AcmeRenewal,
}

impl Certificates {
    /// Returns the content type of a path that HTTP serves to everybody.
    pub(crate) fn public_content_type(path: &str) -> Option<&'static str> {
        match path {
            ROOTS_PATH => Some("application/x-pem-file"),
            _ => path.starts_with(CHALLENGE_PATH).then_some("text/plain"),
        }
    }

    /// Returns the file at a public path, if there is one.
    pub(crate) fn poll_public_file(cx: &mut KernelContext, path: &str) -> Poll<Option<String>> {
        if let Some(token) = path.strip_prefix(CHALLENGE_PATH) {
            return Poll::Ready(acme::key_authorization(cx, token));
        } else if unix_secs(cx).is_none() {
            return Poll::Ready(None);
        }
        let bundle = cx.get::<Self>().current(cx);
        cx.get_mut::<Self>().is_wanted |= bundle.is_none();
        bundle.map_or(Poll::Pending, |it| Poll::Ready(Some(it.roots_pem())))
    }

    /// The loaded bundle, unless it is due for renewal.
    fn current(&self, cx: &KernelContext) -> Option<Arc<CertificateBundle>> {
        let bundle = self.bundle.as_ref()?;
        let secs = unix_secs(cx)?;
        let is_fresh = secs.abs_diff(bundle.issued_unix_secs) < RENEW_AFTER_SECS;
        (is_fresh && bundle.inputs == IssueInputs::of(self, cx, secs)?).then(|| bundle.clone())
    }

    fn is_due(&mut self, cx: &mut KernelContext) -> bool {
        if !cx.get::<Network>().has_waiting_handshakes() {
            return false;
        }
        // The clock may have been stepped since the last check.
        if let (Some(provider), Some(secs)) = (&self.provider, unix_secs(cx)) {
            provider.set_time(secs);
        }
        if cx.now() < self.check_at {
            return false;
        }

        self.check_at = cx.now() + CHECK_PERIOD;
        let is_due = self.current(cx).is_none();
        if is_due {
            // Stop using the old certificate, which will have expired if there was no handshake for a week.
            cx.get_mut::<Network>().tls.config = None;
        }
        is_due
    }

    fn begin(&mut self, cx: &mut KernelContext) {
        let provider = self
            .provider
            .get_or_insert_with(|| Provider::new(cx.random_bytes()))
            .clone();
        self.spare_authority.get_or_insert_with(|| {
            AuthoritySecret::new(cx.random_bytes(), AuthorityOrigin::Generated)
        });
        let (sender, loaded) = channel();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut task| {
            sender.send(bundle::load(&mut task, provider).await);
            Ok(())
        });
        self.loading = Some((loaded, task));
    }

    fn on_loaded(&mut self, loaded: &LoadResult, cx: &mut KernelContext) {
        if let Ok(bundle) = loaded {
            self.bundle = Some(bundle.clone());
            if bundle.inputs.generation != self.generation {
                return self.begin(cx);
            }
            for problem in &bundle.problems {
                cx.write_log(Level::Warn, "tls", format_args!("{problem}"));
            }
        }
        let usable = self
            .bundle
            .clone()
            .filter(|it| it.inputs.generation == self.generation);
        let usable = usable.map_or_else(|| loaded.clone(), Ok);
        cx.get_mut::<Network>().tls.config = Some(usable.map(|it| it.config.clone()));
        self.is_wanted = false;
        self.waiting
            .drain(..)
            .for_each(|sender| sender.send(loaded.clone()));
    }

    fn step_acme(&mut self, cx: &mut KernelContext) {
        if self.acme.next_deadline().is_some_and(|at| at <= cx.now()) {
            // A single node gets its authority with the first load.
            self.is_wanted |= self.authority.is_none() && self.current(cx).is_none();
            let now = unix_secs(cx).unwrap_or_default();
            self.acme
                .step(cx, self.authority.map(|it| it.at(now).secret));
        }
    }

    fn maybe_open_node_port(&mut self, cx: &mut KernelContext) {
        // Until the configuration is read, the node would trust an authority that may have been replaced.
        if self.is_node_port_open
            || !matches!(cx.config.disk, ConfigDisk::Loaded | ConfigDisk::Absent)
            || cx.get::<Cluster>().node_id().is_none()
        {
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
        self.step_acme(cx);
        if let Some(loaded) = self.loading.as_ref().and_then(|it| it.0.try_recv()) {
            self.loading = None;
            self.on_loaded(&loaded.unwrap_or(Err(TlsError::Internal.text())), cx);
        } else if self.loading.is_none()
            && (self.is_due(cx) || self.is_wanted || !self.waiting.is_empty())
        {
            self.begin(cx);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        match &self.loading {
            None => (!self.waiting.is_empty())
                .then_some(Instant::ZERO)
                .or(self.acme.next_deadline()),
            Some((loaded, _)) if loaded.is_ready() => Some(Instant::ZERO),
            Some(_) => Some(cx.now() + RETRY_INTERVAL),
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for (name, error) in &self.acme.errors {
            visit(
                "tls status",
                format_args!("cannot get a certificate for {name}: {error}"),
            );
        }
        if let Some(error) = &self.acme.cleanup_error {
            visit(
                "tls status",
                format_args!("cannot delete an ACME challenge from DNS: {error}"),
            );
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.loading.is_none()
    }

    fn visit_measurements(&self, cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        for name in self.acme.errors.keys() {
            let help = "1 for a certificate that could not be obtained or renewed.";
            emit(
                &[("name", name.as_str())],
                visit,
                &[("tls_order_has_failed", help, Value::Gauge(1))],
            );
        }
        for (name, certificate) in self.bundle.iter().flat_map(|it| &it.certificates) {
            let expiry = (
                "tls_certificate_expiry",
                "When a certificate expires, in seconds since 1970.",
                Value::Gauge(certificate.expires_unix_secs),
            );
            emit(&[("name", name)], visit, &[expiry]);
        }
        let Some(now) = unix_secs(cx) else { return };
        for (name, expiry) in &self.imported_expiries {
            let left = (
                "tls_import_expires_in",
                "Time until an imported certificate expires.",
                Value::TimeGauge(Duration::from_secs(expiry.saturating_sub(now))),
            );
            emit(&[("name", name.as_str())], visit, &[left]);
        }
    }
}

fn unix_secs(cx: &KernelContext) -> Option<u64> {
    cx.clock.at(cx.now()).map(|time| time.as_secs())
}

/// Runs a public-key computation outside of the control loop.
async fn run_job<T: Send + 'static>(
    task: &mut TaskContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, &'static str> {
    let job = task.with(|cx, _| cx.start_job(JobOptions::normal(COST), work))?;
    job.await.map_err(|_| TlsError::Internal.text())
}

/// Waits for a bundle that is up to date. With `renews`, it has a new key for the node.
async fn current_bundle(
    task: &mut TaskContext,
    renews: bool,
) -> Result<Arc<CertificateBundle>, Failure> {
    let (sender, receiver) = channel();
    task.with(|cx, _| match cx.get::<Certificates>().current(cx) {
        Some(bundle) if !renews => sender.send(Ok(bundle)),
        _ => {
            let waiting = &mut cx.get_mut::<Certificates>().waiting;
            waiting.retain(|it| !it.is_closed());
            waiting.push(sender);
        }
    });
    Ok(receiver.await??)
}

/// Creates a certificate for a user who will connect to `host`. Returns it with the roots that the user must trust.
pub(crate) async fn issue_to_user(
    task: &mut TaskContext,
    user: String,
    host: &str,
) -> Result<(UserCertificate, String), Failure> {
    let bundle = current_bundle(task, false).await?;
    if !bundle
        .inputs
        .names
        .iter()
        .any(|name| name.eq_ignore_ascii_case(host))
    {
        return Err(
            "this node has no certificate for that host; use an address, or a name in hosts="
                .into(),
        );
    }
    let provider = bundle.provider.clone();
    let issued = run_job(task, move || UserCertificate::generate(&user, &provider)).await?;
    Ok((issued.map_err(TlsError::text)?, bundle.roots_pem()))
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    for kind in [
        ImportedCertificate::KIND,
        ImportedRoots::KIND,
        AcmeDomain::KIND,
        DnsProvider::KIND,
    ] {
        for (index, name) in config.of_kind(kind).into_keys().enumerate() {
            let error = |text| Err(ResourceError::new(config.key(kind, name), text));
            if index == TLS_CERTIFICATES_MAX {
                return error("too many certificates; remove one first");
            } else if !is_valid_server_name(without_wildcard(name)) {
                return error("invalid name; use letters, digits, - and .");
            }
        }
    }
    for (name, ImportedRoots { pem }) in config.all() {
        let error = |text| config.error::<ImportedRoots>(name, text).at("pem");
        TrustedRoots::mozilla()
            .with_pem(pem.as_bytes())
            .map_err(|why| error(why.text()))?;
    }
    acme::check(config)
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let own = cx.get_mut::<Certificates>();
    own.acme.apply(config);
    let imported = config.all::<ImportedCertificate>().map(|(_, it)| it.pem);
    let pems = imported.chain(own.acme.certificates().map(|(_, pem)| pem));
    let names = pems.flat_map(|pem| certificate_names(pem.as_bytes()).unwrap_or_default());
    own.names = HostSet::new(names);
    own.imported_expiries = config
        .all::<ImportedCertificate>()
        .filter_map(|(name, it)| Some((name.into(), certificate_expiry(it.pem.as_bytes())?)))
        .collect();
    let before = core::mem::replace(&mut own.authority, config.get(""));
    own.generation += 1;
    own.check_at = Instant::ZERO;
    if before.map(|it| it.secret) != own.authority.map(|it| it.secret) {
        // A removed node must not keep the connections that it has opened under the old authority.
        let peers = cx.get::<Cluster>().peers().map(|it| it.address.address);
        let trusted = Vec::from_iter(peers.chain(cx.get::<Network>().stack().addresses()));
        cx.get_mut::<Network>().abort_node_tls_except(&trusted);
    }
    cx.get_mut::<Network>().tls.config = None;
    Vec::new()
}
