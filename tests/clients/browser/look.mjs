// Looks at the dashboard with a real browser: a command a line, an answer a line.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const [, , executablePath, address, pictures] = process.argv;
const WITHIN = { timeout: 180e3 };
const FORMS = {
  light: { viewport: { width: 1280, height: 860 }, colorScheme: "light" },
  dark: { viewport: { width: 1280, height: 860 }, colorScheme: "dark" },
  phone: { viewport: { width: 390, height: 844 }, colorScheme: "light", deviceScaleFactor: 2 },
};
// Chromium is not to ask its makers for anything.
const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update",
  "--disable-sync", "--no-proxy-server"];

const axe = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const browser = await chromium.launch({ executablePath, args, ...WITHIN });
const problems = [];

async function open(form, path) {
  const page = await (await browser.newContext({ ...form, bypassCSP: true })).newPage();
  page.on("console", (message) => { if (["error", "warning"].includes(message.type())) problems.push(message.text()); });
  page.on("pageerror", (error) => problems.push(error.stack));
  await page.goto(address + "/#/" + path, WITHIN);
  return page;
}

const board = await open(FORMS.light, "");
const curves = () => [...document.querySelectorAll(".curve")].map((curve) => curve.getAttribute("d")).join();

const COMMANDS = {
  // All charts have something to show, and go on.
  async moves() {
    await board.waitForFunction(() => document.querySelectorAll(".chart").length > 4, null, WITHIN);
    for (let times = 0; times < 3; times += 1) {
      const before = await board.evaluate(curves);
      await board.waitForFunction(`(${curves})() !== ${JSON.stringify(before)}`, null, WITHIN);
    }
  },
  // The page no longer says that this node leads. The answer is when, in milliseconds since 1970.
  async lost(node) {
    const isSeen = (lost) => {
      const leader = [...document.querySelectorAll(".node")].find((one) => one.querySelector(".badge")?.textContent === "leader");
      return !leader?.textContent.startsWith("node " + lost);
    };
    await board.waitForFunction(isSeen, node, { ...WITHIN, polling: 20 });
    return Date.now();
  },
  // Nothing serious is wrong for people who cannot see or point, and pictures for those who can.
  async judge(path, picture = path || "dashboard") {
    const found = [];
    for (const [name, form] of Object.entries(FORMS)) {
      const page = await open(form, path);
      await page.waitForFunction(() => document.querySelector("#main").childElementCount, null, WITHIN);
      await page.waitForFunction(() => document.querySelector("#live.live"), null, WITHIN);
      if (!path) await page.waitForFunction(() => document.querySelector(".node"), null, WITHIN);
      await page.screenshot({ path: `${pictures}/${picture}-${name}.png`, fullPage: true, ...WITHIN });
      await page.evaluate(axe);
      const { violations } = await page.evaluate(() => window.axe.run());
      const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
      found.push(...serious.map(({ help, nodes }) => `${path} ${name}: ${help}: ${nodes[0].html}`));
      await page.context().close();
    }
    if (found.length) throw new Error(found.join("; "));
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
    const steps = [["limits", "TERMINALS_MAX"], ["net ping 127.0.0.1 60", "interrupted"], ["echo again", "again"]];
    for (const [line, text] of steps) {
      await page.fill("#command", line, WITHIN);
      await page.keyboard.press("Enter");
      if (text === "interrupted") await page.keyboard.press("Control+c");
      await page.locator("#answers li:first-child .card", { hasText: text }).waitFor(WITHIN);
    }
    return reports;
  },
  async problems() {
    return problems.splice(0).join("; ");
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  const answer = await COMMANDS[command](...words).then((said) => ["ok", said ?? ""], (error) => ["error", error.message]);
  console.log(JSON.stringify(answer));
}
await browser.close();
