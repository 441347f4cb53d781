//! `containers logs`, and what all commands that show logs have in common.

use super::Lookup;
use super::client::{LogClient, nodes_of};
use super::server::LogRead;
use crate::cluster::streams::{local_node, report_unanswered};
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::containers::service::record::listed_name;
use crate::workloads::name::DockerName;
use crate::workloads::stdout::log_time_ns;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::task::Poll;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::{LazyLines, Report};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_docker::time::rfc3339;
use rayos_history::TimeRange;
use rayos_monitoring::logs::{LogLine, LogPage, LogSelector, RecordKind};
use rayos_planner::state::{NodeNumber, replica_name};
use rayos_shell::plain_text::PlainTextFilter;

const CTRL_C: u8 = 0x03;
const CONTAINER_LINES: usize = 20;
const SERVICE_LINES: usize = 100;
/// The bytes that each log line takes in a report, in addition to its text. `PLAIN_ROW_BYTES` applies if the lines are
/// printed as plain text, and `TABLE_ROW_BYTES` if they are put into a table. This overhead counts towards the size of
/// a page. It thus also limits the number of short lines, so that a report does not run out of table cells.
const PLAIN_ROW_BYTES: usize = 15;
const TABLE_ROW_BYTES: usize = 112;
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a log command. The time spent waiting for the nodes to search their logs does not count.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "logs" [required("NAME", ArgumentKind::Text), options_of!(OPTIONS)]
            "show a container's output", AUDIT, read_only_async(container_logs);
    },
)];

#[derive(Default)]
pub(crate) struct LogOptions {
    request: LogRead,
    since: Option<String>,
    until: Option<String>,
}

pub(crate) const OPTIONS: &[OptionSpec<LogOptions>] = choices! { it, word;
    "--tail LINES" "show only the last lines",
        "a number of lines" => it.request.query.tail = Some(word.parse().ok()?);
    "--since TIME" "start at this time, such as 8h or 2030-01-31T12:00",
        "a time" => it.since = Some(word.into());
    "--until TIME" "end at this time",
        "a time" => it.until = Some(word.into());
    "--grep TEXT" "show only lines that contain this text, in any case",
        "a text" => it.request.query.text = word.into();
    "--stream STREAM" "show only stdout, stderr, exit or notice",
        "stdout, stderr, exit or notice" => it.request.query.kind = Some(RecordKind::parse(word)?);
    "--follow" "go on until Ctrl-C",
        "" => it.request.follows = true;
};

fn parse(cx: &KernelContext, source: LogSelector, words: &[&str]) -> Result<LogOptions, Failure> {
    let mut options = LogOptions::default();
    parse_options(words, &[OPTIONS], &mut options)?;
    let query = &mut options.request.query;
    query.source = source;
    query.range = TimeRange::parse(
        options.since.as_deref(),
        options.until.as_deref(),
        log_time_ns(cx),
    )?;
    Ok(options)
}

fn container_logs(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let listed = listed_name(cx, &DockerName::new(call.arguments[0]));
    let name = listed.as_deref().unwrap_or(call.arguments[0]);
    let source = cx.get_mut::<Containers>().table.find(name)?.log_selector();
    let LogOptions {
        mut request, since, ..
    } = parse(cx, source, &call.arguments[1..])?;
    request.container = Some(name.into());
    request.query.has_exits = false;
    if !request.follows {
        request.query.row_bytes = Some(PLAIN_ROW_BYTES);
        if since.is_none() {
            request.query.tail.get_or_insert(CONTAINER_LINES);
        }
    }
    let node = local_node(cx);
    Ok(run(LogClient::new(cx, &[node], request), None))
}

/// Shows the logs that `source` selects, from all nodes. `words` are the command's options, as in `OPTIONS`.
///
/// If the user gave no filter option and still no node has a line, `source` probably names something that does not
/// exist. The command then fails with the error text `unknown`, if there is one.
pub(crate) fn show(
    cx: &mut KernelContext,
    source: LogSelector,
    words: &[&str],
    unknown: Option<&'static str>,
) -> CommandResult {
    let nodes = nodes_of(cx, &source);
    let LogOptions {
        mut request, since, ..
    } = parse(cx, source, words)?;
    let query = &mut request.query;
    if since.is_none() {
        query.tail.get_or_insert(SERVICE_LINES);
    }
    // Setting `row_bytes` limits each node's answer to one page. Do not set it for `--follow --since` without `--tail`.
    // That command prints all lines since the given time, and then new lines. If the old lines were cut off after one
    // page, the lines between that page and the new lines would be missing.
    if !request.follows || query.tail.is_some() {
        query.row_bytes = Some(TABLE_ROW_BYTES);
    }
    let is_filtered =
        query.range != TimeRange::ALL || query.kind.is_some() || !query.text.is_empty();
    Ok(run(
        LogClient::new(cx, &nodes, request),
        unknown.filter(|_| !is_filtered),
    ))
}

fn run(mut client: LogClient, unknown: Option<&'static str>) -> CommandOutcome {
    if client.request.follows {
        return CommandOutcome::Attach(Box::new(Follower {
            client,
            plain: PlainTextFilter::default(),
            output: Vec::new(),
            unanswered: Vec::new(),
            reconnect_at: Instant::ZERO,
        }));
    }
    CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let lines = collect(&mut cx, &mut client).await;
        match (client.failures().next(), unknown) {
            (Some((_, failure)), _) if client.request.container.is_some() => {
                return Err(failure.text.clone().into());
            }
            (None, Some(error)) if lines.is_empty() => return Err(error.into()),
            _ => {}
        }
        cx.with_report(|report| print(&client, lines, report));
        Ok(())
    })
}

/// Collects the lines of all nodes, and shows the progress of the search. Each node sends at most one page of lines.
async fn collect(cx: &mut TaskContext, client: &mut LogClient) -> Vec<LogLine> {
    let progress = cx.progress_line();
    let mut lines = Vec::new();
    let poll = |cx: &mut KernelContext| {
        while let Poll::Ready(next) = client.poll_line() {
            match next {
                Some(line) => lines.push(line),
                None => return Some(()),
            }
        }
        let mebibytes = client.merge.searched_bytes >> 20;
        if mebibytes > 0 {
            progress.set(cx.now(), format!("searched {mebibytes} MiB"));
        }
        None
    };
    cx.poll_each_tick(poll).await;
    lines
}

fn print(client: &LogClient, lines: Vec<LogLine>, report: &mut Report) {
    let query = &client.request.query;
    let (lines, next_ns) = LogPage::cut(query, lines);
    let is_plain = client.request.container.is_some();
    if is_plain {
        let mut text = report.text("");
        for line in &lines {
            text.line(plain_text(line).as_str());
        }
    } else if lines.is_empty() {
        report.text("").line("no lines");
    } else {
        report.lazy_text(Box::new(LabelledLines(lines.clone())));
    }

    if let Some(next_ns) = next_ns {
        let option = if query.tail.is_some() {
            "--until"
        } else {
            "--since"
        };
        report
            .fields("more")
            .text("next", &format!("{option} {}", exact_time(next_ns)));
    }

    if is_plain {
        return;
    }
    report_unanswered(
        report,
        &Vec::from_iter(client.failures().map(|(node, _)| node)),
    );
    for node in &client.merge.volatile_nodes {
        report
            .continue_text("warning")
            .line(format_args!("node {node} keeps logs only in memory"));
    }

    let mut table = report.data_table("lines", columns![time node service replica stream text]);
    for line in &lines {
        let time = exact_time(line.time_ns);
        let replica = replica_of(line);
        let text = plain_text(line);
        table.row(cells! {
            time.as_str(), line.node, line.service.as_str(), replica.as_str(), line.kind.name(), text.as_str()
        });
    }
}

fn exact_time(time_ns: u64) -> String {
    rfc3339(Some(WallTime::from_nanos(time_ns)))
}

fn plain_text(line: &LogLine) -> String {
    let text = String::from_utf8_lossy(&line.bytes);
    PlainTextFilter::default().filter(text.trim_end_matches('\n').as_bytes())
}

fn replica_of(line: &LogLine) -> String {
    match line.origin.replica.try_into() {
        Ok(0) | Err(_) => line.service.clone(),
        Ok(id) => replica_name(&line.service, id),
    }
}

/// Formats a line as `TIME REPLICA (node N): TEXT`. The line that records a container's exit has `(node N, ended)`
/// instead. That mark comes before the text, so a container cannot fake an exit by printing something.
fn labelled(line: &LogLine) -> String {
    let time = WallTime::from_nanos(line.time_ns).text();
    let state = if line.kind == RecordKind::Exit {
        ", ended"
    } else {
        ""
    };
    format!(
        "{time} {} (node {}{state}): {}",
        replica_of(line),
        line.node,
        plain_text(line)
    )
}

/// Log lines that are formatted only when they are printed, so that their text is not stored in the report. The report
/// also has a table of the same lines, and its limited memory could not hold the lines twice.
struct LabelledLines(Vec<LogLine>);

impl LazyLines for LabelledLines {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn write(&self, index: usize, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&labelled(&self.0[index]))
    }
}

struct Follower {
    client: LogClient,
    plain: PlainTextFilter,
    /// Output that did not fit into the terminal's buffer yet.
    output: Vec<u8>,
    /// The nodes for which "does not answer" has already been printed.
    unanswered: Vec<NodeNumber>,
    reconnect_at: Instant,
}

impl Terminal for Follower {
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        capacity: usize,
    ) -> Option<TerminalOutput> {
        let is_plain = self.client.request.container.is_some();
        let mut has_ended = false;
        while self.output.len() <= capacity
            && let Poll::Ready(next) = self.client.poll_line()
        {
            let Some(line) = next else {
                has_ended = true;
                break;
            };
            let text = if is_plain {
                self.plain.filter(&line.bytes)
            } else {
                labelled(&line) + "\n"
            };
            self.output.extend(text.replace('\n', "\r\n").bytes());
        }

        let known = core::mem::take(&mut self.unanswered);
        for (node, _) in self.client.failures() {
            if !known.contains(&node) {
                self.output
                    .extend(format!("[node {node} does not answer]\r\n").bytes());
            }
            self.unanswered.push(node);
        }

        if keys.contains(&CTRL_C) || (has_ended && self.output.is_empty()) {
            return None;
        }
        if !is_plain && cx.now() >= self.reconnect_at {
            self.reconnect_at = cx.now() + RECONNECT_INTERVAL;
            self.client.reconnect(cx);
        }

        let count = capacity.min(self.output.len());
        if count > 0 {
            cx.request_tick();
        }
        Some(TerminalOutput {
            consumed: keys.len(),
            output: self.output.drain(..count).collect(),
        })
    }
}
