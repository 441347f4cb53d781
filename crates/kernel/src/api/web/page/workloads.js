// The services, containers and virtual machines of the cluster.
import { button, change, confirmButton, dialogButton } from "./actions.js";
import { answerOf, field, fieldsOf, linesOf, rowsOf } from "./api.js";
import { bytes, duration, make } from "./dom.js";
import { jobPage } from "./jobs.js";
import { card, chip, code, empty, facts, gaps, gauge, heading, link, notFound, table } from "./layout.js";
import { mayOperate, mayReadLogs } from "./login.js";
import { consolePrompt, logCard, outputCard } from "./logs.js";
import { historyCharts } from "./metrics.js";
import { chosenNode, nodeLink, onlyOnNode, ownNode } from "./nodes.js";
import { reportCard, reportTable } from "./reports.js";
import { routesCard } from "./routes.js";
import { timelineCard } from "./timeline.js";
import { CLUSTER_MS, report } from "./view.js";

const COMPOSE_EXAMPLE = "name: shop\nservices:\n  web:\n    image: web:1\n    ports: ['8080:80']";
// For commands that wait until containers have stopped or started.
export const NO_TIMEOUT = { signal: null };

const services = () => rowsOf(report("schedule status"), "services");
export const replicas = () => rowsOf(report("schedule containers"), "containers");
const machinesReport = () => report("cluster vms", CLUSTER_MS);
const containersReport = () => report("cluster containers", CLUSTER_MS);
const machines = () => rowsOf(machinesReport(), "virtual machines");
const containers = () => rowsOf(containersReport(), "containers");

const COMPOSE_NAME = /^(docker-)?compose\.ya?ml$/;
// The path of a file within the folder that was chosen.
const pathOf = (file) => file.webkitRelativePath.replace(/^[^/]*\//, "") || file.name;

// What was last chosen in the dialog.
let chosen;

function composeInputs() {
  const text = make("textarea", { name: "text", rows: 10, required: true, spellcheck: "false", placeholder: COMPOSE_EXAMPLE });
  const project = make("input", { name: "project", pattern: "\\w[\\w\\-]*" });
  const progress = make("p", { role: "status" });
  chosen = { others: [], progress };
  async function onchange(event) {
    const files = [...event.target.files].filter((it) => !pathOf(it).startsWith(".git/"));
    const named = (pattern) => files.find((it) => pattern.test(pathOf(it)));
    const main = named(COMPOSE_NAME) ?? named(/^[^/]*\.ya?ml$/);
    chosen.others = files.filter((it) => it !== main);
    project.required = chosen.others.length > 0;
    text.value = await main?.text() ?? text.value;
    const folder = files[0]?.webkitRelativePath.split("/")[0].toLowerCase().replace(/[^\w-]/g, "");
    // The field overrides the name in the files, so it starts with that name.
    const variables = await named(/^\.env$/)?.text();
    const variable = variables?.match(/^(?:export +)?COMPOSE_PROJECT_NAME *= *["']?([\w-]+)/m)?.[1];
    project.value = variable ?? text.value.match(/^name: *["']?([\w-]+)/m)?.[1] ?? (folder || project.value);
    progress.textContent = project.required ? `${files.length} files will replace those of the same name in the project's directory.` : "";
  }
  return [make("label", {}, "Files", make("input", { type: "file", multiple: true, onchange })),
    make("label", {}, "Or a folder", make("input", { type: "file", webkitdirectory: true, onchange })),
    make("label", {}, "Project", project), make("label", {}, "Contents", text), progress];
}

// Uploads, pulls and starts may take long, so these requests have no time limit.
async function applyCompose({ text, project }) {
  const { others, progress } = chosen;
  if (!others.length) {
    return change(`schedule apply - --detach ${project && "--name " + project}`, { method: "PUT", body: text, signal: null });
  }
  for (const [path, body] of [...others.map((it) => [pathOf(it), it]), ["compose.yaml", new Blob([text])]]) {
    progress.textContent = `Uploading ${path}`;
    // A browser does not tell the mode of a file.
    const start = await body.slice(0, 2).text().catch(() => "");
    const query = start === "#!" ? "?mode=755" : "";
    const answer = await answerOf(`/projects/${project}/${encodeURIComponent(path)}${query}`, { method: "PUT", body, signal: null });
    if (!answer.ok) return answer;
    if (!progress.isConnected) return { ok: false, error: `cancelled after uploading ${path}` };
  }
  progress.textContent = "Pulling images and starting containers";
  return change(`schedule apply /projects/${project}/compose.yaml --detach --name ${project}`, { signal: null });
}

export const applyButton = () => mayOperate() && dialogButton("Apply file", {
  title: "Apply a Compose file", text: "Its containers are created, or replaced if they have changed. Containers of its project that it no longer has are removed. Volumes stay. If this is interrupted, even by a power cut, apply the file again.", inputs: composeInputs,
  submit: applyCompose,
});

export const servicesTable = () => table("services", services().filter((it) => it.state !== "job"), [
  ["service", (it) => link("services", it.service)],
  ["project", (it) => it.project && link("projects", it.project)],
  ["state", (it) => chip(it.state)],
  ["ready", (it) => gauge(it.ready / it.replicas, `${it.ready} of ${it.replicas}`)],
  ["image", (it) => it.image],
], report("schedule status").error ?? ["No services yet. Apply a Compose file, or use ", code("schedule run IMAGE"), "."]);

export const replicasCard = (rows) => card("Replicas", table("replicas", rows, [
  ["replica", (it) => link("containers", it.name, it.name, { node: it.node })],
  ["state", (it) => chip(it.state)],
  ["node", (it) => nodeLink(it.node)],
  ["image", (it) => it.image],
  ["problem", (it) => it.problem, "long"],
]));

export const servicesPage = () => [heading("Services", null, applyButton()), card("", servicesTable()), replicasCard(replicas())];

// A Docker container has one replica and no earlier version.
const dockerActions = ({ service: name, replicas: wanted }) => [
  wanted === 0 && button("Start", `schedule restart ${name}`, NO_TIMEOUT),
  wanted > 0 && confirmButton("Restart", `schedule restart ${name}`, name, "Its program ends and runs again.", NO_TIMEOUT),
  wanted > 0 && confirmButton("Stop", `schedule scale ${name} 0`, name, "Its program ends. It keeps its files and its output."),
  confirmButton("Delete", `schedule delete ${name}`, name, "Its files outside of volumes and its output are deleted."),
];

function serviceActions({ service: name, replicas: wanted }) {
  const verb = wanted ? "Scale" : "Start";
  return [
    dialogButton(verb, {
      title: `${verb} ${name}`, text: "The cluster starts or stops replicas until this many run.",
      inputs: () => make("label", {}, "Replicas",
        make("input", { name: "count", type: "number", min: 1, value: wanted || 1, required: true })),
      submit: (form) => change(`schedule scale ${name} ${form.count}`),
    }),
    confirmButton("Roll back", `schedule rollback ${name}`, name, "The version that ran before this one replaces all replicas. After a rollback, that is the newer one."),
    wanted > 0 && confirmButton("Stop", `schedule scale ${name} 0`, name, "All replicas stop. The service keeps its settings."),
    confirmButton("Delete", `schedule delete ${name}`, name, "All replicas stop, and the service's settings are deleted."),
  ];
}

const serviceHistory = (name, project) => [
  logCard("Logs", `schedule logs ${name}`, mayReadLogs(project)),
  historyCharts({ service: name }),
  timelineCard({ service: name }),
];

export function servicePage(name) {
  const service = services().find((it) => it.service === name);
  if (!report("schedule status").ok) return notFound(name, report("schedule status"));
  if (!service) return [heading(name), empty("It is not a service of the cluster now. This is its history."), serviceHistory(name)];
  if (service.state === "job") return jobPage(name);
  const details = report(`schedule show ${name}`);
  const { memory_bytes: memory, rolled_back: rolledBack, docker_name: dockerName } = fieldsOf(details, "service");
  const { project } = service;
  const actions = dockerName ? dockerActions : serviceActions;
  // Docker Compose names a container PROJECT-SERVICE-NUMBER, and a route leads to all of these.
  const routedAs = (project && dockerName?.match(/^(.+)-\d+$/)?.[1]) || name;
  const hasCrashed = ["failing", "rolled back"].includes(service.state) && mayReadLogs(project);
  return [
    heading(name, service.state, mayOperate(project) && actions(service)),
    facts({
      project: project && link("projects", project), "Docker name": dockerName,
      image: service.image, ready: `${service.ready} of ${service.replicas}`, "up to date": service.updated,
      "memory per replica": memory && bytes(memory), "rolled back": rolledBack,
    }),
    hasCrashed && card("Last failure",
      make("pre", { class: "lines" }, linesOf(report(`schedule crashes ${name}`, Infinity)).join("\n"))),
    service.state === "pending" && card("Which nodes could take a replica", reportTable(details, "nodes")),
    replicasCard(rowsOf(details, "containers")),
    routesCard(routedAs),
    serviceHistory(name, project),
  ];
}

const instancesTable = (page, rows, whenEmpty) => table(page, rows, [
  ["name", (it) => link(page, it.name, it.name, { node: it.node })],
  ["node", (it) => nodeLink(it.node)],
  ["state", (it) => chip(it.state)],
  ["for", (it) => duration(it.for_ns), "number"],
  ["memory", (it) => it.memory_bytes != null && bytes(it.memory_bytes), "number"],
  ["last exit", (it) => it.exit_reason, "long"],
], whenEmpty);

const instanceCharts = ({ name, service, node }) => [
  service && empty(`The charts add up all replicas of ${service} on node ${node}.`),
  historyCharts({ service: service || name, node }),
];

export const containersPage = () => [
  heading("Containers"),
  gaps(containersReport()),
  card("", instancesTable("containers", containers(),
    containersReport().error ?? ["None yet. Start one with ", code("containers run IMAGE"), "."])),
  reportCard("Images on this node", "containers images"),
];

function containerActions({ name, state }) {
  if (!["running", "paused", "starting", "restarting"].includes(state)) {
    return [button("Start", `containers start ${name}`),
      confirmButton("Delete", `containers delete ${name}`, name, "Its settings and its output are deleted.")];
  }
  return [state === "paused" && button("Resume", `containers resume ${name}`),
    confirmButton("Stop", `containers stop ${name}`, name, "Its program ends."),
    confirmButton("Restart", `containers restart ${name}`, name, "Its program ends and runs again.")];
}

export function containerPage(name) {
  const node = chosenNode();
  const container = containers().find((it) => it.name === name && it.node === node);
  // The link of a replica does not know its kind.
  if (!container) return containersReport().ok ? machinePage(name) : notFound(name, containersReport());
  const { image, restarts, ports, service } = container;
  const isLocal = node === ownNode();
  return [
    // The scheduler would undo changes to a replica.
    heading(name, container.state, mayOperate() && isLocal && !service && containerActions(container)),
    facts({ node: nodeLink(node), service: service && link("services", service), image, restarts, ports, "last exit": container.exit_reason }),
    service ? logCard("Logs of " + service, `schedule logs ${service}`, mayReadLogs(container.project))
      : isLocal ? outputCard("Logs", `containers logs ${name} --tail 200`, mayReadLogs())
        : onlyOnNode(node, "its output, and to start or stop it"),
    instanceCharts(container),
  ];
}

export const machinesPage = () => [
  heading("Virtual machines"),
  gaps(machinesReport()),
  card("", instancesTable("vms", machines(), machinesReport().error ?? ["None yet. See ", code("help vm"), "."])),
  card("Reserved by services", reportTable(report("schedule nodes"), "virtual machines"), link("services", "", "Services")),
];

function machineActions({ name, state }) {
  if (state === "off") {
    return [button("Start", `vm start ${name}`),
      confirmButton("Delete", `vm delete ${name}`, name, "Its settings are deleted. Its volume stays.")];
  }
  return [state === "paused" && button("Resume", `vm resume ${name}`),
    confirmButton("Stop", `vm stop ${name}`, name, "This presses its power button, and waits up to 30 seconds."),
    confirmButton("Power off", `vm kill ${name}`, name, "It stops at once, and loses what it has not saved.")];
}

export function machinePage(name) {
  const node = chosenNode();
  const machine = machines().find((it) => it.name === name && it.node === node);
  if (!machine) return notFound(name, machinesReport());
  const { service } = machine;
  const isLocal = node === ownNode();
  const stats = isLocal ? report(`vm stats ${name}`) : {};
  return [
    heading(name, machine.state, mayOperate() && isLocal && !service && machineActions(machine)),
    facts({
      node: nodeLink(node), service: service && link("services", service), memory: bytes(machine.memory_bytes),
      [machine.state + " for"]: duration(machine.for_ns), options: field(stats, "options"), "last exit": machine.exit_reason,
    }),
    isLocal ? outputCard("Console", `vm logs ${name} --tail 200`, mayOperate(), machine.state === "running" && consolePrompt(name))
      : onlyOnNode(node, "its console and its power buttons"),
    instanceCharts(machine),
    isLocal && card("Devices", reportTable(stats, "devices")),
  ];
}
