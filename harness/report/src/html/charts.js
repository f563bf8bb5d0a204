"use strict";
// Draws the timeline as SVG. Colours are classes of the palette. Text enters the page only as text nodes.
const timeline = JSON.parse(document.getElementById("data").textContent);
const LEFT = 58, RIGHT = 10, AXIS = 20, ROW = 22, PADDING = 4;
// The scale ends at this multiple of the offered load, or the catch-up after an outage would flatten the outage.
const HEADROOM = 2;
// The visible interval in milliseconds, shared by all charts.
const view = { from: timeline.from_ms, to: timeline.to_ms };

function html(parent, name, className = "", text = "") {
  return parent.appendChild(Object.assign(document.createElement(name), { className, textContent: text }));
}

function svg(parent, name, attributes, text = "") {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.textContent = text;
  return parent.appendChild(element);
}

const clamp = (value, low, high) => Math.min(Math.max(value, low), high);
const sum = values => values.reduce((a, b) => a + b, 0);
const number = value => String(value >= 100 ? Math.round(value) : +value.toPrecision(3));
const duration = ms => ms >= 1000 ? `${number(ms / 1000)} s` : `${number(ms)} ms`;
const seconds = ms => `${+(ms / 1000).toFixed(3)} s`;
const compact = value => value >= 1000 ? `${number(value / 1000)}k` : number(value);
const overlapsView = (from, to) => to >= view.from && from <= view.to;

// Returns multiples of 1, 2 or 5 times a power of ten: at most `count` + 1 of them.
function ticks(from, to, count) {
  const least = Math.max((to - from) / count, 1), power = 10 ** Math.floor(Math.log10(least));
  const step = [1, 2, 5, 10].map(factor => factor * power).find(it => it >= least);
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(to / step) - first + 1 }, (_, index) => (first + index) * step);
}

const ruler = document.createElement("canvas").getContext("2d");
ruler.font = `11px ${getComputedStyle(document.body).fontFamily}`;
const textWidth = text => ruler.measureText(text).width;

// One SVG element with the shared time axis. Subclasses define `draw` and `valuesAt`.
class Chart {
  constructor(parent, system, title, unit) {
    const figure = html(parent, "figure");
    this.caption = html(figure, "figcaption", "bar");
    this.unit = html(html(this.caption, "h3", "", title), "span", "soft", unit);
    this.svg = svg(figure, "svg", { role: "img", "aria-label": title });
    this.system = system;
  }

  x(ms) { return LEFT + (ms - view.from) / (view.to - view.from) * (this.right - LEFT); }
  time(x) { return view.from + (clamp(x, LEFT, this.right) - LEFT) / (this.right - LEFT) * (view.to - view.from); }

  // Returns the attributes of an interval, cut to the view. Even an instant is wide enough to see.
  span(from, to) {
    const x = this.x(Math.max(from, view.from));
    return { x, width: Math.max(this.x(Math.min(to, view.to)) - x, 1.5) };
  }

  render() {
    this.svg.replaceChildren();
    this.right = Math.max(this.svg.clientWidth - RIGHT, 2 * LEFT);
    const height = this.draw();
    this.svg.setAttribute("height", height + AXIS);
    for (const at of ticks(view.from, view.to, Math.max(5, (this.right - LEFT) / 70))) {
      const x = this.x(at), label = seconds(at);
      svg(this.svg, "path", { class: "faint", d: `M${x} ${height}v4`, stroke: "currentColor" });
      const centre = Math.min(x, this.right + RIGHT - textWidth(label) / 2);
      svg(this.svg, "text", { class: "soft tick", x: centre, y: height + 16, "text-anchor": "middle" }, label);
    }
    svg(this.svg, "path", { class: "faint", d: `M${LEFT} ${height}H${this.right}`, stroke: "currentColor" });
    this.cursor = svg(this.svg, "rect", { class: "ink cursor", height, width: 0, fill: "currentColor" });
  }

  // Shows the pointer's position as a line, or its selection as a band. Hides it without arguments.
  showCursor(from, to = from) {
    const box = from === undefined ? { width: 0 } : this.span(Math.min(from, to), Math.max(from, to));
    for (const [key, value] of Object.entries({ ...box, opacity: from === to ? .45 : .12 })) this.cursor.setAttribute(key, value);
  }

  addLegend(entries) {
    const legend = html(this.caption, "div", "legend soft");
    for (const [style, label] of entries) {
      const entry = html(legend, "span");
      html(entry, "i", `swatch ${style}`);
      entry.append(label);
    }
    return this;
  }
}

// Assigns each bar a row in which its label overlaps no other, by the rules of chart/lanes.rs.
function place(chart, lane, key) {
  const taken = Array(Math.max(lane.rows, 1)).fill(-Infinity);
  return lane.bars.filter(bar => overlapsView(bar.from_ms, bar.to_ms)).map(bar => {
    const [x, end] = [bar.from_ms, bar.to_ms].map(at => clamp(chart.x(at), LEFT, chart.right));
    const width = textWidth(bar[key]) + 2 * PADDING, flipped = x + width > chart.right + RIGHT;
    const left = flipped ? x - width : x;
    const fits = lane.rows === 0 ? width <= end - x : left >= LEFT;
    const freeFrom = from => taken.findIndex(edge => edge <= from);
    const labelled = fits && freeFrom(left) >= 0;
    const row = Math.max(freeFrom(labelled ? left : x), 0);
    taken[row] = Math.max(taken[row], end, labelled ? left + width : end);
    return { bar, x, row, flipped, label: labelled ? bar[key] : "" };
  });
}

// Labelled bars: faults, recoveries, outages and phases.
class Lanes extends Chart {
  constructor(parent, system, title, lanes) {
    super(parent, system, title, "");
    this.lanes = lanes;
  }

  draw() {
    let top = 2;
    for (const lane of this.lanes) {
      let placed = place(this, lane, "label");
      if (placed.some(it => !it.label)) placed = place(this, lane, "short");
      const squeezed = textWidth(lane.title) > LEFT - 7 ? { textLength: LEFT - 7, lengthAdjust: "spacingAndGlyphs" } : {};
      svg(this.svg, "text", { class: "soft", x: LEFT - 6, y: top + 12, "text-anchor": "end", ...squeezed }, lane.title);
      for (const it of placed) this.drawBar(it, top + it.row * ROW, lane.rows === 0);
      top += ROW * (1 + Math.max(0, ...placed.map(it => it.row)));
    }
    return top + 2;
  }

  drawBar({ bar, x, flipped, label }, y, faint) {
    const group = svg(this.svg, "g", { class: bar.colour, fill: "currentColor" });
    for (const [from, to] of bar.bursts ?? [[bar.from_ms, bar.to_ms]]) {
      if (overlapsView(from, to)) svg(group, "rect", { ...this.span(from, to), y: y + 15, height: 4, opacity: faint && bar.colour === "soft" ? .3 : 1 });
    }
    if (bar.from_ms >= view.from) svg(group, "rect", { x, y: y + (label ? 3 : 12), width: 1.5, height: label ? 16 : 7 });
    if (label) svg(group, "text", { x: x + (flipped ? -PADDING : PADDING), y: y + 12, "text-anchor": flipped ? "end" : "start" }, label);
  }

  valuesAt(ms) { return { when: seconds(Math.round(ms)), rows: barsAt(this, this.lanes, ms) }; }
}

// Returns a tooltip row for each bar within a few pixels of `ms`.
function barsAt(chart, lanes, ms) {
  const near = 4 * (view.to - view.from) / (chart.right - LEFT);
  return lanes.flatMap(lane => lane.bars
    .filter(bar => bar.from_ms - near <= ms && ms <= bar.to_ms + near).slice(0, 4)
    .map(bar => [`block ${bar.colour}`, `${lane.title}: ${bar.label}`]));
}

// Time series over the outages. `options.series()` returns the lines, each with a value per bucket.
class Plot extends Chart {
  constructor(parent, system, title, unit, options) {
    super(parent, system, title, ` ${unit}`);
    this.options = { height: 80, format: number, until: timeline.load_end_ms, unit, ...options };
  }

  // Returns the visible points of a series. Counts become rates over several buckets, which evens out random arrivals.
  points(values) {
    const { rate, until } = this.options, width = timeline.bucket_ms;
    const merged = rate ? Math.max(Math.ceil((view.to - view.from) / width / ((this.right - LEFT) / 7)), this.system.buckets_per_point) : 1;
    const first = Math.ceil(timeline.from_ms / width), end = Math.min(Math.floor(until / width), values.length);
    const points = [];
    for (let index = first; index < end; index += merged) {
      const group = values.slice(index, Math.min(index + merged, end));
      const from = index * width, to = from + group.length * width;
      if (overlapsView(from - merged * width, to + merged * width)) {
        points.push({ from, to, value: rate ? sum(group) * 1000 / (to - from) : group[0] });
      }
    }
    return points;
  }

  draw() {
    const { height, stacked } = this.options;
    this.series = this.options.series().map(it => ({ ...it, points: this.points(it.values) }));
    this.series.forEach((it, index) => it.points.forEach((point, at) => {
      point.base = stacked && index > 0 ? this.series[index - 1].points[at].top : 0;
      point.top = point.base + point.value;
    }));
    const y = this.drawScale();
    // A nested SVG element clips its content.
    const width = this.right - LEFT;
    const area = svg(this.svg, "svg", { x: LEFT, width, height: height + 1, viewBox: `${LEFT} 0 ${width} ${height + 1}` });
    for (const [from, to] of this.system.outages.filter(it => overlapsView(...it))) {
      svg(area, "rect", { class: "fail outage", ...this.span(from, to), height, fill: "currentColor", opacity: .1 });
    }
    for (const at of this.system.recovered) svg(area, "path", { class: "pass recovered", d: `M${this.x(at)} 0v${height}`, stroke: "currentColor" });
    for (const it of [...this.series].reverse()) svg(area, "path", stacked ? this.columns(it, y) : this.line(it, y));
    if (this.series.every(it => it.points.every(point => !point.value))) {
      svg(this.svg, "text", { class: "soft", x: LEFT + width / 2, y: height / 2 + 8, "text-anchor": "middle" }, "none");
    }
    return height;
  }

  // Draws the grid, and returns the function from a value to its y coordinate.
  drawScale() {
    const { height, log, unit } = this.options, usable = height - 10;
    const tops = series => series.flatMap(it => it.points).filter(it => overlapsView(it.from, it.to)).map(it => it.top);
    const peak = Math.max(1, ...tops(this.series)), offered = Math.max(0, ...tops(this.series.filter(it => it.setsScale)));
    const high = offered ? Math.min(peak, offered * HEADROOM) : peak;
    this.unit.textContent = ` ${unit}` + (high < peak ? `; the peak of ${number(peak)} exceeds the scale` : "");
    let y = value => height - value / high * usable, levels = ticks(0, high, height / 28);
    if (log) {
      const top = Math.ceil(Math.log10(peak));
      const bottom = Math.min(top - 1, Math.floor(Math.log10(Math.min(peak, ...tops(this.series).filter(it => it > 0)))));
      y = value => height - (Math.max(Math.log10(value), bottom) - bottom) / (top - bottom) * usable;
      levels = Array.from({ length: top - bottom + 1 }, (_, index) => 10 ** (bottom + index));
    }
    for (const level of levels) {
      svg(this.svg, "path", { class: "grid", d: `M${LEFT} ${y(level)}H${this.right}`, stroke: "currentColor" });
      svg(this.svg, "text", { class: "soft", x: LEFT - 6, y: y(level) + 3, "text-anchor": "end" }, log ? duration(level) : compact(level));
    }
    return y;
  }

  line({ points, colour, dashed }, y) {
    const d = points.map(({ from, to, value }, index) => {
      if (value === null) return "";
      const [left, right] = [this.x(from), this.x(to)], command = (points[index - 1]?.value ?? null) === null ? "M" : "L";
      const middle = (left + right) / 2, isAlone = command === "M" && (points[index + 1]?.value ?? null) === null;
      // Wide buckets are drawn as steps, which show the resolution. A lone point would be too small to see, so it gets a circle.
      if (right - left > 16) return `${command}${left} ${y(value)}H${right}`;
      return isAlone && !dashed ? `M${middle - 1} ${y(value)}a1 1 0 0 0 2 0a1 1 0 0 0 -2 0` : `${command}${middle} ${y(value)}h0`;
    }).join("");
    const stroke = dashed ? { "stroke-dasharray": "2 3", opacity: .7 } : { "stroke-width": 1.6, "stroke-linecap": "round" };
    return { class: colour, d, fill: "none", stroke: "currentColor", "stroke-linejoin": "round", ...stroke };
  }

  columns({ points, colour }, y) {
    const column = it => `M${this.x(it.from)} ${y(it.base)}V${y(it.top)}H${this.x(it.to) - 1}V${y(it.base)}Z`;
    return { class: colour, d: points.filter(it => it.value).map(column).join(""), fill: "currentColor" };
  }

  valuesAt(ms) {
    const index = this.series[0]?.points.findIndex(it => it.from <= ms && ms < it.to) ?? -1;
    const bars = barsAt(this, this.system.lanes.filter(lane => lane.title !== "recovery"), ms);
    if (index < 0) return { when: seconds(Math.round(ms)), rows: bars };
    const { from, to } = this.series[0].points[index];
    const rows = this.series.map(({ name, colour, dashed, points }) => {
      const { value } = points[index];
      return [dashed ? `${colour} dashed` : colour, `${name}: ${value === null ? "no successes" : this.options.format(value)}`];
    });
    return { when: `${seconds(from)} to ${seconds(to)}`, rows: rows.concat(bars) };
  }
}
