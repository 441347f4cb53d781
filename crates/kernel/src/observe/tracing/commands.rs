//! `trace`: requests, and where their time went.

use super::render::draw;
use crate::cluster::Cluster;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::span::{AttributeValue as Attribute, SPANS_KEPT_MAX, SpanRecorder, TraceId};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;

const REQUESTS: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: SPANS_KEPT_MAX as u64,
    },
);
const REQUESTS_DEFAULT: u64 = 20;

const PERCENT: Argument = required("PERCENT", ArgumentKind::Number { min: 0, max: 100 });

pub const ROWS: CommandTable = &[command(
    Group::Observe,
    "trace",
    "show requests, and where their time went",
    "ID is a trace's, or its first digits; without it, the latest request is shown. Failed and slow requests are kept even if they are not sampled.",
    actions! {
        "status" [] "show how many requests are traced", READ_ONLY, read_only(status);
        "spans" [REQUESTS] "show the latest requests with their traces", READ_ONLY, read_only(requests);
        "show" [optional("ID", ArgumentKind::Text)] "show what all nodes did for a request", READ_ONLY, read_only_async(show);
        "latency" [] "show how long requests and their parts take", READ_ONLY, read_only(latency);
        "sampling" [PERCENT] "set how many of a hundred requests are traced",
            ADMINISTER, change(sampling);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let spans = &cx.spans;
    report
        .fields("tracing")
        .value("sampled_percent", spans.sampler.percent())
        .value("traces_max_per_s", spans.sampler.traces_per_second())
        .value("spans_live", spans.live().count())
        .value("spans_kept", spans.ended().1.count())
        .count("spans_ended", spans.written());
    report.fields("requests").counters(spans.counts());
    Ok(())
}

fn requests(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let count = call.number(0).unwrap_or(REQUESTS_DEFAULT) as usize;
    let ended = || cx.spans.ended().1.filter(|span| span.is_request);
    let skipped = ended().count().saturating_sub(count);
    let columns = columns![time trace name about duration_ns kept error];
    let mut table = report.table("requests", columns);
    for span in ended().skip(skipped) {
        let time = cx.clock.at(span.start).map(WallTime::text);
        let trace = span.context.trace.text();
        let error = span.error.as_deref().unwrap_or_default();
        // Only sampled requests have attributes.
        let about = span.attributes.iter().find_map(|(_, value)| match value {
            Attribute::Text(text) => Some(&**text),
            Attribute::Number(_) => None,
        });
        table.row(cells! {
            time.as_deref(), &*trace, span.name, about.unwrap_or_default(), span.duration(),
            span.retention.name(), error
        });
    }
    Ok(())
}

fn latency(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![span count p50_ns p90_ns p99_ns p999_ns longest_ns slowest_kept];
    let mut table = report.table("latency", columns);
    for latency in cx.spans.latencies() {
        let times = &latency.times;
        let [p50, p90, p99, p999] = [500, 900, 990, 999].map(|share| times.per_mille(share));
        let ended = cx.spans.ended().1;
        let retained = ended.filter(|span| span.name == latency.name);
        let slowest = retained.max_by_key(|span| span.duration());
        let slowest = slowest.map(|span| span.context.trace.text());
        table.row(cells! {
            latency.name, times.count(), p50, p90, p99, p999, times.longest(), slowest.as_deref()
        });
    }
    Ok(())
}

fn sampling(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let percent = call.number(0).unwrap_or_default() as u8;
    cx.spans.sampler.set_percent(percent);
    let max = cx.spans.sampler.traces_per_second();
    let line = match percent {
        0 => format_args!("requests are traced only if others ask for it"),
        _ => format_args!("{percent} % of all requests are traced, at most {max} a second"),
    };
    report.text("").line(line);
    Ok(CommandOutcome::Done)
}

/// Timeout of the command; includes the half second that other nodes have to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

fn show(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let trace = match call.text(0) {
        Some(digits) => find(digits, &kernel.spans)?,
        None => latest(&kernel.spans)?,
    };
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let gathered = cx.request(|kernel, reply| {
            let now = kernel.now();
            kernel.get_mut::<Cluster>().collect_trace(now, trace, reply)
        });
        let mut gathered = gathered.await?;
        cx.with(|kernel, report| {
            let local = kernel.get::<Cluster>().local_spans(&kernel.spans, trace);
            gathered.spans.extend(local);
            if gathered.spans.is_empty() {
                let text = format_args!("no node knows trace {trace}, or not any more");
                return Err(text.into());
            }
            draw(trace, &gathered, report);
            Ok(())
        })
    }))
}

/// The trace of the latest request other than a `trace` command.
fn latest(spans: &SpanRecorder) -> Result<TraceId, Failure> {
    let mut ended = spans.ended().1.rev();
    let latest = ended.find(|span| span.is_request && span.name != "trace");
    let latest = latest.map(|span| span.context.trace);
    latest.ok_or("no request was traced yet; see trace sampling".into())
}

/// The trace whose ID starts with `digits`. A full ID is always accepted, since another node may know it.
fn find(digits: &str, spans: &SpanRecorder) -> Result<TraceId, Failure> {
    if let Some(trace) = TraceId::parse(digits) {
        return Ok(trace);
    }
    let all = spans.live().chain(spans.ended().1);
    let mut matching = all
        .map(|span| span.context.trace)
        .filter(|trace| trace.text().starts_with(digits));
    let digits = shown(digits);
    let Some(trace) = matching.next() else {
        return Err(Failure::new(format_args!(
            "no trace here begins with {digits}; see trace spans, or give all 32 digits"
        )));
    };
    match matching.all(|other| other == trace) {
        true => Ok(trace),
        false => Err(format_args!("several traces begin with {digits}; give more digits").into()),
    }
}
