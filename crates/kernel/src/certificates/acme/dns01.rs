//! Publishes and deletes the TXT records of ACME's dns-01 challenge.
//!
//! Invariant: a record is listed in the store before it is added by RFC 2136, so the leader deletes it even after a
//! cancelled order, an election or a power cut. acme-dns cannot delete; it keeps only the last two records.

use super::{TABLE, fetch, field};
use crate::certificates::{Lookup, NO_CLOCK, unix_secs};
use crate::clients::NetClients;
use crate::cluster::kv::{TableUpdate, update};
use crate::net::network::Network;
use crate::storage::commands::files::read_file;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_dns::update::{TsigKey, TxtRecord, UpdateExchange, UpdateRequest};
use rayos_dns::{DnsError, DomainName};
use rayos_http::{Host, PostBody, Url};
use rayos_socket::packet::Endpoint;
use rayos_tls::acme::AcmeDnsAccount;
use rayos_tls::{AcmeDomain, DnsProvider};
use serde::{Deserialize, Serialize};

const RECORDS_FIELD: &str = "dns records";
/// Enough for two orders with all their aliases. Beyond that, the oldest record is abandoned.
const RECORDS_MAX: usize = 32;
const DELETE_ATTEMPTS_MAX: u8 = 30;
const CREDENTIALS_BYTES_MAX: usize = 4096;
const DNS_PORT: u16 = 53;
const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(3600);

const NAME: Argument = required("NAME", ArgumentKind::Text);
const FILE: Argument = required("FILE", ArgumentKind::File);
const SERVER: Argument = required("SERVER", ArgumentKind::Text).named("--server");
const WAIT: Argument = optional("TIME", ArgumentKind::Text).named("--wait");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "tls",
    actions! {
        "dns add" [NAME, FILE, SERVER, WAIT]
            "add a DNS provider for ACME: a TSIG key with HOST[:PORT], or an acme-dns account with its URL",
            ADMINISTER_FROM_FILE, mutating(add);
        "dns remove" [NAME] "remove a DNS provider and its credentials", ADMINISTER, mutating(remove);
    },
)];

enum DnsClient {
    Rfc2136(Box<NameServer>),
    AcmeDns(Url, AcmeDnsAccount),
}

impl DnsClient {
    fn new(provider: &DnsProvider) -> Result<Self, &'static str> {
        let server = &provider.server;
        if server.starts_with("https://") {
            let url = Url::parse(&format!("{}/update", server.trim_end_matches('/')))?;
            return Ok(Self::AcmeDns(
                url,
                AcmeDnsAccount::parse(&provider.credentials)?,
            ));
        }
        if server.contains(['/', '?', '#']) {
            return Err("SERVER is HOST[:PORT], or the https:// URL of acme-dns");
        }
        let Url { host, port, .. } = Url::parse(server)?;
        let has_port = server.ends_with(&format!(":{port}"));
        Ok(Self::Rfc2136(Box::new(NameServer {
            host,
            port: if has_port { port } else { DNS_PORT },
            key: TsigKey::parse(&provider.credentials)?,
        })))
    }
}

struct NameServer {
    host: Host,
    port: u16,
    key: TsigKey,
}

impl NameServer {
    async fn send(
        &self,
        task: &mut TaskContext,
        request: UpdateRequest<'_>,
    ) -> Result<Option<DomainName>, Failure> {
        let address = match &self.host {
            Host::Address(address) => *address,
            Host::Name(name) => {
                let found = task.request(|cx, reply| {
                    let now = cx.now();
                    cx.get_mut::<NetClients>().resolve(now, name.clone(), reply)
                });
                found.await?.map_err(DnsError::message)?
            }
        };
        task.wait_until(|cx| cx.get::<Network>().stack().is_ready_for(Some(address)))
            .await;
        let id = u16::from_le_bytes(task.with(|cx, _| cx.random_bytes()));
        let now = task.with(|cx, _| unix_secs(cx)).ok_or(NO_CLOCK)?;
        let signed = self.key.sign(request, id, now);
        let reply = task.request(|cx, reply| {
            let exchange =
                UpdateExchange::new(cx.now(), Endpoint::new(address, self.port), &signed);
            cx.get_mut::<NetClients>().update_dns(exchange, reply)
        });
        let reply = reply.await??;
        Ok(self.key.verify(&signed, &reply)?)
    }

    /// Builds a record in the zone that this server has for `name`.
    async fn locate(
        &self,
        task: &mut TaskContext,
        name: &str,
        text: &str,
    ) -> Result<TxtRecord, Failure> {
        let name = DomainName::parse(name).ok_or("the name is too long")?;
        let zone = self.send(task, UpdateRequest::FindZone(&name)).await?;
        Ok(TxtRecord {
            zone: zone.ok_or("the server has no zone for this name")?,
            name,
            text: text.into(),
        })
    }
}

/// A record that may exist on a name server.
#[derive(Serialize, Deserialize)]
struct PublishedRecord {
    provider: String,
    name: String,
    text: String,
    delete_attempts: u8,
}

pub(super) fn has_records(cx: &KernelContext) -> bool {
    !load_records(cx).is_empty()
}

fn load_records(cx: &KernelContext) -> Vec<PublishedRecord> {
    postcard::from_bytes(field(cx, RECORDS_FIELD).unwrap_or_default()).unwrap_or_default()
}

async fn store_records(task: &mut TaskContext, records: &[PublishedRecord]) -> Result<(), Failure> {
    let bytes = postcard::to_vec(records)?;
    update(task, TableUpdate::new(TABLE).put(RECORDS_FIELD, bytes)).await?;
    Ok(())
}

pub(super) fn find_provider(config: &Configuration, name: &str) -> Result<DnsProvider, Failure> {
    config.get(name).ok_or_else(|| {
        Failure::new(format_args!(
            "no DNS provider \"{}\"; see tls dns add",
            excerpt(name)
        ))
    })
}

/// Adds a TXT record, and waits for it to reach the zone's other servers.
pub(super) async fn publish(
    task: &mut TaskContext,
    provider_name: &str,
    name: &str,
    text: &str,
) -> Result<(), Failure> {
    let provider = task.with(|cx, _| find_provider(cx.config.current(), provider_name))?;
    match DnsClient::new(&provider)? {
        DnsClient::Rfc2136(server) => {
            let record = server.locate(task, name, text).await?;
            let mut records = task.with(|cx, _| load_records(cx));
            if records.len() >= RECORDS_MAX {
                abandon(task, &records.remove(0));
            }
            records.push(PublishedRecord {
                provider: provider_name.into(),
                name: name.into(),
                text: text.into(),
                delete_attempts: 0,
            });
            store_records(task, &records).await?;
            server.send(task, UpdateRequest::Add(&record)).await?;
        }
        DnsClient::AcmeDns(url, account) => {
            let body = PostBody {
                content_type: "application/json",
                body: account.update_body(text).into_bytes().into(),
            };
            let status = fetch(task, url, account.headers(), Some(body))
                .await?
                .status;
            if status != 200 {
                return Err(format!("acme-dns answered with status {status}").into());
            }
        }
    }

    task.sleep(Duration::from_secs(provider.wait_secs)).await;
    Ok(())
}

/// Deletes the first listed record, or else moves it to the end of the list. No order may run meanwhile.
pub(super) async fn delete_next(task: &mut TaskContext) -> Result<(), Failure> {
    let mut records = task.with(|cx, _| load_records(cx));
    if records.is_empty() {
        return Ok(());
    }
    let mut record = records.remove(0);
    let result = delete(task, &record).await;
    if result.is_err() {
        record.delete_attempts = record.delete_attempts.saturating_add(1);
        if record.delete_attempts < DELETE_ATTEMPTS_MAX {
            records.push(record);
        } else {
            abandon(task, &record);
        }
    }
    store_records(task, &records).await?;
    result
}

async fn delete(task: &mut TaskContext, published: &PublishedRecord) -> Result<(), Failure> {
    let provider = task.with(|cx, _| find_provider(cx.config.current(), &published.provider))?;
    let DnsClient::Rfc2136(server) = DnsClient::new(&provider)? else {
        return Err("its DNS provider was replaced".into());
    };
    let record = server
        .locate(task, &published.name, &published.text)
        .await?;
    server.send(task, UpdateRequest::Delete(&record)).await?;
    Ok(())
}

fn abandon(task: &mut TaskContext, record: &PublishedRecord) {
    let PublishedRecord { name, text, .. } = record;
    task.with(|cx, _| {
        cx.write_log(
            Level::Warn,
            "acme",
            format_args!("gave up deleting {name} TXT {text}"),
        )
    });
}

fn record_count(cx: &KernelContext, provider: &str) -> usize {
    let records = load_records(cx);
    records.iter().filter(|it| it.provider == provider).count()
}

pub(super) fn report_providers(cx: &KernelContext, report: &mut Report) {
    let providers = Vec::from_iter(cx.config.current().all::<DnsProvider>());
    if providers.is_empty() {
        return;
    }
    let mut table = report.table("dns", columns![provider server wait records]);
    for (name, provider) in providers {
        let wait = Duration::from_secs(provider.wait_secs);
        table.row(cells! { name, provider.server.as_str(), wait, record_count(cx, name) });
    }
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(NAME).unwrap_or_default());
    let path = String::from(call.text(FILE).unwrap_or_default());
    let server = String::from(call.text(SERVER).unwrap_or_default());
    let wait = call.text(WAIT).map_or(Some(DEFAULT_WAIT), parse_duration);
    let Some(wait) = wait.filter(|it| *it <= WAIT_MAX) else {
        return Err(Failure::malformed(format_args!(
            "--wait is a time of at most 1h, such as 30s"
        )));
    };

    let change = ConfigChange::by_caller(call, cx);
    Ok(CommandOutcome::wait(
        CONFIGURE_TIMEOUT,
        async move |mut task| {
            let file = read_file(&mut task, &path, CREDENTIALS_BYTES_MAX).await?;
            let provider = DnsProvider {
                server,
                credentials: String::from_utf8_lossy(&file).into(),
                wait_secs: wait.as_millis().div_ceil(1000),
            };
            DnsClient::new(&provider)?;

            let mut edit = |config: &mut Configuration, _: &KernelContext| {
                config.put(&name, &provider);
                Ok(format!(
                    "added {name}; you can delete the file with its credentials"
                ))
            };
            Ok(change.commit(&mut task, &mut edit).await?)
        },
    ))
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(NAME).unwrap_or_default());
    configure(call, cx, move |config, cx| {
        for (user, domain) in config.all::<AcmeDomain>() {
            if domain.dns.as_ref() == Some(&name) {
                return Err(format!("{user} uses this provider; remove it first").into());
            }
        }
        if !config.remove::<DnsProvider>(&name) {
            return Err("no such DNS provider; see tls status".into());
        }
        Ok(match record_count(cx, &name) {
            0 => format!("removed {name}"),
            _ => format!("removed {name}; delete its remaining _acme-challenge records yourself"),
        })
    })
}
