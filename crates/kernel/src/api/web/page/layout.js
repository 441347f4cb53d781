// The parts that pages are made of.
import { queryOf, rowsOf, warningsOf } from "./api.js";
import { make } from "./dom.js";
import { parameters, refresh, render, stateOf } from "./view.js";

const SEARCH_ROWS_MIN = 10;
const ROWS_STEP = 100;
// On a phone, a table with more columns becomes a list of records.
const NARROW_COLUMNS_MAX = 3;

const TONES = {
  good: ["up", "bound", "active", "running", "allow", "online", "ok", "established", "preferred", "reachable", "ready", "yes",
    "healthy", "attested", "joined", "leads", "follows", "tpm", "met", "measured", "allowed", "passes", "the chain is intact",
    "resolved", "succeeded", "alert-resolved", "node-back", "backup-done", "restore-done"],
  warn: ["warn", "stale", "deprecated", "tentative", "idle", "selecting", "requesting", "renewing", "rebinding", "probing", "refused",
    "degraded", "draining", "warning", "unknown", "pending", "measuring", "software (not attested)", "software",
    "drained", "starting", "stopping", "updating", "moving", "rolled back", "not ready", "paused", "restarted", "rolled-back", "skipped"],
  bad: ["error", "gone", "duplicate", "down", "failed", "deny", "drop", "failing", "firing",
    "unhealthy", "damaged", "critical", "violated", "denied", "denies", "not attested: a measurement is missing",
    "timed-out", "lost", "missed", "node-lost", "alert-fired", "backup-failed", "restore-failed", "job-failed", "job-missed"],
};

export const toneOf = (text) => Object.keys(TONES).find((it) => TONES[it].includes(text.toLowerCase())) ?? "";
export const chip = (text) => make("span", { class: "chip " + toneOf(text) }, text);
export const badge = (text) => make("span", { class: "badge" }, text);
export const link = (page, name, text = name, query = {}) =>
  make("a", { href: `#/${page}/${encodeURIComponent(name)}${queryOf(query)}` }, text);
export const empty = (...text) => make("p", { class: "empty" }, text);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const code = (text) => make("code", {}, text);

export const gauge = (share, text) => make("span", { class: "gauge" },
  make("i", {}, make("i", { class: "meter", style: `width: ${100 * Math.min(1, share || 0)}%` })), text);

export const heading = (title, state, ...actions) => make("header", { class: "heading" },
  make("h1", {}, title), state && chip(state), make("div", { class: "actions" }, actions));

// Says what is missing from a report.
export function gaps(answer, warnings = warningsOf(answer)) {
  const notes = [...rowsOf(answer, "unanswered").map((it) => `node ${it.node} did not answer, so its part is missing`), ...warnings];
  if (answer.cut) notes.push("the report is too long, so its end is missing");
  return notes.map((it) => make("p", { class: "gap", "data-key": it }, sentence(it) + "."));
}

export const notFound = (title, answer) => [heading(title), gaps(answer), empty(answer.error ?? "It does not exist, or was deleted.")];

export const facts = (values) => make("dl", { class: "card facts" }, Object.entries(values).map(([name, value]) =>
  value != null && value !== "" && make("div", {}, make("dt", {}, name), make("dd", {}, value))));

export const card = (title, body, ...tools) => make("article", { class: "card", "data-key": title },
  title && make("header", {}, make("h2", {}, title), tools), body);

// Changes the state of a page from an event.
export function update(state, changes) {
  Object.assign(state, changes);
  render();
}

export const hashWith = (changes) => location.hash.split("?")[0] + queryOf({ ...parameters(), ...changes });

// Unlike a link, this keeps the focus and the scroll position.
export function setParameters(changes) {
  history.replaceState(null, "", hashWith(changes));
  render();
}

export const textFilter = (label, name, attributes) =>
  make("label", {}, label, make("input", { name, type: "search", autocapitalize: "off", value: parameters()[name], ...attributes }));

export const selectFilter = (label, name, values) => make("label", {}, label, make("select", { name },
  ["", ...values].map((value) => make("option", { value, selected: value === parameters()[name] }, value || "all"))));

// The field has local time, and the URL has UTC.
function timeFilter(label, name) {
  const date = new Date(parameters()[name]);
  const local = new Date(date - date.getTimezoneOffset() * 60e3).toJSON();
  return textFilter(label, name, { type: "datetime-local", step: 1, value: local?.slice(0, 19) });
}

// A form that puts its filters and a range of time into the URL.
export function filterForm(...filters) {
  function onsubmit(event) {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    setParameters({ ...values, since: new Date(values.since).toJSON(), until: new Date(values.until).toJSON() });
    refresh();
  }
  return make("form", { class: "filters", onsubmit },
    filters, timeFilter("Since", "since"), timeFilter("Until", "until"), make("button", {}, "Search"));
}

// Radio buttons that set `state[name]` to one of the labels.
export const choice = (state, name, labels, set = (changes) => update(state, changes)) =>
  make("fieldset", { "aria-label": name }, labels.map((label) => make("label", {},
    make("input", { type: "radio", name, checked: state[name] === label, onchange: () => set({ [name]: label }) }),
    make("span", {}, label))));

export const searchBox = (name, state) => make("input", {
  type: "search", placeholder: "Search", "aria-label": "Search " + name,
  oninput: (event) => update(state, { query: event.target.value }),
});

export const matches = (text, query) => query.toLowerCase().split(" ").every((word) => text.toLowerCase().includes(word));

// A column is `[heading, cell of a record, class]`. A table without a `name` is shown whole, without a search box.
export function table(name, records, columns, whenEmpty = "None.") {
  if (!records.length) return empty(whenEmpty);
  const state = stateOf("table " + name, { query: "", limit: name ? ROWS_STEP : Infinity });
  const found = records
    .map((record) => columns.map(([label, cell, kind]) => make("td", { class: kind, "data-label": label }, cell(record))))
    .filter((cells) => matches(cells.map((it) => it.textContent).join(" "), state.query));
  const rows = found.slice(0, state.limit).map((cells) => make("tr", { "data-key": cells[0].textContent }, cells));
  const head = make("tr", {}, columns.map(([label, , kind]) => make("th", { scope: "col", class: kind }, label)));
  const isSearchable = name && (records.length >= SEARCH_ROWS_MIN || state.query);
  return [
    isSearchable && make("search", {}, searchBox(name, state), `${found.length} of ${records.length}`),
    make("div", { class: "scroll", tabindex: 0 }, make("table", { class: columns.length > NARROW_COLUMNS_MAX ? "wide" : null },
      make("thead", {}, head), make("tbody", {}, rows))),
    found.length > rows.length && empty(make("button", { onclick: () => update(state, { limit: state.limit + ROWS_STEP }) }, "Show more")),
  ];
}
