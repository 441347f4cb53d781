//! Orders and renews certificates by ACME.
//!
//! The leader runs one order at a time. The challenge and the failures are in the store's table `acme`, so any node can
//! answer the challenge, and the back-off outlasts reboots and elections.

pub(super) mod dns01;

use super::commands::date;
use super::{Certificates, Lookup, NO_CLOCK, TaskHandle, current_bundle, run_job, unix_secs};
use crate::clients::{NetClients, report};
use crate::cluster::kv::{Database, TableUpdate, update};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::log::Level;
use rayos_base::report::Report;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, ResourceError};
use rayos_http::{Fetch, PostBody, Url};
use rayos_tls::acme::{
    AcmeOrder, AcmeRequest, AcmeResponse, AcmeStep, ChallengeProof, ChallengeType,
};
use rayos_tls::{AcmeCertificate, AcmeDomain, DnsProvider};
use serde::{Deserialize, Serialize};

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const TABLE: &str = "acme";
/// The fields without a space are domain names.
const CHALLENGE_FIELD: &str = "key authorization";
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// The time for followers to apply the challenge.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The first pause after a failure. With doubling, it stays within Let's Encrypt's five failures an hour.
const BACKOFF_SECS: u64 = 120;
const BACKOFF_DOUBLINGS_MAX: u32 = 8;
const CLEANUP_RETRY_INTERVAL: Duration = Duration::from_secs(120);

const DIRECTORY: Argument = required("URL", ArgumentKind::Text).named("--directory");
const DNS: Argument = optional("PROVIDER", ArgumentKind::Text).named("--dns");
const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "tls",
    actions! {
        "acme add" [DIRECTORY, DNS, NAME, any_number_of("NAME", ArgumentKind::Text)]
            "get and renew a certificate, accepting the server's terms; wildcards need --dns",
            ADMINISTER, mutating(add);
        "acme remove" [NAME] "stop serving and renewing a certificate from ACME",
            ADMINISTER, mutating(remove);
    },
)];

#[derive(Default)]
pub(super) struct AcmeRenewal {
    /// Each domain with its certificate, if it has one.
    domains: SortedMap<String, (AcmeDomain, Option<AcmeCertificate>)>,
    /// The order in progress, with the name and digest of its domain.
    order: Option<(String, Digest, TaskHandle)>,
    /// This node's own copy of its last failure, because a full store cannot record it.
    last_failure: Option<(String, OrderFailure)>,
    has_dns_providers: bool,
    /// The task that deletes a TXT record. It never runs together with an order.
    cleanup: Option<TaskHandle>,
    cleanup_at: Instant,
    pub cleanup_error: Option<String>,
    check_at: Instant,
    /// The errors by domain, as of the last check.
    pub errors: SortedMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct OrderFailure {
    digest: Digest,
    count: u32,
    retry_unix_secs: u64,
    text: String,
}

fn field<'a>(cx: &'a KernelContext, name: &str) -> Option<&'a [u8]> {
    Some(cx.get::<Database>().table(TABLE)?.1?.get(name.as_bytes())?)
}

pub(super) fn key_authorization(cx: &KernelContext, token: &str) -> Option<String> {
    let text = str::from_utf8(field(cx, CHALLENGE_FIELD)?).ok()?;
    (text.split_once('.')?.0 == token).then(|| text.into())
}

pub(super) fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (name, domain) in config.all::<AcmeDomain>() {
        domain
            .check_names(name)
            .map_err(|why| config.error::<AcmeDomain>(name, why))?;
        https_url(&domain.directory)
            .map_err(|why| config.error::<AcmeDomain>(name, why).at("directory"))?;
    }
    Ok(())
}

fn https_url(text: &str) -> Result<Url, Failure> {
    text.strip_prefix("https://")
        .ok_or("the URL of an ACME server must start with https://")?;
    Ok(Url::parse(text)?)
}

impl AcmeRenewal {
    pub(super) fn apply(&mut self, config: &Configuration) {
        self.domains = config
            .all()
            .map(|(name, it)| (name.into(), (it, config.get(name))))
            .collect();
        self.order.take_if(|it| !self.domains.contains_key(&it.0));
        self.errors
            .retain(|name, _| self.domains.contains_key(name));
        self.has_dns_providers = config.all::<DnsProvider>().next().is_some();
        // The change may have repaired or removed a provider.
        self.cleanup_at = Instant::ZERO;
        self.cleanup_error = None;
    }

    /// The issued certificates, as names with their PEM text.
    pub(super) fn certificates(&self) -> impl Iterator<Item = (String, String)> {
        self.domains
            .iter()
            .filter_map(|(name, it)| Some((format!("acme:{name}"), it.1.as_ref()?.pem.clone())))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (self.has_dns_providers || !self.domains.is_empty()).then_some(self.check_at)
    }

    fn failure(&self, cx: &KernelContext, name: &str, digest: Digest) -> Option<OrderFailure> {
        let stored = field(cx, name).and_then(|it| postcard::from_bytes(it).ok());
        let own = self
            .last_failure
            .clone()
            .filter(|it| it.0 == name)
            .map(|it| it.1);
        own.or(stored).filter(|it| it.digest == digest)
    }

    /// Starts an order if one is due. `secret` is that of the authority, from which the account's key is derived.
    pub(super) fn step(&mut self, cx: &mut KernelContext, secret: Option<[u8; 32]>) {
        self.check_at = cx.now() + CHECK_PERIOD;
        let now = match cx
            .get::<Database>()
            .check_running()
            .and_then(|()| Ok(unix_secs(cx).ok_or(NO_CLOCK)?))
        {
            Ok(now) => now,
            Err(why) => {
                return self
                    .errors
                    .extend(self.domains.keys().map(|it| (it.clone(), why.text.clone())));
            }
        };

        let is_leader = cx.get::<Database>().is_leader();
        self.order.take_if(|_| !is_leader);
        self.last_failure.take_if(|(name, it)| {
            !is_leader || field(cx, name) == postcard::to_vec(it).ok().as_deref()
        });
        self.maybe_finish_order(cx, now);
        self.step_cleanup(cx, is_leader);

        self.errors.clear();
        let Some(secret) = secret else { return };
        for (name, (domain, issued)) in &self.domains {
            let digest = domain.digest(name, &secret);
            if issued
                .as_ref()
                .is_some_and(|it| it.digest == digest && now < it.renew_unix_secs)
            {
                continue;
            }

            let failure = self.failure(cx, name, digest);
            let describe = |it: &OrderFailure| {
                (
                    name.clone(),
                    format!("{}; next try at {}", it.text, date(it.retry_unix_secs)),
                )
            };
            self.errors.extend(failure.as_ref().map(describe));

            if is_leader
                && self.order.is_none()
                && self.cleanup.is_none()
                && failure.is_none_or(|it| it.retry_unix_secs <= now)
            {
                let first = name.clone();
                let domain = domain.clone();
                let task = cx.start_task(STEP_TIMEOUT, async move |mut task| {
                    order(&mut task, &first, &domain, secret).await
                });
                self.order = Some((name.clone(), digest, task));
            }
        }
    }

    fn step_cleanup(&mut self, cx: &mut KernelContext, is_leader: bool) {
        if !is_leader || !dns01::has_records(cx) {
            self.cleanup = None;
            self.cleanup_error = None;
            return;
        }
        if let Some(result) = self.cleanup.as_ref().and_then(|it| it.try_recv()) {
            self.cleanup = None;
            if let Ok(Err(why)) = result {
                self.cleanup_at = cx.now() + CLEANUP_RETRY_INTERVAL;
                self.cleanup_error = Some(why.text);
            }
        }
        if self.cleanup.is_none() && self.order.is_none() && self.cleanup_at <= cx.now() {
            let task = cx.start_task(STEP_TIMEOUT, async move |mut task| {
                dns01::delete_next(&mut task).await
            });
            self.cleanup = Some(task);
        }
    }

    fn maybe_finish_order(&mut self, cx: &mut KernelContext, now: u64) -> Option<()> {
        let (name, digest, task) = self.order.take_if(|it| it.2.is_ready())?;
        let mut change = TableUpdate::new(TABLE).delete(CHALLENGE_FIELD);
        if let Err(Failure { text, .. }) = task.try_recv()?.ok()? {
            cx.write_log(Level::Warn, "acme", format_args!("{name}: {text}"));
            let count = self
                .failure(cx, &name, digest)
                .map_or(0, |it| it.count.min(BACKOFF_DOUBLINGS_MAX));
            let failure = OrderFailure {
                digest,
                count: count + 1,
                retry_unix_secs: now + (BACKOFF_SECS << count),
                text,
            };
            change = change.put(&name, postcard::to_vec(&failure).ok()?);
            self.last_failure = Some((name, failure));
        } else {
            cx.write_log(
                Level::Info,
                "acme",
                format_args!("{name}: got a certificate"),
            );
            change = change.delete(&name);
        }
        drop(cx.get_mut::<Database>().update_table(change));
        Some(())
    }

    pub(super) fn report(&self, cx: &KernelContext, report: &mut Report) {
        dns01::report_providers(cx, report);
        if self.domains.is_empty() {
            return;
        }
        let mut table = report.table("acme", columns![name renews state]);
        for (name, (_, issued)) in &self.domains {
            let renews = issued.as_ref().map(|it| date(it.renew_unix_secs));
            let state = if issued.is_some() {
                "issued"
            } else {
                "ordering"
            };
            table.row(cells! { name.as_str(), renews.as_deref(), self.errors.get(name).map_or(state, String::as_str) });
        }
    }
}

async fn order(
    task: &mut TaskContext,
    name: &str,
    domain: &AcmeDomain,
    secret: [u8; 32],
) -> Result<(), Failure> {
    let bundle = current_bundle(task, false).await?;
    let provider = bundle.provider.clone();
    let names = domain.names(name);
    let challenge_type = match domain.dns {
        Some(_) => ChallengeType::Dns01,
        None => ChallengeType::Http01,
    };
    let mut order = run_job(task, move || {
        AcmeOrder::new(provider, secret, names, challenge_type)
    })
    .await?;

    let mut request = AcmeRequest {
        url: domain.directory.clone(),
        ..AcmeRequest::default()
    };
    let (pem, expires_unix_secs) = loop {
        let response = send(task, domain, request).await?;
        let step;
        (step, order) = run_job(task, move || (order.on_response(response), order)).await?;
        match step? {
            AcmeStep::Send(next) => request = next,
            AcmeStep::Issued {
                pem,
                expires_unix_secs,
            } => break (pem, expires_unix_secs),
        }
    };

    let now = task.with(|cx, _| unix_secs(cx)).ok_or(NO_CLOCK)?;
    let lifetime = expires_unix_secs
        .checked_sub(now)
        .filter(|it| *it > BACKOFF_SECS);
    let lifetime = lifetime.ok_or("the new certificate expires at once; check the clock")?;
    let issued = AcmeCertificate {
        pem,
        digest: domain.digest(name, &secret),
        renew_unix_secs: now + lifetime / 3 * 2,
    };

    let mut edit = |config: &mut Configuration, _: &KernelContext| {
        config.put(name, &issued);
        Ok(String::new())
    };
    Ok(ConfigChange::by_kernel("acme")
        .commit(task, &mut edit)
        .await?)
}

async fn send(
    task: &mut TaskContext,
    domain: &AcmeDomain,
    request: AcmeRequest,
) -> Result<AcmeResponse, Failure> {
    let url = https_url(&request.url)?;
    match request.proof {
        Some(ChallengeProof::KeyAuthorization(text)) => {
            update(task, TableUpdate::new(TABLE).put(CHALLENGE_FIELD, text)).await?;
            task.sleep(PROPAGATION_DELAY).await;
        }
        Some(ChallengeProof::TxtRecord { name, text }) => {
            let provider = domain.dns.as_deref().unwrap_or_default();
            dns01::publish(task, provider, &name, &text)
                .await
                .map_err(|why| format!("cannot publish {name}: {}", why.text))?;
        }
        None => {}
    }
    task.sleep(request.delay).await;
    let body = request.body.map(|it| PostBody {
        content_type: "application/jose+json",
        body: it.into_bytes().into(),
    });
    fetch(task, url, String::new(), body).await
}

async fn fetch(
    task: &mut TaskContext,
    url: Url,
    headers: String,
    body: Option<PostBody>,
) -> Result<AcmeResponse, Failure> {
    task.wait_until(|cx| cx.get::<Network>().stack().is_ready_for(url.address()))
        .await;

    let fetch = task.request(|cx, reply| {
        let mut fetch = Fetch::new(cx.now(), url)
            .with_headers(headers)
            .keeping_body(RESPONSE_BYTES_MAX);
        if let Some(body) = body {
            fetch = fetch.with_body(body);
        }
        cx.get_mut::<NetClients>().fetch(fetch, reply)
    });
    let fetch = fetch.await?;

    let summary = fetch
        .result()
        .transpose()
        .map_err(|why| report::failure(why, &fetch))?;
    let is_whole = summary.is_some_and(|it| it.body_bytes == fetch.body_preview().len() as u64);
    let head = fetch
        .response_head()
        .filter(|_| is_whole)
        .ok_or("the server's response is too long")?;

    Ok(AcmeResponse {
        status: head.status,
        nonce: head.replay_nonce.map(String::from),
        location: head.location.map(String::from),
        retry_after: head.retry_after,
        body: fetch.body_preview().into(),
    })
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.text(NAME).unwrap_or_default().to_ascii_lowercase();
    let domain = AcmeDomain {
        directory: call.text(DIRECTORY).unwrap_or_default().into(),
        dns: call.text(DNS).map(String::from),
        aliases: Vec::from_iter(call.rest().iter().map(|it| it.to_ascii_lowercase())),
    };
    reset_backoff(cx, &name);
    configure(call, cx, move |config, _| {
        if let Some(provider) = &domain.dns {
            dns01::find_provider(config, provider)?;
        }
        config.put(&name, &domain);
        Ok(format!("added {name}; see tls status"))
    })
}

/// Orders a certificate for `host`. Without a directory or a provider, one that exists or is on order will do.
///
/// Returns the directory if it has placed an order.
pub(crate) fn ensure_certificate(
    config: &mut Configuration,
    host: &str,
    is_certified: bool,
    directory: Option<&str>,
    dns: Option<&str>,
) -> Result<Option<String>, Failure> {
    let is_ordered = config
        .all::<AcmeDomain>()
        .any(|(name, domain)| domain.names(name).iter().any(|it| it == host));
    if (is_certified || is_ordered) && directory.is_none() && dns.is_none() {
        return Ok(None);
    }
    let mut domain = config.get(host).unwrap_or_else(|| AcmeDomain {
        directory: LETS_ENCRYPT.into(),
        aliases: Vec::new(),
        dns: None,
    });
    if let Some(directory) = directory {
        domain.directory = directory.into();
    }
    if let Some(provider) = dns {
        dns01::find_provider(config, provider)?;
        domain.dns = Some(provider.into());
    }
    config.put(host, &domain);
    Ok(Some(domain.directory))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.text(NAME).unwrap_or_default().to_ascii_lowercase();
    reset_backoff(cx, &name);
    configure(call, cx, move |config, _| {
        if config.remove::<AcmeDomain>(&name) | config.remove::<AcmeCertificate>(&name) {
            Ok(format!("removed {name}"))
        } else {
            Err("no such name; see tls status".into())
        }
    })
}

fn reset_backoff(cx: &mut KernelContext, name: &str) {
    cx.get_mut::<Certificates>().acme.last_failure = None;
    drop(
        cx.get_mut::<Database>()
            .update_table(TableUpdate::new(TABLE).delete(name)),
    );
}
