// Jobs on a schedule, and their runs.
import { button, confirmButton } from "./actions.js";
import { fieldsOf, rowsOf } from "./api.js";
import { duration, localTime, make } from "./dom.js";
import { card, chip, code, facts, gaps, heading, link, notFound, setParameters, table } from "./layout.js";
import { mayOperate, mayReadLogs } from "./login.js";
import { logCard } from "./logs.js";
import { historyCharts } from "./metrics.js";
import { nodeLink } from "./nodes.js";
import { parameters, report } from "./view.js";

const jobs = () => rowsOf(report("cron list"), "jobs");

export const jobsTable = (rows, whenEmpty) => table("jobs", rows, [
  ["job", (it) => link("jobs", it.job)],
  ["state", (it) => chip(it.state)],
  ["schedule", (it) => code(it.schedule)],
  ["last result", (it) => it.last_result && chip(it.last_result)],
  ["next run", (it) => localTime(it.next)],
], whenEmpty);

export const jobsPage = () => [
  heading("Jobs"),
  gaps(report("cron list")),
  card("", jobsTable(jobs(), report("cron list").error ?? ["None yet. See ", code("help cron"), "."])),
];

const jobActions = ({ job: name, state }) => [
  button("Run now", `cron run ${name}`),
  state === "paused" ? button("Resume", `cron resume ${name}`) : button("Pause", `cron pause ${name}`),
  confirmButton("Delete", `cron delete ${name}`, name, "Its run stops, and its schedule and results are deleted."),
];

function outputButton({ run }) {
  const isChosen = parameters().run === String(run);
  return make("button", {
    "aria-label": "Output of run " + run, "aria-pressed": String(isChosen), onclick: () => setParameters({ run: isChosen ? null : run }),
  }, "Output");
}

export function jobPage(name) {
  const job = jobs().find((it) => it.job === name);
  if (!job) return notFound(name, report("cron list"));
  const details = report(`cron show ${name}`);
  const { time_zone: zone, overlap, exec, timeout_ns: timeout } = fieldsOf(details, "job");
  const { project } = job;
  const { run } = parameters();
  return [
    heading(name, job.state, mayOperate(project) && jobActions(job)),
    facts({
      project: project && link("projects", project), schedule: code(job.schedule), "time zone": zone, "next run": localTime(job.next),
      "runs in": exec && link("services", exec), overlap, timeout: timeout && duration(timeout),
    }),
    card("Runs", table("", rowsOf(details, "runs").sort((a, b) => b.run - a.run), [
      ["run", (it) => it.run],
      ["result", (it) => [chip(it.result), it.count > 1 && ` ${it.count} times`]],
      ["exit code", (it) => it.exit_code, "number"],
      ["due", (it) => localTime(it.due)],
      ["started", (it) => localTime(it.started)],
      ["took", (it) => it.duration_ns != null && duration(it.duration_ns), "number"],
      ["node", (it) => nodeLink(it.node)],
      ["output", (it) => it.node != null && outputButton(it)],
      ["reason", (it) => it.reason, "long"],
    ], details.error ?? "It has not run yet.")),
    logCard(run ? "Output of run " + run : "Output of all runs", `cron logs ${name}`, mayReadLogs(project), { run }),
    !exec && historyCharts({ service: name }),
  ];
}
