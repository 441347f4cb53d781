// Looks at the dashboard with a real browser: a command a line, an answer a line.
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";
import { investigate, operate } from "./operate.mjs";

const [, , executablePath, address, pictures] = process.argv;
const WITHIN = { timeout: 180e3 };
const SIZES = { desktop: { width: 1280, height: 860 }, phone: { width: 390, height: 844 } };
const FORMS = ["desktop-light", "phone-dark", ...process.env.RAYOS_LONG ? ["desktop-dark", "phone-light"] : []];
// The page explains these itself: a missing token, and a command that has failed.
const EXPECTED = /status of (401|409|429)/;
// Chromium is not to ask its makers for anything.
const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update",
  "--disable-sync", "--no-proxy-server"];

const axe = readFileSync(new URL(import.meta.resolve("axe-core/axe.min.js")), "utf8");
const browser = await chromium.launch({ executablePath, args, ...WITHIN });
const problems = [];

const board = await browser.newPage({ baseURL: address, viewport: SIZES.desktop, timezoneId: "Asia/Kolkata" });
let currentForm = FORMS[0];
board.setDefaultTimeout(WITHIN.timeout);
board.on("console", (message) => {
  const isProblem = ["error", "warning"].includes(message.type()) && !EXPECTED.test(message.text());
  if (isProblem) problems.push(`${message.text()} (${message.location().url})`);
});
board.on("pageerror", (error) => problems.push(error.stack));

async function setForm(form) {
  const [size, colorScheme] = form.split("-");
  currentForm = form;
  await board.setViewportSize(SIZES[size]);
  await board.emulateMedia({ colorScheme });
}

async function open(path) {
  await board.goto("/#/" + path);
  await board.locator(`nav [aria-current][href="#/${path.split("/")[0]}"]`).waitFor();
  await board.locator("[data-connection=live] h1").waitFor();
}

// Takes pictures, and checks that the page is accessible and no wider than the screen.
async function audit(name) {
  const before = currentForm;
  await board.locator("main", { hasNotText: "Loading…" }).waitFor();
  if (!await board.evaluate(() => "axe" in window)) await board.evaluate(axe);
  for (const form of FORMS) {
    await setForm(form);
    await board.screenshot({ path: `${pictures}/${name}-${form}.png`, fullPage: true, caret: "initial" });
    const found = await board.evaluate(async () => {
      const { violations } = await window.axe.run({ resultTypes: ["violations"], preload: false });
      return violations.filter(({ impact }) => ["serious", "critical"].includes(impact))
        .map(({ help, nodes }) => `${help}: ${nodes[0].html}`)
        .concat(document.documentElement.scrollWidth > innerWidth ? ["too wide"] : []);
    });
    problems.push(...found.map((it) => `${name} ${form}: ${it}`));
  }
  await setForm(before);
}

const COMMANDS = {
  // The charts have something to show, and go on.
  async moves() {
    await open("live");
    await board.locator(".chart").nth(3).waitFor();
    for (let times = 0; times < 3; times += 1) {
      const curve = board.locator(".curve").first();
      await curve.and(board.locator(`:not([d="${await curve.getAttribute("d")}"])`)).waitFor({ state: "attached" });
    }
  },
  // The overview says that this node is down, and other pages miss it. The answer is when, in milliseconds since 1970.
  async lost(node) {
    await open("");
    await board.getByRole("link", { name: `Node ${node} is down` }).first().waitFor();
    const seen = Date.now();
    for (const path of ["containers", "vms", "storage", "metrics", "alerts", ""]) {
      await open(path);
      await board.locator(".gap", { hasText: `Node ${node} did not answer` }).first().waitFor();
    }
    await audit("node-down");
    return seen;
  },
  async logIn(token) {
    await open("");
    await board.evaluate((token) => sessionStorage.setItem("token", token), token);
    await board.reload();
  },
  async judge(path, picture = path.replace("/", "-") || "visitor") {
    await open(path);
    if (path === "profile") await board.locator("main :is(.card, .empty)").first().waitFor();
    await audit(picture);
  },
  // Opens every page of the menu. A command that the node does not know becomes a problem.
  async visit() {
    await open("");
    for (const path of await board.locator("nav a").evaluateAll((links) => links.map((it) => it.hash.slice(2)))) {
      await (process.env.RAYOS_LONG ? COMMANDS.judge(path) : open(path));
    }
  },
  async operate(adminToken) {
    await board.goto("/");
    await operate({ page: board, setForm, audit, adminToken });
  },
  async investigate(adminToken) {
    await board.goto("/");
    await investigate({ page: board, setForm, audit, adminToken });
  },
  // The text of a page elsewhere, and what a WebSocket at its path /socket answers.
  async echo(url) {
    const page = await browser.newPage();
    await page.goto(url, WITHIN);
    return page.evaluate(({ timeout }) => new Promise((resolve, reject) => {
      const socket = new WebSocket(location.origin.replace("http", "ws") + "/socket");
      socket.onopen = () => socket.send(document.body.innerText);
      socket.onmessage = ({ data }) => resolve(data);
      setTimeout(reject, timeout, new Error("no echo"));
    }), WITHIN);
  },
  // Uses the terminal under the page's own security policy. The answer is how many reports came over WebSockets.
  async terminal(token) {
    const page = await browser.newPage();
    let reports = 0;
    page.on("websocket", (socket) => socket.on("framereceived", () => { reports += 1; }));
    await page.addInitScript((token) => sessionStorage.setItem("token", token), token);
    await page.goto(address + "/#/terminal", WITHIN);
    // The first report is longer than a frame.
    const steps = [["limits", "TERMINALS_MAX"], ["net ping 127.0.0.1 --count 60", "interrupted"], ["echo again", "again"]];
    for (const [line, text] of steps) {
      await page.fill("#command", line, WITHIN);
      await page.keyboard.press("Enter");
      if (text === "interrupted") await page.keyboard.press("Control+c");
      await page.locator("#answers li:first-child .card", { hasText: text }).waitFor(WITHIN);
    }
    return reports;
  },
  async problems() {
    return [...new Set(problems.splice(0))].join("; ");
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  const answer = await COMMANDS[command](...words).then((said) => ["ok", said ?? ""], (error) => ["error", error.message]);
  console.log(JSON.stringify(answer));
}
await browser.close();
