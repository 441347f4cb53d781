//! `observe targets`: HTTP service discovery for Prometheus.

use crate::cluster::streams::member_nodes;
use crate::net::directory::{METRICS_PORT, ScrapeTarget};
use crate::net::network::Network;
use crate::observe::Lookup;
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::schedule::inventory;
use crate::workloads::schedule::overview::ClusterOverview;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::report::{LazyLines, Report};
use rayos_service_spec::project::ProjectName;
use rayos_socket::packet::Endpoint;
use serde_json::json;

const FORMAT: Argument =
    optional("FORMAT", ArgumentKind::Keyword(&["prometheus"])).named("--format");

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "observe",
    actions! {
        "targets" [FORMAT] "list the nodes and replicas that Prometheus can scrape", READ_ONLY, read_only(list);
    },
)];

pub(crate) const ROUTE: CommandRoute = CommandRoute {
    path: "/metrics/targets",
    line: "observe targets --format prometheus | text",
    content_type: "application/json",
};

fn list(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let nodes = node_targets(cx);
    let replicas = &cx.get::<Network>().directory.entries().scrape_targets;
    let scope = Scope::of(cx, call.subject);
    // A project that an admin allows to scrape all targets must be able to find them.
    let has_scraper = inventory::settings(cx)
        .any(|it| it.spec.network.is_scraper && scope.sees(it.project().map(ProjectName::as_str)));
    let visible = replicas
        .iter()
        .filter(|it| has_scraper || scope.sees(Some(it.project.as_str())));
    let targets = nodes.iter().chain(visible);
    if call.has(FORMAT) {
        report.lazy_text(Box::new(JsonArray(targets.map(target_group).collect())));
        return Ok(());
    }
    let mut table = report.table("targets", columns![kind node project service replica url]);
    for it in targets {
        let url = format!("http://{}{}", it.endpoint, it.path);
        table.row(cells! {
            kind(it), it.node, it.project.as_str(), it.service.as_str(), it.replica.as_str(), url.as_str()
        });
    }
    Ok(())
}

/// Nodes that are down are included, so that Prometheus reports them.
fn node_targets(cx: &KernelContext) -> Vec<ScrapeTarget> {
    let members = member_nodes(cx);
    let mut targets = Vec::new();
    for node in ClusterOverview::new(cx).nodes {
        if let Some(address) = node.address
            && members.contains(&node.number)
        {
            targets.push(ScrapeTarget {
                endpoint: Endpoint::new(address, METRICS_PORT),
                path: "/metrics".into(),
                node: node.number,
                project: String::new(),
                service: String::new(),
                replica: String::new(),
            });
        }
    }
    targets
}

const fn kind(target: &ScrapeTarget) -> &'static str {
    if target.service.is_empty() {
        "node"
    } else {
        "service"
    }
}

/// Prometheus drops empty labels. The node's is not called `node`, because some of its own metrics have that label.
fn target_group(target: &ScrapeTarget) -> String {
    let group = json!({
        "targets": [target.endpoint.to_string()],
        "labels": {
            "__meta_rayos_kind": kind(target),
            "__metrics_path__": target.path,
            "rayos_node": target.node.to_string(),
            "project": target.project,
            "service": target.service,
            "replica": target.replica,
        },
    });
    group.to_string()
}

/// One item on each line. All of them may not fit into a report's memory.
struct JsonArray(Vec<String>);

impl LazyLines for JsonArray {
    fn count(&self) -> usize {
        self.0.len() + 1
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (index, self.0.get(index)) {
            (0, None) => f.write_str("[]"),
            (0, Some(item)) => write!(f, "[{item}"),
            (_, Some(item)) => write!(f, ",{item}"),
            (_, None) => f.write_str("]"),
        }
    }
}
