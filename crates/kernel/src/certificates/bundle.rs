//! Builds the TLS configuration from the resources.

use super::{Certificates, Lookup, NO_CLOCK, run_job, unix_secs};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::net::network::Network;
use crate::subsystem::{ConfigChange, ConfigDisk, KernelContext, TaskContext};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_config::Configuration;
use rayos_tls::{
    Authority, AuthorityOrigin, AuthoritySecret, Certificate, Config, ImportedCertificate,
    ImportedRoots, Provider, TlsError, TrustedRoots, is_valid_server_name,
};

/// The certificate that is used if the client sends no server name or an unknown one.
const DEFAULT_NAME: &str = "default";

pub(super) type LoadResult = Result<Arc<CertificateBundle>, &'static str>;

/// The certificates that were loaded or issued together.
pub(super) struct CertificateBundle {
    pub config: Arc<Config>,
    pub provider: Provider,
    /// The issuing authority and, during a rotation, the other one.
    pub authorities: Vec<Authority>,
    pub certificates: SortedMap<String, Certificate>,
    pub root_count: usize,
    pub problems: Vec<String>,
    pub inputs: IssueInputs,
    pub issued_unix_secs: u64,
}

/// The inputs that a bundle depends on.
#[derive(PartialEq, Eq)]
pub(super) struct IssueInputs {
    pub names: Vec<String>,
    pub authority: AuthoritySecret,
    trusted: Vec<[u8; 32]>,
    pub generation: u64,
    has_disk: bool,
    can_store_authority: bool,
    prefers_aes_gcm: bool,
}

impl IssueInputs {
    pub(super) fn of(own: &Certificates, cx: &KernelContext, unix_secs: u64) -> Option<Self> {
        let config = &cx.boot_view().config;
        let host = cx
            .node_number()
            .map_or("rayos".into(), |node| format!("node{node}"));
        let mut names = [&host, "localhost", "127.0.0.1", "::1"]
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
        let floating = cx.get::<Network>().stack().cluster.for_nodes();
        names.extend(floating.iter().map(|it| it.to_string()));
        names.retain(|name| is_valid_server_name(name));

        // Nodes without a store cannot agree on a generated secret.
        let derived = || {
            Some(AuthoritySecret::new(
                cx.get::<Cluster>().shared_secret()?,
                AuthorityOrigin::ClusterKey,
            ))
        };
        let authority = own.authority.or_else(derived).or(own.spare_authority)?;

        Some(Self {
            names,
            authority: authority.at(unix_secs),
            trusted: authority.trusted_at(unix_secs),
            generation: own.generation,
            has_disk: cx.config.disk == ConfigDisk::Loaded,
            can_store_authority: is_alone(cx),
            prefers_aes_gcm: rayos_base::acceleration::is_aes_gcm_faster(),
        })
    }
}

/// Whether this node is known to be in no cluster. One that has joined with a token finds that out from Raft's log.
fn is_alone(cx: &KernelContext) -> bool {
    cx.get::<Cluster>().node_id().is_none()
        && (cx.node_number().is_none() || cx.get::<Database>().is_running())
}

/// Gives a single node its authority. In a cluster, the leader does that.
async fn store_authority(task: &mut TaskContext) {
    let mut change = ConfigChange::by_kernel("tls authority");
    change.is_local = true;
    let mut edit = |config: &mut Configuration, cx: &KernelContext| {
        cx.get::<Certificates>()
            .spare_authority
            .inspect(|it| config.put("", it));
        Ok(String::new())
    };
    if task.with(|cx, _| is_alone(cx) && !cx.config.current().contains::<AuthoritySecret>("")) {
        // After a failure, the spare authority is used from memory, and the next load tries again.
        let _ = change.commit(task, &mut edit).await;
    }
}

pub(super) async fn load(task: &mut TaskContext, provider: Provider) -> LoadResult {
    store_authority(task).await;
    let sources = task.with(|cx, _| {
        let own = cx.get::<Certificates>();
        let config = cx.config.current();
        let unix_secs = unix_secs(cx)?;
        provider.set_time(unix_secs);
        Some(BundleSources {
            provider,
            inputs: IssueInputs::of(own, cx, unix_secs)?,
            unix_secs,
            certificates: config
                .all::<ImportedCertificate>()
                .map(|(name, it)| (name.into(), it.pem))
                .chain(own.acme.certificates())
                .collect(),
            roots: config
                .all::<ImportedRoots>()
                .map(|(name, it)| (name.into(), it.pem))
                .collect(),
            previous: own.bundle.clone(),
        })
    });
    let sources = sources.ok_or(NO_CLOCK)?;
    run_job(task, move || sources.build())
        .await?
        .map(Arc::new)
        .map_err(TlsError::text)
}

struct BundleSources {
    provider: Provider,
    inputs: IssueInputs,
    unix_secs: u64,
    /// Names with their PEM text, as in `roots`.
    certificates: Vec<(String, String)>,
    roots: Vec<(String, String)>,
    previous: Option<Arc<CertificateBundle>>,
}

impl BundleSources {
    fn build(self) -> Result<CertificateBundle, TlsError> {
        let Self {
            mut provider,
            inputs,
            ..
        } = self;
        if inputs.prefers_aes_gcm {
            provider.prefer_aes_gcm();
        }

        let authorities = match self
            .previous
            .filter(|it| it.inputs.trusted == inputs.trusted)
        {
            Some(previous) => previous.authorities.clone(),
            None => inputs
                .trusted
                .iter()
                .map(|it| Authority::new(it))
                .collect::<Result<_, _>>()?,
        };

        let mut certificates = SortedMap::new();
        let mut roots = TrustedRoots::mozilla();
        let mut problems = Vec::new();
        for (name, pem) in self.certificates {
            match Certificate::from_pem(pem.as_bytes(), &provider) {
                Ok(certificate) => drop(certificates.insert(name, certificate)),
                Err(why) => problems.push(format!("{name}: {}", why.text())),
            }
        }
        for (name, pem) in self.roots {
            match roots.clone().with_pem(pem.as_bytes()) {
                Ok(more) => roots = more,
                Err(why) => problems.push(format!("{name}: {}", why.text())),
            }
        }

        let root_count = roots.count();
        let all = certificates.values().cloned().collect();
        let config = Config::new(
            &provider,
            &authorities,
            &inputs.names,
            all,
            certificates.get(DEFAULT_NAME),
            roots,
        )?;
        Ok(CertificateBundle {
            config: Arc::new(config),
            provider,
            authorities,
            certificates,
            root_count,
            problems,
            inputs,
            issued_unix_secs: self.unix_secs,
        })
    }
}

impl CertificateBundle {
    /// The roots that clients should trust.
    pub(super) fn roots_pem(&self) -> String {
        self.authorities.iter().map(Authority::root_pem).collect()
    }
}
