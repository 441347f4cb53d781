//! L5: the certificates that TLS presents and trusts.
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
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bundle::{Bundle, Sources};
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::oneshot::{Answer, Reply};
use rayos_base::time::{Duration, Instant};
use rayos_tls::{Provider, TlsError, is_server_name};
use reader::{Directory, Reader};

limits! {
    /// Files with certificates and keys that are read.
    TLS_FILES_MAX = 64;
    /// Bytes of these files together; a list of all public roots has a quarter of a megabyte.
    TLS_FILES_BYTES_MAX = 512 * 1024;
}

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    limits: &[OWN],
    routes: &[commands::AUTHORITY_ROUTE],
    ..Entry::of(|_| Box::<Certificates>::default())
};

const RENEW_AFTER_SECS: u64 = 86_400;
/// How often the clock and the node's names are looked at while there are handshakes.
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// About what it takes to derive the authority and to issue a certificate.
const COST: Duration = Duration::from_millis(10);
const NO_CLOCK: &str = "TLS needs the date; set the clock";

type Loaded = Result<Arc<Bundle>, &'static str>;

#[derive(Default)]
pub struct Certificates {
    provider: Option<Provider>,
    bundle: Option<Arc<Bundle>>,
    stage: Stage,
    check_at: Instant,
    /// Commands that wait for the next load, and for the current one: at most one for each session.
    asking: Vec<Reply<Loaded>>,
    waiting: Vec<Reply<Loaded>>,
    is_node_port_open: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Reading(Box<Reader>, Sources),
    Building(Answer<Result<Bundle, TlsError>>),
}

/// What a node's certificate and authority depend on.
#[derive(Clone, PartialEq, Eq)]
struct Facts {
    names: Vec<String>,
    cluster_secret: Option<[u8; 32]>,
    has_disk: bool,
}

impl Facts {
    fn of(around: &Around) -> Self {
        let config = &around.boot().config;
        let own = config
            .cluster
            .node
            .map_or("rayos".into(), |node| format!("node{node}"));
        let mut names = [&own, "localhost", "127.0.0.1", "::1"]
            .map(String::from)
            .to_vec();
        names.extend(config.hosts.iter().map(|host| host.as_str().into()));
        let responder = around.get::<Network>().mdns.responder();
        names.extend(responder.and_then(|it| it.claimed()).map(String::from));
        names.extend(around.get::<Network>().addresses().map(|it| it.to_string()));
        names.retain(|name| is_server_name(name));
        Self {
            names,
            cluster_secret: around.get::<Cluster>().authority_secret(),
            has_disk: around.get::<Storage>().files.is_mounted(),
        }
    }
}

impl Certificates {
    /// What is loaded, unless it is due for renewal.
    fn current(&self, around: &Around) -> Option<Arc<Bundle>> {
        let (bundle, secs) = (self.bundle.as_ref()?, unix_secs(around)?);
        let is_fresh = secs.abs_diff(bundle.issued_unix_secs) < RENEW_AFTER_SECS;
        (is_fresh && bundle.facts == Facts::of(around)).then(|| bundle.clone())
    }

    fn is_due(&mut self, around: &mut Around) -> bool {
        if !around.get::<Network>().has_waiting_handshakes() || around.now() < self.check_at {
            return false;
        }
        self.check_at = around.now() + CHECK_PERIOD;
        if let (Some(provider), Some(secs)) = (&self.provider, unix_secs(around)) {
            provider.set_time(secs);
        }
        let is_due = self.current(around).is_none();
        if is_due {
            // After a week without handshakes, the old certificate has expired.
            around.get_mut::<Network>().tls.config = None;
        }
        is_due
    }

    fn begin(&mut self, around: &mut Around) -> Result<Stage, &'static str> {
        self.waiting.append(&mut self.asking);
        let unix_secs = unix_secs(around).ok_or(NO_CLOCK)?;
        let (seed, secret) = (around.seed(), around.seed());
        let provider = self.provider.get_or_insert_with(|| Provider::new(seed));
        provider.set_time(unix_secs);
        let sources = Sources {
            provider: provider.clone(),
            facts: Facts::of(around),
            unix_secs,
            // A disk that is formatted later gets the authority that clients know already.
            secret: self.bundle.as_ref().map_or(secret, |it| it.secret),
            previous: self.bundle.clone(),
        };
        let own_secret = sources
            .facts
            .cluster_secret
            .is_none()
            .then_some(sources.secret);
        Ok(Stage::Reading(
            Box::new(Reader::new(around.now(), own_secret)),
            sources,
        ))
    }

    fn build(
        mut sources: Sources,
        directory: Directory,
        around: &mut Around,
    ) -> Result<Stage, &'static str> {
        sources.facts.has_disk = around.get::<Storage>().files.is_mounted();
        let job = around.start_job(Order::usual(COST), move || Bundle::new(sources, directory));
        job.map(Stage::Building)
    }

    fn advance(&mut self, around: &mut Around) -> Result<Stage, &'static str> {
        match core::mem::take(&mut self.stage) {
            Stage::Idle if self.is_due(around) || !self.asking.is_empty() => self.begin(around),
            Stage::Idle => Ok(Stage::Idle),
            Stage::Reading(mut reader, sources) => {
                match reader.step(around.now(), around.get_mut()) {
                    Some(directory) => Self::build(sources, directory, around),
                    None => Ok(Stage::Reading(reader, sources)),
                }
            }
            Stage::Building(answer) => {
                let Some(built) = answer.take() else {
                    return Ok(Stage::Building(answer));
                };
                let bundle = built
                    .unwrap_or(Err(TlsError::Internal))
                    .map_err(TlsError::text)?;
                self.on_loaded(&Ok(Arc::new(bundle)), around);
                Ok(Stage::Idle)
            }
        }
    }

    fn on_loaded(&mut self, loaded: &Loaded, around: &mut Around) {
        if let Ok(bundle) = loaded {
            for problem in &bundle.problems {
                around.note(Level::Warn, "tls", format_args!("{problem}"));
            }
            self.bundle = Some(bundle.clone());
        }
        let usable = self.bundle.clone().map_or_else(|| loaded.clone(), Ok);
        around.get_mut::<Network>().tls.config = Some(usable.map(|it| it.config.clone()));
        self.waiting
            .drain(..)
            .for_each(|reply| reply.send(loaded.clone()));
    }

    fn maybe_open_node_port(&mut self, around: &mut Around) {
        if self.is_node_port_open || around.get::<Cluster>().node().is_none() {
            return;
        }
        self.is_node_port_open = true;
        if let Err(why) = around
            .get_mut::<Network>()
            .open_tls(NODE_TLS_PORT, TlsPort::Nodes)
        {
            around.note(
                Level::Error,
                "tls",
                format_args!("port {NODE_TLS_PORT}: {why}"),
            );
        }
    }
}

impl Subsystem for Certificates {
    fn step(&mut self, around: &mut Around) {
        self.maybe_open_node_port(around);
        match self.advance(around) {
            Ok(stage) => self.stage = stage,
            Err(why) => self.on_loaded(&Err(why), around),
        }
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        match &self.stage {
            Stage::Idle => (!self.asking.is_empty()).then_some(Instant::ZERO),
            Stage::Reading(reader, _) => Some(reader.next_deadline()),
            Stage::Building(_) => None,
        }
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        for (file, certificate) in self.bundle.iter().flat_map(|it| &it.files) {
            let expiry = (
                "tls_certificate_expiry",
                "When a certificate expires, in seconds since 1970.",
                Value::Level(certificate.expires_unix_secs),
            );
            hand_out(&[("file", file)], visit, &[expiry]);
        }
    }
}

fn unix_secs(around: &Around) -> Option<u64> {
    around.clock.at(around.now()).map(|time| time.as_secs())
}
