// Cards with charts: of the history that the nodes keep, and of this node's last minutes.
import { fieldsOf, linesOf, rowsOf, runSlow } from "./api.js";
import { chart, timeTicks } from "./chart.js";
import { byteRate, bytes, count, duration, localTime, make, percent, rate } from "./dom.js";
import { choice, empty, gaps, hashWith, setParameters, update } from "./layout.js";
import { KEPT_MS, live, sum } from "./live.js";
import { chartMarks } from "./timeline.js";
import { parameters, slowReport, stateOf } from "./view.js";

const RANGES = [
  { name: "hour", hours: 1, maxAgeMs: 20e3 },
  { name: "day", hours: 24, maxAgeMs: 120e3 },
  { name: "week", hours: 7 * 24, maxAgeMs: 600e3 },
  { name: "month", hours: 30 * 24, maxAgeMs: 600e3 },
  { name: "year", hours: 365 * 24, maxAgeMs: 600e3 },
];
const SLIDER_STEPS = 500;

const twoDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 }).format;
const CORES = { format: (value) => twoDigits(value) + (value === 1 ? " core" : " cores"), least: .1 };
const BYTES = { format: bytes, least: 16384, base: 2 };
const BYTE_RATE = { ...BYTES, format: byteRate };
const RATE = { format: rate, least: 1 };
const TIME = { format: (value) => duration(Math.round(value)), least: 1e6 };
const COUNT = { format: (value) => (value < 10 ? twoDigits(value) : count(value)), least: 2 };

// A card is shown if one of its lines was measured.
const CARDS = [
  { title: "Processor", unit: CORES, lines: { busy: "cpu_busy" }, notes: [["idle", "cpu_idle", CORES]] },
  {
    title: "Memory", unit: BYTES, lines: { used: "memory_used_bytes" },
    notes: [["of", "memory_total_bytes", BYTES], ["heap", "heap_used_bytes", BYTES]],
  },
  { title: "Pool", unit: BYTES, lines: { used: "pool_used_bytes" }, notes: [["of", "pool_size_bytes", BYTES]] },
  {
    title: "Network", unit: BYTE_RATE, lines: { in: "interface_received_bytes", out: "interface_sent_bytes" },
    notes: [["dropped", "interface_dropped", RATE], ["HTTP requests", "http_requests", RATE]],
  },
  {
    title: "Disk", unit: BYTE_RATE, lines: { read: "disk_read_bytes", written: "disk_written_bytes" },
    notes: [["99 % within", "disk_latency", TIME], ["errors", "disk_errors", RATE]],
  },
  {
    title: "Store", unit: RATE, lines: { commands: "store_commands", commits: "raft_commit_index" },
    notes: [["99 % within", "store_latency", TIME], ["keys", "store_keys", COUNT], ["data", "store_used_bytes", BYTES]],
  },
  { title: "Processor", unit: CORES, lines: { busy: "service_cpu" } },
  { title: "Memory", unit: BYTES, lines: { used: "service_memory_bytes" } },
  { title: "Replicas", unit: COUNT, lines: { ready: "service_ready" } },
  { title: "Network", unit: BYTE_RATE, lines: { "in and out": "service_network_bytes" } },
  { title: "Volume space", unit: BYTES, lines: { used: "volume_used_bytes" }, notes: [["of", "volume_size_bytes", BYTES]] },
  { title: "Volume traffic", unit: BYTE_RATE, lines: { read: "volume_read_bytes", written: "volume_written_bytes" } },
  { title: "Requests", unit: RATE, lines: { all: "route_requests", errors: "route_errors" } },
  { title: "Latency", unit: TIME, lines: { "99 % within": "route_latency" } },
];

function addMemoryUsed(series) {
  const totals = new Map(series.memory_total_bytes?.map((it) => [it?.at, it]));
  series.memory_used_bytes = series.memory_free_bytes?.map((free) => {
    const total = totals.get(free?.at);
    if (!total) return null;
    // The total of a cluster changes when a node fails.
    const mean = total.mean - free.mean;
    return { at: free.at, mean, min: Math.max(0, total.min - free.max), max: Math.max(mean, total.max - free.min) };
  });
}

function chartCard({ title, unit, lines, notes = [] }, { series, stepMs, extras }, axis) {
  const measured = Object.entries(lines).filter(([, name]) => series[name]?.some(Boolean));
  if (!measured.length) return null;
  // The newest step may have no sample yet.
  const isShown = ({ at }) => (axis.cursor == null ? axis.to - at <= 3 * stepMs : Math.abs(at - axis.cursor) <= .55 * stepMs);
  const pointOf = (name) => series[name]?.findLast((it) => it && isShown(it));
  const values = measured.map(([label, name], index) => {
    const point = pointOf(name);
    const [min, mean, max] = point ? [point.min, point.mean, point.max].map(unit.format) : [];
    return make("p", { class: "value c" + index }, label, make("strong", {}, mean ?? "–"), min !== max && `${min} to ${max}`);
  });
  return make("article", { class: "chart-card", "data-key": title }, make("h2", {}, title),
    chart(measured.map(([, name]) => series[name]), axis, unit), values, extras?.[title]?.(axis),
    make("dl", {}, notes.filter(([, name]) => series[name]).map(([label, name, { format }]) =>
      make("div", {}, make("dt", {}, label), make("dd", {}, pointOf(name) ? format(pointOf(name).mean) : "–")))));
}

// The text of the marks at the cursor, or of the newest.
function marksText({ from, to, cursor, marks }) {
  const near = marks.filter((it) => cursor == null || Math.abs(it.at - cursor) <= (to - from) / 100);
  return marks.length > 0 && make("ul", { class: "marks", "aria-label": "marked events" }, near.slice(-3).map((it) =>
    make("li", { class: "event " + it.tone, title: it.text }, localTime(it.at), " ", it.text)));
}

// All charts show the moment of the pointer or the slider, which are kept as shares of the range.
function charts(history, marks, ...tools) {
  const { from, to } = history;
  const state = stateOf("charts", { chosen: null, hovered: null });
  const share = state.hovered ?? state.chosen;
  const cursor = share == null || !history.ok ? null : from + share * (to - from);
  const moment = cursor == null ? "latest" : localTime(cursor);
  const slider = make("input", {
    type: "range", max: SLIDER_STEPS, value: Math.round((share ?? 1) * SLIDER_STEPS), "aria-label": "look back", "aria-valuetext": moment,
    oninput: ({ target }) => update(state, { chosen: target.value < SLIDER_STEPS ? target.value / SLIDER_STEPS : null }),
  });
  function hover(event) {
    const box = event.target.closest(".chart")?.getBoundingClientRect();
    update(state, { hovered: box && (event.clientX - box.left) / box.width });
  }
  const axis = history.ok && { from, to, cursor, ticks: timeTicks(from, to), marks: marks.filter((it) => it.at >= from && it.at <= to) };
  const cards = axis ? CARDS.map((it) => chartCard(it, history, axis)).filter(Boolean) : [];
  return make("section", { "data-key": "charts", "aria-label": "charts" },
    make("div", { class: "tools" }, tools, make("div", { class: "moment" }, make("span", {}, moment), slider)),
    gaps(history, linesOf(history).filter((it) => !it.startsWith("nothing was measured"))),
    make("div", { class: "charts", onpointermove: hover, onpointerleave: hover }, cards),
    cards.length ? marksText(axis) : empty(history.error ?? "Nothing was measured in this time."));
}

const pointsOf = ({ values, scale, start_unix_ms: start, step_ms: step }) => values.split(",").map((text, index) => {
  const [min, mean = min, max = min] = text.split(":").map((it) => it / scale);
  return text ? { at: start + (index + .5) * step, min, mean, max } : null;
});

// The series of a node need several reports.
async function loadHistory(command, options) {
  const series = {};
  let answer = {};
  do {
    answer = await runSlow(command, { ...options, skip: rowsOf(answer, "more")[0]?.skip });
    for (const row of rowsOf(answer, "points")) series[row.series] = pointsOf(row);
  } while (rowsOf(answer, "more").length);
  if (!answer.ok) return answer;
  addMemoryUsed(series);
  const range = fieldsOf(answer, "range");
  return { ...answer, series, from: Date.parse(range.since), to: Date.parse(range.until), stepMs: range.step_ns / 1e6 };
}

// `subject` has options of `observe history`, and `events` those of `cluster timeline`.
export function historyCharts(subject, events = subject) {
  const { range, until } = parameters();
  const { name, hours, maxAgeMs } = RANGES.find((it) => it.name === range) ?? RANGES[0];
  const end = Date.parse(until);
  // A duration follows the node's clock, which may differ from the browser's.
  const times = end ? { since: new Date(end - hours * 3600e3).toISOString(), until } : { since: hours + "h" };
  const history = slowReport("observe history", { ...subject, ...times }, maxAgeMs, loadHistory);
  const { marks, hasMore } = chartMarks({ ...events, ...times }, maxAgeMs);
  return charts(history, marks,
    choice({ range: name }, "range", RANGES.map((it) => it.name), setParameters),
    end > 0 && make("span", {}, `until ${localTime(end)} `, make("a", { href: hashWith({ until: null }) }, "Back to now")),
    hasMore && make("span", { class: "unknown" }, `Only the last ${marks.length} events are marked.`));
}

// One bar for each core.
function cores({ cursor }) {
  const row = live.rows.find((it) => live.boot + it.at >= (cursor ?? Infinity)) ?? live.rows.at(-1);
  const shares = live.series.flatMap(([name], index) => (name === "cpu_busy" ? [Math.min(1, row.values[index] ?? 0)] : []));
  return shares.length > 1 && make("div", { class: "cores", role: "img", "aria-label": "cores: " + shares.map(percent).join(", ") },
    shares.map((share, core) =>
      make("i", { title: `core ${core}: ${percent(share)}` }, make("b", { style: `height: ${100 * share}%` }))));
}

export function liveCharts() {
  if (!live.rows.length) return empty("No live data.");
  const to = live.boot + live.rows.at(-1).at;
  const from = to - KEPT_MS;
  const rows = live.rows.filter((it) => live.boot + it.at >= from);
  const series = {};
  for (const name of new Set(live.series.map((it) => it[0]))) {
    const values = rows.map(sum(name));
    series[name] = values.map((mean, index) => (mean == null ? null : { at: live.boot + rows[index].at, min: mean, mean, max: mean }));
  }
  addMemoryUsed(series);
  return charts({ ok: true, series, from, to, stepMs: 1000, extras: { Processor: cores } }, [], "The last 8 minutes, by the second");
}
