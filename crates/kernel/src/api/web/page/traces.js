// Traces: the latest, slowest and failed requests, and where the time of one of them went.
import { rowsOf, run } from "./api.js";
import { byId, count, duration as time, make, percent } from "./dom.js";
import { card, chip, choice, gauge, heading, link, notFound, table } from "./layout.js";
import { mayReadTraces, notAllowed } from "./login.js";
import { refresh, report, stateOf } from "./view.js";

const TICKS = 4;
const COLOURS = 7;

// ---- The list ----------------------------------------------------------------------------

function requestsTable(order) {
  if (!mayReadTraces()) return notAllowed();

  // The list holds still, so that a row can be chosen.
  const answer = report("trace spans --count 500", Infinity);
  const requests = rowsOf(answer, "requests").reverse().filter((it) => order !== "Failed" || it.error);
  if (order === "Slowest") requests.sort((a, b) => b.duration_ns - a.duration_ns);
  const longest = Math.max(...requests.map((it) => it.duration_ns));
  return table("requests", requests, [
    ["request", (it) => [link("traces", it.trace, `${it.name} ${it.summary}`), it.error && [" ", chip("failed"), " ", it.error]], "long"],
    ["took", (it) => gauge(it.duration_ns / longest, time(it.duration_ns))],
    ["at", (it) => it.time && new Date(it.time).toLocaleTimeString(), "number"],
  ], answer.error);
}

export function tracesPage() {
  const state = stateOf("traces", { order: "Latest" });
  const latencies = rowsOf(report("trace latency", Infinity), "latency").sort((a, b) => b.p99_ns - a.p99_ns);
  return [
    heading("Traces", null, make("button", { onclick: refresh }, "Refresh")),
    card("Requests", requestsTable(state.order), choice(state, "order", ["Latest", "Slowest", "Failed"])),
    card("Latency", table("latency", latencies, [
      ["span", (it) => it.span],
      ["50 %", (it) => time(it.p50_ns), "number"],
      ["99 %", (it) => time(it.p99_ns), "number"],
      ["slowest", (it) => (it.slowest_trace ? link("traces", it.slowest_trace, time(it.max_ns)) : time(it.max_ns)), "number"],
      ["count", (it) => count(it.count), "number"],
    ])),
  ];
}

// ---- Spans -------------------------------------------------------------------------------

const lines = (text) => (text || "").split("\n").filter(Boolean);

// Rows come with causes first; each is told what is below it.
function spansOf(rows) {
  const spans = rows.map((row) => ({ ...row, below: [], end_ns: row.start_ns + (row.duration_ns || 0),
    attributes: lines(row.attributes).map((line) => line.split(/=(.*)/).slice(0, 2)),
    events: lines(row.events).map((line) => line.split(/ (.*)/).slice(0, 2)) }));
  const known = new Map(spans.map((span) => [span.id, span]));
  for (const span of spans) {
    span.above = known.get(span.parent);
    span.above?.below.push(span);
  }
  return spans;
}

// The times in which nothing below a span was at work: `[from, to]`.
function ownTimes(span) {
  const own = [];
  let from = span.start_ns;
  for (const below of [...span.below].sort((a, b) => a.start_ns - b.start_ns)) {
    own.push([from, Math.min(below.start_ns, span.end_ns)]);
    from = Math.max(from, below.end_ns);
  }
  own.push([from, span.end_ns]);
  return own.filter(([first, last]) => last > first);
}

const ownTime = (span) => ownTimes(span).reduce((sum, [from, to]) => sum + to - from, 0);
const titleOf = (span) => [span.name, ...span.attributes.filter(([name]) => ["path", "url", "action"].includes(name))
  .map(([, value]) => value)].join(" ");
const placeOf = (span) => (span.node == null ? "this node" : "node " + span.node);
const colourOf = (span) => "c" + (span.node || 0) % COLOURS;
const tookOf = (span) => (span.duration_ns == null ? "not ended" : time(span.duration_ns));

// ---- The waterfall -----------------------------------------------------------------------

function waterfall(spans, all, onLook) {
  let view = all;
  const element = make("div", { class: "waterfall", role: "tree", "aria-label": "spans" });
  const axis = make("div", { class: "axis", "aria-hidden": "true" });
  const rows = new Map();

  const shareAt = (at) => Math.min(1, Math.max(0, (at - view.start_ns) / (view.end_ns - view.start_ns)));

  function part(look, from, to, title) {
    const element = make("i", { class: look, title });
    element.style.left = 100 * shareAt(from) + "%";
    element.style.width = 100 * (shareAt(to) - shareAt(from)) + "%";
    return element;
  }

  function bars(span) {
    const look = colourOf(span);
    const label = make("span", { class: "took" }, tookOf(span));
    // Behind the bar, or before it where there is no room.
    const [first, last] = [shareAt(span.start_ns), shareAt(span.end_ns)];
    if (last < .85) label.style.left = `calc(${100 * last}% + 5px)`;
    else if (first > .15) label.style.right = `calc(${100 * (1 - first)}% + 5px)`;
    else label.classList.add("within");
    return make("div", { class: "bars" }, part("bar " + look, span.start_ns, span.end_ns),
      ownTimes(span).map(([from, to]) => part("own " + look, from, to)),
      span.events.map(([at, name]) => part("mark", +at, +at, name)), label);
  }

  function row(span) {
    const name = make("div", { class: "name" }, make("span", {}, titleOf(span)),
      span.node !== span.above?.node ? make("span", { class: "badge" }, placeOf(span)) : null,
      span.error ? make("span", { class: "chip bad" }, "failed") : null);
    name.style.paddingLeft = 12 * span.depth + "px";
    const element = make("div", { class: "span", role: "treeitem", tabindex: -1, "aria-level": span.depth + 1,
      "aria-selected": span === view ? "true" : "false" }, name, bars(span));
    rows.set(span, element);
    return element;
  }

  function show(focused) {
    rows.clear();
    axis.replaceChildren(...Array.from({ length: TICKS + 1 }, (_, index) => {
      const at = view.start_ns + index * (view.end_ns - view.start_ns) / TICKS;
      const tick = make("span", {}, at ? time(Math.round(at)) : "0");
      tick.style.left = 100 * index / TICKS + "%";
      return tick;
    }));
    element.replaceChildren(...spans.map(row));
    rows.get(focused || spans[0]).tabIndex = 0;
    if (focused) rows.get(focused).focus({ preventScroll: true });
    onLook(focused || spans[0]);
  }

  const spanOf = (target) => {
    const row = target.closest(".span");
    return spans.find((span) => rows.get(span) === row);
  };
  // The zoomed span again: back to all.
  function zoom(span) {
    view = !span || span === view || !span.duration_ns ? all : span;
    show(span);
  }

  element.addEventListener("click", (event) => zoom(spanOf(event.target)));
  element.addEventListener("focusin", (event) => onLook(spanOf(event.target)));
  element.addEventListener("keydown", (event) => {
    const span = spanOf(event.target);
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (step) rows.get(spans[spans.indexOf(span) + step])?.focus();
    else if (event.key === "Enter" || event.key === " ") zoom(span);
    else if (event.key === "Escape") { view = all; show(span); }
    else return;
    event.preventDefault();
  });
  show(null);
  return [axis, element];
}

function aboutNodes(span) {
  const facts = [["took", tookOf(span)], ["self", time(ownTime(span))], ["where", placeOf(span)], ["kind", span.kind],
    ["failed", span.error], ...span.attributes, ...span.events.map(([at, name]) => [name, "after " + time(at - span.start_ns)])];
  return [make("h3", {}, span.name), make("dl", { class: "record" }, facts.filter(([, value]) => value != null)
    .map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, value))))];
}

function traceNodes(rows) {
  const spans = spansOf(rows);
  const all = { start_ns: 0, end_ns: Math.max(1, ...spans.map((span) => span.end_ns)) };
  const most = spans.reduce((a, b) => (ownTime(b) > ownTime(a) ? b : a));
  const about = make("section", { class: "block" });
  const chart = waterfall(spans, all, (span) => about.replaceChildren(...aboutNodes(span)));
  return [
    heading(`${titleOf(spans[0])}: ${time(all.end_ns)}`, null, link("traces", "", "All requests")),
    make("p", {}, `${percent(ownTime(most) / all.end_ns)} of the time in ${most.name} on ${placeOf(most)}`),
    make("article", { class: "card" }, chart, about),
    make("p", { class: "hint" }, "Solid: at work itself. Light: waiting for the spans below. Click or Enter zooms, Esc goes back."),
  ];
}

// ---- The page ----------------------------------------------------------------------------

// `isWanted` says whether anybody still looks at the page.
export async function showTrace(trace, isWanted) {
  if (!mayReadTraces()) return byId("main").replaceChildren(heading("Trace"), notAllowed());

  const answer = await run(`trace show ${trace}`);
  const rows = rowsOf(answer, "tree");
  if (isWanted()) byId("main").replaceChildren(...rows.length ? traceNodes(rows) : notFound("Trace", answer));
}
