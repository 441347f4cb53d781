//! The commands `net ping`, `net dns`, `net names` and `net fetch`.

use super::Lookup;
use crate::clients::NetClients;
use crate::clients::{FETCH_TIMEOUT, LOOKUP_TIMEOUT, report};
use crate::net::network::Network;
use crate::net::report_ping;
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::boxed::Box;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::capability::{Capability, CapabilityRequest};
use rayos_base::report::Report;
use rayos_base::span::{self, OpenSpan};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::token::redacted;
use rayos_dns::{DnsRecordType, DomainName};
use rayos_fat::files::{FileAction, FileRequest};
use rayos_http::{Fetch, Url};
use rayos_ip::ping::PingRequest;

const PING_COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: PING_COUNT_MAX,
    },
)
.named("--count");
const RECORD_TYPE: Argument = optional("KIND", ArgumentKind::Keyword(RECORD_TYPES)).named("--type");
const OUTPUT: Argument = optional("FILE", ArgumentKind::File).named("--output");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "net",
    actions! {
        "ping" [required("TARGET", ArgumentKind::Text), PING_COUNT]
            "ping a host and measure the round trips", NET, mutating(ping);
        "dns" [required("NAME", ArgumentKind::Text), RECORD_TYPE]
            "look up a name", NET, mutating(dns);
        "names" [] "show the name servers, lookups and cached answers", READ_ONLY, read_only(names);
        "fetch" [required("URL", ArgumentKind::Text), OUTPUT]
            "fetch a URL by HTTP or HTTPS and measure the transfer",
            NET, mutating(fetch);
    },
)];

pub(crate) const RECORD_TYPES: &[&str] = &[DnsRecordType::A.name(), DnsRecordType::Aaaa.name()];

fn dns(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    if word.parse::<IpAddr>().is_ok() {
        return Err(invalid_argument(word, "this is an address; give a name"));
    }
    let name = name(word)?;
    let kind = match call.text(RECORD_TYPE) {
        Some(word) if word == DnsRecordType::Aaaa.name() => DnsRecordType::Aaaa,
        _ => DnsRecordType::A,
    };
    Ok(CommandOutcome::wait(LOOKUP_TIMEOUT, async move |mut cx| {
        cx.wait_until(|kernel| kernel.get::<Network>().stack().is_ready_for(None))
            .await;
        let answer = cx.request(|kernel, reply| {
            let now = kernel.now();
            let clients = kernel.get_mut::<NetClients>();
            clients.look_up(now, &name, kind, reply)
        });
        let answer = answer.await?;
        cx.with_report(|out| report::lookup(&name, &answer, out));
        Ok(())
    }))
}

/// Parses an argument as a host name.
pub(crate) fn name(word: &str) -> Result<Box<DomainName>, Failure> {
    let name = DomainName::parse(word).map(Box::new);
    name.ok_or_else(|| invalid_argument(word, "not a host name or address"))
}

pub(crate) fn invalid_argument(word: &str, reason: &'static str) -> Failure {
    Failure::malformed(format_args!("\"{}\": {reason}", excerpt(word)))
}

/// Resolves a host name.
pub(crate) async fn resolve(
    cx: &mut TaskContext,
    name: Box<DomainName>,
) -> Result<IpAddr, Failure> {
    let shown = name.clone();
    let found = cx.request(|kernel, reply| {
        let now = kernel.now();
        kernel.get_mut::<NetClients>().resolve(now, name, reply)
    });
    let found = found.await?;
    found.map_err(|failure| report::UnresolvedHost(&shown, failure).into())
}

fn fetch(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let url = Url::parse(word).map_err(|reason| invalid_argument(word, reason))?;
    let file = match call.text(OUTPUT) {
        None => None,
        Some(path) => {
            let denied = "saving the download needs the capability DISK_W; see cap list";
            check_capability(Capability::DiskWrite, call.subject, kernel).ok_or(denied)?;
            Some(files::file_request(path, FileAction::Receive)?)
        }
    };
    Ok(CommandOutcome::wait(FETCH_TIMEOUT, async move |mut cx| {
        let fetched = fetch_url(&mut cx, url, file).await?;
        cx.with_report(|out| report::fetch(&fetched, out));
        Ok(())
    }))
}

/// Fetches a URL, into `file` if one is given.
async fn fetch_url(
    cx: &mut TaskContext,
    url: Url,
    file: Option<FileRequest>,
) -> Result<Box<Fetch>, Failure> {
    let address = url.address();
    let is_saved = file.is_some();
    cx.wait_until(|kernel| {
        kernel.get::<Network>().stack().is_ready_for(address)
            && (!is_saved || files::is_storage_ready(kernel))
    })
    .await;

    let span = cx.with(|kernel, _| begin_span(kernel, &url));
    let owner = files::task_owner(cx);
    let fetched = cx.request(|kernel, reply| {
        let now = kernel.now();
        let files = &mut kernel.get_mut::<Storage>().files;
        let file = file
            .map(|request| files.start(owner, request, None))
            .transpose()?;

        let headers = span.map(|open| kernel.spans.headers(open.context()));
        let headers = headers.unwrap_or_default();
        let mut fetch = Fetch::new(now, url).with_headers(headers);
        if let Some(file) = file {
            fetch = fetch.saving_to(file);
        }

        let begun = kernel.get_mut::<NetClients>().fetch(fetch, reply);
        if let (Err(_), Some(file)) = (&begun, file) {
            kernel.get_mut::<Storage>().files.cancel(file);
        }
        begun.map_err(Failure::from)
    });

    let fetched = fetched.await;
    cx.with(|kernel, _| end_span(kernel, span, &fetched));
    fetched
}

/// Starts a span for the request within the command's trace. The remote server may add its own spans to that trace.
fn begin_span(cx: &mut KernelContext, url: &Url) -> Option<OpenSpan> {
    let now = cx.now();
    let cause = cx.spans.current_context()?;
    let open = cx.spans.begin(now, "fetch", span::SpanKind::Client, cause);
    let url = alloc::format!("{url}");
    cx.spans.set_attribute(&open, "url", &*redacted::<64>(&url));
    Some(open)
}

fn end_span(cx: &mut KernelContext, span: Option<OpenSpan>, fetched: &Result<Box<Fetch>, Failure>) {
    let now = cx.now();
    let spans = &mut cx.spans;
    let Some(open) = span else { return };
    match fetched.as_ref().map(|fetch| fetch.result()) {
        Ok(Some(Ok(fetched))) => {
            spans.set_attribute(&open, "status", u64::from(fetched.status));
            spans.end(now, open);
        }
        Ok(Some(Err(error))) => spans.fail(now, open, format_args!("{error}")),
        Ok(None) => spans.end(now, open),
        Err(failure) => spans.fail(now, open, format_args!("{}", failure.text)),
    }
}

/// Checks a capability that a command needs only with certain arguments. Capabilities that it always needs are checked
/// before it starts.
pub(crate) fn check_capability(
    capability: Capability,
    by: Subject,
    cx: &mut KernelContext,
) -> Option<()> {
    let now = cx.now();
    let grants = cx.handlers.grants_mut();
    let passed = grants
        .check(now, &CapabilityRequest::of(by, capability))
        .ok()?;
    if let Some(ticket) = passed.ticket {
        grants.release(ticket);
    }
    Some(())
}

fn names(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let servers = cx
        .get::<Network>()
        .stack()
        .name_servers(&cx.boot_view().config.dns);
    let mut table = report.table("name servers", columns![address]);
    for server in &servers {
        table.row(cells! { format_args!("{server}") });
    }
    let resolver = cx.get::<NetClients>().resolver();
    report
        .fields("lookups")
        .value("running", resolver.active_lookup_count())
        .value("cached", resolver.cached_count(now))
        .counters(&resolver.counters);
    let mut table = report.table("cache", columns![name kind address ttl_ns]);
    resolver.visit_cache(now, &mut |entry| {
        let address = entry.address.map(|it| alloc::format!("{it}"));
        table.row(cells! { entry.name.as_str(), entry.kind.name(), address.as_deref(), entry.ttl });
    });
    Ok(())
}

/// The maximum number of echo requests that one `net ping` sends. Sending them takes 15 minutes.
pub(crate) const PING_COUNT_MAX: u64 = 900;

fn ping(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let address = word.parse::<IpAddr>().ok();
    let mut request = PingRequest::new(address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));
    if let Some(count) = call.number(PING_COUNT) {
        request.count = count as u32;
    }
    if request.target.is_loopback() {
        request.interval = Duration::from_millis(100);
    }
    let name = match address {
        Some(_) => None,
        None => Some(name(word)?),
    };
    let limit = LOOKUP_TIMEOUT.saturating_add(request.max_duration());
    Ok(CommandOutcome::wait(limit, async move |mut cx| {
        cx.wait_until(|kernel| kernel.get::<Network>().stack().is_ready_for(address))
            .await;
        if let Some(name) = name {
            request.target = resolve(&mut cx, name).await?;
        }
        let view = cx.request(|kernel, reply| {
            let now = kernel.now();
            kernel.get_mut::<Network>().start_ping(now, request, reply)
        });
        let view = view.await?;
        cx.with_report(|report| report_ping(&view, report));
        Ok(())
    }))
}
