// The output of workloads, and the console of a virtual machine.
import { change, toast } from "./actions.js";
import { fieldsOf, linesOf, queryOf, rowsOf } from "./api.js";
import { localTime, make } from "./dom.js";
import { card, filterForm, gaps, matches, searchBox, selectFilter, textFilter, update } from "./layout.js";
import { notAllowed } from "./login.js";
import { UNATTENDED_MS, pagedReport, parameters, report, stateOf } from "./view.js";

const PAGE_LINES = 100;
const FOLLOW_INTERVAL_MS = 2500;

// Every read of a log is an entry in the audit trail, so following ends by itself.
const following = (isOn) => ({ followsUntil: isOn ? Date.now() + UNATTENDED_MS : 0, pages: 1 });
const isFollowing = (state) => Date.now() < state.followsUntil;
const followButton = (state) =>
  make("button", { onclick: () => update(state, following(!isFollowing(state))) }, isFollowing(state) ? "Pause" : "Follow");
const logRegion = (title, content) => make("div", { class: "log", role: "region", tabindex: 0, "aria-label": title }, content);

// A page that `--tail` has ended names no next one. That ends a nanosecond before its first line.
function untilOf(answer) {
  const { next } = fieldsOf(answer, "more");
  const [first] = rowsOf(answer, "lines");
  if (next || !first) return next?.split(" ")[1];
  const [seconds, nanos] = first.time.split(/[.Z]/);
  const before = BigInt(Date.parse(seconds + "Z")) * 1000000n + BigInt(nanos) - 1n;
  return String(before).padStart(10, "0").replace(/\d{9}$/, ".$&");
}

// The stream is a label of its own, so that no output can pass for an exit.
const logLine = ({ time, node, replica, stream, text }) => make("p", { class: "line " + stream, "data-key": time + node },
  make("span", { class: "origin", title: time }, `${localTime(time)} ${replica} node ${node}`),
  make("span", {}, stream !== "stdout" && make("b", {}, stream), text));

// The kept output from all nodes. `selection` has further options of the command.
export function logCard(title, command, isAllowed, selection = {}) {
  if (!isAllowed) return card(title, notAllowed());
  const { grep, stream, since, until } = parameters();
  const options = { ...selection, grep, stream, since, until, tail: PAGE_LINES };
  // A search may read the whole log, so it is repeated only on request.
  const isSearch = Boolean(grep || stream || until);
  const state = stateOf("log" + queryOf(options), following(!isSearch));
  const pages = pagedReport(command, options, isFollowing(state) ? FOLLOW_INTERVAL_MS : Infinity, state.pages, untilOf);
  const lines = pages.toReversed().flatMap((it) => rowsOf(it, "lines"));
  const start = untilOf(pages.at(-1))
    ? make("button", { onclick: () => update(state, { followsUntil: 0, pages: pages.length + 1 }) }, "Older lines")
    : pages.at(-1).error ?? (lines.length ? "No older lines." : isSearch || since ? "No line matches." : "No output yet.");
  return card(title, [
    filterForm(textFilter("Text", "grep"), selectFilter("Stream", "stream", ["stdout", "stderr", "exit", "notice"])),
    gaps(pages[0]),
    logRegion(title, make("div", { class: "mono" }, make("p", {}, start), lines.map(logLine))),
  ], followButton(state));
}

const outputState = () => stateOf("output", { query: "", ...following(true) });

// The bare last lines of a container or a virtual machine of this node.
export function outputCard(title, command, isAllowed, prompt) {
  if (!isAllowed) return card(title, notAllowed());
  const state = outputState();
  const answer = isFollowing(state) ? report(command) : report(command, Infinity);
  const lines = linesOf(answer).filter((line) => matches(line, state.query));
  const text = answer.error ?? (lines.join("\n") || (state.query ? "No line matches." : "No output yet."));
  return card(title, [logRegion(title, make("pre", {}, text)), prompt], searchBox(title, state), followButton(state));
}

export function consolePrompt(machine) {
  async function onsubmit(event) {
    event.preventDefault();
    const body = event.target.elements.line.value;
    event.target.reset();
    update(outputState(), following(true));
    const answer = await change(`vm type ${machine}`, { body });
    if (!answer.ok) toast(answer.error, true);
  }
  return make("form", { class: "prompt", onsubmit },
    make("input", { name: "line", "aria-label": "Console input", autocomplete: "off", autocapitalize: "off", spellcheck: "false",
      placeholder: "Type a line; it is audited" }),
    make("button", {}, "Send"));
}
