// Operates the dashboard by keyboard alone. The cluster has three nodes, the images `ticker` and `crasher`, and the small guest's kernel.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

const TABS_MAX = 200;
const COMPOSE = "name: shop\nservices:\n  web:\n    image: ticker\n    deploy:\n      replicas: 2\n";

// What a person without a mouse can do.
function keyboardUser(page) {
  const find = (role, name, scope = page) => scope.getByRole(role, { name, exact: true }).first();
  const user = {
    page,
    see: (selector, hasText) => page.locator(selector, { hasText }).first().waitFor(),
    gone: (selector, hasText) => page.locator(selector, { hasText }).first().waitFor({ state: "detached" }),
    state: (text) => user.see(".heading .chip", text),
    async focus(target) {
      const element = await target.elementHandle();
      const isBehind = await element.evaluate((it) => it.compareDocumentPosition(document.activeElement) & Node.DOCUMENT_POSITION_FOLLOWING);
      const key = isBehind ? "Shift+Tab" : "Tab";
      for (let presses = 0; !await element.evaluate((it) => it === document.activeElement); presses += 1) {
        assert(presses < TABS_MAX, `${key} does not reach ${target}`);
        await page.keyboard.press(key);
      }
    },
    async press(role, name, scope = "main") {
      await user.focus(find(role, name, page.locator(scope)));
      await page.keyboard.press("Enter");
    },
    async type(label, text) {
      await user.focus(page.getByLabel(label).first());
      await page.keyboard.press("Control+a");
      await page.keyboard.insertText(text);
    },
    async submit(label, text) {
      await user.type(label, text);
      await page.keyboard.press("Enter");
    },
    async select(name, option) {
      await user.focus(page.locator(`select[name=${name}]`));
      await page.keyboard.type(option);
      await user.press("button", "Search");
    },
    async menu(role, name) {
      if (await find("button", "Menu").isVisible()) await user.press("button", "Menu", "#sidebar");
      await user.press(role, name, "#sidebar");
    },
    async open(title, name) {
      await user.menu("link", title);
      await user.see("h1", title);
      if (!name) return;
      await user.press("link", name);
      await user.see("h1", name);
    },
    dialogClosed: () => page.locator("dialog").waitFor({ state: "detached" }),
    async confirm(name) {
      await user.press("button", name);
      await user.press("button", name, "dialog");
      await user.dialogClosed();
    },
    async logIn(token) {
      await user.submit("Token", token);
      await user.see("#connection", "live");
    },
  };
  return user;
}

// These nodes have no Linux runtime, so the test answers in their place.
async function applyWithFiles(user) {
  const requests = [];
  await user.page.route(/projects(\/|%2F)shop/, (route) => {
    const { pathname, search } = new URL(route.request().url());
    requests.push(`${route.request().method()} ${pathname}${search}`);
    return route.fulfill({ json: { ok: true, report: [] } });
  });
  const file = (name, text) => ({ name, mimeType: "text/plain", buffer: Buffer.from(text) });
  await user.press("button", "Apply file");
  await user.page.locator("dialog input[multiple]")
    .setInputFiles([file("docker-compose.yml", COMPOSE), file(".env", "A=1"), file("run #1.sh", "#!/bin/sh")]);
  await user.see("dialog [role=status]", "3 files");
  await user.press("button", "Apply file", "dialog");
  await user.dialogClosed();
  assert.deepEqual(requests, [
    "PUT /projects/shop/.env",
    "PUT /projects/shop/run%20%231.sh?mode=755",
    "PUT /projects/shop/compose.yaml",
    "POST /api/v1/schedule/apply/%2Fprojects%2Fshop%2Fcompose.yaml/--detach/--name/shop",
  ]);
  await user.page.unrouteAll();
}

async function deployAndDrain(user, audit) {
  await user.press("button", "Apply file");
  await user.submit("Contents", "nonsense");
  await user.press("button", "Apply file", "dialog");
  await user.see("dialog .error", /./);
  await user.type("Contents", COMPOSE);
  await audit("apply");
  await user.press("button", "Apply file", "dialog");
  await user.dialogClosed();
  await user.press("link", "shop-web-2", "[data-key=Services]");
  await user.see(".facts", "1 of 1");
  await user.see(".log", "<b>tick</b>");
  await user.open("Services", "clock");
  await user.press("button", "Scale");
  await user.submit("Replicas", "2");
  await user.see(".facts", "2 of 2");
  await user.see(".log", "<b>tick</b>");
  await audit("service");
  // Enter alone cancels a destructive action; the next steps need the service.
  await user.press("button", "Delete");
  await user.page.keyboard.press("Enter");
  await user.dialogClosed();
  await user.open("Nodes", "node 3");
  await user.confirm("Drain");
  await user.state("drained");
  await user.press("button", "Undrain");
  await user.state("ready");
}

async function startAndStop(user, audit) {
  await user.open("Virtual machines", "guest");
  await user.press("button", "Start");
  await user.see(".log", "guest program runs");
  await user.submit("Console input", "ask");
  await user.see(".log", "type a line");
  await audit("vm");
  await user.confirm("Power off");
  await user.state("off");
  await user.open("Containers", "job");
  await user.press("button", "Start");
  await user.state("running");
  await user.confirm("Stop");
  await user.state("stopped");
  await user.open("Projects", "shop");
  await user.confirm("Stop");
  await user.see("article", "0 of 0");
  await user.press("button", "Start");
  await user.gone("article", "0 of 0");
  await user.see("article", "1 of 1");
  await user.open("Services", "shop-web-1");
  await user.confirm("Stop");
  await user.state("exited");
  await user.open("Services", "clock");
  await user.confirm("Stop");
  await user.state("stopped");
}

async function readAndSearch(user, audit) {
  await user.open("Overview");
  await user.see(".problems", /\w+ \w+/);
  await audit("overview");
  for (const [title, name] of [["Services", "shop-web-1"], ["Nodes", "node 3"], ["Virtual machines", "guest"], ["Projects", "shop"]]) {
    await user.open(title, name);
    assert.equal(await user.page.locator(".heading button, .prompt").count(), 0, title);
  }
  await user.open("Limits");
  await user.type("Search", "terminals_max");
  await user.see("search", /^1 of/);
  await user.see("tbody", /^TERMINALS_MAX/);
  await user.open("Traces");
  await user.type("Search requests", "GET /api/v1/schedule");
  await user.see("tbody", /^GET \/api\/v1\/schedule/);
  await user.press("link", "GET /api/v1/schedule");
  await user.see("h1", "GET /api/v1/schedule");
}

function apiClient(page, adminToken) {
  const post = (command, token) => page.request.post("/api/v1/" + command.split(" ").map(encodeURIComponent).join("/"),
    { headers: { Authorization: "Bearer " + token } });
  async function run(command) {
    const answer = await (await post(command, adminToken)).json();
    assert(answer.ok, `${command}: ${answer.error}`);
    return answer.report[0]?.lines?.[0];
  }
  return { post, run };
}

export async function operate({ page, setForm, audit, adminToken }) {
  const { post, run } = apiClient(page, adminToken);
  await run("user create olga --role operator");
  await run("user create rita --role reader");
  await run("vm create guest kernel=vmlinuz mem=8");
  await run("containers create ticker --name job");
  await run("schedule run ticker --name clock");
  await run("monitor add always uptime > 1s");
  await run("trace sampling 100");
  const [operator, reader] = [await run("user token create olga"), await run("user token create rita")];
  const user = keyboardUser(page);

  await user.submit("Token", "a-wrong-token");
  await user.see("#login-error", "token");
  await audit("login");
  await user.logIn(operator);
  await applyWithFiles(user);
  await deployAndDrain(user, audit);

  await setForm("phone-dark");
  await startAndStop(user, audit);
  await user.menu("button", "Log out");
  await user.logIn(reader);

  await setForm("desktop-dark");
  await readAndSearch(user, audit);
  for (const command of ["schedule scale clock 1", "schedule drain 3", "schedule apply -", "vm start guest", "containers start job"]) {
    assert.equal((await post(command, reader)).status(), 403, command);
  }
  await run("user delete rita");
  await user.see("h1", "Log in");
}

async function searchLogs(user, audit) {
  const { page } = user;
  await user.see(".line.stderr", "<i>last words</i>");
  await user.see(".line.exit", "exit code 3");
  const count = (hasText) => page.locator(".line", { hasText }).count();
  const noOlder = page.getByText("No older lines");
  do {
    const before = await count();
    await user.press("button", "Older lines");
    await page.locator(".line").nth(before).or(noOlder).first().waitFor();
    // The button is missing while a page loads, too.
    await page.getByRole("button", { name: "Older lines" }).or(noOlder).waitFor();
  } while (!await noOlder.isVisible());
  // No line is lost or repeated between the pages.
  assert.equal(await count("working"), 120 * await count("first words"));
  await user.submit("Text", "FIRST w");
  await user.gone(".line", "working");
  await user.see(".line", "first words");
  await audit("log-search");
  await page.getByLabel("Until").fill("2020-01-01T05:30");
  await user.press("button", "Search");
  await user.see(".log", "No line matches");
  assert.match(page.url(), /until=2020-01-01T00%3A00/);
  await user.press("link", "Back to now");
  await user.see(".line", "first words");
}

async function readCharts(user, audit) {
  const { page } = user;
  const memory = '.chart-card[data-key=Memory] svg[aria-label$="iB"]';
  await user.see(".marks", "exit code 3");
  await user.see(memory + ":has(.event.bad)");
  await audit("crash");
  await user.focus(page.getByRole("radio", { name: "hour" }));
  for (const range of ["day", "week", "month", "year"]) {
    const answered = page.waitForResponse(/observe\/history/);
    await page.keyboard.press("ArrowRight");
    await answered;
    await user.see(memory);
    assert.match(page.url(), new RegExp("range=" + range));
  }
  await page.reload();
  await user.see("label:has(:checked)", "year");
  await user.see(memory + ":has(.dots)");
  await audit("year");
}

async function runJob(user, audit) {
  await user.open("Jobs");
  await audit("jobs");
  await user.press("link", "night-report");
  await user.press("button", "Run now");
  await user.see("td[data-label='exit code']", "3");
  await user.press("button", "Output of run 1");
  await user.see(".log[aria-label='Output of run 1']", "last words");
  await audit("job");
  await user.press("button", "Pause", ".heading");
  await user.state("paused");
  await user.press("button", "Resume");
  await user.gone(".heading .chip", "paused");
}

async function surveyCluster(user, audit) {
  await user.open("Timeline");
  await user.see("td .chip", "node-booted");
  await audit("timeline");
  await user.open("Containers");
  await audit("containers");
  await user.press("link", "remote");
  await user.see("main", "open the dashboard of node 2");
  assert.equal(await user.page.locator(".heading button").count(), 0);
  await audit("remote-container");
  await user.open("Storage");
  await user.see("[data-key=Pools]", /node 1.*node 2.*node 3/);
  await user.see("[data-key=Forecast]", /pool.*too little history/);
  await audit("storage");
  for (const [picture, chart, title, name] of [
    ["volume", "Volume space", "Storage", "spare"], ["route", "Requests", "Routes", "front"],
    ["other-node", "Memory", "Nodes", "node 2"], ["metrics", "Disk", "Metrics"], ["live", "Processor", "Live"],
  ]) {
    await user.open(title, name);
    await user.see(".chart-card", chart);
    assert.equal(await user.page.locator("#scope").isVisible(), title === "Live");
    await audit(picture);
  }
}

async function testReceiver(user, audit, adminToken) {
  let requests = 0;
  const server = createServer((request, response) => {
    requests += 1;
    request.resume().on("end", () => response.end());
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const added = await user.page.request.put("/api/v1/monitor/receiver/add/chat/slack/-",
    { headers: { Authorization: "Bearer " + adminToken }, data: `url = http://10.0.2.2:${server.address().port}/` });
  assert(added.ok(), await added.text());
  await user.open("Alerts");
  await user.press("button", "Send a test");
  await user.see("#toast p", "chat: sent");
  assert(requests > 0);
  await audit("alerts");
}

// The service `night-app` has crashed, and then all nodes have lost power. Its project's operator looks into it.
export async function investigate({ page, setForm, audit, adminToken }) {
  const { run } = apiClient(page, adminToken);
  await run("user create nina --role operator --project night");
  const user = keyboardUser(page);
  await user.logIn(await run("user token create nina"));
  await user.open("Projects");
  await audit("projects");
  await user.press("link", "night");
  await user.see("td[data-label='last exit']", "code 3");
  await user.see(".line.stderr", "<i>last words</i>");
  await user.see(".chart-card", "Memory");
  await audit("project");

  await user.open("Timeline");
  await user.see("td .chip", "deployed");
  assert.doesNotMatch(await page.locator("tbody").innerText(), /shop-web/);
  await user.select("kind", "failures");
  await user.gone("td .chip", "deployed");
  await user.see("td", "exit code 3");
  // The first crash is the one before the power cut.
  await user.press("link", "night-app-1", "tbody tr:last-child");
  await readCharts(user, audit);
  await searchLogs(user, audit);
  await setForm("phone-dark");
  await runJob(user, audit);

  await setForm("desktop-light");
  await user.menu("button", "Log out");
  await user.logIn(adminToken);
  await surveyCluster(user, audit);
  await testReceiver(user, audit, adminToken);
}
