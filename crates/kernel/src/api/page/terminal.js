// A terminal: runs commands by the API and shows what they answer.
import { ask, askOver, openSocket, wantToken } from "./ask.js";
import { byId, make } from "./dom.js";
import { cardNode, fitTables } from "./reports.js";

const ANSWERS_MAX = 20;
const past = [];
let place = 0;
let socket = null;
// Commands run one after the other. Ctrl-C stops all that have been entered.
let queue = Promise.resolve();
let interrupt = new AbortController();

// Words apart by blanks; quotation marks keep blanks in a word.
const wordsOf = (line) => [...line.matchAll(/"([^"]*)"|'([^']*)'|(\S+)/g)].map((word) => word[1] ?? word[2] ?? word[3]);

// Looking needs no token with api=open. What changes something is sent only when
// the node says that looking is not enough.
async function answerTo(words, interrupted) {
  const signal = AbortSignal.any([interrupted, AbortSignal.timeout(65000)]);
  const path = words.map(encodeURIComponent).join("/");
  if (socket?.readyState !== WebSocket.OPEN) socket = await openSocket();
  if (socket) return askOver(socket, path, signal);
  const look = await ask(path, { signal });
  if (look.status !== 405) return look;
  const answer = await ask(path, { method: "POST", signal });
  if (answer.status === 401) wantToken(true);
  return answer;
}

async function run(line, output) {
  const words = wordsOf(line);
  if (!words.length) return;
  if (past.at(-1) !== line) past.push(line);
  place = past.length;
  const entry = make("li", {}, make("p", { class: "typed" }, line), make("p", { class: "empty" }, "..."));
  output.prepend(entry);
  while (output.childElementCount > ANSWERS_MAX) output.lastChild.remove();
  const { signal } = interrupt;
  queue = queue.then(() => answerTo(words, signal))
    .catch(() => ({ ok: false, error: signal.aborted ? "interrupted" : "no answer from the node" }));
  const answer = await queue;
  entry.lastChild.replaceWith(cardNode(words.join("/"), "", answer));
  if (words[0] === "help" || line === "help") entry.querySelectorAll("tbody td:first-child").forEach(linkCommand);
  fitTables(entry);
}

function linkCommand(cell) {
  const name = cell.textContent;
  cell.replaceChildren(make("a", { href: "#/terminal/help/" + encodeURIComponent(name) }, name));
}

// `words` is a command from a link, which is run at once only if it is one that looks: links
// can come from anywhere, so they are typed and not entered.
export function showTerminal(words) {
  const output = byId("answers") || make("ol", { id: "answers", class: "answers", "aria-live": "polite" });
  const input = make("input", { id: "command", autocomplete: "off", autocapitalize: "off", spellcheck: "false",
    placeholder: "help", value: words.join(" ") });
  const form = make("form", { class: "ask" },
    make("label", { for: "command" }, "rayos>"), input, make("button", { type: "submit" }, "Run"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run(input.value.trim() || "help", output);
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
  byId("main").replaceChildren(form, output);
  input.focus();
}
