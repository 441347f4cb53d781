// A chart of the last minutes or the last hour: an area, or lines, and a cursor for looking back.
import { draw, make } from "./dom.js";

const WIDTH = 600;
const HEIGHT = 100;
const POINTS = 300;

// The next round number, so that the scale does not dance.
function ceiling(value, step) {
  let unit = 1;
  while (value >= unit * step) unit *= step;
  const rest = value / unit;
  const nice = step === 10 ? [1, 2, 5, 10] : [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024];
  return unit * nice.find((it) => rest <= it);
}

// The highest value of each of the chart's points, `null` where nothing was measured.
function thin(rows, pick, from, to) {
  const points = new Array(POINTS + 1).fill(null);
  const width = (to - from) / POINTS;
  for (const row of rows) {
    const value = pick(row);
    if (value == null) continue;
    // A row of ten seconds fills as many points as it lasted.
    const last = Math.min(POINTS, Math.round((row.at - from) / width));
    const first = Math.max(0, Math.min(last, Math.round((row.at - row.took - from) / width) + 1));
    for (let at = first; at <= last; at += 1) points[at] = Math.max(points[at] ?? 0, value);
  }
  // Rows are not exactly as long as points.
  return points.map((value, at) => value ?? (points[at + 1] != null ? points[at - 1] ?? null : null));
}

const x = (index) => (index * WIDTH / POINTS).toFixed(1);

function paths(points, most) {
  const y = (value) => (HEIGHT * (1 - Math.min(1, value / most))).toFixed(1);
  let [line, area, start] = ["", "", null];
  points.forEach((value, index) => {
    if (value != null) {
      line += (start == null ? "M" : "L") + x(index) + " " + y(value);
      start ??= index;
    }
    if (start != null && (value == null || index === POINTS)) {
      const end = value == null ? index - 1 : index;
      area += line.slice(line.lastIndexOf("M")) + `L${x(end)} ${HEIGHT}L${x(start)} ${HEIGHT}Z`;
      start = null;
    }
  });
  return { line, area };
}

// `lines` maps names to functions that pick a value from a row. `range` has the times `from`, `to` and `cursor`, which
// count from `epoch`.
export function chart(rows, lines, range, format, { most, least = 1, step = 10 } = {}) {
  const series = Object.values(lines).map((pick) => thin(rows, pick, range.from, range.to));
  const highest = Math.max(0, ...series.flat());
  const limit = most || ceiling(Math.max(least, highest) * 1.05, step);
  const cursor = (range.cursor - range.from) / (range.to - range.from) * WIDTH;
  const clock = (at) => new Date(range.epoch + at).toLocaleTimeString();
  return make("div", { class: "chart" },
    draw("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": "at most " + format(highest) },
      [0, HEIGHT / 2, HEIGHT].map((y) => draw("line", { class: "grid", x1: 0, x2: WIDTH, y1: y, y2: y })),
      series.map((points) => paths(points, limit)).map(({ line, area }, index) =>
        [draw("path", { class: "area s" + index, d: area }), draw("path", { class: "curve s" + index, d: line })]),
      range.cursor != null && draw("line", { class: "cursor", x1: cursor, x2: cursor, y1: 0, y2: HEIGHT })),
    make("span", { class: "scale" }, format(limit)),
    make("span", { class: "start" }, clock(range.from)), make("span", { class: "end" }, clock(range.to)));
}
