// The output of a workload, and the console of a virtual machine.
import { change, toast } from "./actions.js";
import { linesOf } from "./api.js";
import { make } from "./dom.js";
import { card, empty, matches, searchBox, update } from "./layout.js";
import { loginLink, user } from "./login.js";
import { report, stateOf } from "./view.js";

// Every read of a log is an entry in the audit trail, which a forgotten tab must not fill.
const FOLLOW_MS = 300e3;

const logState = () => stateOf("log", { query: "", until: Date.now() + FOLLOW_MS });
const follow = (isOn) => update(logState(), { until: isOn ? Date.now() + FOLLOW_MS : 0 });

export function logCard(title, command, isAllowed, prompt) {
  if (!isAllowed) return card(title, empty(user.role === "none" ? [loginLink(), " to see this."] : "Your role cannot see this."));
  const state = logState();
  const isFollowing = Date.now() < state.until;
  const answer = isFollowing ? report(command) : report(command, Infinity);
  const lines = linesOf(answer).filter((line) => matches(line, state.query));
  const text = answer.error ?? (lines.join("\n") || (state.query ? "No line matches." : "No output yet."));
  return card(title,
    [make("div", { class: "log", role: "region", tabindex: 0, "aria-label": title }, make("pre", {}, text)), prompt],
    searchBox(title, state),
    make("button", { onclick: () => follow(!isFollowing) }, isFollowing ? "Pause" : "Follow"));
}

export function consolePrompt(machine) {
  async function onsubmit(event) {
    event.preventDefault();
    const body = event.target.elements.line.value;
    event.target.reset();
    follow(true);
    const answer = await change(`vm type ${machine}`, { body });
    if (!answer.ok) toast(answer.error, true);
  }
  return make("form", { class: "prompt", onsubmit },
    make("input", { name: "line", "aria-label": "Console input", autocomplete: "off", autocapitalize: "off", spellcheck: "false",
      placeholder: "Type a line; it is audited" }),
    make("button", {}, "Send"));
}
