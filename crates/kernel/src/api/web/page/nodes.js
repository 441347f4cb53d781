// The nodes of the cluster, and the way to their own dashboards.
import { rowsOf } from "./api.js";
import { make } from "./dom.js";
import { empty, link } from "./layout.js";
import { parameters, report } from "./view.js";

export const members = () => rowsOf(report("cluster nodes"), "nodes");
export const ownNode = () => members().find((it) => it.local)?.node;
// Names of containers, virtual machines and volumes are unique only within a node.
export const chosenNode = () => Number(parameters().node ?? ownNode());
export const nodeLink = (node) => (Number.isInteger(node) ? link("nodes", node, "node " + node) : node);

// A node's address leads somewhere only for a browser on its network.
export function dashboardLink(address, hash = "") {
  const network = (text) => text.split(".").slice(0, 3).join(".");
  const isNear = /^\d+(\.\d+){3}$/.test(address) && (location.hostname.endsWith(".local") || network(location.hostname) === network(address));
  return isNear ? make("a", { href: `//${address}/${hash}` }, address) : address;
}

export function onlyOnNode(node, what) {
  const address = members().find((it) => it.node === node)?.address;
  return empty(`For ${what}, open the dashboard of node ${node}`, address && [" at ", dashboardLink(address, location.hash)], ".");
}
