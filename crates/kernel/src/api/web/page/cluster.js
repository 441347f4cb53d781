// The overview, the nodes and the alerts.
import { button, confirmButton } from "./actions.js";
import { field, rowsOf } from "./api.js";
import { byteRate, bytes, duration, make, percent } from "./dom.js";
import { badge, card, chip, empty, facts, heading, link, notFound, table } from "./layout.js";
import { isCluster, latest, live } from "./live.js";
import { mayOperate } from "./login.js";
import { BYTES, nodeCharts, sampledCharts } from "./metrics.js";
import { reportCard, reportTable } from "./reports.js";
import { pool, usage } from "./storage.js";
import { report } from "./view.js";
import {
  applyButton, containers, instancesTable, machines, replicas, replicasCard, serviceOf, services, servicesTable,
} from "./workloads.js";

const RARELY_MS = 30e3;
// The page for a problem, by the first word of the command that `status` suggests.
const PROBLEM_PAGES = {
  cluster: "nodes", raft: "nodes", schedule: "services", containers: "containers", vm: "vms", storage: "storage",
  diststore: "storage", monitor: "alerts",
};

const alerts = () => rowsOf(report("monitor alerts"), "alerts");
const firingAlerts = () => alerts().filter((it) => it.state === "firing");
const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Joins what the transport, Raft and the scheduler know about each node.
function nodes() {
  const number = field(report("cluster status", RARELY_MS), "node");
  const isAlone = !Number.isInteger(number);
  const own = isAlone ? 1 : number;
  const peers = isAlone ? [] : rowsOf(report("cluster peers"), "peers");
  const members = isAlone ? [] : rowsOf(report("raft nodes"), "members");
  const scheduled = rowsOf(report("schedule nodes"), "nodes");
  const loads = rowsOf(report("schedule resources"), "resources").filter((it) => it.amount === "used");
  // A peer that is gone and no longer a member was removed on purpose.
  const numbers = new Set([own, ...[...peers.filter((it) => it.state !== "gone"), ...members].map((it) => it.node)]);
  return [...numbers].sort((a, b) => a - b).map((node) => {
    const [peer, member, plan, load] = [peers, members, scheduled, loads].map((rows) => rows.find((it) => it.node === node));
    const isOwn = node === own;
    const isDown = !isOwn && (peer?.state !== "joined" || member?.state === "not answering");
    return {
      node, isOwn, isDown, peer, plan, load: isDown ? null : load,
      state: isDown ? "down" : plan?.state ?? "up",
      role: !isDown && latest("raft_leader") === node ? "leader" : member?.membership,
    };
  });
}

// A node's address leads somewhere only for a browser on its network.
function address({ peer, isOwn }) {
  if (isOwn) return badge("this node");
  const network = (text) => text?.split(".").slice(0, 3).join(".");
  const isNear = /^\d+(\.\d+){3}$/.test(location.hostname) && network(location.hostname) === network(peer?.address);
  return isNear ? make("a", { href: "http://" + peer.address + "/" }, peer.address) : peer?.address;
}

const reservedMemory = ({ plan }) => usage(plan?.reserved_bytes, plan?.allocatable_bytes);

const nodesTable = () => table("nodes", nodes(), [
  ["node", (it) => link("nodes", it.node, "node " + it.node)],
  ["state", (it) => chip(it.state)],
  ["role", (it) => it.role],
  ["address", address],
  ["replicas", (it) => it.plan?.containers, "number"],
  ["workload CPU", ({ load }) => load && percent(load.cpu_ratio), "number"],
  ["reserved memory", reservedMemory],
]);

function problemItem({ severity, next, problem }) {
  const [noun, verb, name] = next.split(" ");
  const target = noun in PROBLEM_PAGES ? [PROBLEM_PAGES[noun], verb === "show" ? name : ""] : ["terminal", next];
  return make("li", { class: severity === "critical" ? "bad" : "warn" }, link(...target, sentence(problem)));
}

const tile = (page, title, value, note) =>
  make("a", { class: "card tile", href: "#/" + page }, title, make("strong", {}, value), make("small", {}, note));
const share = (rows, test) => (rows.length ? `${rows.filter(test).length} of ${rows.length}` : "0");
const isRunning = (it) => it.state === "running";

export function overviewPage() {
  const status = report("status problems");
  const found = rowsOf(status, "problems").filter((it) => it.severity !== "info");
  const { used_bytes: used, size_bytes: size } = pool();
  const standalone = containers().filter((it) => !serviceOf(it.name));
  const isKnown = live.state !== "lost" && status.ok;
  return [
    heading("Overview", !isKnown ? "unknown" : found.length ? null : "healthy", applyButton()),
    found.length > 0 && make("ul", { class: "problems", "aria-label": "problems" }, found.map(problemItem)),
    make("div", { class: "tiles" },
      tile("nodes", "Nodes", share(nodes(), (it) => !it.isDown), "up"),
      tile("services", "Services", share(services().filter((it) => !["completed", "exited (0)"].includes(it.state)), isRunning), "running"),
      tile("vms", "Virtual machines", share(machines(), isRunning), "running on this node"),
      tile("storage", "Storage", size ? percent(used / size) : "–", size ? `of ${bytes(size)} on this node` : "no pool"),
      tile("alerts", "Alerts", firingAlerts().length, "firing on this node")),
    card("Nodes", nodesTable()),
    card("Services", servicesTable()),
    machines().length > 0 && card("Virtual machines on this node", instancesTable("vms", machines())),
    standalone.length > 0 && card("Other containers on this node", instancesTable("containers", standalone)),
  ];
}

function blankNodesCard() {
  const answer = report("cluster nodes");
  return rowsOf(answer, "blank nodes").length > 0 && card("Blank nodes", reportTable(answer, "blank nodes"));
}

export const nodesPage = () =>
  [heading("Nodes"), card("", nodesTable()), blankNodesCard(), isCluster() && reportCard("Elections", "raft elections")];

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
  const { isOwn, load } = node;
  return [
    heading("Node " + number, node.state, mayOperate() && node.plan && drainButton(node)),
    facts({ role: node.role, address: address(node), "reserved memory": reservedMemory(node), ...isOwn && ownFacts() }),
    isOwn ? nodeCharts() : sampledCharts(report("schedule resources"), [
      { title: "Workload CPU", value: load?.cpu_ratio, format: percent, scale: { least: .9 } },
      { title: "Workload memory", value: load?.memory_bytes, format: bytes, scale: BYTES },
      { title: "Workload traffic", value: load?.network_bytes_per_s, format: byteRate, scale: BYTES },
    ]),
    replicasCard(replicas().filter((it) => it.node === node.node)),
    !isOwn && empty("The node's own dashboard has its log, its disks and its virtual machines."),
  ];
}

export const alertsPage = () => [
  heading("Alerts"),
  card("", table("alerts", alerts(), [
    ["alert", (it) => it.alert],
    ["summary", (it) => sentence(it.summary), "long"],
    ["state", (it) => chip(it.state)],
    ["severity", (it) => chip(it.severity)],
    ["for", (it) => duration(it.for_ns), "number"],
    ["acknowledged", (it) => (it.acknowledged ? "yes"
      : mayOperate() && it.state === "firing" ? button("Acknowledge", `monitor ack ${it.alert}`) : "no")],
  ], report("monitor alerts").error ?? "No alert is pending or firing.")),
  reportCard("History", "monitor history"),
  reportCard("Rules", "monitor rules"),
];
