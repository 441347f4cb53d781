// Keeps the page up to date. A view is a function that builds its elements from reports; it runs again when one arrives.
import { NO_ANSWER, run } from "./api.js";
import { byId, patch } from "./dom.js";

// Views run at least once a second, so a report is renewed about every two.
const REFRESH_MS = 1500;

let view = null;
let cache = new Map();
let states = new Map();
let isComplete = false;
let frame = 0;

export function setView(next) {
  [view, cache, states] = [next, new Map(), new Map()];
  render();
}

// An object that lasts until the user leaves the page.
export function stateOf(key, initial) {
  if (!states.has(key)) states.set(key, initial);
  return states.get(key);
}

async function load(command, entry) {
  Object.assign(entry, { isLoading: true, requestedAt: Date.now() });
  const answer = await run(command);
  // While the node is unreachable, its last answer stays.
  if (answer !== NO_ANSWER || !entry.answer) entry.answer = { ...answer, at: Date.now() };
  entry.isLoading = false;
  render();
}

// Returns the latest answer to a command, and requests a new one if it is too old.
export function report(command, maxAgeMs = REFRESH_MS) {
  if (!cache.has(command)) cache.set(command, { requestedAt: -Infinity });
  const entry = cache.get(command);
  // Repeated denials would look like an attack.
  const isDenied = [401, 403].includes(entry.answer?.status);
  if (!entry.isLoading && !isDenied && Date.now() - entry.requestedAt >= maxAgeMs) load(command, entry);
  if (!entry.answer) isComplete = false;
  return entry.answer ?? NO_ANSWER;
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
