// Requests to the API, with the token where there is one.
import { byId } from "./dom.js";

const headers = (token) => (token ? { Authorization: "Bearer " + token } : {});
const saved = () => sessionStorage.getItem("token");

// What a browser would round stays as it was written, where the browser tells.
function wholeNumber(key, value, context) {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  return isRounded && context ? context.source : value;
}

export function wantToken(isWanted) {
  byId("token-form").hidden = !isWanted;
}

export async function request(path, options = {}) {
  const response = await fetch(path, { ...options, headers: headers(options.token || saved()) });
  if (response.status === 401 || response.status === 429) {
    // A wrong one would be refused again, and slow down the right one.
    sessionStorage.removeItem("token");
    wantToken(true);
  }
  return response;
}

// What a command answers, with the status of the answer.
export async function ask(path, options = {}) {
  const response = await request("/api/v1/" + path, { signal: AbortSignal.timeout(8000), ...options });
  const answer = JSON.parse(await response.text(), wholeNumber);
  answer.status = response.status;
  return answer;
}

// A WebSocket for commands; null without the token, or if the node or a proxy refuses it.
export function openSocket() {
  if (!saved()) return null;
  const token = saved().replace(/\W/g, (sign) => "%" + sign.charCodeAt(0).toString(16));
  const socket = new WebSocket(location.origin.replace("http", "ws") + "/terminal", ["rayos", "bearer." + token]);
  return new Promise((resolve) => {
    socket.onopen = () => resolve(socket);
    socket.onclose = () => resolve(null);
  });
}

// What a command answers over that socket. Aborting closes it, which stops the command.
export async function askOver(socket, path, signal) {
  signal.throwIfAborted();
  const message = await new Promise((resolve, reject) => {
    socket.onmessage = resolve;
    socket.onclose = reject;
    signal.onabort = () => {
      socket.close();
      reject(signal.reason);
    };
    socket.send(path);
  }).finally(() => { signal.onabort = null; });
  return JSON.parse(message.data, wholeNumber);
}

// Calls back once a token was given that works: a page asks for a dozen reports at a time.
export function onToken(callback) {
  byId("token-form").addEventListener("submit", async (event) => {
    event.preventDefault();
    const token = byId("token").value.trim();
    byId("token").value = "";
    const answer = await ask("version", { token }).catch(() => ({ error: "no answer; try again" }));
    byId("token-error").textContent = answer.ok ? "" : answer.error;
    if (!answer.ok) return;
    sessionStorage.setItem("token", token);
    wantToken(false);
    callback();
  });
}

// The rows of a table as objects, by the names of its columns.
export function rowsOf(answer, title) {
  const table = ((answer && answer.ok && answer.report) || []).find((block) => block.title === title);
  const named = (row) => Object.fromEntries(row.map((value, index) => [table.columns[index], value]));
  return table ? table.rows.map(named) : [];
}

export function field(answer, key) {
  for (const block of (answer && answer.ok && answer.report) || []) {
    if (block.kind === "fields" && block.fields[key] != null) return block.fields[key];
  }
  return null;
}
