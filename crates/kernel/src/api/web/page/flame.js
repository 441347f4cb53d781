// What keeps the cores busy: a profile as a flame graph, the parts of the kernel, and the hottest functions.
import { linesOf, rowsOf, run } from "./api.js";
import { byId, duration, make, meterCells, percent, setText, sleep } from "./dom.js";
import { heading } from "./layout.js";
import { user } from "./login.js";

const SECONDS = 10;
const ROW = 21;
// Narrower calls are not drawn: nobody could point at them.
const SHARE_SHOWN = .0015;
const SPOTS_SHOWN = 15;
const COLOURS = 7;

// ---- Folded stacks become a tree ---------------------------------------------------------

function treeOf(lines) {
  const root = { name: "all", total: 0, own: 0, depth: 0, calls: new Map() };
  for (const line of lines) {
    const [, stack, samples] = /^(.*) (\d+)$/.exec(line) || [];
    if (!stack) continue;
    let node = root;
    node.total += +samples;
    for (const name of stack.split(";")) {
      if (!node.calls.has(name)) {
        node.calls.set(name, { name, total: 0, own: 0, depth: node.depth + 1, caller: node, calls: new Map() });
      }
      node = node.calls.get(name);
      node.total += +samples;
    }
    node.own += +samples;
  }
  return root;
}

const callsOf = (node) => [...node.calls.values()].sort((a, b) => b.total - a.total);
const walk = (node, visit) => { visit(node); node.calls.forEach((call) => walk(call, visit)); };

// `<net::tcp::Tcp as ...>::input` belongs to `net`.
const partOf = (name) => /^\W*(?:rayos(?:_kernel)?::)?(\w+)::/.exec(name)?.[1] || "other";

// `<net::tcp::Tcp<D> as Socket>::input` becomes `Tcp::input`.
function short(name) {
  let text = name.replace(/^<(.+) as .+>::/, "$1::");
  while (/<[^<>]*>/.test(text)) text = text.replace(/<[^<>]*>/g, "");
  return text.split("::").filter(Boolean).slice(-2).join("::");
}

function sumsOf(root, keyOf) {
  const sums = new Map();
  walk(root, (node) => {
    if (node === root) return;
    const key = keyOf(node.name);
    const sum = sums.get(key) || { key, own: 0, total: 0 };
    sum.own += node.own;
    // A function that calls itself is counted once.
    let caller = node.caller;
    while (caller && keyOf(caller.name) !== key) caller = caller.caller;
    if (!caller) sum.total += node.total;
    sums.set(key, sum);
  });
  return [...sums.values()].sort((a, b) => b.own - a.own);
}

const describe = (node, root, name = node.name) =>
  `${percent(node.total / root.total)} of the time, ${percent(node.own / root.total)} self: ${name}`;

// ---- The graph ---------------------------------------------------------------------------

function graph(root, colourOf, onLook) {
  const element = make("div", { class: "flame", role: "tree", "aria-label": "calls, by their share of the time" });
  const frames = new Map();
  let zoomed = root;
  let wanted = "";

  const isWanted = (node) => wanted && node.name.toLowerCase().includes(wanted);

  function frame(node, left, width) {
    const part = make("div", { class: `frame c${colourOf(node.name)}`, role: "treeitem", tabindex: node === zoomed ? 0 : -1,
      "aria-level": node.depth + 1, "aria-label": describe(node, root, short(node.name)), "aria-selected": node === zoomed ? "true" : "false" },
    width > .02 ? short(node.name) : "");
    Object.assign(part.style, { left: 100 * left + "%", width: 100 * width + "%", top: ROW * node.depth + "px" });
    part.classList.toggle("above", node.depth < zoomed.depth);
    part.classList.toggle("found", Boolean(isWanted(node)));
    frames.set(node, part);
    element.append(part);
  }

  function place(node, left, width) {
    if (width < SHARE_SHOWN) return 0;
    frame(node, left, width);
    let deepest = node.depth;
    for (const call of callsOf(node)) {
      const share = width * call.total / node.total;
      deepest = Math.max(deepest, place(call, left, share));
      left += share;
    }
    return deepest;
  }

  function show() {
    const hadFocus = element.contains(document.activeElement);
    element.replaceChildren();
    frames.clear();
    for (let node = zoomed.caller; node; node = node.caller) frame(node, 0, 1);
    element.style.height = ROW * (place(zoomed, 0, 1) + 1) + "px";
    element.classList.toggle("searched", Boolean(wanted));
    if (hadFocus) frames.get(zoomed).focus({ preventScroll: true });
    onLook(zoomed);
  }

  const nodeOf = (target) => [...frames].find(([, part]) => part === target)?.[0];

  function neighbour(node, key) {
    if (key === "ArrowUp") return node.caller;
    if (key === "ArrowDown") return callsOf(node)[0];
    const beside = node.caller ? callsOf(node.caller) : [];
    return beside[beside.indexOf(node) + (key === "ArrowRight" ? 1 : -1)];
  }

  element.addEventListener("click", (event) => { zoom(nodeOf(event.target)); });
  element.addEventListener("pointerover", (event) => onLook(nodeOf(event.target) || zoomed));
  element.addEventListener("pointerleave", () => onLook(zoomed));
  element.addEventListener("focusin", (event) => onLook(nodeOf(event.target) || zoomed));
  element.addEventListener("keydown", (event) => {
    const node = nodeOf(event.target);
    if (!node) return;
    if (event.key === "Enter" || event.key === " ") zoom(node);
    else if (event.key === "Escape") zoom(zoomed.caller || root);
    else if (event.key === "Home") zoom(root);
    else if (event.key.startsWith("Arrow")) frames.get(neighbour(node, event.key))?.focus();
    else return;
    event.preventDefault();
  });

  // The zoomed call again: back to all.
  function zoom(node) {
    if (!node) return;
    zoomed = node === zoomed ? root : node;
    show();
  }

  // Says which share of the time matches.
  function search(text) {
    wanted = text.trim().toLowerCase();
    show();
    const matched = (node) => (isWanted(node) ? node.total : callsOf(node).reduce((sum, call) => sum + matched(call), 0));
    return wanted ? matched(root) / root.total : null;
  }

  show();
  return { element, search };
}

// ---- The page ----------------------------------------------------------------------------

function partsNode(parts, all, colourOf) {
  const bar = make("div", { class: "shares", "aria-hidden": "true" }, parts.map(({ key, own }) => {
    const part = make("i", { class: "c" + colourOf(key + "::") });
    part.style.flexGrow = own;
    return part;
  }));
  const names = parts.slice(0, COLOURS + 3).filter(({ own }) => own / all >= .005);
  return make("section", { class: "parts" }, bar, make("dl", {}, names.map(({ key, own }) =>
    make("div", {}, make("dt", { class: "c" + colourOf(key + "::") }, key), make("dd", {}, percent(own / all))))));
}

function spotsNode(spots, all, onPick) {
  const rows = spots.slice(0, SPOTS_SHOWN).filter(({ own }) => own).map(({ key, own, total }) => {
    const name = make("button", { type: "button", class: "plain mono", title: key }, short(key));
    name.addEventListener("click", () => onPick(key));
    return make("tr", {}, make("td", { class: "long" }, name), ...meterCells(own / spots[0].own, percent(own / all)),
      make("td", { class: "number" }, percent(total / all)));
  });
  const head = [make("th", { scope: "col" }, "function"), make("th", { scope: "col", class: "number" }, "self"), make("td", { class: "track" }),
    make("th", { scope: "col", class: "number" }, "total")];
  return make("article", { class: "card spots" }, make("h2", {}, "Hottest functions"),
    make("table", {}, make("thead", {}, make("tr", {}, head)), make("tbody", {}, rows)));
}

function draw(element, lines) {
  const root = treeOf(lines);
  const parts = sumsOf(root, partOf);
  const order = parts.map(({ key }) => key);
  // The largest parts have colours of their own.
  const colourOf = (name) => (name === "all" ? "" : Math.min(order.indexOf(partOf(name)), COLOURS - 1));
  const about = make("p", { class: "about mono" });
  const search = make("input", { type: "search", placeholder: "find a function", "aria-label": "find a function" });
  const found = make("output", {});
  const chart = graph(root, colourOf, (node) => setText(about, describe(node, root)));
  const find = (text) => {
    const share = chart.search(text);
    setText(found, share == null ? "" : percent(share) + " of the time");
  };
  search.addEventListener("input", () => find(search.value));
  const pick = (name) => { search.value = name; find(name); };
  element.replaceChildren(partsNode(parts, root.total, colourOf),
    make("div", { class: "tools" }, make("div", { class: "moment" }, search, found),
      make("span", { class: "hint" }, "Click or Enter zooms, Esc goes back, arrow keys move.")),
    make("article", { class: "card" }, about, chart.element),
    spotsNode(sumsOf(root, (name) => name), root.total, pick));
}

const titleOf = (it) => `${it.number}: ${it.trigger}, ${duration(it.duration_ns)}, ${it.samples} samples`;

// `isWanted` says whether anybody still looks at the page.
export async function showFlame(number, isWanted) {
  const status = await run("profile status");
  if (!isWanted()) return;
  const profiles = rowsOf(status, "profiles");
  const chosen = profiles.find((it) => String(it.number) === number) || profiles.find((it) => it.samples);
  const select = make("select", { "aria-label": "profile" }, profiles.map((it) =>
    make("option", { value: it.number, selected: it === chosen }, titleOf(it))));
  select.addEventListener("change", () => { location.hash = "#/profile/" + select.value; });
  const start = make("button", { type: "button" }, `Profile for ${SECONDS} s`);
  const state = make("span", { role: "status", class: "hint" }, status.ok ? "" : status.error);
  const chart = make("div", {});
  start.addEventListener("click", () => takeProfile(start, state, isWanted));
  byId("main").replaceChildren(heading("Profile", null, state, profiles.length > 0 && select, user.role === "admin" && start), chart);
  if (!chosen) {
    chart.append(make("p", { class: "empty" }, "No profile yet. One shows which functions the cores spend their time in."));
    return;
  }
  const answer = await run(`profile flame ${chosen.number}`);
  if (!isWanted()) return;
  if (answer.ok) draw(chart, linesOf(answer));
  else setText(state, answer.error);
}

async function takeProfile(button, state, isWanted) {
  button.disabled = true;
  const answer = await run(`profile start --for ${SECONDS}s`, { method: "POST" });
  for (let left = SECONDS; answer.ok && left > 0 && isWanted(); left -= 1) {
    setText(state, `sampling for ${left} s`);
    await sleep(1000);
  }
  button.disabled = false;
  if (!answer.ok) setText(state, answer.error);
  else if (isWanted()) await showFlame("", isWanted);
}
