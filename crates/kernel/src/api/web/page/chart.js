// A chart over time: each line is a mean within a band from minimum to maximum.
import { draw, localTime, make } from "./dom.js";

const WIDTH = 600;
const HEIGHT = 100;
const DAY_MS = 86400e3;

const dateFormat = (options) => new Intl.DateTimeFormat(undefined, options).format;
const CLOCK = dateFormat({ hour: "numeric", minute: "2-digit" });
const DATE = dateFormat({ month: "short", day: "numeric" });
// The first that is long enough applies. `tick` counts in local time, from the start of a day or of a year.
const AXES = [
  { spanMs: 600e3, label: CLOCK, tick: (year, month, day, index) => new Date(year, month, day, 0, 2 * index) },
  { spanMs: 7200e3, label: CLOCK, tick: (year, month, day, index) => new Date(year, month, day, 0, 15 * index) },
  { spanMs: 2 * DAY_MS, label: CLOCK, tick: (year, month, day, index) => new Date(year, month, day, 6 * index) },
  { spanMs: 10 * DAY_MS, label: DATE, tick: (year, month, day, index) => new Date(year, month, day + 2 * index) },
  { spanMs: 40 * DAY_MS, label: DATE, tick: (year, month, day, index) => new Date(year, month, day + 7 * index) },
  { spanMs: Infinity, label: DATE, tick: (year, month, day, index) => new Date(year, 3 * index) },
];

export function timeTicks(from, to) {
  const { label, tick } = AXES.find((it) => to - from <= it.spanMs);
  const start = new Date(from);
  const timeOf = (index) => tick(start.getFullYear(), start.getMonth(), start.getDate(), index).getTime();
  // A label at the edge would stick out.
  const margin = (to - from) / 20;
  const times = [];
  for (let index = 0; timeOf(index) < to - margin; index += 1) times.push(timeOf(index));
  return times.filter((at) => at > from + margin).map((at) => ({ at, text: label(at) }));
}

// The next round number, so that the scale does not dance.
function ceiling(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * ([1, 2, 5].find((it) => it < base && value <= it * unit) ?? base);
}

function splitAtGaps(points) {
  const runs = [];
  points.forEach((point, index) => {
    if (point && !points[index - 1]) runs.push([]);
    if (point) runs.at(-1).push(point);
  });
  return runs;
}

function linePaths(points, colour, x, y) {
  const runs = splitAtGaps(points);
  const through = (run, key) => run.map((it) => `${x(it.at)} ${y(it[key])}`).join("L");
  const path = (kind, parts) => parts.length > 0 && draw("path", { class: `${kind} c${colour}`, d: parts.join("") });
  const isTooShortToSee = (run) => x(run.at(-1).at) - x(run[0].at) < WIDTH / 100;
  return [
    path("band", runs.map((run) => `M${through(run, "max")}L${through(run.toReversed(), "min")}Z`)),
    path("curve", runs.map((run) => "M" + through(run, "mean"))),
    path("dots", runs.filter(isTooShortToSee).flat().map((it) => `M${through([it], "mean")}h.01`)),
  ];
}

// A line has a point `{ at, min, mean, max }` for each step, or null for a gap. Times are milliseconds since 1970.
export function chart(lines, { from, to, cursor, ticks, marks }, { format, least, base = 10 }) {
  const highest = Math.max(0, ...lines.flat().map((it) => it?.max ?? 0));
  const limit = ceiling(Math.max(least, highest), base);
  const x = (at) => (WIDTH * (at - from) / (to - from)).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / limit)).toFixed(1);
  const vertical = (kind, at) => draw("line", { class: kind, x1: x(at), x2: x(at), y1: 0, y2: HEIGHT });
  return make("div", { class: "chart" },
    make("span", { class: "scale" }, format(limit)),
    draw("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": "at most " + format(highest) },
      [0, HEIGHT / 2, HEIGHT].map((level) => draw("line", { class: "grid", x1: 0, x2: WIDTH, y1: level, y2: level })),
      ticks.map((it) => vertical("grid", it.at)),
      marks.map(({ at, tone, text }) => draw("g", { class: "event " + tone },
        draw("title", {}, `${localTime(at)} ${text}`), vertical("stem", at), vertical("target", at))),
      lines.map((points, index) => linePaths(points, index, x, y)),
      cursor != null && vertical("cursor", cursor)),
    ticks.map(({ at, text }) => make("span", { class: "tick", style: `left: ${100 * x(at) / WIDTH}%` }, text)));
}
