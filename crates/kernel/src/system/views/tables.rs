//! Tables of which each node has its own rows.
//!
//! Where a command already lists these rows, the node runs it, so that the two reports cannot disagree.
//!
//! Invariant: the rows hold only what commands without a capability show.

use crate::cluster::streams::{self, NodeStream, StreamService};
use crate::security::users::Scope;
use crate::storage::Storage;
use crate::subsystem::{ActionHandler, Call, Failure, KernelContext, READ_ONLY, TaskContext};
use crate::system::Lookup;
use crate::workloads::containers::Containers;
use crate::workloads::schedule::overview::{ClusterOverview, WorkloadKind};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::report::{BlockKind, Report, Value};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_planner::state::NodeNumber;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::VolumeOwner;
use serde::{Deserialize, Serialize};

/// For commands that call `gather`. The wait for the nodes does not count.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// A request names tables by their titles. The first column is always `node`.
pub(super) struct NodeTable {
    title: &'static str,
    columns: &'static [&'static str],
    add_rows: fn(&KernelContext, &mut Rows),
}

pub(super) const PROBLEMS: &NodeTable = &NodeTable {
    title: "problems",
    columns: columns![node severity next problem],
    add_rows: |cx, rows| rows.copy(cx, &["status"], &["problems"], "problems"),
};
/// The workloads that are no replicas, and thus not in the plan.
pub(super) const UNSCHEDULED: &NodeTable = &NodeTable {
    title: "unscheduled",
    columns: columns![node kind total running],
    add_rows: add_unscheduled,
};
pub(super) const CONTAINERS: &NodeTable = &NodeTable {
    title: "containers",
    columns: columns![node name project service image state for_ns busy_ns memory_bytes restarts ports exit_reason],
    add_rows: add_containers,
};
pub(super) const MACHINES: &NodeTable = &NodeTable {
    title: "virtual machines",
    columns: columns![node name service state for_ns busy_ns memory_bytes exit_reason],
    add_rows: add_machines,
};
pub(super) const POOLS: &NodeTable = &NodeTable {
    title: "pools",
    columns: columns![node state size_bytes used_bytes free_bytes reason],
    add_rows: add_pool,
};
pub(super) const DISKS: &NodeTable = &NodeTable {
    title: "disks",
    columns: columns![node disk size_bytes state note],
    add_rows: |cx, rows| rows.copy(cx, &["storage", "status"], &[], "disks"),
};
pub(super) const VOLUMES: &NodeTable = &NodeTable {
    title: "volumes",
    columns: columns![node name owner type state size_bytes used_bytes read_bytes written_bytes],
    add_rows: add_volumes,
};
const TABLES: [&NodeTable; 7] = [
    PROBLEMS,
    UNSCHEDULED,
    CONTAINERS,
    MACHINES,
    POOLS,
    DISKS,
    VOLUMES,
];

#[derive(Clone, Serialize, Deserialize)]
enum Cell {
    Unknown,
    Count(u64),
    Text(String),
}

impl Cell {
    fn new(value: Value<'_>) -> Self {
        match value {
            Value::Count(count) => Self::Count(count),
            Value::Text(text) => Self::Text(text.into()),
            _ => Self::Unknown,
        }
    }

    fn value(&self) -> Value<'_> {
        match self {
            Self::Unknown => Value::Unknown,
            Self::Count(count) => Value::Count(*count),
            Self::Text(text) => Value::Text(text),
        }
    }
}

/// One node's part of a table.
#[derive(Default, Serialize, Deserialize)]
struct TablePart {
    rows: Vec<Vec<Cell>>,
    is_truncated: bool,
}

/// Has one cell for each column.
pub(super) struct Row {
    table: &'static NodeTable,
    cells: Vec<Cell>,
}

impl Row {
    fn index_of(&self, column: &str) -> Option<usize> {
        self.table.columns.iter().position(|it| *it == column)
    }

    fn set(&mut self, column: &str, value: Value<'_>) {
        if let Some(index) = self.index_of(column) {
            self.cells[index] = Cell::new(value);
        }
    }

    pub(super) fn text(&self, column: &str) -> &str {
        match self.index_of(column).map(|it| &self.cells[it]) {
            Some(Cell::Text(text)) => text,
            _ => "",
        }
    }

    pub(super) fn count(&self, column: &str) -> u64 {
        match self.index_of(column).map(|it| &self.cells[it]) {
            Some(Cell::Count(count)) => *count,
            _ => 0,
        }
    }
}

/// This node's rows of a table.
struct Rows {
    table: &'static NodeTable,
    all: Vec<Row>,
    is_truncated: bool,
}

impl Rows {
    /// `values` are for the columns after `node`, which the client fills in.
    fn add(&mut self, values: &[Value<'_>]) -> &mut Row {
        let mut cells = vec![Cell::Unknown];
        cells.extend(values.iter().copied().map(Cell::new));
        cells.resize(self.table.columns.len(), Cell::Unknown);
        let index = self.all.len();
        self.all.push(Row {
            table: self.table,
            cells,
        });
        &mut self.all[index]
    }

    /// Takes the columns of the same names from a block of a command's report. Its fields make one row.
    fn copy(&mut self, cx: &KernelContext, name: &[&str], arguments: &[&str], title: &str) {
        let Some(report) = run(cx, name, arguments) else {
            return;
        };
        self.is_truncated = report.is_truncated();
        let Some(block) = report.blocks().find(|it| it.title() == title) else {
            return;
        };
        if block.kind() == BlockKind::Fields {
            let row = self.add(&[]);
            for field in 0..block.row_count() {
                row.set(block.key(field, 1), block.value(field, 1));
            }
            return;
        }
        for index in 0..block.row_count() {
            let row = self.add(&[]);
            for (column, key) in block.columns().iter().enumerate() {
                row.set(key, block.value(index, column));
            }
        }
    }
}

fn run(cx: &KernelContext, name: &[&str], arguments: &[&str]) -> Option<Box<Report>> {
    let commands = (cx.catalog.commands)();
    let command = commands.into_iter().find(|it| it.name == name[0])?;
    let action = (cx.catalog.find_action)(name).filter(|it| it.access == READ_ONLY)?;
    let ActionHandler::ReadOnly(handler) = action.run else {
        return None;
    };
    let call = Call {
        command,
        action,
        arguments,
        subject: Subject::Anonymous,
    };
    let mut report = Box::new(Report::placeholder());
    handler(&call, cx, &mut report).ok()?;
    Some(report)
}

fn add_pool(cx: &KernelContext, rows: &mut Rows) {
    rows.copy(cx, &["storage", "status"], &[], "pool");
    // A pool that works gives no reason.
    for row in rows
        .all
        .iter_mut()
        .filter(|it| it.text("reason").is_empty())
    {
        row.set("reason", "".into());
    }
}

fn add_unscheduled(cx: &KernelContext, rows: &mut Rows) {
    let workloads = ClusterOverview::new(cx).workloads;
    for kind in [WorkloadKind::Container, WorkloadKind::Vm] {
        let own = workloads
            .iter()
            .filter(|it| it.kind == kind && it.service.is_none());
        let running = own.clone().filter(|it| it.is_running).count();
        rows.add(cells! { kind.name(), own.count(), running });
    }
}

fn add_containers(cx: &KernelContext, rows: &mut Rows) {
    rows.copy(cx, &["containers", "list"], &[], "containers");
    let table = &cx.get::<Containers>().table;
    for row in &mut rows.all {
        let settings = table.get(row.text("name")).map(|it| &it.settings);
        let project = settings.and_then(|it| it.project());
        let scheduled = settings.and_then(|it| it.replica.as_ref());
        row.set("project", project.map_or("", ProjectName::as_str).into());
        row.set(
            "service",
            scheduled.map_or("", |it| it.service.as_str()).into(),
        );
    }
}

fn add_machines(cx: &KernelContext, rows: &mut Rows) {
    rows.copy(cx, &["vm", "list"], &[], "virtual machines");
    let node = streams::local_node(cx);
    let mut machines = ClusterOverview::new(cx).workloads;
    machines.retain(|it| it.kind == WorkloadKind::Vm && it.node == node);
    rows.all.retain_mut(|row| {
        // The sandboxes of Linux containers are no workloads.
        let Some(machine) = machines.iter().find(|it| it.name == row.text("name")) else {
            return false;
        };
        row.set(
            "service",
            machine.service.as_deref().unwrap_or_default().into(),
        );
        true
    });
}

/// A pool can have more volumes than fit into the report of `storage volumes`.
fn add_volumes(cx: &KernelContext, rows: &mut Rows) {
    let volumes = &cx.get::<Storage>().volumes;
    for owner in VolumeOwner::ALL {
        volumes.visit_listed_volumes(owner, &mut |it| {
            rows.add(cells! {
                it.name.as_str(), owner.name(), it.kind.map_or("", |kind| kind.name()), it.state.name(),
                it.size_bytes, it.referenced_bytes, it.counters.read_bytes, it.counters.written_bytes
            });
        });
    }
}

pub(crate) fn listen(cx: &mut KernelContext) {
    streams::listen(cx, StreamService::Views, |cx, stream| {
        Box::pin(stream.serve(cx, serve))
    });
}

async fn serve(
    cx: &mut TaskContext,
    client: &NodeStream<Vec<TablePart>>,
    titles: Vec<String>,
) -> Result<(), Failure> {
    if client.is_closed() {
        return Ok(());
    }
    let parts = cx.with(|cx, _| {
        cx.refresh_snapshot();
        Vec::from_iter(
            titles
                .iter()
                .take(TABLES.len())
                .map(|it| local_part(cx, it)),
        )
    });
    client.send(cx, &parts).await
}

fn local_part(cx: &KernelContext, title: &str) -> TablePart {
    let Some(table) = TABLES.into_iter().find(|it| it.title == title) else {
        return TablePart::default();
    };
    let mut rows = Rows {
        table,
        all: Vec::new(),
        is_truncated: false,
    };
    (table.add_rows)(cx, &mut rows);
    TablePart {
        rows: rows.all.into_iter().map(|it| it.cells).collect(),
        is_truncated: rows.is_truncated,
    }
}

/// The rows of all nodes that have answered.
#[derive(Default)]
pub(super) struct ClusterRows {
    rows: Vec<Row>,
    unanswered: Vec<NodeNumber>,
    truncated: Vec<NodeNumber>,
}

impl ClusterRows {
    pub(super) async fn gather(cx: &mut TaskContext, tables: &[&'static NodeTable]) -> Self {
        let titles = Vec::from_iter(tables.iter().map(|it| it.title));
        let all = streams::ask_all::<Vec<TablePart>>(cx, StreamService::Views, &titles).await;
        let mut gathered = Self {
            unanswered: all.unanswered,
            ..Self::default()
        };
        for (node, parts) in all.answers {
            if parts.iter().any(|it| it.is_truncated) {
                gathered.truncated.push(node);
            }
            for (&table, part) in tables.iter().zip(parts) {
                for mut cells in part.rows {
                    cells.resize(table.columns.len(), Cell::Unknown);
                    cells[0] = Cell::Count(node.into());
                    gathered.rows.push(Row { table, cells });
                }
            }
        }
        gathered
    }

    pub(super) fn of(&self, table: &'static NodeTable) -> impl Iterator<Item = &Row> {
        self.rows
            .iter()
            .filter(move |it| it.table.title == table.title)
    }

    /// Leaves out the rows of other projects, in the tables that have this column.
    pub(super) fn limit_to(&mut self, scope: &Scope) {
        self.rows
            .retain(|it| it.index_of("project").is_none() || scope.sees(Some(it.text("project"))));
    }

    /// Says whose rows are missing.
    pub(super) fn report_gaps(&self, report: &mut Report) {
        streams::report_unanswered(report, &self.unanswered);
        for node in &self.truncated {
            report
                .continue_text("warning")
                .line(format_args!("node {node} has more rows; list them there"));
        }
    }

    pub(super) fn report_table(&self, table: &'static NodeTable, report: &mut Report) {
        let mut shown = report.table(table.title, table.columns);
        for row in self.of(table) {
            shown.row(&Vec::from_iter(row.cells.iter().map(Cell::value)));
        }
    }
}
