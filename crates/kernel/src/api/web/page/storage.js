// The pool and the volumes of this node, and the distributed storage.
import { fieldsOf, rowsOf } from "./api.js";
import { byteRate, bytes } from "./dom.js";
import { card, chip, code, empty, facts, gauge, heading, link, notFound, table } from "./layout.js";
import { BYTES, sampledCharts } from "./metrics.js";
import { reportTable } from "./reports.js";
import { report } from "./view.js";

export const pool = () => fieldsOf(report("storage status"), "pool");
const volumes = () => rowsOf(report("storage volumes"), "volumes");
// Each owner has its own names.
const pageOf = (owner, name) => (owner === "users" ? name : `${owner}:${name}`);
export const usage = (used, size) => (used == null || !size ? null : gauge(used / size, `${bytes(used)} of ${bytes(size)}`));

function distributedCards() {
  const nodes = report("diststore nodes");
  if (!nodes.ok) return card("Distributed storage", empty(nodes.error));
  return [card("Distributed storage", reportTable(nodes, "nodes")),
    card("Distributed volumes", reportTable(report("diststore volumes"), "volumes")),
    card("Snapshot schedules", reportTable(report("storage schedules"), "schedules"))];
}

export function storagePage() {
  const { state, reason, used_bytes: used, size_bytes: size } = pool();
  return [
    heading("Storage"),
    facts({ "pool of this node": chip(state ?? "none"), used: usage(used, size), reason }),
    card("Volumes", table("volumes", volumes(), [
      ["volume", (it) => link("storage", pageOf(it.owner, it.name), it.name)],
      ["state", (it) => chip(it.state)],
      ["type", (it) => it.type],
      ["used", (it) => usage(it.referenced_bytes, it.size_bytes)],
    ], report("storage volumes").error ?? ["None yet. See ", code("help storage"), "."])),
    card("Disks", reportTable(report("storage status"), "disks")),
    distributedCards(),
  ];
}

export function volumePage(name) {
  const answer = report("storage volumes");
  const volume = volumes().find((it) => pageOf(it.owner, it.name) === name);
  if (!volume) return notFound(name, answer);
  const requests = rowsOf(answer, "requests").find((it) => pageOf(it.owner, it.name) === name);
  return [
    heading(name, volume.state),
    facts({ type: volume.type, used: usage(volume.referenced_bytes, volume.size_bytes), tenant: volume.tenant }),
    sampledCharts(answer, [
      { title: "Read", total: requests?.read_bytes, format: byteRate, scale: BYTES },
      { title: "Written", total: requests?.written_bytes, format: byteRate, scale: BYTES },
    ]),
    card("Snapshots", reportTable(report("storage snapshots"), "snapshots", (it) => pageOf(it.owner, it.volume) === name)),
  ];
}
