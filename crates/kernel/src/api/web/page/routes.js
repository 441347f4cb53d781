// The routes of the mesh, and their requests.
import { rowsOf } from "./api.js";
import { card, code, facts, heading, link, notFound, table } from "./layout.js";
import { historyCharts } from "./metrics.js";
import { CLUSTER_MS, report } from "./view.js";

const routesReport = () => report("mesh routes", CLUSTER_MS);
const routes = () => rowsOf(routesReport(), "routes");
// A target is SERVICE=WEIGHT.
const targetsOf = (route) => route.to.split(" ").map((it) => it.split("=")[0]);

const routesTable = (rows) => table("routes", rows, [
  ["route", (it) => link("routes", it.route)],
  ["host", (it) => it.host],
  ["path", (it) => it.path],
  ["to", (it) => targetsOf(it).join(", ")],
], routesReport().error ?? ["None yet. See ", code("help mesh"), "."]);

export function routesCard(service) {
  const rows = routes().filter((it) => targetsOf(it).includes(service));
  return rows.length > 0 && card("Routes", routesTable(rows));
}

export const routesPage = () => [heading("Routes"), card("", routesTable(routes()))];

export function routePage(name) {
  const route = routes().find((it) => it.route === name);
  if (!route) return notFound(name, routesReport());
  const { host, path, headers, to } = route;
  return [heading(name), facts({ host, path, headers, to }), historyCharts({ route: name }, { service: targetsOf(route)[0] })];
}
