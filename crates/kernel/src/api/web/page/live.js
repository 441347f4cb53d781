// The measurements of each second: the past first, then what is new, for as long as it takes.
import { request, run } from "./api.js";
import { sleep } from "./dom.js";

export const KEPT_MS = 480e3;
// The node says something each second.
const SILENCE_MS = 3500;
const RETRY_MS = 1000;
// A page that nobody looks at gives its place to others.
const HIDDEN_MS = 60e3;

// `at` is the time since the node's boot in milliseconds; `boot` is when that was here.
export const live = { series: [], rows: [], boot: 0, state: "connecting", since: Date.now() };

let changed = () => {};
let stop = new AbortController();
let isPaused = false;

// A node that is gone does not say so.
function inTime(promise) {
  const silence = setTimeout(() => stop.abort(), SILENCE_MS);
  return promise.finally(() => clearTimeout(silence));
}

// Counts become rates, and time spent a share of the time that passed.
function amount(kind, value, took) {
  if (value == null) return null;
  return kind === "count" ? value * 1000 / took : kind === "spent" ? value / 1e6 / took : value;
}

function become(state) {
  if (live.state !== state) live.since = Date.now();
  live.state = state;
  changed();
}

function forget(rows, newest) {
  const old = rows.findIndex((row) => row.at > newest - KEPT_MS);
  if (old > 60) rows.splice(0, old);
}

function take(event, next) {
  const data = JSON.parse(event.slice(event.indexOf("data: ") + 6));
  if (event.startsWith("event: series")) {
    next.series.push(data);
    return;
  }
  const [at, took, ...values] = data;
  next.rows.push({ at, took, values: values.map((value, index) => amount(next.series[index][2], value, took)) });
}

// If the token was revoked, any request leads to the login page.
async function onRefused() {
  await run("user whoami");
  become("refused");
}

async function follow(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const next = { series: [], rows: [] };
  let rest = "";
  for (;;) {
    const { value, done } = await inTime(reader.read());
    if (done) throw new Error("the node has ended the stream");
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    if (events[0]?.startsWith("event: refused")) return onRefused();
    for (const event of events) take(event, next);
    const newest = next.rows.at(-1);
    if (!newest) continue;
    // What is shown stays until there is something newer.
    Object.assign(live, next);
    live.boot = Date.now() - newest.at;
    forget(next.rows, newest.at);
    become("live");
  }
}

async function connect() {
  stop = new AbortController();
  const response = await inTime(request("/live", { signal: stop.signal }));
  if (response.ok) return follow(response);
  if (response.status < 500) return become("refused");
  if (response.status !== 503) throw new Error("a proxy does not reach the node");
  live.rows = [];
  become("busy");
  await sleep(1000 * (response.headers.get("Retry-After") || 10));
}

// Reconnects until the node refuses this user.
export async function watch(onChange) {
  changed = onChange;
  while (live.state !== "refused") {
    try {
      await connect();
    } catch (error) {
      if (!isPaused) become("lost");
    }
    await sleep(RETRY_MS);
    while (isPaused) await sleep(100);
  }
}

let hiding = 0;
document.addEventListener("visibilitychange", () => {
  clearTimeout(hiding);
  isPaused = false;
  if (document.hidden) hiding = setTimeout(() => { isPaused = true; stop.abort(); }, HIDDEN_MS);
});

// A function from a row to the sum of a measurement, without the node's traffic to itself.
export function sum(name) {
  const indexes = live.series.flatMap(([known, label], index) => (known === name && !["lo", "loopback"].includes(label) ? [index] : []));
  return (row) => {
    const values = indexes.map((index) => row.values[index]).filter((value) => value != null);
    return values.length ? values.reduce((all, value) => all + value, 0) : null;
  };
}
