// Builds the charts of each system, handles hover and zoom, and fits the tables to the window.
const charts = [];
const [tip, zoomOutage, zoomReset] = ["tip", "zoom-outage", "zoom-reset"].map(id => document.getElementById(id));
const logs = JSON.parse(document.getElementById("log-lines").textContent), logCard = document.getElementById("logs");

function render() {
  charts.forEach(chart => chart.render());
  renderLogs();
}

// Lists the log lines of the visible interval that match the filter.
function renderLogs() {
  const filter = logCard.querySelector("input").value.toLowerCase(), list = logCard.querySelector("ol");
  const lines = logs.lines.filter(it => overlapsView(it.at_ms, it.at_ms) && `${it.node} ${it.text}`.toLowerCase().includes(filter));
  list.replaceChildren();
  for (const it of lines) {
    const row = html(list, "li", it.telling ? "telling" : "");
    html(row, "span", "soft", `${(it.at_ms / 1000).toFixed(3)} s`);
    html(row, "span", "soft", it.node);
    html(row, "span", "", it.count > 1 ? `${it.text} (the last of ${it.count} similar lines)` : it.text);
    row.onpointerenter = () => charts.forEach(chart => chart.showCursor(it.at_ms));
  }
  const omitted = logs.omitted ? `; ${logs.omitted} more of the whole run are only in logs/` : "";
  logCard.querySelector("h3 span").textContent = `${lines.length} lines from ${seconds(Math.round(view.from))} to ${seconds(Math.round(view.to))}${omitted}`;
  logCard.hidden = !logs.lines.length;
  // The list opens just before the first outage, and not on the nodes' start-up.
  const first = list.children[lines.findIndex(it => it.in_outage)];
  if (first) list.scrollTop = first.offsetTop - list.firstChild.offsetTop;
}

function addSystem(system, first) {
  const card = html(document.getElementById("charts"), "div", "card");
  if (timeline.systems.length > 1) html(card, "h2", "", `System ${system.name}`);
  const shown = new Set(system.classes.filter(it => it.main));
  const perClass = lines => () => system.classes.filter(it => shown.has(it))
    .flatMap(it => lines(it).map(line => ({ colour: it.colour, ...line })));
  const outcomes = [["failed", "fail", "failed"], ["unknown", "unsure", "outcome unknown"], ["shed", "soft", "not sent"]];
  const rate = { rate: true, format: value => `${number(value)}/s` };
  const plot = (...args) => charts[charts.push(new Plot(card, system, ...args)) - 1];

  charts.push(new Lanes(card, system, "Faults and outages", [timeline.phases, ...system.lanes]));
  if (system.nodes.length) charts.push(new Lanes(card, system, "Nodes", system.nodes));
  // A dependency may have no load of its own.
  if (!system.classes.length && timeline.systems.length > 1) return;
  const throughput = plot("Throughput", "successes per second", { ...rate, height: 160, series: perClass(it => [
    { name: it.name, values: it.ok },
    { name: `${it.name} offered`, values: it.offered, dashed: true, setsScale: true },
  ]) }).addLegend([["dashed", "offered"]]);
  addClassToggles(throughput.caption.lastChild, system.classes, shown);
  // A failed write is also a missing delivery, and a lost write was a success, so each has its own chart.
  const columns = (title, unit, classes, parts) => plot(title, unit, { ...rate, stacked: true,
    series: () => parts.map(([field, colour, name]) => ({
      name, colour, values: system.sessions.map((_, index) => sum(classes().map(it => it[field][index]))),
    })),
  }).addLegend(parts.map(([, colour, name]) => [`block ${colour}`, name]));
  const deliver = system.classes.find(it => it.name === "deliver"), operations = system.classes.filter(it => it !== deliver);
  columns("Errors", "per second, of the operations above, after retries", () => operations.filter(it => shown.has(it)), outcomes);
  if (operations.some(it => sum(it.lost))) {
    columns("Lost writes", "per second, acknowledged but not in the final read", () => operations, [["lost", "lost", "lost"]]);
  }
  if (deliver) columns("Missing deliveries", "per second", () => [deliver], [
    ["lost", "lost", "lost"], ["failed", "fail", "write failed"], ...outcomes.slice(1),
  ]);
  plot("Latency", "of successes, at their scheduled time", { height: 130, log: true, format: duration, series: perClass(it => [
    { name: `${it.name} p99`, values: it.p99 },
    { name: `${it.name} median`, values: it.p50, dashed: true },
  ]) }).addLegend([["", "p99"], ["dashed", "median"]]);

  const gauge = (title, unit, values, colour) => {
    const series = () => [{ name: title.toLowerCase(), values, colour }];
    if (values.some(it => it > 0)) plot(title, unit, { height: 70, until: timeline.to_ms, series });
  };
  gauge("Backlog", "deliveries acknowledged but not arrived", system.backlog, deliver?.colour ?? "soft");
  gauge("Sessions", "connected devices", system.sessions, "soft");
  if (first && timeline.incident.bars.length) charts.push(new Lanes(card, system, "The real incident, compressed", [timeline.incident]));
}

// Adds a legend entry per class, which shows or hides the class in all charts of its system.
function addClassToggles(legend, classes, shown) {
  for (const it of classes) {
    const button = html(legend, "button", "ink");
    html(button, "i", `swatch ${it.colour}`);
    button.append(it.name);
    button.title = `Show or hide ${it.name}`;
    button.setAttribute("aria-pressed", shown.has(it));
    button.onclick = () => {
      if (!shown.delete(it)) shown.add(it);
      button.setAttribute("aria-pressed", shown.has(it));
      render();
    };
  }
}

function zoom(from, to) {
  const missing = Math.max(0, 5 * timeline.bucket_ms - (to - from));
  view.from = Math.max(from - missing / 2, timeline.from_ms);
  view.to = Math.min(to + missing / 2, timeline.to_ms);
  zoomReset.disabled = view.from === timeline.from_ms && view.to === timeline.to_ms;
  render();
}

function showTip({ when, rows }, event) {
  tip.replaceChildren();
  html(tip, "b", "", when);
  for (const [style, text] of rows) {
    const row = html(tip, "div");
    html(row, "i", `swatch ${style}`);
    row.append(text);
  }
  tip.hidden = false;
  const beside = (at, size, limit) => `${Math.max(8, at + 14 + size > limit - 8 ? at - 14 - size : at + 14)}px`;
  tip.style.left = beside(event.clientX, tip.offsetWidth, document.documentElement.clientWidth);
  tip.style.top = beside(event.clientY, tip.offsetHeight, innerHeight);
}

function hideCursor() {
  tip.hidden = true;
  charts.forEach(chart => chart.showCursor());
}

function followPointer(chart) {
  const timeOf = event => chart.time(event.clientX - chart.svg.getBoundingClientRect().left);
  let dragFrom;
  const move = event => {
    const at = timeOf(event);
    charts.forEach(it => it.showCursor(dragFrom ?? at, at));
    showTip(chart.valuesAt(at), event);
  };
  const on = (type, listener) => chart.svg.addEventListener(type, listener);
  on("pointermove", move);
  on("pointerdown", event => {
    if (event.button !== 0) return;
    dragFrom = timeOf(event);
    chart.svg.setPointerCapture(event.pointerId);
    move(event);
  });
  on("pointerup", event => {
    const at = timeOf(event), [from, to] = [Math.min(dragFrom ?? at, at), Math.max(dragFrom ?? at, at)];
    dragFrom = undefined;
    if (chart.x(to) - chart.x(from) < 8) return;
    hideCursor();
    zoom(from, to);
  });
  on("pointercancel", () => { dragFrom = undefined; hideCursor(); });
  // A finger leaves when it is lifted, which is when the values become readable.
  on("pointerleave", event => event.pointerType === "touch" || hideCursor());
  on("dblclick", () => zoomReset.click());
}

// Stacks each table that is wider than its card.
function fitTables() {
  const tables = [...document.querySelectorAll("table")];
  tables.forEach(table => table.classList.remove("stacked"));
  for (const table of tables.filter(it => it.offsetWidth > it.parentElement.clientWidth)) {
    table.classList.add("stacked");
    for (const cell of table.querySelectorAll("td")) {
      cell.dataset.label = table.rows[0].cells[cell.cellIndex].textContent;
      cell.classList.toggle("empty", ["", "–"].includes(cell.textContent));
    }
  }
}

timeline.systems.forEach((system, index) => addSystem(system, index === 0));
charts.forEach(followPointer);
zoomReset.onclick = () => zoom(timeline.from_ms, timeline.to_ms);
const [longest] = timeline.systems.flatMap(it => it.outages).sort((a, b) => (b[1] - b[0]) - (a[1] - a[0]));
zoomOutage.hidden = !longest;
function zoomAround(from, to) {
  const margin = Math.max((to - from) / 4, 3 * timeline.bucket_ms);
  zoom(from - margin, to + margin);
}
zoomOutage.onclick = () => zoomAround(...longest);
for (const button of document.querySelectorAll("#outages button")) {
  button.onclick = () => {
    zoomAround(+button.dataset.from, +button.dataset.to);
    zoomReset.scrollIntoView();
  };
}
logCard.querySelector("input").oninput = renderLogs;
addEventListener("resize", () => { fitTables(); render(); });
addEventListener("scroll", hideCursor);
addEventListener("toggle", fitTables, true);
fitTables();
render();
