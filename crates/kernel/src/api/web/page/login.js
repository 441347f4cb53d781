// The login page, and what the user's role allows. The role only hides controls: the node checks every request.
import { NO_ANSWER, fieldsOf, run, switchUser } from "./api.js";
import { byId, make, sleep } from "./dom.js";
import { empty } from "./layout.js";

// Empty if the node shows nothing without a token.
export const user = {};

// Only users with limits have a list of projects, and they reach nothing else.
export const reaches = (project) => user.projects == null || (Boolean(project) && user.projects.split(",").includes(project));
export const mayReadLogs = (project) => user.role !== "none" && reaches(project);
// Spans hold the paths of every project's requests.
export const mayReadTraces = () => user.role !== "none" && user.projects == null;
export const mayReadTimeline = () => user.role !== "none" && user.projects !== "";
export const mayOperate = (project) => ["operator", "admin"].includes(user.role) && reaches(project);

export async function identify() {
  for (;;) {
    const answer = await run("user whoami");
    if (answer !== NO_ANSWER && answer.status !== 503) return Object.assign(user, fieldsOf(answer, "user"));
    await sleep(1000);
  }
}

async function logIn(event) {
  event.preventDefault();
  const token = byId("token").value.trim();
  const answer = await run("user whoami", { token });
  // An open node without any token ignores the one that it gets.
  if (!answer.ok || fieldsOf(answer, "user").name === "visitor") {
    byId("login-error").textContent = answer.error ?? "this node has no tokens yet";
    byId("token").select();
    return;
  }
  history.replaceState(null, "", location.hash.replace(/^#\/login/, "#") || "#");
  switchUser(token);
}

export const loginLink = () => make("a", { href: "#/login" + location.hash.slice(1) }, "Log in");
export const notAllowed = () => empty(user.role === "none" ? [loginLink(), " to see this."] : "Your role or your limits do not allow this.");

export function showLogin() {
  byId("main").replaceChildren(make("form", { class: "card login", onsubmit: logIn },
    make("img", { src: "/favicon.ico", width: 44, height: 44, alt: "" }),
    make("h1", {}, "Log in to RayOS"),
    make("label", {}, "Token", make("input", { id: "token", type: "password", required: true, autocomplete: "current-password" })),
    make("p", { id: "login-error", class: "error", role: "alert" }),
    make("button", { class: "primary" }, "Log in"),
    make("p", { class: "hint" }, "No token yet? Create one in the node's shell:"),
    make("pre", {}, "user create alice --role operator", "\n", "user token create alice"),
    user.name && make("a", { href: "#/" }, "Back to the overview")));
  byId("token").focus();
}
