// Keeps the page up to date. A view is a function that builds its elements from reports; it runs again when one arrives.
import { NO_ANSWER, run, runSlow } from "./api.js";
import { byId, patch } from "./dom.js";

// Views run at least once a second, so a report is renewed about every two.
const REFRESH_MS = 1500;
// For commands that ask all nodes.
export const CLUSTER_MS = 4500;
export const RARELY_MS = 30e3;
const RETRY_MS = 5000;
// A slow report is renewed after no less than this many times its duration.
const BACKOFF = 5;
export const UNATTENDED_MS = 300e3;
const LOADING = { ok: false, error: "Loading…" };

let view = null;
let cache = new Map();
let states = new Map();
let slowQueue = Promise.resolve();
let isComplete = false;
let frame = 0;
let lastInputAt = Date.now();

for (const type of ["pointermove", "pointerdown", "keydown"]) addEventListener(type, () => { lastInputAt = Date.now(); });

// For commands that are entries in the audit trail, which a forgotten tab must not fill.
export const whileAttended = (maxAgeMs) => Math.max(maxAgeMs, Date.now() - lastInputAt < UNATTENDED_MS ? 0 : UNATTENDED_MS);

export function setView(next) {
  [view, cache, states] = [next, new Map(), new Map()];
  slowQueue = Promise.resolve();
  render();
}

// An object that lasts until the user leaves the page.
export function stateOf(key, initial) {
  if (!states.has(key)) states.set(key, initial);
  return states.get(key);
}

// Ranges and filters are in the URL, as in #/timeline?project=shop.
export const parameters = () => Object.fromEntries(new URLSearchParams(location.hash.split("?")[1]));

async function load(entry, request) {
  Object.assign(entry, { isLoading: true, requestedAt: Date.now() });
  const answer = await request(entry);
  // While the node is unreachable, its last answer stays.
  if (answer !== NO_ANSWER || !entry.answer) entry.answer = answer;
  entry.isLoading = false;
  render();
}

function cached(key, maxAgeMs, request) {
  if (!cache.has(key)) cache.set(key, { requestedAt: -Infinity, tookMs: 0 });
  const entry = cache.get(key);
  // Repeated denials would look like an attack.
  const isDenied = [401, 403].includes(entry.answer?.status);
  const isUnavailable = [NO_ANSWER.status, 503].includes(entry.answer?.status);
  const intervalMs = Math.max(isUnavailable ? Math.min(maxAgeMs, RETRY_MS) : maxAgeMs, BACKOFF * entry.tookMs);
  if (!entry.isLoading && !isDenied && Date.now() - entry.requestedAt >= intervalMs) load(entry, request);
  return entry.answer;
}

// Returns the latest answer to a command, and requests a new one if it is too old.
export function report(command, maxAgeMs = REFRESH_MS) {
  const answer = cached(command, maxAgeMs, () => run(command));
  if (!answer) isComplete = false;
  return answer ?? NO_ANSWER;
}

// For commands that read disks. The page does not wait for them, and they take turns, which leaves the user a worker.
export function slowReport(command, options, maxAgeMs, request = runSlow) {
  const owner = cache;
  return cached(command + JSON.stringify(options), maxAgeMs, (entry) => {
    slowQueue = slowQueue.then(async () => {
      if (owner !== cache) return NO_ANSWER;
      const start = Date.now();
      const answer = await request(command, options);
      entry.tookMs = Date.now() - start;
      return answer;
    });
    return slowQueue;
  }) ?? LOADING;
}

// Up to `count` pages, newest first. `untilOf` tells where the next one ends. Several pages hold still, so that they join up.
export function pagedReport(command, options, maxAgeMs, count, untilOf) {
  const pages = [slowReport(command, options, count > 1 ? Infinity : maxAgeMs)];
  while (pages.length < count && untilOf(pages.at(-1))) {
    pages.push(slowReport(command, { ...options, until: untilOf(pages.at(-1)) }, Infinity));
  }
  return pages;
}

export function refresh() {
  for (const entry of cache.values()) entry.requestedAt = -Infinity;
  render();
}

// A hidden tab gets no animation frames, so it sends no requests either.
export function render() {
  frame ||= requestAnimationFrame(() => {
    frame = 0;
    isComplete = true;
    const children = view?.();
    if (children && isComplete) patch(byId("main"), children);
  });
}
