// The overview, the nodes and the alerts.
import { button, confirmButton } from "./actions.js";
import { field, fieldsOf, rowsOf } from "./api.js";
import { bytes, duration, make, percent } from "./dom.js";
import { badge, card, chip, code, facts, gaps, heading, link, notFound, sentence, table } from "./layout.js";
import { live } from "./live.js";
import { mayOperate, user } from "./login.js";
import { historyCharts } from "./metrics.js";
import { dashboardLink, members, nodeLink, onlyOnNode, ownNode } from "./nodes.js";
import { reportCard, reportTable } from "./reports.js";
import { usage } from "./storage.js";
import { eventsTable, timelineCard } from "./timeline.js";
import { CLUSTER_MS, RARELY_MS, report, slowReport } from "./view.js";
import { applyButton, replicas, replicasCard, servicesTable } from "./workloads.js";

// The page for a problem, by the first word of the command that `status` suggests.
const PROBLEM_PAGES = {
  cluster: "nodes", raft: "nodes", schedule: "services", containers: "containers", vm: "vms", storage: "storage",
  diststore: "storage", monitor: "alerts", cron: "jobs", project: "projects",
};

const PROBLEM_CLASSES = { critical: "bad", warning: "warn", info: "advice" };

const alertsReport = () => report("monitor alerts", CLUSTER_MS);
const alerts = () => rowsOf(alertsReport(), "alerts");

// Adds what the scheduler knows about each node.
function nodes() {
  const scheduled = rowsOf(report("schedule nodes"), "nodes");
  const loads = rowsOf(report("schedule resources", CLUSTER_MS), "resources").filter((it) => it.amount === "used");
  return members().map((member) => {
    const [plan, load] = [scheduled, loads].map((rows) => rows.find((it) => it.node === member.node));
    return member.state === "down" ? { ...member, plan } : { ...member, plan, load, state: plan?.state ?? member.state };
  });
}

const address = (node) => (node.local ? badge("this node") : dashboardLink(node.address));
const reservedMemory = ({ plan }) => usage(plan?.reserved_bytes, plan?.allocatable_bytes);

const nodesTable = () => table("nodes", nodes(), [
  ["node", (it) => nodeLink(it.node)],
  ["state", (it) => chip(it.state)],
  ["role", (it) => it.role],
  ["address", address],
  ["replicas", (it) => it.plan?.containers, "number"],
  ["workload CPU", ({ load }) => load && percent(load.cpu_ratio), "number"],
  ["reserved memory", reservedMemory],
]);

function problemItem({ severity, nodes: list, next, problem }) {
  const [noun, verb, name] = next.split(" ");
  const reporters = list.split(",").map(Number);
  const node = reporters.includes(ownNode()) ? ownNode() : reporters[0];
  const fallback = node === ownNode() ? ["terminal", next] : ["nodes", node];
  const target = noun in PROBLEM_PAGES ? [PROBLEM_PAGES[noun], verb === "show" ? name : ""] : fallback;
  const origin = members().length > 1 && make("small", {}, ` reported by node ${reporters.join(", ")}`);
  return make("li", { class: PROBLEM_CLASSES[severity] }, link(...target, [sentence(problem), origin], { node }));
}

const tile = (page, title, value, note) =>
  make("a", { class: "card tile", href: "#/" + page }, title, make("strong", {}, value), make("small", {}, note));
const share = (part, total) => (total ? `${part} of ${total}` : "0");

export function overviewPage() {
  const overview = report("cluster overview", CLUSTER_MS);
  const found = rowsOf(overview, "problems");
  const totals = fieldsOf(overview, "totals");
  const { pool_used_bytes: used, pool_size_bytes: size } = totals;
  const isKnown = live.state !== "lost" && overview.ok;
  const isHealthy = found.every((it) => it.severity === "info") && !rowsOf(overview, "unanswered").length;
  return [
    heading("Overview", !isKnown ? "unknown" : isHealthy && "healthy", applyButton()),
    found.length > 0 && make("ul", { class: "problems", "aria-label": "problems" }, found.map(problemItem)),
    gaps(overview, overview.error && [overview.error]),
    overview.ok && make("div", { class: "tiles" },
      tile("nodes", "Nodes", share(totals.nodes_up, totals.nodes), "up"),
      tile("services", "Services", share(totals.services_running, totals.services - totals.services_completed), "running"),
      tile("containers", "Containers", share(totals.containers_running, totals.containers), "running"),
      tile("vms", "Virtual machines", share(totals.vms_running, totals.vms), "running"),
      tile("storage", "Storage", size ? percent(used / size) : "–", size ? `of ${bytes(size)}` : "no pool"),
      tile("alerts", "Alerts", alertsReport().ok ? alerts().filter((it) => it.state === "firing").length : "–", "firing")),
    card("Nodes", nodesTable()),
    card("Services", servicesTable()),
    timelineCard({}),
  ];
}

function blankNodesCard() {
  const answer = report("cluster nodes");
  return rowsOf(answer, "blank nodes").length > 0 && card("Blank nodes", reportTable(answer, "blank nodes"));
}

export const nodesPage = () =>
  [heading("Nodes"), card("", nodesTable()), blankNodesCard(), members().length > 1 && reportCard("Elections that this node has seen", "raft elections")];

function ownFacts() {
  const status = report("status all", RARELY_MS);
  return {
    address: field(status, "address"), "up for": live.rows.length ? duration(live.rows.at(-1).at * 1e6) : null,
    version: field(status, "version"), "measured boot": field(status, "measured_boot"),
  };
}

const drainButton = ({ node, plan }) => (plan.state?.startsWith("drain")
  ? button("Undrain", `schedule undrain ${node}`)
  : confirmButton("Drain", `schedule drain ${node}`, "node " + node, "Its replicas move to other nodes, and it gets no new ones."));

export function nodePage(number) {
  const node = nodes().find((it) => String(it.node) === number);
  if (!node) return notFound("Node " + number, report("schedule nodes"));
  return [
    heading("Node " + number, node.state, mayOperate() && node.plan && drainButton(node)),
    facts({ role: node.role, address: address(node), "reserved memory": reservedMemory(node), ...node.local && ownFacts() }),
    historyCharts({ node: node.node }),
    replicasCard(replicas().filter((it) => it.node === node.node)),
    timelineCard({ node: node.node }),
    !node.local && onlyOnNode(node.node, "its kernel log, its devices and its terminal"),
  ];
}

function receiversCard() {
  const answer = report("monitor status", CLUSTER_MS);
  return card("Receivers", table("receivers", rowsOf(answer, "receivers"), [
    ["receiver", (it) => it.name],
    ["kind", (it) => it.kind],
    ["sends", (it) => it.sends],
    ["waiting", (it) => it.waiting, "number"],
    ["problem at this node", (it) => it.problem, "long"],
    ["test", (it) => (user.role === "admin" ? button("Send a test", `monitor test ${it.name}`) : "needs an admin")],
  ], answer.error ?? ["Alerts reach nobody yet. See ", code("help monitor"), "."]));
}

export const alertsPage = () => [
  heading("Alerts"),
  gaps(alertsReport()),
  card("", table("alerts", alerts(), [
    ["alert", (it) => it.alert],
    ["summary", (it) => sentence(it.summary), "long"],
    ["state", (it) => chip(it.state)],
    ["node", (it) => nodeLink(it.node)],
    ["severity", (it) => chip(it.severity)],
    ["for", (it) => duration(it.for_ns), "number"],
    ["acknowledged", (it) => (it.acknowledged ? "yes"
      : mayOperate() && it.state === "firing" ? button("Acknowledge", `monitor ack ${it.alert}`) : "no")],
  ], alertsReport().error ?? "No alert is pending or firing.")),
  receiversCard(),
  card("History", eventsTable(slowReport("monitor history", {}, RARELY_MS))),
  reportCard("Rules", "monitor rules"),
];
