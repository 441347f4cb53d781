// Elements, and values as people read them.

export const byId = (id) => document.getElementById(id);
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const HANDLERS = ["onclick", "onchange", "oninput", "onsubmit", "onclose", "onpointermove", "onpointerleave"];

const isPresent = (value) => value != null && value !== false;

function setAttribute(element, name, value) {
  // The content security policy forbids the attribute, but not the property.
  if (name === "style") element.style.cssText = value;
  else if (HANDLERS.includes(name)) element[name] = value;
  else element.setAttribute(name, value === true ? "" : value);
}

// Every text becomes a text node, so nothing that a report says can become part of the page.
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) if (isPresent(value)) setAttribute(element, name, value);
  for (const child of children.flat(Infinity)) if (isPresent(child) && child !== "") element.append(child);
  return element;
}

export const make = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const draw = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

// Changes what is there only where it differs: a reader's place and selection stay.
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Makes the children of `parent` equal to `children`. Elements with the same tag and `data-key` are reused, so they
// keep the focus, typed text and scroll position.
export function patch(parent, children) {
  patchChildren(parent, make("div", {}, children));
}

function patchChildren(parent, model) {
  const keyOf = (node) => node.nodeName + " " + node.dataset?.key;
  const unused = Map.groupBy(parent.childNodes, keyOf);
  const children = [...model.childNodes].map((next) => {
    const old = unused.get(keyOf(next))?.shift();
    if (old) patchNode(old, next);
    return old ?? next;
  });
  for (const old of [...unused.values()].flat()) old.remove();
  children.forEach((child, index) => {
    if (parent.childNodes[index] !== child) parent.insertBefore(child, parent.childNodes[index] ?? null);
  });
}

function patchNode(old, next) {
  if (old instanceof Text) return setText(old, next.data);
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  for (const name of HANDLERS) old[name] = next[name];
  if (old.type === "range") old.value = next.value;
  patchChildren(old, next);
}

// Two cells: a value and its bar.
export function meterCells(share, text) {
  const meter = make("i", { class: "meter" });
  meter.style.width = 100 * share + "%";
  return [make("td", { class: "number" }, text), make("td", { class: "track", "aria-hidden": "true" }, meter)];
}

export function scaled(value, units, step) {
  let index = 0;
  while (value >= step && index < units.length - 1) { value /= step; index += 1; }
  const digits = (index === 0 && Number.isInteger(value)) || value >= 100 ? 0 : value >= 10 ? 1 : 2;
  return value.toFixed(digits) + " " + units[index];
}

export function duration(nanos) {
  const seconds = nanos / 1e9;
  if (seconds < 60) return nanos < 1000 ? nanos + " ns" : scaled(nanos / 1000, ["µs", "ms", "s"], 1000);
  const parts = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = parts.findIndex(([size]) => seconds >= size);
  return parts.slice(first, first + 2)
    .map(([size, name], index) => Math.floor((seconds % (index ? parts[first][0] : Infinity)) / size) + " " + name)
    .join(" ");
}

const TIME_FIELDS = { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit" };
const THIS_YEAR = new Intl.DateTimeFormat(undefined, TIME_FIELDS);
const OTHER_YEAR = new Intl.DateTimeFormat(undefined, { ...TIME_FIELDS, year: "numeric" });

// Takes RFC 3339, or milliseconds since 1970. Words such as "none" stay as they are.
export function localTime(time) {
  const date = new Date(time ?? NaN);
  if (Number.isNaN(date.getTime())) return time;
  return (date.getFullYear() === new Date().getFullYear() ? THIS_YEAR : OTHER_YEAR).format(date);
}

export const bytes = (value) => scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"], 1024);
export const byteRate = (value) => scaled(Math.round(value), ["B/s", "KiB/s", "MiB/s", "GiB/s"], 1024);
export const percent = (value) => (100 * value).toFixed(value > 0 && value < .0995 ? 1 : 0) + " %";
export const count = (value) => Math.round(value).toLocaleString("en");
export const rate = (value) => (value > 0 && value < 9.95 ? value.toPrecision(2) : count(value)) + " /s";
