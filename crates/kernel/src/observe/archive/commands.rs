//! `observe history`: shows the metrics of the cluster over time.

use super::{Lookup, MetricArchiver, TIMEOUT, archive_time_ns, wait_for_turn};
use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::security::users::Scope;
use crate::storage::chunks::Chunks;
use crate::subsystem::*;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::failure::excerpt;
use rayos_base::report::Report;
use rayos_history::TimeRange;
use rayos_monitoring::archive::{
    Chart, Metric, MetricQuery, NO_PROJECT_GROUP, NodeRows, SubjectKind,
};

const SERIES: Argument = optional("SERIES", ArgumentKind::Keyword(&Metric::NAMES));
const SERVICE: Argument = optional("SERVICE", ArgumentKind::Text).named("--service");
const VOLUME: Argument = optional("VOLUME", ArgumentKind::Text).named("--volume");
const ROUTE: Argument = optional("ROUTE", ArgumentKind::Text).named("--route");
const PROJECT: Argument = optional("PROJECT", ArgumentKind::Text).named("--project");
const NODE: Argument = optional("NODE", ArgumentKind::Number { min: 1, max: 254 }).named("--node");
const SINCE: Argument = optional("START", ArgumentKind::Text).named("--since");
const UNTIL: Argument = optional("END", ArgumentKind::Text).named("--until");
const SKIP: Argument = optional("COUNT", ArgumentKind::Number { min: 0, max: 255 }).named("--skip");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "observe",
    actions! {
        "history" [SERIES, SERVICE, VOLUME, ROUTE, PROJECT, NODE, SINCE, UNTIL, SKIP]
            "show the metrics of the last hour, or of up to a year", READ_ONLY, read_only_async(history);
    },
)];

struct HistoryRequest {
    query: MetricQuery,
    /// Says under which name the subject is recorded, if that is another.
    note: Option<String>,
    /// The error for a name that nothing has now, in case it has no history either.
    unknown: Option<String>,
}

fn history(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    cx.with(|archiver: &mut MetricArchiver, cx| archiver.owners.refresh(cx));
    let HistoryRequest {
        query,
        note,
        unknown,
    } = parse_request(call, cx)?;
    let skip = call.number(SKIP).unwrap_or(0) as usize;

    let mut nodes = streams::member_nodes(cx);
    if let Some(node) = call.number(NODE) {
        nodes.retain(|it| u64::from(*it) == node);
        if nodes.is_empty() {
            return Err(format!("the cluster has no node {node}").into());
        }
    }

    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let _turn = wait_for_turn(&mut cx).await;
        let mut asked = Vec::new();
        for node in nodes {
            let stream: NodeStream<NodeRows> =
                cx.with(|kernel, _| streams::open(kernel, node, StreamService::Metrics, &query));
            asked.push((node, stream));
        }

        let mut answers = Vec::new();
        let mut unanswered = Vec::new();
        for (node, stream) in asked {
            match stream.receive(&mut cx).await {
                Ok(rows) => answers.push(rows),
                Err(_) => unanswered.push(node),
            }
        }

        let chart = Chart::merge(&query, &answers);
        if chart.series.is_empty() {
            if let Some(error) = unknown.filter(|_| unanswered.is_empty()) {
                return Err(error.into());
            }
            cx.print_line(format_args!("nothing was measured in this time"));
        } else if let Some(note) = note {
            cx.print_line(format_args!("{note}"));
        }

        cx.with(|kernel, report| {
            streams::report_unanswered(report, &unanswered);
            if !kernel.get::<Chunks>().store.is_persistent() {
                report.text("").line(format_args!(
                    "this node keeps its history in memory; a reboot loses it"
                ));
            }
            chart.report(skip, report);
        });
        Ok(())
    }))
}

fn parse_request(call: &Call, cx: &KernelContext) -> Result<HistoryRequest, Failure> {
    let now_ns = archive_time_ns(cx);
    let range = TimeRange::parse(call.text(SINCE), call.text(UNTIL), now_ns)?;
    let mut query = MetricQuery::new(range, now_ns);
    let scope = Scope::of(cx, call.subject);

    let options = [
        (SERVICE, SubjectKind::Service),
        (VOLUME, SubjectKind::Volume),
        (ROUTE, SubjectKind::Route),
    ];
    let mut subjects = options
        .into_iter()
        .filter_map(|(option, kind)| Some((kind, call.text(option)?)));
    let subject = subjects.next();
    if subjects.next().is_some() {
        return Err(Failure::malformed(format_args!(
            "use only one of --service, --volume and --route"
        )));
    }

    let owners = &cx.get::<MetricArchiver>().owners;
    let mut note = None;
    let mut unknown = None;
    if let Some((kind, name)) = subject {
        let found = owners
            .find(cx, kind, name)
            .filter(|it| scope.sees(it.project));
        let recorded = found.map_or(name, |it| it.subject);
        query.select_subject(kind, recorded);
        let owner = found.and_then(|it| it.project);
        if kind == SubjectKind::Service && found.is_some() {
            query.select_owner(owner);
        } else if let Some(user) = scope.limited_user() {
            query.select_projects(user.projects.clone());
        } else if let (SubjectKind::Volume, Some(owner)) = (kind, owner) {
            // While nothing names a volume, it has no project.
            query.select_projects(vec![owner.into(), NO_PROJECT_GROUP.into()]);
        }

        if found.is_none() {
            unknown = Some(unknown_name(kind.name(), name));
        } else if recorded != name {
            note = Some(format!("showing the whole {kind} {recorded}"));
        }
    }

    let project = call.text(PROJECT);
    if let Some(project) = project {
        scope.check_project(Some(project))?;
        query.select_projects(vec![project.into()]);
        if !owners.has_project(project) {
            unknown = Some(unknown_name("project", project));
        }
    }

    if let Some(metric) = call.text(SERIES).and_then(Metric::parse) {
        let kind = metric.kind();
        let is_about_nodes = subject.is_none() && project.is_none();
        if !query.includes(metric) || is_about_nodes != (kind == SubjectKind::Node) {
            return Err(Failure::malformed(format_args!(
                "{metric} is a series of a {kind}; use --{kind}"
            )));
        }
        query.select_metric(metric);
    }

    Ok(HistoryRequest {
        query,
        note,
        unknown,
    })
}

fn unknown_name(kind: &str, name: &str) -> String {
    format!(
        "no {kind} \"{}\" exists or was measured in this time",
        excerpt(name)
    )
}
