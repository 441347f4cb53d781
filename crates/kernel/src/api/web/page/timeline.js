// What has happened in the cluster: as a page, a card, and marks for charts.
import { fieldsOf, queryOf, rowsOf } from "./api.js";
import { localTime, make } from "./dom.js";
import { card, chip, empty, filterForm, gaps, heading, link, selectFilter, table, textFilter, toneOf, update } from "./layout.js";
import { mayReadTimeline, notAllowed } from "./login.js";
import { pagedReport, parameters, slowReport, stateOf, whileAttended } from "./view.js";

const MAX_AGE_MS = 20e3;
const MARKS_MAX = 200;
const RECENT_COUNT = 8;
// An event leads to the logs and charts that end this long after it.
const AFTERMATH_MS = 10e3;
const KINDS = {
  changes: "deployed,updated,scaled,rolled-back,stopped,started,deleted,configured",
  failures: "failed,node-lost,backup-failed,restore-failed,job-failed,job-missed",
  "moves and restarts": "moved,restarted,paused,resumed,killed",
  nodes: "node-joined,node-lost,node-back,node-removed,node-booted,node-updated,leader-changed",
  backups: "backup-done,backup-failed,restore-done,restore-failed",
  alerts: "alert-fired,alert-resolved",
  jobs: "job-run,job-failed,job-missed",
};
const SERVICE_KINDS = "deployed,updated,scaled,rolled-back,stopped,started,deleted,moved,restarted,failed,paused,resumed,killed";
const MARKED_KINDS = SERVICE_KINDS + ",job-failed,node-lost,node-booted";

const untilOf = (answer) => fieldsOf(answer, "more").until;

export function chartMarks(options, maxAgeMs) {
  if (!mayReadTimeline()) return { marks: [] };
  const answer = slowReport("cluster timeline", { ...options, kind: MARKED_KINDS, count: MARKS_MAX }, whileAttended(maxAgeMs));
  const marks = rowsOf(answer, "events").map(({ time, kind, subject, text }) =>
    ({ at: Date.parse(time), tone: toneOf(kind), text: text.includes(subject) ? text : `${subject}: ${text}` }));
  return { marks, hasMore: Boolean(untilOf(answer)) };
}

function subjectLink({ time, kind, subject }) {
  const moment = { until: new Date(Date.parse(time) + AFTERMATH_MS).toISOString() };
  const node = subject.match(/^node (\d+)$/)?.[1];
  if (node) return link("nodes", node, subject, moment);
  if (kind.startsWith("job-")) return link("jobs", subject);
  return subject && SERVICE_KINDS.split(",").includes(kind) ? link("services", subject, subject, moment) : subject;
}

export const eventsTable = (...pages) => [gaps(pages[0]), table("", pages.flatMap((it) => rowsOf(it, "events").reverse()), [
  ["time", (it) => localTime(it.time)],
  ["event", (it) => chip(it.kind)],
  ["subject", subjectLink],
  ["details", (it) => it.text, "long"],
  ["user", (it) => it.user],
], pages[0].error ?? "No events.")];

export function timelineCard(filters) {
  if (!mayReadTimeline()) return null;
  const answer = slowReport("cluster timeline", { ...filters, count: RECENT_COUNT }, whileAttended(MAX_AGE_MS));
  return card("Recent events", eventsTable(answer), make("a", { href: "#/timeline" + queryOf(filters) }, "All events"));
}

export function timelinePage() {
  if (!mayReadTimeline()) return [heading("Timeline"), notAllowed()];
  const { project, service, node, kind, since, until } = parameters();
  const options = { project, service, node, kind: KINDS[kind], since, until };
  const state = stateOf("timeline" + queryOf(options), { pages: 1 });
  const pages = pagedReport("cluster timeline", options, whileAttended(MAX_AGE_MS), state.pages, untilOf);
  const older = make("button", { onclick: () => update(state, { pages: pages.length + 1 }) }, "Older events");
  return [heading("Timeline"), card("", [
    filterForm(selectFilter("Kind", "kind", Object.keys(KINDS)), textFilter("Project", "project"), textFilter("Service", "service"),
      textFilter("Node", "node", { type: "number", min: 1, max: 254 })),
    eventsTable(...pages),
    untilOf(pages.at(-1)) ? empty(older) : pages.length > 1 && empty(pages.at(-1).error ?? "No older events."),
  ])];
}
