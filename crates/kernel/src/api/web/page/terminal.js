// A terminal: runs commands by the API and shows what they answer.
import { COMMAND_TIMEOUT_MS, NO_ANSWER, openSocket, run, runOnSocket } from "./api.js";
import { byId, make } from "./dom.js";
import { card, heading, link } from "./layout.js";
import { reportBlocks } from "./reports.js";

const ANSWERS_MAX = 20;
const output = make("ol", { id: "answers", class: "answers", "aria-live": "polite" });
const past = [];
let place = 0;
let socket = null;
// Commands run one after the other. Ctrl-C stops all that have been entered.
let queue = Promise.resolve();
let interrupt = new AbortController();

// Looking needs no token with api=open. What changes something is sent only when
// the node says that looking is not enough.
async function answerTo(line, interrupted) {
  const signal = AbortSignal.any([interrupted, AbortSignal.timeout(COMMAND_TIMEOUT_MS)]);
  if (socket?.readyState !== WebSocket.OPEN) socket = await openSocket();
  if (socket) return runOnSocket(socket, line, signal);
  const answer = await run(line, { signal });
  return answer.status === 405 ? run(line, { method: "POST", signal }) : answer;
}

async function enter(line) {
  if (past.at(-1) !== line) past.push(line);
  place = past.length;
  const entry = make("li", {}, make("p", { class: "typed" }, line), make("p", { class: "empty" }, "..."));
  output.prepend(entry);
  while (output.childElementCount > ANSWERS_MAX) output.lastChild.remove();
  const { signal } = interrupt;
  queue = queue.then(() => answerTo(line, signal)).catch(() => NO_ANSWER);
  const answer = await queue;
  entry.lastChild.replaceWith(card("", reportBlocks(signal.aborted && !answer.ok ? { error: "interrupted" } : answer)));
  if (line === "help all") entry.querySelectorAll("tbody td:first-child").forEach(linkCommand);
}

function linkCommand(cell) {
  cell.replaceChildren(link("terminal", "help " + cell.textContent, cell.textContent));
}

// `line` comes from a link. Links can come from anywhere, so it is typed but not entered.
export function showTerminal(line) {
  const input = make("input", { id: "command", autocomplete: "off", autocapitalize: "off", spellcheck: "false",
    placeholder: "help", value: line });
  const form = make("form", { class: "prompt" },
    make("label", { for: "command" }, "rayos>"), input, make("button", { type: "submit" }, "Run"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    enter(input.value.trim() || "help");
    input.value = "";
  });
  input.addEventListener("keydown", (event) => {
    if (event.ctrlKey && event.key === "c" && input.selectionStart === input.selectionEnd) {
      interrupt.abort();
      interrupt = new AbortController();
    }
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    place = Math.max(0, Math.min(past.length, place + step));
    input.value = past[place] || "";
  });
  byId("main").replaceChildren(heading("Terminal"), form, output);
  input.focus();
}
