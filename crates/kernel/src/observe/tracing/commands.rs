//! `trace`: requests, and where their time went.

use super::drawing::draw;
use crate::cluster::Cluster;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::span::{SPANS_KEPT_MAX, Spans, TraceId, Value as Attribute};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;

const REQUESTS: Argument = optional(
    "COUNT",
    Word::Number {
        least: 1,
        most: SPANS_KEPT_MAX as u64,
    },
);
const REQUESTS_USUAL: u64 = 20;

const PERCENT: Argument = required(
    "PERCENT",
    Word::Number {
        least: 0,
        most: 100,
    },
);

pub const ROWS: Rows = &[command(
    Group::Observe,
    "trace",
    "show requests, and where their time went",
    "ID is a trace's, or its first digits; without it, the latest request is shown. Failed and slow requests are kept even if they are not sampled.",
    actions! {
        "status" [] "show how many requests are traced", LOOK, look(status);
        "spans" [REQUESTS] "show the latest requests with their traces", LOOK, look(requests);
        "show" [optional("ID", Word::Text)] "show what all nodes did for a request", LOOK, ask(show);
        "latency" [] "show how long requests and their parts take", LOOK, look(latency);
        "sampling" [PERCENT] "set how many of a hundred requests are traced",
            ADMINISTER, change(sampling);
    },
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let spans = &around.spans;
    report
        .fields("tracing")
        .value("sampled_percent", spans.sampler.percent())
        .value("traces_max_per_s", spans.sampler.traces_a_second())
        .value("spans_live", spans.live().count())
        .value("spans_kept", spans.ended().1.count())
        .count("spans_ended", spans.written());
    report.fields("requests").counters(spans.counts());
    Ok(())
}

fn requests(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let count = call.number(0).unwrap_or(REQUESTS_USUAL) as usize;
    let ended = || around.spans.ended().1.filter(|span| span.is_request);
    let skipped = ended().count().saturating_sub(count);
    let columns = columns![time trace name about duration_ns kept error];
    let mut table = report.table("requests", columns);
    for span in ended().skip(skipped) {
        let time = around.clock.at(span.start).map(WallTime::text);
        let trace = span.context.trace.text();
        let error = span.error.as_deref().unwrap_or_default();
        // Only sampled requests say more than their name.
        let about = span.attributes.iter().find_map(|(_, value)| match value {
            Attribute::Text(text) => Some(&**text),
            Attribute::Number(_) => None,
        });
        table.row(cells! {
            time.as_deref(), &*trace, span.name, about.unwrap_or_default(), span.duration(),
            span.kept.name(), error
        });
    }
    Ok(())
}

fn latency(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![span count p50_ns p90_ns p99_ns p999_ns longest_ns slowest_kept];
    let mut table = report.table("latency", columns);
    for latency in around.spans.latencies() {
        let times = &latency.times;
        let [p50, p90, p99, p999] = [500, 900, 990, 999].map(|share| times.per_mille(share));
        let ended = around.spans.ended().1;
        let kept = ended.filter(|span| span.name == latency.name);
        let slowest = kept.max_by_key(|span| span.duration());
        let slowest = slowest.map(|span| span.context.trace.text());
        table.row(&[
            latency.name.into(),
            times.count().into(),
            p50.into(),
            p90.into(),
            p99.into(),
            p999.into(),
            times.longest().into(),
            slowest.as_deref().into(),
        ]);
    }
    Ok(())
}

fn sampling(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let percent = call.number(0).unwrap_or_default() as u8;
    around.spans.sampler.set_percent(percent);
    let most = around.spans.sampler.traces_a_second();
    let line = match percent {
        0 => format_args!("requests are traced only if others ask for it"),
        _ => format_args!("{percent} % of all requests are traced, at most {most} a second"),
    };
    report.text("").line(line);
    Ok(Then::Done)
}

/// Other nodes have half a second to answer.
const LIMIT: Duration = Duration::from_secs(2);

fn show(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let trace = match call.text(0) {
        Some(digits) => find(digits, &around.spans)?,
        None => latest(&around.spans)?,
    };
    Ok(Then::wait(LIMIT, async move |mut cx| {
        let gathered = cx.ask(|around, reply| {
            let now = around.now();
            around.get_mut::<Cluster>().gather(now, trace, reply)
        });
        let mut gathered = gathered.await?;
        cx.with(|around, report| {
            let own = around.get::<Cluster>().known(&around.spans, trace);
            gathered.spans.extend(own);
            if gathered.spans.is_empty() {
                let text = format_args!("no node knows trace {trace}, or not any more");
                return Err(Failure::new(text));
            }
            draw(trace, &gathered, report);
            Ok(())
        })
    }))
}

/// That of the latest request that was about something else than traces.
fn latest(spans: &Spans) -> Result<TraceId, Failure> {
    let mut ended = spans.ended().1.rev();
    let latest = ended.find(|span| span.is_request && span.name != "trace");
    let latest = latest.map(|span| span.context.trace);
    latest.ok_or("no request was traced yet; see trace sampling".into())
}

/// The trace whose digits begin like that. Another node may know one that was given whole.
fn find(digits: &str, spans: &Spans) -> Result<TraceId, Failure> {
    if let Some(trace) = TraceId::parse(digits) {
        return Ok(trace);
    }
    let all = spans.live().chain(spans.ended().1);
    let mut fitting = all
        .map(|span| span.context.trace)
        .filter(|trace| trace.text().starts_with(digits));
    let digits = shown(digits);
    let Some(trace) = fitting.next() else {
        return Err(Failure::new(format_args!(
            "no trace here begins with {digits}; see trace spans, or give all 32 digits"
        )));
    };
    match fitting.all(|other| other == trace) {
        true => Ok(trace),
        false => Err(Failure::new(format_args!(
            "several traces begin with {digits}; give more digits"
        ))),
    }
}
