// Pages that show the reports of commands as they are.
import { card, empty, heading, link } from "./layout.js";
import { reportBlocks, reportCard } from "./reports.js";
import { report } from "./view.js";

const AUDITED = ["audit tail", "audit verify", "audit anchors", "cap audit", "device audit", "tpm pcrs", "tpm verify"];

const page = (title, commands) => [heading(title), Object.entries(commands).map((entry) => reportCard(...entry))];

export const trafficPage = () => page("Traffic", {
  Mesh: "mesh status", Instances: "mesh instances", "Traffic to instances": "mesh metrics", Routes: "mesh routes",
  "Canaries and mirrors": "mesh services", "Load balancers": "lb status", Servers: "lb health", "Traffic to servers": "lb metrics",
});

export const systemPage = () => page("System", {
  Status: "status all", Processor: "cpu", Memory: "mem status", "Memory map": "mem map", Disks: "disk list",
  Devices: "device list", Threads: "threads", Interrupts: "irq",
});

export const networkPage = () => page("Network", {
  Interfaces: "net interfaces", Traffic: "net status", Routes: "net routes", Neighbours: "net neighbours", Sockets: "net sockets",
  DNS: "net names", "DHCP lease": "dhcp status", Firewall: "firewall status", "Firewall rules": "firewall list",
  API: "api status", "Last requests": "api requests",
});

export const securityPage = () => [
  page("Security", {
    Requirements: "audit compliance", "Measured boot": "tpm status", Policy: "security status", "Audit trail": "audit status",
    "Rules of the policy": "security policies", Rights: "cap list", Measurements: "tpm log",
  }),
  empty("An admin can also run ", AUDITED.map((command, index) => [index > 0 && ", ", link("terminal", command)]), "."),
];

export const limitsPage = () => [heading("Limits"), reportCard("", "limits")];

export function logPage() {
  const answer = report("log");
  const newestFirst = answer.report?.map((block) => ({ ...block, rows: block.rows?.toReversed() }));
  return [heading("Log"), card("", reportBlocks({ ...answer, report: newestFirst }, "log"))];
}
