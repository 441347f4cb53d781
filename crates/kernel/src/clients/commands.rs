//! `net dns`, `net names`, `net fetch`: names and pages of other hosts.

use crate::clients::Outbound;
use crate::clients::{FETCH_LIMIT, LOOKUP_LIMIT, report};
use crate::net::network::Network;
use crate::net::ping::PingRequest;
use crate::net::report_ping;
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::boxed::Box;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::capability::{Asked, Capability};
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::span::{self, Open};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_base::token::redacted;
use rayos_dns::{Kind, Name};
use rayos_fat::files::{Act, Wish};
use rayos_http::{Fetch, Url};

const PING_COUNT: Word = Word::Number {
    least: 1,
    most: PINGS_MOST,
};

pub const ROWS: Rows = &[more(
    "net",
    actions! {
        "ping" [required("TARGET", Word::Text), optional("COUNT", PING_COUNT)]
            "ping a host and measure the round trips", NET, change(ping);
        "dns" [required("NAME", Word::Text), optional("KIND", Word::Keyword(KINDS))]
            "look up a name", NET, change(dns);
        "names" [] "show the name servers, lookups and cached answers", LOOK, look(names);
        "fetch" [
            required("URL", Word::Text),
            optional("-o", Word::Keyword(INTO)),
            optional("FILE", Word::Text),
        ]
            "fetch a URL by HTTP or HTTPS and measure the transfer; -o FILE saves it on the exchange partition",
            NET, change(fetch);
    },
)];

/// The option in front of the file that a fetch writes.
pub const INTO: &[&str] = &["-o"];

pub const KINDS: &[&str] = &[Kind::A.name(), Kind::Aaaa.name()];

fn dns(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    if word.parse::<IpAddr>().is_ok() {
        return Err(refused(word, "this is an address; give a name"));
    }
    let name = name(word)?;
    let kind = match call.text(1) {
        Some(word) if word == Kind::Aaaa.name() => Kind::Aaaa,
        _ => Kind::A,
    };
    Ok(Then::wait(LOOKUP_LIMIT, async move |mut cx| {
        cx.until(|around| around.get::<Network>().is_ready_for(None))
            .await;
        let answer = cx.ask(|around, reply| {
            let now = around.now();
            let outbound = around.get_mut::<Outbound>();
            outbound.look_up(now, &name, kind, reply)
        });
        let answer = answer.await?;
        cx.show(|out| report::lookup(&name, &answer, out));
        Ok(())
    }))
}

/// The word as the name of a host.
pub fn name(word: &str) -> Result<Box<Name>, Failure> {
    let name = Name::parse(word).map(Box::new);
    name.ok_or_else(|| refused(word, "not a host name or address"))
}

fn refused(word: &str, reason: &'static str) -> Failure {
    Failure::malformed(format_args!("\"{}\": {reason}", shown(word)))
}

/// The address of a host.
pub async fn find(cx: &mut Cx, name: Box<Name>) -> Result<IpAddr, Failure> {
    let shown = name.clone();
    let found = cx.ask(|around, reply| {
        let now = around.now();
        around.get_mut::<Outbound>().find(now, name, reply)
    });
    let found = found.await?;
    found.map_err(|failure| Failure::new(format_args!("{}", report::Unresolved(&shown, failure))))
}

fn fetch(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    let url = Url::parse(word).map_err(|reason| refused(word, reason))?;
    let file = match call.text(1) {
        None => None,
        Some(_) => {
            let refusal =
                "saving what is fetched needs DISK_W, which you may not use; see cap list";
            may_use(Capability::DiskWrite, call.subject, around).ok_or(refusal)?;
            let path = call.text(2).ok_or_else(|| call.misses(2))?;
            Some(files::wish(path, Act::Receive)?)
        }
    };
    Ok(Then::wait(FETCH_LIMIT, async move |mut cx| {
        let fetched = get(&mut cx, url, file, "").await?;
        cx.show(|out| report::fetch(&fetched, out));
        Ok(())
    }))
}

/// Fetches a page, into a file where one is wished.
pub async fn get(
    cx: &mut Cx,
    url: Url,
    file: Option<Wish>,
    more_headers: &str,
) -> Result<Box<Fetch>, Failure> {
    let (address, is_saved) = (url.address(), file.is_some());
    cx.until(|around| {
        around.get::<Network>().is_ready_for(address) && (!is_saved || files::is_ready(around))
    })
    .await;
    let span = cx.with(|around, _| begin_span(around, &url));
    let fetched = cx.ask(|around, reply| {
        let now = around.now();
        let files = &mut around.get_mut::<Storage>().files;
        let file = file.map(|wish| files.start(wish, None)).transpose()?;
        let headers = span.map(|open| around.spans.headers(open.context()));
        let headers = headers.unwrap_or_default() + more_headers;
        let begun = around
            .get_mut::<Outbound>()
            .fetch(now, url, (file, headers), reply);
        if let (Err(_), Some(file)) = (&begun, file) {
            around.get_mut::<Storage>().files.forget(file);
        }
        begun
    });
    let fetched = fetched.await;
    cx.with(|around, _| end_span(around, span, &fetched));
    fetched
}

/// It is a part of the command's trace, which the server may go on with.
fn begin_span(around: &mut Around, url: &Url) -> Option<Open> {
    let (now, cause) = (around.now(), around.spans.at_work()?);
    let open = around.spans.begin(now, "fetch", span::Kind::Client, cause);
    let url = alloc::format!("{url}");
    around.spans.set(&open, "url", &*redacted::<64>(&url));
    Some(open)
}

fn end_span(around: &mut Around, span: Option<Open>, fetched: &Result<Box<Fetch>, Failure>) {
    let (now, spans) = (around.now(), &mut around.spans);
    let Some(open) = span else { return };
    match fetched.as_ref().map(|fetch| fetch.result()) {
        Ok(Some(Ok(fetched))) => {
            spans.set(&open, "status", u64::from(fetched.status));
            spans.end(now, open);
        }
        Ok(Some(Err(error))) => spans.fail(now, open, format_args!("{error}")),
        Ok(None) => spans.end(now, open),
        Err(failure) => spans.fail(now, open, format_args!("{}", failure.text)),
    }
}

/// Asks for a capability that a command needs only with some arguments; the gate has asked for the others.
pub fn may_use(capability: Capability, by: Subject, around: &mut Around) -> Option<()> {
    let now = around.now();
    let grants = around.handlers.grants_mut();
    let passed = grants.ask(now, &Asked::of(by, capability)).ok()?;
    if let Some(ticket) = passed.ticket {
        grants.release(ticket);
    }
    Some(())
}

fn names(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let now = around.now();
    let servers = around
        .get::<Network>()
        .name_servers(&around.boot().config.dns);
    let mut table = report.table("name servers", &["address"]);
    for server in &servers {
        table.row(&[Value::Format(format_args!("{server}"))]);
    }
    let resolver = around.get::<Outbound>().resolver();
    let view = resolver.view(now);
    report
        .fields("lookups")
        .value("running", view.running)
        .value("remembered", view.cached)
        .counters(&view.counters);
    let mut table = report.table("remembered", &["name", "kind", "address", "ttl_ns"]);
    resolver.visit_cache(now, &mut |entry| {
        let text;
        let address = match entry.address {
            Some(address) => {
                text = rayos_base::fixed::Text::<48>::format(format_args!("{address}"));
                text.as_str().into()
            }
            None => Value::Unknown,
        };
        table.row(cells! { entry.name.as_str(), entry.kind.name(), address, entry.ttl });
    });
    Ok(())
}

/// Requests of one ping: a quarter of an hour.
pub const PINGS_MOST: u64 = 900;

fn ping(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    let address = word.parse::<IpAddr>().ok();
    let mut request = PingRequest::new(address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));
    if let Some(count) = call.number(1) {
        request.count = count as u32;
    }
    if request.target.is_loopback() {
        request.interval = Duration::from_millis(100);
    }
    let name = match address {
        Some(_) => None,
        None => Some(name(word)?),
    };
    let limit = LOOKUP_LIMIT.plus(request.limit());
    Ok(Then::wait(limit, async move |mut cx| {
        let known = address;
        cx.until(|around| around.get::<Network>().is_ready_for(known))
            .await;
        if let Some(name) = name {
            request.target = find(&mut cx, name).await?;
        }
        let view = cx.ask(|around, reply| {
            let now = around.now();
            around.get_mut::<Network>().ping_for(now, request, reply)
        });
        let view = view.await?;
        cx.show(|report| report_ping(&view, report));
        Ok(())
    }))
}
