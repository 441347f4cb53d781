// The client of the HTTP API.

const READ_TIMEOUT_MS = 8000;
// The node ends a command after 60 s.
export const COMMAND_TIMEOUT_MS = 65000;
export const NO_ANSWER = { ok: false, status: 0, error: "the node does not answer" };

export const savedToken = () => sessionStorage.getItem("token");

// Reloading drops everything that the previous user has seen or opened.
export function switchUser(token) {
  if (token) sessionStorage.setItem("token", token);
  else sessionStorage.removeItem("token");
  location.reload();
}

// Keeps integers above 2^53 as text, so that they are not rounded.
function exactInteger(key, value, context) {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  return isRounded && context ? context.source : value;
}

export async function request(path, { token = savedToken(), ...options }) {
  const response = await fetch(path, { ...options, headers: token ? { Authorization: "Bearer " + token } : {} });
  const isRevoked = token && token === savedToken() && [401, 429].includes(response.status);
  if (isRevoked) switchUser(null);
  return response;
}

// Blanks separate words, except in quotation marks.
const pathOf = (command) => [...command.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)]
  .map((word) => encodeURIComponent(word[1] ?? word[2] ?? word[3])).join("/");

// Returns the command's JSON with the HTTP status. Without a `method`, the node runs only commands that read.
export const run = (command, options) => answerOf("/api/v1/" + pathOf(command), options);

// Leaves out what is empty.
export function queryOf(values) {
  const query = String(new URLSearchParams(Object.entries(values).filter(([, value]) => value != null && value !== "")));
  return query && "?" + query;
}

// Runs a command that reads, and may take long. The values of its options can be any text.
export const runSlow = (command, options) =>
  answerOf("/api/v1/" + pathOf(command) + queryOf(options), { signal: AbortSignal.timeout(COMMAND_TIMEOUT_MS) });

export async function answerOf(path, options = {}) {
  const signal = AbortSignal.timeout(options.method ? COMMAND_TIMEOUT_MS : READ_TIMEOUT_MS);
  try {
    const response = await request(path, { signal, ...options });
    return { ...JSON.parse(await response.text(), exactInteger), status: response.status };
  } catch {
    return NO_ANSWER;
  }
}

// A WebSocket for commands; null without a token, or if the node or a proxy refuses it.
export function openSocket() {
  if (!savedToken()) return null;
  const token = savedToken().replace(/\W/g, (sign) => "%" + sign.charCodeAt(0).toString(16));
  const socket = new WebSocket(location.origin.replace("http", "ws") + "/terminal", ["rayos", "bearer." + token]);
  return new Promise((resolve) => {
    socket.onopen = () => resolve(socket);
    socket.onclose = () => resolve(null);
  });
}

// Aborting closes the socket, which stops the command.
export async function runOnSocket(socket, command, signal) {
  signal.throwIfAborted();
  const message = await new Promise((resolve, reject) => {
    socket.onmessage = resolve;
    socket.onclose = reject;
    signal.onabort = () => {
      socket.close();
      reject(signal.reason);
    };
    socket.send(pathOf(command));
  }).finally(() => { signal.onabort = null; });
  return JSON.parse(message.data, exactInteger);
}

const blocksOf = (answer, kind) => (answer.report || []).filter((block) => block.kind === kind);

export const recordsOf = ({ columns, rows }) =>
  rows.map((row) => Object.fromEntries(row.map((value, index) => [columns[index], value])));
export const rowsOf = (answer, title) => blocksOf(answer, "table").filter((it) => it.title === title).flatMap(recordsOf);
export const fieldsOf = (answer, title) => blocksOf(answer, "fields").find((it) => it.title === title)?.fields ?? {};
export const field = (answer, key) => blocksOf(answer, "fields").find((it) => key in it.fields)?.fields[key];
export const linesOf = (answer) => (answer.report || []).flatMap((block) => block.lines || []);
export const warningsOf = (answer) => linesOf({ report: answer.report?.filter((it) => it.title === "warning") });
