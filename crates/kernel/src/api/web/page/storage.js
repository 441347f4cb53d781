// The pools and the volumes of all nodes, and the distributed storage.
import { rowsOf } from "./api.js";
import { bytes, duration } from "./dom.js";
import { badge, card, chip, code, empty, facts, gaps, gauge, heading, link, notFound, table } from "./layout.js";
import { historyCharts } from "./metrics.js";
import { chosenNode, nodeLink, onlyOnNode, ownNode } from "./nodes.js";
import { reportTable } from "./reports.js";
import { CLUSTER_MS, RARELY_MS, parameters, report } from "./view.js";

// Each owner has its own names.
const pageOf = (owner, name) => (owner === "users" ? name : `${owner}:${name}`);
// The history knows a container's volume without the prefix of its file system.
const historyName = (name) => name.replace(/^(fs|ext4)\./, "");
export const usage = (used, size) => (used == null || !size ? null : gauge(used / size, `${bytes(used)} of ${bytes(size)}`));
const usageOf = (it) => usage(it.used_bytes, it.size_bytes);

function distributedCards() {
  const nodes = report("diststore nodes", CLUSTER_MS);
  if (!nodes.ok) return card("Distributed storage", empty(nodes.error));
  const volumes = report("diststore volumes", CLUSTER_MS);
  return [
    card("Distributed volumes", table("distributed volumes", rowsOf(volumes, "volumes"), [
      ["volume", (it) => link("storage", it.name, it.name, { node: "distributed" })],
      ["health", (it) => chip(it.health)],
      ["in sync on", (it) => it.in_sync],
      ["used", usageOf],
    ], volumes.error)),
    card("Distributed storage", reportTable(nodes, "nodes")),
    card("Snapshot schedules", reportTable(report("storage schedules", CLUSTER_MS), "schedules")),
  ];
}

function forecastCard() {
  const answer = report("predict space", RARELY_MS);
  return card("Forecast", table("forecast", rowsOf(answer, "space"), [
    ["space", (it) => it.name],
    ["trend", (it) => (it.daily_growth_bytes ? `${bytes(it.daily_growth_bytes)} more a day` : it.trend)],
    ["full in", (it) => it.full_in_ns != null && duration(it.full_in_ns), "number"],
  ], answer.error), badge("this node and distributed volumes"));
}

export function storagePage() {
  const storage = report("cluster storage", CLUSTER_MS);
  const volumes = report("cluster volumes", CLUSTER_MS);
  return [
    heading("Storage"),
    gaps(volumes),
    card("Pools", table("pools", rowsOf(storage, "pools"), [
      ["node", (it) => nodeLink(it.node)],
      ["state", (it) => chip(it.state ?? "none")],
      ["used", usageOf],
      ["reason", (it) => it.reason, "long"],
    ], storage.error)),
    forecastCard(),
    distributedCards(),
    card("Volumes in the pools", table("volumes", rowsOf(volumes, "volumes"), [
      ["volume", (it) => link("storage", pageOf(it.owner, it.name), it.name, { node: it.node })],
      ["node", (it) => nodeLink(it.node)],
      ["owner", (it) => it.owner],
      ["state", (it) => chip(it.state)],
      ["type", (it) => it.type],
      ["used", usageOf],
    ], volumes.error ?? ["None yet. See ", code("help storage"), "."])),
    card("Disks", reportTable(storage, "disks")),
  ];
}

function distributedVolumePage(name) {
  const answer = report("diststore volumes", CLUSTER_MS);
  const volume = rowsOf(answer, "volumes").find((it) => it.name === name);
  if (!volume) return notFound(name, answer);
  return [
    heading(name, volume.health),
    card("", reportTable(answer, "volumes", (it) => it.name === name)),
    historyCharts({ volume: historyName(name) }, {}),
  ];
}

export function volumePage(name) {
  if (parameters().node === "distributed") return distributedVolumePage(name);
  const node = chosenNode();
  const answer = report("cluster volumes", CLUSTER_MS);
  const volume = rowsOf(answer, "volumes").find((it) => it.node === node && pageOf(it.owner, it.name) === name);
  if (!volume) return notFound(name, answer);
  return [
    heading(name, volume.state),
    facts({ node: nodeLink(node), type: volume.type, used: usageOf(volume) }),
    volume.owner === "users" && historyCharts({ volume: historyName(name), node }, { node }),
    card("Snapshots", node !== ownNode() ? onlyOnNode(node, "its snapshots")
      : reportTable(report("storage snapshots"), "snapshots", (it) => pageOf(it.owner, it.volume) === name)),
  ];
}
