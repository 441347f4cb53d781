// Operates the dashboard by keyboard alone. The cluster has three nodes, the image `ticker` and the small guest's kernel.
import assert from "node:assert/strict";

const TABS_MAX = 100;
const COMPOSE = "name: shop\nservices:\n  web:\n    image: ticker\n    deploy:\n      replicas: 2\n";

// What a person without a mouse can do.
function keyboardUser(page) {
  const find = (role, name, scope = page) => scope.getByRole(role, { name, exact: true }).first();
  const user = {
    page,
    see: (selector, hasText) => page.locator(selector, { hasText }).first().waitFor(),
    state: (text) => user.see(".heading .chip", text),
    async focus(target, key = "Tab") {
      const element = await target.elementHandle();
      for (let presses = 0; !await element.evaluate((it) => it === document.activeElement); presses += 1) {
        assert(presses < TABS_MAX, `${key} does not reach ${target}`);
        await page.keyboard.press(key);
      }
    },
    async press(role, name, scope = "main") {
      await user.focus(find(role, name, page.locator(scope)), scope === "#sidebar" ? "Shift+Tab" : "Tab");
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
    "POST /api/v1/schedule/apply/%2Fprojects%2Fshop%2Fcompose.yaml/--detach",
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
  await user.press("link", "shop-web");
  await user.press("button", "Scale");
  await user.submit("Replicas", "3");
  await user.see(".facts", "3 of 3");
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
  await user.open("Services");
  await user.see("h2", "Project shop");
  await user.confirm("Stop");
  await user.see("article", "0 of 0");
  await user.press("button", "Start");
  await user.see("article", "3 of 3");
  await user.open("Services", "shop-web");
  await user.confirm("Stop");
  await user.state("stopped");
}

async function readAndSearch(user, audit) {
  await user.open("Overview");
  await user.see(".problems", /\w+ \w+/);
  await audit("overview");
  for (const [title, name] of [["Services", "shop-web"], ["Nodes", "node 3"], ["Virtual machines", "guest"], ["Services"]]) {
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

export async function operate({ page, setForm, audit, adminToken }) {
  const post = (command, token) => page.request.post("/api/v1/" + command.split(" ").map(encodeURIComponent).join("/"),
    { headers: { Authorization: "Bearer " + token } });
  async function run(command) {
    const answer = await (await post(command, adminToken)).json();
    assert(answer.ok, `${command}: ${answer.error}`);
    return answer.report[0]?.lines?.[0];
  }
  await run("user create olga --role operator");
  await run("user create rita --role reader");
  await run("vm create guest kernel=vmlinuz mem=8");
  await run("containers create ticker --name job");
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
  for (const command of ["schedule scale shop-web 1", "schedule drain 3", "schedule apply -", "vm start guest", "containers start job"]) {
    assert.equal((await post(command, reader)).status(), 403, command);
  }
  await run("user delete rita");
  await user.see("h1", "Log in");
}
