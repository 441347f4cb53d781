// Buttons that change something, and their dialogs.
import { linesOf, run } from "./api.js";
import { byId, make } from "./dom.js";
import { refresh } from "./view.js";

const TOAST_MS = 6000;

// Errors stay until they are dismissed.
export function toast(text, isError) {
  const element = make("p", { class: isError ? "bad" : null }, text,
    make("button", { class: "plain", "aria-label": "Dismiss", onclick: () => element.remove() }, "×"));
  byId("toast").replaceChildren(element);
  if (!isError) setTimeout(() => element.remove(), TOAST_MS);
}

export async function change(command, options) {
  const answer = await run(command, { method: "POST", ...options });
  refresh();
  return answer;
}

const announce = (answer) => toast([answer.error ?? [], linesOf(answer)].flat().join("\n") || "done", !answer.ok);

// `submit` gets the values of the form, and returns the node's answer. After an error, the dialog stays open.
function openDialog(label, { title, text, inputs, submit, isDestructive }) {
  const error = make("p", { class: "error", role: "alert" });
  const confirm = make("button", { class: isDestructive ? "primary danger" : "primary" }, label);
  async function onsubmit(event) {
    event.preventDefault();
    // Unlike `disabled`, this keeps the focus.
    if (confirm.ariaDisabled) return;
    confirm.ariaDisabled = "true";
    const answer = await submit(Object.fromEntries(new FormData(event.target)));
    confirm.ariaDisabled = null;
    // The node calls an uploaded file "-".
    error.textContent = answer.error ? [answer.error.replace(/^-: /, ""), ...linesOf(answer)].join("\n") : "";
    if (answer.ok) dialog.close();
    if (!dialog.open) announce(answer);
  }
  const cancel = make("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const dialog = make("dialog", { "aria-label": title, onclose: () => dialog.remove() },
    make("form", { onsubmit }, make("h2", {}, title), make("p", {}, text), inputs?.(), error,
      make("div", { class: "actions" }, cancel, confirm)));
  document.body.append(dialog);
  dialog.showModal();
}

export const button = (label, command, options) => make("button", { onclick: () => change(command, options).then(announce) }, label);

export const dialogButton = (label, dialog) =>
  make("button", { class: dialog.isDestructive ? "danger" : null, onclick: () => openDialog(label, dialog) }, label);

export const confirmButton = (label, command, subject, text, options) =>
  dialogButton(label, { title: `${label} ${subject}?`, text, isDestructive: true, submit: () => change(command, options) });
