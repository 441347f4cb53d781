//! `trace`: requests, and where their time went.
//!
//! Each node's clock counts from its own boot. A node's first span is centred in its parent, assuming equal latency in
//! both directions; the node's other spans use the same offset.

use crate::cluster::Cluster;
use crate::cluster::traces::{CollectedTrace, NodeSpan};
use crate::observe::Lookup;
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt::{self, Write};
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::span::{
    AttributeValue as Attribute, SPANS_FINISHED_MAX, SpanId, SpanRecorder, TraceId, TraceSampler,
};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;

const REQUESTS: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: SPANS_FINISHED_MAX as u64,
    },
)
.named("--count");
const REQUESTS_DEFAULT: u64 = 20;

const PERCENT: Argument = required("PERCENT", ArgumentKind::Number { min: 0, max: 100 });

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "trace",
    "show requests, and where their time went",
    "ID is a trace's, or its first digits; without it, the latest request is shown. Failed and slow requests are kept even if they are not sampled.",
    actions! {
        "status" [] "show how many requests are traced", READ_ONLY, read_only(status);
        "spans" [REQUESTS] "show the latest requests with their traces", AUDIT, read_only(requests);
        "show" [optional("ID", ArgumentKind::Text)] "show what all nodes did for a request", AUDIT, read_only_async(show);
        "latency" [] "show how long requests and their parts take", READ_ONLY, read_only(latency);
        "sampling" [PERCENT] "set how many of a hundred requests are traced",
            ADMINISTER, mutating(sampling);
    },
).with_examples(&["trace sampling 100", "trace spans --count 5", "trace latency"])];

/// Width of the timeline in characters.
const WIDTH: u64 = 32;

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let spans = &cx.spans;
    report
        .fields("tracing")
        .value("sampled_percent", spans.sampler.percent())
        .value("traces_max_per_s", spans.sampler.traces_per_second())
        .value("spans_live", spans.live_spans().count())
        .value("spans_kept", spans.ended_spans().1.count())
        .count("spans_ended", spans.ended_count());
    report.fields("requests").counters(spans.counts());
    Ok(())
}

fn requests(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let count = call.number(REQUESTS).unwrap_or(REQUESTS_DEFAULT) as usize;
    let ended = || cx.spans.ended_spans().1.filter(|span| span.is_request);
    let skipped = ended().count().saturating_sub(count);
    let columns = columns![time trace name summary duration_ns kept error];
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
    let columns = columns![span count p50_ns p90_ns p99_ns p999_ns max_ns slowest_trace];
    let mut table = report.table("latency", columns);
    for latency in cx.spans.latencies() {
        let times = &latency.times;
        let [p50, p90, p99, p999] =
            [500, 900, 990, 999].map(|share| times.quantile_per_mille(share));
        let ended = cx.spans.ended_spans().1;
        let retained = ended.filter(|span| span.name == latency.name);
        let slowest = retained.max_by_key(|span| span.duration());
        let slowest = slowest.map(|span| span.context.trace.text());
        table.row(cells! {
            latency.name, times.count(), p50, p90, p99, p999, times.longest(), slowest.as_deref()
        });
    }
    Ok(())
}

settings! {
    pub(crate) struct TraceConfig: "trace" {
        sampling: u64 => number_in(0..=100),
    }
    apply: apply_sampling
}

pub(crate) fn apply_sampling(cx: &mut KernelContext, percent: Option<u64>) {
    cx.spans.sampler.set_percent(match percent {
        Some(percent) => percent as u8,
        None if cx.boot_view().config.is_observed_fully => 100,
        None => TraceSampler::default().percent(),
    });
}

fn sampling(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let percent = call.number(0).unwrap_or_default();
    let max = cx.spans.sampler.traces_per_second();
    let answer = match percent {
        0 => "requests are traced only if the caller asks for it".into(),
        _ => format!("{percent} % of all requests are traced, at most {max} a second"),
    };
    change_setting(call, cx, answer, move |it: &mut TraceConfig| {
        it.sampling = Some(percent)
    })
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
                let text = format_args!("no node knows trace {trace}; it may have expired");
                return Err(text.into());
            }
            draw_timeline(trace, &gathered, report);
            Ok(())
        })
    }))
}

/// The trace of the latest request other than a `trace` command.
fn latest(spans: &SpanRecorder) -> Result<TraceId, Failure> {
    let mut ended = spans.ended_spans().1.rev();
    let latest = ended.find(|span| span.is_request && span.name != "trace");
    let latest = latest.map(|span| span.context.trace);
    latest.ok_or("no request was traced yet; see trace sampling".into())
}

/// The trace whose ID starts with `digits`. A full ID is always accepted, since another node may know it.
fn find(digits: &str, spans: &SpanRecorder) -> Result<TraceId, Failure> {
    if let Some(trace) = TraceId::parse(digits) {
        return Ok(trace);
    }
    let all = spans.live_spans().chain(spans.ended_spans().1);
    let mut matching = all
        .map(|span| span.context.trace)
        .filter(|trace| trace.text().starts_with(digits));
    let digits = excerpt(digits);
    let Some(trace) = matching.next() else {
        return Err(Failure::new(format_args!(
            "no trace here begins with {digits}; see trace spans, or give all 32 digits"
        )));
    };
    if matching.all(|other| other == trace) {
        Ok(trace)
    } else {
        Err(format_args!("several traces begin with {digits}; give more digits").into())
    }
}

/// A span with its position in the trace.
pub(super) struct AlignedSpan<'a> {
    pub span: &'a NodeSpan,
    pub depth: usize,
    /// The span's start, measured from the start of the trace.
    pub start: Duration,
}

impl AlignedSpan<'_> {
    pub(super) fn duration(&self) -> Option<Duration> {
        Some(self.span.end?.since(self.span.start))
    }

    /// The span's end, or its start if it is still open.
    pub(super) fn end(&self) -> Duration {
        self.start
            .saturating_add(self.duration().unwrap_or_default())
    }
}

/// A span that is waiting to be aligned. The fields are the span, its depth, and the start time and span of its parent,
/// if any.
type Next<'a> = (&'a NodeSpan, usize, Option<(i128, &'a NodeSpan)>);

#[derive(Default)]
struct Tree<'a> {
    children: SortedMap<SpanId, Vec<&'a NodeSpan>>,
    /// The offset from each node's clock to the trace's.
    offsets: SortedMap<u8, i128>,
}

/// Orders the spans reported by the nodes, omitting duplicates and cycles.
pub(super) fn align_spans(spans: &[NodeSpan]) -> Vec<AlignedSpan<'_>> {
    let mut by_id = SortedMap::new();
    for span in spans {
        by_id.entry(span.id).or_insert(span);
    }
    let mut tree = Tree::default();
    let mut next: Vec<Next<'_>> = Vec::new();
    for span in by_id.values().copied() {
        match span.parent.filter(|parent| by_id.contains_key(parent)) {
            Some(parent) => tree.children.entry(parent).or_default().push(span),
            None => next.push((span, 0, None)),
        }
    }
    // Process the root request first and orphaned spans after it. The sort is reversed because `next` is a stack.
    next.sort_indirect_by_key(|(root, ..)| Reverse((root.parent.is_some(), root.start)));
    let mut aligned = Vec::new();
    while let Some(span) = next.pop() {
        aligned.push(tree.align(span, &mut next));
    }
    let first = aligned.iter().map(|(start, ..)| *start).min();
    let aligned = aligned.into_iter().map(|(start, depth, span)| {
        let since = start - first.unwrap_or_default();
        let start = Duration::from_nanos(u64::try_from(since).unwrap_or(u64::MAX));
        AlignedSpan { span, depth, start }
    });
    aligned.collect()
}

impl<'a> Tree<'a> {
    /// Computes a span's start on the trace's clock, and pushes its children onto `next`.
    fn align(
        &mut self,
        (span, depth, parent): Next<'a>,
        next: &mut Vec<Next<'a>>,
    ) -> (i128, usize, &'a NodeSpan) {
        let offset = *self.offsets.entry(span.node).or_insert_with(|| {
            let (start, waited) = parent.map_or((0, 0), |(start, parent)| (start, length(parent)));
            start + (waited - length(span)).max(0) / 2 - nanos(span.start)
        });
        let start = nanos(span.start) + offset;
        let mut children = self.children.remove(&span.id).unwrap_or_default();
        children.sort_indirect_by_key(|child| {
            let offset = self.offsets.get(&child.node);
            Reverse(offset.map_or(start, |offset| nanos(child.start) + offset))
        });
        let children = children.into_iter();
        next.extend(children.map(|child| (child, depth + 1, Some((start, span)))));
        (start, depth, span)
    }
}

fn nanos(at: Instant) -> i128 {
    at.as_nanos().into()
}

fn length(span: &NodeSpan) -> i128 {
    span.end.map_or(0, |end| nanos(end) - nanos(span.start))
}

pub(super) fn draw_timeline(trace: TraceId, gathered: &CollectedTrace, report: &mut Report) {
    let aligned = align_spans(&gathered.spans);
    let total = aligned
        .iter()
        .map(AlignedSpan::end)
        .max()
        .unwrap_or_default();
    let nodes = aligned
        .iter()
        .map(|it| it.span.node)
        .collect::<SortedSet<_>>();

    let mut fields = report.fields("trace");
    fields
        .text("trace", &trace.text())
        .value("duration_ns", total)
        .value("spans", aligned.len())
        .value("nodes", nodes.len());
    for node in &gathered.silent {
        fields.value("no_answer_from_node", *node);
    }

    let columns = columns![span node start_ns duration_ns timeline];
    let mut table = report.table("spans", columns);
    for it in &aligned {
        let name = IndentedName(it);
        let bar = Bar(it, total);
        table.row(cells! {
            format_args!("{name}"), node(it.span), it.start, it.duration(), format_args!("{bar}")
        });
    }

    for it in &aligned {
        if let Some(error) = it.span.error.as_deref() {
            let mut table = report.continue_table("errors", columns![span node error]);
            table.row(cells! { it.span.name.as_str(), node(it.span), error });
        }
    }
    add_data(&aligned, report);
}

const DATA: &[&str] = columns![
    id parent node depth name kind start_ns duration_ns error attributes events
];

fn add_data(aligned: &[AlignedSpan<'_>], report: &mut Report) {
    let mut table = report.data_table("tree", DATA);
    for it in aligned {
        let span = it.span;
        let id = format_args!("{}", span.id);
        let parent = span
            .parent
            .map(|parent| Text::<16>::format(format_args!("{parent}")));
        let attributes = attributes(span);
        let events = events(it);
        table.row(cells! {
            id, parent.as_deref(), node(span), it.depth, span.name.as_str(), span.kind.name(),
            it.start, it.duration(), span.error.as_deref(), attributes.as_str(), events.as_str()
        });
    }
}

/// Returns the number of a span's node. A machine outside any cluster has no number.
fn node(span: &NodeSpan) -> Value<'static> {
    match span.node {
        0 => Value::Unknown,
        node => node.into(),
    }
}

/// Formats the attributes as one `key=value` pair per line.
fn attributes(span: &NodeSpan) -> String {
    let mut text = String::new();
    for (name, value) in &span.attributes {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name}={value}");
    }
    text
}

/// Formats a span's events, one per line. Each line has the nanoseconds since the start of the trace and the event's
/// name.
fn events(it: &AlignedSpan<'_>) -> String {
    let mut text = String::new();
    for (name, at) in &it.span.events {
        let since = at.since(it.span.start);
        let _ = writeln!(text, "{} {name}", it.start.saturating_add(since).as_nanos());
    }
    text
}

/// Displays a span's name, indented by its depth, and the node that the span called.
struct IndentedName<'a>(&'a AlignedSpan<'a>);

impl fmt::Display for IndentedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AlignedSpan { span, depth, .. } = self.0;
        write!(f, "{:1$}{2}", "", depth * 2, span.name)?;
        let mut attributes = span.attributes.iter();
        match attributes.find(|(name, _)| name == "node") {
            Some((_, node)) => write!(f, " to {node}"),
            None => Ok(()),
        }
    }
}

/// A span's bar on the timeline.
struct Bar<'a>(&'a AlignedSpan<'a>, Duration);

impl fmt::Display for Bar<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = self.1.as_nanos().max(1);
        let column = |at: Duration| {
            (u128::from(at.as_nanos()) * u128::from(WIDTH) / u128::from(total)) as u64
        };
        let start = column(self.0.start).min(WIDTH - 1);
        let end = column(self.0.end()).clamp(start + 1, WIDTH);
        write!(f, "{:1$}", "", start as usize)?;
        (start..end).try_for_each(|_| f.write_char('█'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::span::SpanKind;

    fn id(number: u8) -> Option<SpanId> {
        SpanId::new([0, 0, 0, 0, 0, 0, 0, number])
    }

    fn known(node: u8, (number, parent): (u8, u8), (start, end): (u64, u64)) -> NodeSpan {
        NodeSpan {
            node,
            id: id(number).unwrap(),
            parent: id(parent),
            name: "part".into(),
            kind: SpanKind::Internal,
            start: Instant::from_nanos(start),
            end: Some(Instant::from_nanos(end)),
            error: None,
            attributes: Vec::new(),
            events: Vec::new(),
        }
    }

    fn shown(spans: &[NodeSpan]) -> Vec<(u8, usize, u64)> {
        let aligned = align_spans(spans);
        let last = |aligned: &AlignedSpan<'_>| aligned.span.id.bytes()[7];
        let shown = aligned
            .iter()
            .map(|it| (last(it), it.depth, it.start.as_nanos()));
        shown.collect()
    }

    #[test]
    fn a_remote_span_is_centred_in_its_parent() {
        let spans = [
            // Node 2 was started long after node 1.
            known(2, (4, 3), (26, 30)),
            known(2, (3, 2), (20, 60)),
            known(1, (1, 0), (1000, 1100)),
            known(1, (2, 1), (1010, 1090)),
            // Node 1's offset is already known.
            known(1, (5, 3), (1040, 1045)),
        ];
        let expected = [(1, 0, 0), (2, 1, 10), (3, 2, 30), (4, 3, 36), (5, 3, 40)];
        assert_eq!(shown(&spans), expected);
    }

    #[test]
    fn tolerates_orphans_and_cycles() {
        let lost = known(1, (7, 9), (5, 6));
        let one = known(1, (1, 2), (0, 1));
        let other = known(1, (2, 1), (0, 1));
        assert_eq!(shown(&[lost.clone(), one, other, lost]), [(7, 0, 0)]);
        assert_eq!(shown(&[]), []);
    }
}
