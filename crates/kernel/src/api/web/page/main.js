// The menu, the router, and the state of the connection.
import { savedToken, switchUser } from "./api.js";
import { alertsPage, nodePage, nodesPage, overviewPage } from "./cluster.js";
import { byId, make, patch, setText } from "./dom.js";
import { showFlame } from "./flame.js";
import { jobPage, jobsPage } from "./jobs.js";
import { heading } from "./layout.js";
import { live, watch } from "./live.js";
import { identify, loginLink, showLogin, user } from "./login.js";
import { historyCharts, liveCharts } from "./metrics.js";
import { projectPage, projectsPage } from "./projects.js";
import { routePage, routesPage } from "./routes.js";
import { storagePage, volumePage } from "./storage.js";
import { limitsPage, logPage, networkPage, securityPage, systemPage, trafficPage } from "./system.js";
import { showTerminal } from "./terminal.js";
import { timelinePage } from "./timeline.js";
import { showTrace, tracesPage } from "./traces.js";
import { render, setView } from "./view.js";
import { containerPage, containersPage, machinePage, machinesPage, servicePage, servicesPage } from "./workloads.js";

const STATES = { connecting: "connecting", live: "live", lost: "offline", refused: "no live data", busy: "no live data" };

// `list` is the view at #/PATH, and `detail` the one at #/PATH/NAME. Otherwise, `show` draws the page once.
const MENU = {
  Cluster: [
    { path: "", title: "Overview", list: overviewPage },
    { path: "nodes", title: "Nodes", list: nodesPage, detail: nodePage },
    { path: "projects", title: "Projects", list: projectsPage, detail: projectPage },
    { path: "services", title: "Services", list: servicesPage, detail: servicePage },
    { path: "jobs", title: "Jobs", list: jobsPage, detail: jobPage },
    { path: "containers", title: "Containers", list: containersPage, detail: containerPage },
    { path: "vms", title: "Virtual machines", list: machinesPage, detail: machinePage },
    { path: "storage", title: "Storage", list: storagePage, detail: volumePage },
    { path: "routes", title: "Routes", list: routesPage, detail: routePage },
    { path: "metrics", title: "Metrics", list: () => [heading("Metrics"), historyCharts({})] },
    { path: "timeline", title: "Timeline", list: timelinePage },
    { path: "alerts", title: "Alerts", list: alertsPage },
  ],
  "This node": [
    { path: "live", title: "Live", list: () => [heading("Live"), liveCharts()] },
    { path: "log", title: "Log", list: logPage },
    { path: "traffic", title: "Traffic", list: trafficPage },
    { path: "traces", title: "Traces", list: tracesPage, show: showTrace },
    { path: "profile", title: "Profile", show: showFlame },
    { path: "system", title: "System", list: systemPage },
    { path: "network", title: "Network", list: networkPage },
    { path: "security", title: "Security", list: securityPage },
    { path: "limits", title: "Limits", list: limitsPage },
    { path: "terminal", title: "Terminal", show: showTerminal },
  ],
};
const PAGES = Object.values(MENU).flat();

function showMenu(current) {
  byId("menu").ariaExpanded = "false";
  patch(byId("pages"), Object.entries(MENU).map(([group, pages]) => [make("p", {}, group), pages.map((page) =>
    make("a", { href: "#/" + page.path, "aria-current": page === current && "page" }, page.title))]));
  patch(byId("account"), !savedToken() ? ["read-only", loginLink()]
    : [`${user.name} (${user.role})`, make("button", { onclick: () => switchUser(null) }, "Log out")]);
}

function route() {
  const { hash } = location;
  const [, path, name = ""] = hash.split("?")[0].split("/").map(decodeURIComponent);
  const page = PAGES.find((it) => it.path === path) ?? PAGES[0];
  const isLogin = path === "login" || !user.name;
  document.title = (isLogin ? "Log in" : `${page.title} ${name}`) + " - RayOS";
  document.querySelector("dialog")?.close();
  byId("sidebar").hidden = isLogin;
  byId("scope").hidden = isLogin || MENU.Cluster.includes(page);
  byId("main").replaceChildren();
  byId("main").focus({ preventScroll: true });
  setView(null);
  if (isLogin) return showLogin();
  showMenu(page);
  if (name && page.detail) setView(() => [make("a", { class: "back", href: "#/" + path }, "‹ " + page.title), page.detail(name)]);
  else if (page.show && (name || !page.list)) page.show(name, () => location.hash === hash);
  else setView(page.list);
}

function showConnection() {
  document.body.dataset.connection = live.state;
  setText(byId("connection"), STATES[live.state]);
  setText(byId("offline"), live.state !== "lost" ? ""
    : `This node has not answered since ${new Date(live.since).toLocaleTimeString()}. The page shows its last known state.`);
  render();
}

byId("menu").onclick = ({ target }) => { target.ariaExpanded = String(target.ariaExpanded !== "true"); };
await identify();
window.addEventListener("hashchange", route);
if (user.name) watch(showConnection);
setInterval(render, 1000);
route();
