// Projects, each with all that belongs to it.
import { button, confirmButton } from "./actions.js";
import { fieldsOf, rowsOf } from "./api.js";
import { localTime, make } from "./dom.js";
import { jobsTable } from "./jobs.js";
import { badge, card, chip, facts, gaps, gauge, heading, link, notFound, table } from "./layout.js";
import { mayOperate, mayReadLogs, notAllowed, reaches } from "./login.js";
import { logCard } from "./logs.js";
import { historyCharts } from "./metrics.js";
import { nodeLink } from "./nodes.js";
import { usage } from "./storage.js";
import { timelineCard } from "./timeline.js";
import { CLUSTER_MS, report } from "./view.js";
import { NO_TIMEOUT, applyButton } from "./workloads.js";

const projects = () => rowsOf(report("project list"), "projects").filter((it) => reaches(it.project));

export const projectsPage = () => [
  heading("Projects", null, applyButton()),
  card("", table("projects", projects(), [
    ["project", (it) => [link("projects", it.project), it.scope === "node" && [" ", badge("this node")]]],
    ["state", (it) => chip(it.state)],
    ["services", (it) => it.services, "number"],
    ["running", (it) => it.running, "number"],
    ["ports", (it) => it.ports, "long"],
  ], report("project list").error ?? "None yet. Each Compose file becomes a project.")),
];

function projectActions(name, services, ownJobs) {
  const areStopped = [...services.map((it) => it.replicas === 0), ...ownJobs.map((it) => it.state === "stopped")];
  return [
    areStopped.includes(true) && button("Start", `project start ${name}`, NO_TIMEOUT),
    areStopped.includes(false) && confirmButton("Stop", `project stop ${name}`, name, "All its services and jobs stop.", NO_TIMEOUT),
    confirmButton("Delete", `project delete ${name}`, name, "All its services and jobs are deleted. Its volumes stay.", NO_TIMEOUT),
  ];
}

const servicesCard = (rows, page) => card("Services", table("services", rows, [
  ["service", (it) => link(page, it.service)],
  ["state", (it) => chip(it.state)],
  ["ready", (it) => gauge(it.ready / it.replicas, `${it.ready} of ${it.replicas}`)],
  ["nodes", (it) => it.nodes],
  ["restarts", (it) => it.restarts, "number"],
  ["last exit", (it) => it.exit_code !== "" && [`code ${it.exit_code}`, it.exited && ", " + localTime(it.exited)]],
  ["image", (it) => it.image],
]));

function addressLink({ protocol, address }) {
  const isLink = protocol === "http" && !address.includes("*");
  return isLink ? make("a", { href: `${protocol}://${address}` }, address) : address;
}

const addressesCard = (rows) => card("Addresses", table("addresses", rows, [
  ["address", addressLink, "long"],
  ["protocol", (it) => it.protocol],
  ["service", (it) => it.service],
], "It has no routes and publishes no ports."));

const volumesCard = (rows) => card("Volumes", table("volumes", rows, [
  ["volume", (it) => (it.storage_name ? link("storage", it.storage_name, it.volume, { node: it.node }) : it.volume)],
  ["location", (it) => nodeLink(it.node) ?? "unknown"],
  ["used", (it) => usage(it.used_bytes, it.size_bytes)],
  ["last backup", (it) => localTime(it.last_backup)],
]));

export function projectPage(name) {
  if (!reaches(name)) return [heading(name), notAllowed()];
  const project = projects().find((it) => it.project === name);
  if (!project) return notFound(name, report("project list"));
  const details = report(`project show ${name}`, CLUSTER_MS);
  const { last_backup: lastBackup, backup_target: target } = fieldsOf(details, "project");
  const ownJobs = rowsOf(details, "jobs");
  const services = rowsOf(details, "services");
  return [
    heading(name, project.state, mayOperate(name) && projectActions(name, services, ownJobs)),
    gaps(details, details.error && [details.error]),
    facts({ "runs on": project.scope === "node" ? "this node" : "the cluster", "last backup": localTime(lastBackup), "backup target": target }),
    servicesCard(services, project.scope === "node" ? "containers" : "services"),
    addressesCard(rowsOf(details, "addresses")),
    volumesCard(rowsOf(details, "volumes")),
    ownJobs.length > 0 && card("Jobs", jobsTable(ownJobs)),
    logCard("Logs", `project logs ${name}`, mayReadLogs(name)),
    historyCharts({ project: name }),
    timelineCard({ project: name }),
  ];
}
