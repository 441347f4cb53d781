//! Renders a trace as a text timeline, and as data for programs.

use super::tree::{AlignedSpan, arrange};
use crate::cluster::traces::{CollectedTrace, NodeSpan};
use alloc::collections::BTreeSet;
use alloc::string::String;
use core::fmt::{self, Write};
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::span::TraceId;
use rayos_base::time::Duration;

/// Width of the timeline in characters.
const WIDTH: u64 = 32;

pub fn draw(trace: TraceId, gathered: &CollectedTrace, report: &mut Report) {
    let aligned = arrange(&gathered.spans);
    let total = aligned
        .iter()
        .map(AlignedSpan::end)
        .max()
        .unwrap_or_default();
    let nodes = aligned
        .iter()
        .map(|it| it.span.node)
        .collect::<BTreeSet<_>>();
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
        let (name, bar) = (IndentedName(it), Bar(it, total));
        table.row(cells! {
            format_args!("{name}"), node(it.span), it.start, it.duration(), format_args!("{bar}")
        });
    }
    let failed = aligned.iter().filter(|it| it.span.error.is_some());
    let mut failed = failed.peekable();
    if failed.peek().is_some() {
        let mut table = report.table("errors", columns![span node error]);
        for it in failed {
            let error = it.span.error.as_deref();
            table.row(cells! { it.span.name.as_str(), node(it.span), error });
        }
    }
    add_data(&aligned, report);
}

const DATA: &[&str] = columns![
    id parent node depth name kind start_ns duration_ns error attributes events
];

fn add_data(aligned: &[AlignedSpan<'_>], report: &mut Report) {
    let mut table = report.data("tree", DATA);
    for it in aligned {
        let span = it.span;
        let id = format_args!("{}", span.id);
        let parent = span
            .parent
            .map(|parent| Text::<16>::format(format_args!("{parent}")));
        let (attributes, events) = (attributes(span), events(it));
        table.row(cells! {
            id, parent.as_deref(), node(span), it.depth, span.name.as_str(), span.kind.name(),
            it.start, it.duration(), span.error.as_deref(), attributes.as_str(), events.as_str()
        });
    }
}

/// A machine outside of any cluster has no number.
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

/// One line per event: nanoseconds since the start of the trace, and the name.
fn events(it: &AlignedSpan<'_>) -> String {
    let mut text = String::new();
    for (name, at) in &it.span.events {
        let since = at.since(it.span.start);
        let _ = writeln!(text, "{} {name}", it.start.plus(since).as_nanos());
    }
    text
}

/// A span's name, indented by its depth, with the node that it called.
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
