// Cards with charts: of this node's history, and of values that the page samples itself.
import { chart } from "./chart.js";
import { byteRate, bytes, count, duration, make, percent, rate } from "./dom.js";
import { choice, empty, update } from "./layout.js";
import { isCluster, latest, live, sum } from "./live.js";
import { stateOf } from "./view.js";

const RANGES = { "5 min": 300e3, "1 hour": 3600e3 };
// A short history is stretched, down to this length.
const RANGE_MS_MIN = 60e3;
// A longer pause between samples, as in a hidden tab, is drawn as a gap.
const SAMPLE_MS_MAX = 5000;
const SLIDER_STEPS = 300;
export const BYTES = { least: 10240, step: 1024 };

const isOutside = (label) => label !== "lo" && label !== "loopback";
const labelsOf = (name) => live.series.flatMap(([known, label]) => (known === name ? [label] : []));
const time = (value) => duration(Math.round(value));

function memoryUsed() {
  const [total, free] = [sum("memory_total_bytes"), sum("memory_free_bytes")];
  return total && free ? (row) => (total(row) == null ? null : total(row) - free(row)) : null;
}

function busy() {
  const [all, cores] = [sum("cpu_busy"), labelsOf("cpu_busy").length];
  return all && ((row) => (all(row) == null ? null : Math.min(1, all(row) / cores)));
}

// One bar for each core.
function cores(row) {
  const shares = labelsOf("cpu_busy").map((label) => Math.min(1, sum("cpu_busy", (one) => one === label)(row)));
  return shares.length > 1 && make("div", { class: "cores", role: "img", "aria-label": "cores: " + shares.map(percent).join(", ") },
    shares.map((share, core) =>
      make("i", { title: `core ${core}: ${percent(share)}` }, make("b", { style: `height: ${100 * share}%` }))));
}

// Who led when, as a band below the chart.
function leaders(row, range) {
  const leader = sum("raft_leader");
  const spans = [];
  for (const one of live.rows) {
    const node = leader(one);
    if (one.at < range.from || node == null) continue;
    const last = spans.at(-1);
    if (last && last.node === node) last.to = one.at;
    else spans.push({ node, from: Math.max(range.from, one.at - one.took), to: one.at });
  }
  const width = (ms) => 100 * ms / (range.to - range.from);
  const label = "led by " + spans.map(({ node }) => node || "nobody").join(", then ");
  return make("div", { class: "leaders", role: "img", "aria-label": label }, spans.map(({ node, from, to }) => {
    const title = node ? "node " + node : "no leader";
    const style = `left: ${width(from - range.from)}%; width: ${width(to - from)}%`;
    return make("i", { class: node ? "n" + node % 3 : "none", title, style }, width(to - from) > 15 && title);
  }));
}

// Leaves out what this node does not measure.
const nodeCards = () => [
  { title: "Processor", lines: { busy: busy() }, format: percent, scale: { most: 1 }, extra: cores },
  {
    title: "Memory", lines: { used: memoryUsed() }, format: bytes, scale: { most: latest("memory_total_bytes") },
    notes: [["heap", "heap_used_bytes", bytes], ["of", "heap_total_bytes", bytes]],
  },
  {
    title: "Network", format: byteRate, scale: BYTES,
    lines: { in: sum("interface_received_bytes", isOutside), out: sum("interface_sent_bytes", isOutside) },
    notes: [["dropped", "interface_dropped", rate], ["HTTP requests", "http_requests", rate]],
  },
  {
    title: "Disk", lines: { read: sum("disk_read_bytes"), written: sum("disk_written_bytes") }, format: byteRate, scale: BYTES,
    notes: [["99 % within", "disk_latency", time], ["errors", "disk_errors", rate]],
  },
  {
    title: "Store", lines: { commands: sum("store_keys") && sum("store_commands") }, format: rate, scale: { least: 10 },
    notes: [["99 % within", "store_latency", time], ["keys", "store_keys", count], ["data", "store_used_bytes", bytes]],
  },
  {
    title: "Consensus", lines: { commits: isCluster() && sum("raft_commit_index") }, format: rate, scale: { least: 10 },
    extra: leaders, notes: [["term", "raft_term", count], ["members", "raft_members", count]],
  },
].filter(({ lines }) => Object.values(lines).every(Boolean));

function chartCard({ title, lines, format, scale, extra, notes = [] }, rows, range) {
  const row = rows.find((it) => it.at >= (range.cursor ?? range.to)) ?? rows.at(-1);
  const values = Object.entries(lines).map(([name, pick], index, all) => make("span", { class: "value s" + index },
    all.length > 1 && make("small", {}, name), make("strong", {}, pick(row) == null ? "–" : format(pick(row)))));
  return make("article", { class: "chart-card" }, make("header", {}, make("h2", {}, title), values.length === 1 && values),
    chart(rows, lines, range, format, scale), values.length > 1 && make("p", { class: "legend" }, values), extra?.(row, range),
    make("dl", {}, notes.map(([label, series, formatNote]) => {
      const value = sum(series)?.(row);
      return value != null && make("div", {}, make("dt", {}, label), make("dd", {}, formatNote(value)));
    })));
}

// All charts show the moment of the pointer or the slider.
export function nodeCharts() {
  if (!live.rows.length) return empty("No measurements yet.");
  const state = stateOf("charts", { range: "5 min", chosen: null, hovered: null });
  const to = live.rows.at(-1).at;
  const length = Math.min(RANGES[state.range], Math.max(RANGE_MS_MIN, to));
  const from = to - length;
  const cursor = state.hovered ?? (state.chosen >= from ? state.chosen : null);
  const moment = cursor == null ? "now" : new Date(live.boot + cursor).toLocaleTimeString();
  const slider = make("input", {
    type: "range", max: SLIDER_STEPS, value: Math.round(((cursor ?? to) - from) / length * SLIDER_STEPS),
    "aria-label": "look back", "aria-valuetext": moment,
    oninput: ({ target }) => update(state, { chosen: target.value < SLIDER_STEPS ? from + target.value / SLIDER_STEPS * length : null }),
  });
  function hover(event) {
    const box = event.target.closest(".chart")?.getBoundingClientRect();
    update(state, { hovered: box && from + (event.clientX - box.left) / box.width * length });
  }
  return [
    make("div", { class: "tools" }, choice(state, "range", Object.keys(RANGES)),
      make("div", { class: "moment" }, slider, make("output", {}, moment))),
    make("div", { class: "charts", onpointermove: hover, onpointerleave: hover },
      nodeCards().map((it) => chartCard(it, live.rows, { from, to, cursor, epoch: live.boot }))),
  ];
}

// The node keeps no history of single workloads, so these charts take a sample from each answer while the page is open.
// A card has a `value`, or the `total` of a counter whose rate is shown.
export function sampledCharts({ ok, at }, cards) {
  return ok && make("div", { class: "charts" }, cards.map(({ value, total, ...card }) => {
    if ((value ?? total) == null) return null;
    const rows = stateOf("samples " + card.title, []);
    const last = rows.at(-1);
    const took = at - (last?.at ?? at);
    const perSecond = total >= last?.total ? (total - last.total) * 1000 / took : null;
    if (!last || took > 0) rows.push({ at, took: Math.min(took, SAMPLE_MS_MAX), total, value: value ?? perSecond });
    while (rows[0].at < at - RANGES["5 min"]) rows.shift();
    const range = { from: Math.min(rows[0].at, at - RANGE_MS_MIN), to: at, epoch: 0 };
    return chartCard({ ...card, lines: { value: (row) => row.value } }, rows, range);
  }));
}
