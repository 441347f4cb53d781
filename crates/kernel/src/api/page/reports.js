// The reports of commands: tables and fields as the API gives them, renewed while they are looked at.
import { ask } from "./ask.js";
import { byId, make, scaled, span } from "./dom.js";

export const PAGES = [
  ["machine", "Machine", [["status", "System"], ["cpu", "Processor"], ["mem/status", "Memory"], ["mem/map", "Memory map"],
    ["disk/list", "Disks"], ["device/list", "Devices"], ["threads", "Threads"], ["irq", "Interrupts"]]],
  ["network", "Network", [["net/interfaces", "Interfaces"], ["net/status", "Traffic"], ["net/routes", "Routes"],
    ["net/neighbours", "Neighbours"], ["net/sockets", "Sockets"], ["net/names", "DNS"], ["dhcp/status", "DHCP lease"],
    ["firewall/status", "Firewall"], ["firewall/list", "Firewall rules"], ["api/status", "API"],
    ["api/requests", "Last requests"]]],
  ["services", "Services", [["schedule/status", "Services of the cluster"], ["schedule/nodes", "Nodes"],
    ["schedule/containers", "Containers of the cluster", "whole"],
    ["containers/list", "Containers on this node", "whole"], ["mesh/status", "Mesh", "whole"],
    ["mesh/instances", "Instances"], ["mesh/metrics", "Traffic to instances"], ["mesh/routes", "Routes"],
    ["mesh/services", "Canaries and mirrors"], ["lb/status", "Load balancers", "whole"], ["lb/health", "Servers"],
    ["lb/metrics", "Traffic to servers"]]],
  ["security", "Security", [["audit/compliance", "Requirements", "whole"], ["tpm/status", "Measured boot"],
    ["security/status", "Policy"], ["audit/status", "Audit trail"], ["security/policies", "Rules of the policy"],
    ["cap/list", "Rights", "whole"], ["tpm/log", "Measurements", "whole"]]],
  ["log", "Log", [["log", "Log"]]],
  ["limits", "Limits", [["limits", "Limits"]]],
];

// Shown on demand only: the audit trail and the registers need the token.
const WITH_TOKEN = {
  security: ["audit/tail", "audit/verify", "audit/anchors", "cap/audit", "device/audit", "tpm/pcrs", "tpm/verify"],
};

// ---- Values for people -----------------------------------------------------------------

const UNITS = [
  ["mtu_bytes", String],
  ["_bytes_per_s", (value) => scaled(value, ["B/s", "KiB/s", "MiB/s", "GiB/s"], 1024)],
  ["_bits_per_s", (value) => scaled(value, ["bit/s", "kbit/s", "Mbit/s", "Gbit/s"], 1000)],
  ["_bytes", (value) => scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"], 1024)],
  ["_ns", span],
  ["_us", (value) => span(value * 1e3)],
  ["_ms", (value) => span(value * 1e6)],
  ["_per_s", (value) => value.toLocaleString("en") + "/s"],
  ["_s", (value) => span(value * 1e9)],
  ["_hz", (value) => scaled(value, ["Hz", "kHz", "MHz", "GHz"], 1000)],
  ["_ratio", (value) => (value * 100).toFixed(1) + " %"],
];

const unitOf = (key) => UNITS.find(([suffix]) => key.endsWith(suffix) || key === suffix.slice(1));

// Headings of keys that JSON has to keep, though their names read badly; as in `crates/editor/src/render/text.rs`.
const HEADINGS = {
  acts_in_ns: "next action in", anchors_that_fit: "anchors verified", anchors_that_left: "anchors expired",
  at_once: "per sample", average_ns: "avg", because: "reason", begun: "created", body_bytes_per_s: "speed",
  bytes_per_s: "bytes", rate_per_s: "rate",
  broken_off: "aborted by client", demand: "description", deviation_ns: "mdev", ended_with_it: "also revoked",
  ends_in_ns: "expires in", entries_behind: "entries not anchored", fits: "log matches pcrs", fitting: "matching",
  for_a_time: "temporary", forgotten: "dropped", highest_bytes_per_s: "highest", holds_now: "contents", is_allowed: "allowed", last_lie: "last error",
  left_without_one: "dropped unanchored", lies: "protocol errors", lock_outs_refused: "lockouts refused",
  longest_ns: "max", lowest_bytes_per_s: "lowest", mtu_bytes: "mtu", now_bytes_per_s: "now", of_foreign_pages: "cross-origin", on_its_way: "pending", pushed_out: "evicted",
  pushed_out_for_tenant: "evicted for tenant", records_that_made_room: "records dropped",
  refused_for_room: "dropped (table full)", rejected_without_a_word: "rejected, no reply (rate limit)",
  says: "result", shortest_ns: "min", shut_out: "rate limited", still_kept: "in memory", value_bytes_per_s: "value", with_findings: "failed",
};

function nameOf(key) {
  if (HEADINGS[key]) return HEADINGS[key];
  const unit = unitOf(key);
  const name = unit && unit[0] !== "_per_s" && key.endsWith(unit[0]) ? key.slice(0, -unit[0].length) : key;
  return name.replaceAll("_", " ");
}

function shown(key, value) {
  if (value === null || value === undefined) return "unknown";
  if (typeof value === "boolean") return value ? "yes" : "no";
  if (typeof value === "number") {
    const unit = unitOf(key);
    return unit ? unit[1](value) : value.toLocaleString("en");
  }
  return String(value);
}

const CHIPS = {
  good: ["up", "bound", "driven", "running", "allow", "online", "ok", "established", "preferred", "reachable", "ready", "yes", "info",
    "healthy", "attested", "joined", "leads", "follows", "tpm", "met", "measured", "allowed", "passes", "the chain is intact"],
  warn: ["warn", "stale", "deprecated", "tentative", "idle", "selecting", "requesting", "renewing", "rebinding", "probing", "refused",
    "degraded", "draining", "warning", "unknown", "pending", "measuring", "software (not attested)", "software"],
  bad: ["error", "gone", "duplicate", "down", "failed", "deny", "drop",
    "unhealthy", "critical", "violated", "denied", "denies", "not attested: a measurement is missing"],
};
const CHIP_COLUMNS = ["state", "level", "action", "link", "default",
  "measured_boot", "registers", "kept_by", "outcome", "effect", "says", "result", "in", "newest_in"];
const kindOf = (text) => Object.keys(CHIPS).find((one) => CHIPS[one].includes(text.toLowerCase()));

function valueNode(key, value) {
  const text = shown(key, value);
  if (value === null || value === undefined) return make("span", { class: "unknown" }, text);
  if (typeof value === "string" && CHIP_COLUMNS.includes(key)) {
    return make("span", { class: "chip " + (kindOf(value) || "") }, text);
  }
  if (/^[0-9a-f]{32,}$/.test(text)) return make("span", { class: "mono" }, text);
  // Sets may break behind each of their words.
  return text.includes("|") ? text.split("|").flatMap((word, index) => (index ? ["|", make("wbr"), word] : [word])) : text;
}

// ---- Reports ---------------------------------------------------------------------------

function fieldsNode(block) {
  const list = make("dl", { class: "fields" });
  for (const [key, value] of Object.entries(block.fields)) {
    list.append(make("dt", {}, nameOf(key)), make("dd", {}, valueNode(key, value)));
  }
  return list;
}

function tableNode(block) {
  if (!block.rows.length) return make("p", { class: "empty" }, "none");
  const isNumber = block.columns.map((_, index) => block.rows.some((row) => typeof row[index] === "number"));
  const isLong = block.columns.map((_, index) =>
    block.rows.some((row) => typeof row[index] === "string" && row[index].length > 44));
  const kind = (index) => (isNumber[index] ? "number" : isLong[index] ? "long" : null);
  const head = make("tr", {}, block.columns.map((column, index) =>
    make("th", { scope: "col", class: kind(index) }, nameOf(column))));
  // What has not happened is not shown in colours.
  const isNothing = (row) => row.length === 2 && row[1] === 0;
  const rows = block.rows.map((row) => make("tr", { class: isNothing(row) ? "nothing" : null }, row.map((value, index) =>
    make("td", { class: kind(index) }, valueNode(block.columns[index], value)))));
  return make("div", { class: "scroll" }, make("table", {}, make("thead", {}, head), make("tbody", {}, rows)));
}

function blockNode(block, hasTitle) {
  const title = hasTitle && block.title ? make("h3", {}, block.title) : null;
  const body = block.kind === "fields" ? fieldsNode(block)
    : block.kind === "table" ? tableNode(block)
      : make("pre", { class: "lines mono" }, (block.lines || []).join("\n"));
  return make("section", { class: "block" }, title, body);
}

export function cardNode(path, title, answer, width) {
  const heading = title ? make("h2", {}, title, make("code", {}, path.replaceAll("/", " "))) : null;
  const kind = { class: "card " + (width || "") };
  if (!answer.ok) {
    return make("article", kind, heading,
      make("p", { class: answer.status === 401 ? "refused" : "error" }, answer.error));
  }
  const blocks = answer.report.filter((block) => block.kind !== "table" || block.rows.length || answer.report.length === 1);
  return make("article", kind, heading, blocks.map((block) => blockNode(block, blocks.length > 1 || block.kind !== "table")));
}

// Tables that are wider than their place become lists of records: nothing is cut off.
export function fitTables(element) {
  for (const scroll of element.querySelectorAll(".scroll")) {
    if (scroll.scrollWidth <= scroll.clientWidth) continue;
    const names = [...scroll.querySelectorAll("th")].map((cell) => cell.textContent);
    const records = [...scroll.querySelectorAll("tbody tr")].map((row) => {
      const record = make("dl", { class: "record" });
      [...row.children].forEach((cell, index) => {
        const isLong = cell.classList.contains("long");
        record.append(make("div", { class: isLong ? "whole" : null },
          make("dt", {}, names[index]), make("dd", {}, ...cell.childNodes)));
      });
      return record;
    });
    scroll.replaceWith(make("div", { class: "records" }, records));
  }
}

function moreNodes(paths) {
  if (!paths) return [];
  const links = paths.flatMap((path, index) =>
    [index ? ", " : "", make("a", { href: "#/terminal/" + path }, path.replaceAll("/", " "))]);
  return [make("p", { class: "more" }, "These reports need the token: ", links, ".")];
}

// Asks for all reports of a page; `isWanted` says whether anybody still looks at it.
export async function showReports([name, , entries], isWanted) {
  const answers = await Promise.all(entries.map(async ([path]) => ask(path)));
  if (!isWanted()) return;
  // What this kernel has no command for is left out.
  const cards = entries.map(([path, title, width], index) => [answers[index], path, title, width])
    .filter(([answer]) => answer.status !== 404)
    .map(([answer, path, title, width]) => cardNode(path, title, answer, width));
  byId("main").replaceChildren(
    make("div", { class: "cards" + (entries.length === 1 ? " wide" : "") }, cards), ...moreNodes(WITH_TOKEN[name]));
  fitTables(byId("main"));
}
