// Renders the report of any command: its tables, fields and text.
import { recordsOf, rowsOf } from "./api.js";
import { duration, make, scaled } from "./dom.js";
import { card, chip, code, empty, table } from "./layout.js";
import { report } from "./view.js";

const UNITS = [
  ["_bytes_per_s", (value) => scaled(value, ["B/s", "KiB/s", "MiB/s", "GiB/s"], 1024)],
  ["_bits_per_s", (value) => scaled(value, ["bit/s", "kbit/s", "Mbit/s", "Gbit/s"], 1000)],
  ["_bytes", (value) => scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"], 1024)],
  ["_ns", duration],
  ["_us", (value) => duration(value * 1e3)],
  ["_ms", (value) => duration(value * 1e6)],
  ["_per_s", (value) => value.toLocaleString("en") + "/s"],
  ["_s", (value) => duration(value * 1e9)],
  ["_hz", (value) => scaled(value, ["Hz", "kHz", "MHz", "GHz"], 1000)],
  ["_ratio", (value) => (value * 100).toFixed(1) + " %"],
];

const unitOf = (key) => UNITS.find(([suffix]) => key.endsWith(suffix) || key === suffix.slice(1));

function nameOf(key) {
  const unit = UNITS.find(([suffix]) => key.endsWith(suffix));
  const name = unit ? key.slice(0, -unit[0].length) : key;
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

const CHIP_COLUMNS = ["state", "level", "action", "link", "default",
  "measured_boot", "registers", "root_of_trust", "outcome", "effect", "result", "stored_in", "newest_in"];

function valueNode(key, value) {
  const text = shown(key, value);
  if (value === null || value === undefined) return make("span", { class: "unknown" }, text);
  if (typeof value === "string" && CHIP_COLUMNS.includes(key)) return value && chip(value);
  if (/^[0-9a-f]{32,}$/.test(text)) return make("span", { class: "mono" }, text);
  // Sets may break behind each of their words.
  return text.includes("|") ? text.split("|").flatMap((word, index) => (index ? ["|", make("wbr", {}), word] : [word])) : text;
}

function fieldsNode(block) {
  const list = make("dl", { class: "fields" });
  for (const [key, value] of Object.entries(block.fields)) {
    list.append(make("dt", {}, nameOf(key)), make("dd", {}, valueNode(key, value)));
  }
  return list;
}

function tableNode(name, records) {
  const kindOf = (key) => (records.some((it) => typeof it[key] === "number") ? "number"
    : records.some((it) => it[key]?.length > 44) ? "long" : null);
  return table(name, records, Object.keys(records[0] ?? {}).map((key) => [nameOf(key), (it) => valueNode(key, it[key]), kindOf(key)]));
}

export const reportTable = (answer, title, filter = () => true) =>
  (answer.ok ? tableNode(`${answer.command}: ${title}`, rowsOf(answer, title).filter(filter)) : empty(answer.error));

// With a `name`, long tables can be searched.
export function reportBlocks(answer, name) {
  if (!answer.ok) return make("p", { class: "error" }, answer.error);
  const blocks = answer.report.filter((block) => block.kind !== "table" || block.rows.length || answer.report.length === 1);
  return blocks.map((block) => make("section", { class: "block", "data-key": block.title },
    blocks.length > 1 && block.title && make("h3", {}, block.title),
    block.kind === "fields" ? fieldsNode(block)
      : block.kind === "table" ? tableNode(name && `${name}: ${block.title}`, recordsOf(block))
        : make("pre", { class: "lines" }, (block.lines || []).join("\n"))));
}

export const reportCard = (title, command) => card(title, reportBlocks(report(command), command), code(command));
