#!/usr/bin/env python3
"""Checks the report of each run in headless Chromium, and the SVG charts in librsvg.

At desktop and phone width, report.html must load without errors or network requests, show the results of run.json,
cut nothing off, and respond to hover and zoom. Each chart.svg, and those in docs/, must render in colour.
"""

import argparse
import json
import math
import pathlib
import re
import struct
import subprocess
import sys
import zlib

from chromium import Chromium

ROOT = pathlib.Path(__file__).resolve().parent.parent
WIDTHS = [1200, 390]
HEIGHT = 900

# Lists what extends beyond the window or its container, and chart labels that overlap.
CUT_OFF = """(() => {
  const found = [], box = it => it.getBoundingClientRect(), name = it => it.textContent.trim().slice(0, 50);
  const beyond = (a, b) => a.left < b.left - 1 || a.right > b.right + 1 || a.top < b.top - 1 || a.bottom > b.bottom + 1;
  for (const it of document.querySelectorAll("html, main, main :not(svg, svg *)")) {
    if (it.clientWidth > 0 && it.scrollWidth > it.clientWidth + 1) found.push(`${it.localName} overflows: ${name(it)}`);
  }
  for (const svg of document.querySelectorAll("figure > svg, svg:root")) {
    const labels = [...svg.querySelectorAll("text")];
    labels.forEach((it, index) => {
      const a = box(it);
      if (beyond(a, box(svg))) found.push(`label is cut off: ${name(it)}`);
      for (const other of labels.slice(0, index)) {
        const b = box(other), width = Math.min(a.right, b.right) - Math.max(a.left, b.left);
        if (width > 1 && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 3) {
          found.push(`labels overlap: ${name(it)} and ${name(other)}`);
        }
      }
    });
    if (/NaN|Infinity|undefined/.test(svg.innerHTML)) found.push(`invalid coordinates in ${svg.ariaLabel}`);
  }
  return found;
})()"""
ANSWERS = """[...document.querySelectorAll(".answer")].map(card => [...card.querySelectorAll(".value")]
  .map(it => [it.querySelector("b").textContent, it.querySelector("span")?.textContent ?? ""]))"""
TICKS = """[...document.querySelectorAll("figure")].map(it => [...it.querySelectorAll(".tick")].map(it => it.textContent))"""


def time_problem(text, values):
    """Compares a time such as `1.20 ± 0.05 s` or `1.20 s [1.10, 3.00]` with the worst of `values`.

    Each of those is a value with its lower and upper limit.
    """
    for special, expected in [("never", "not recovered"), ("unresolved", "unresolved")]:
        if any(value == special for value, _ in values):
            return None if text == expected else f"expected {expected}"
    values = [it for it in values if it[0] is not None]
    if not values:
        return None if text == "not measured" else "expected not measured"
    worst = max(value for value, _ in values)
    low, high = (max(limits[side] for _, limits in values) for side in (0, 1))
    if worst == 0:
        expected = f"≤ {math.ceil(high / 10) / 100:.2f} s" if high >= 1000 else f"≤ {math.ceil(high)} ms"
        return None if text == expected else f"expected {expected}"
    match = re.fullmatch(r"([\d.]+)(?: ± ([\d.]+))? (m?s)(?: \[([\d.]+), ([\d.]+)\])?", text)
    if match and bool(match[2]) != bool(match[4]):
        # Seconds have two decimals, and the errors are rounded up to cover that.
        scale, rounding = (1000, 5.001) if match[3] == "s" else (1, 0.001)
        shown = float(match[1]) * scale
        if match[2]:
            excess = [float(match[2]) * scale - max(worst - low, high - worst)]
        else:
            excess = [low - float(match[4]) * scale, float(match[5]) * scale - high]
        if abs(shown - worst) <= rounding and all(-0.002 <= it <= max(1, 3 * rounding) for it in excess):
            return None
    return f"expected {worst} ms, from {low} to {high}"


def headline_problems(page, run):
    """Yields each difference between the top of the page and run.json."""
    verdict = page.evaluate("document.getElementById('verdict').className")
    if verdict != run["verdict"]:
        yield f"the verdict is {verdict}, but {run['verdict']} in run.json"
    recovery, downtime, [[lost, _]] = page.evaluate(ANSWERS)
    rows = [row for row in run["recovery"] if row["group"] == "all" and "." not in row["fault"]]
    faulted = any(fault["effective_ms"] is not None for fault in run["faults"])
    for metric, shown, due in [("time_to_recover_ms", recovery, faulted and rows), ("downtime_ms", downtime, rows)]:
        if due and not shown[0][1]:
            yield f"{metric} is missing"
        for text, scope in (it for it in shown if it[1]):
            own = [row for row in rows if scope.split(",")[0] in (row["class"], f"{row['system']}.{row['class']}")]
            down = any(row["fault"] == "run" and row["time_to_recover_ms"] == "never" for row in own)
            if metric == "downtime_ms":
                own = [row for row in own if row["fault"] == "run"]
                if down != text.startswith("≥ ") and re.search(r"\d", text):
                    yield f"the downtime of {scope} is {text}, but is a lower bound only if the outage did not end"
            elif not down:
                own = [row for row in own if row["fault"] != "run"]
            values = [(row[metric], row["intervals_ms"].get(metric)) for row in own]
            if problem := time_problem(text.removeprefix("≥ "), values):
                yield f"{metric} of {scope} is {text}; {problem}"
    loss = run["data_loss"]
    passed = any((check["name"], check["verdict"]) == ("lost-acked", "pass") for check in run["checks"])
    known = loss and (loss["lost"] or (passed and not loss["unverified"]))
    if (lost != f"{loss['lost']} of {loss['acknowledged']}") if known else re.search(r"\d", lost):
        yield f"data loss is {lost}, but {loss} in run.json"


def interaction_problems(page):
    """Hovers over the throughput chart, then zooms by dragging and resets."""
    box = page.evaluate("""(it => it && (it.scrollIntoView({block: "center"}), it.getBoundingClientRect().toJSON()))
                           (document.querySelector("svg[aria-label=Throughput]"))""")
    if not box:
        if page.evaluate("timeline.systems.length"):
            yield "there is no throughput chart"
        return
    page.next_frame()
    y, (start, end) = box["y"] + 40, (box["x"] + box["width"] * share for share in (0.5, 0.7))
    page.mouse("mouseMoved", start, y)
    if not re.match(r"[\d.]+ s", page.evaluate("(it => it.hidden ? '' : it.innerText)(document.getElementById('tip'))")):
        yield "hovering shows no values"
    cursors = page.evaluate("""[...document.querySelectorAll(".cursor")].map(it => it.getBoundingClientRect())
                               .map(it => it.width > 0 ? it.x : -1)""")
    if any(abs(x - start) > 2 for x in cursors):
        yield f"the cursors are at {cursors}, but the pointer is at {start}"
    whole = page.evaluate(TICKS)
    page.mouse("mousePressed", start, y)
    page.mouse("mouseMoved", end, y)
    page.mouse("mouseReleased", end, y)
    zoomed = page.evaluate(TICKS)
    long_enough = page.evaluate("timeline.to_ms - timeline.from_ms > 20 * timeline.bucket_ms")
    if long_enough and (zoomed[0] == whole[0] or any(not ticks or ticks != zoomed[0] for ticks in zoomed)):
        yield f"dragging does not zoom all charts alike: {zoomed}"
    yield from (f"zoomed: {problem}" for problem in page.evaluate(CUT_OFF))
    page.evaluate("document.getElementById('zoom-reset').click()")
    if page.evaluate(TICKS) != whole:
        yield "the zoom cannot be reset"


def page_problems(page, directory, width, screenshots):
    url = (directory / "report.html").resolve().as_uri()
    page.open(url, width, HEIGHT)
    if screenshots:
        (screenshots / f"{directory.name}-{width}.png").write_bytes(page.screenshot())
    yield from headline_problems(page, json.loads((directory / "run.json").read_text()))
    yield from interaction_problems(page)
    page.evaluate("document.querySelectorAll('details').forEach(it => it.open = true)")
    page.next_frame()
    yield from page.evaluate(CUT_OFF)
    for event in page.events:
        method, details = event["method"], event["params"]
        if method in ("Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded"):
            yield f"{method}: {json.dumps(details)[:400]}"
        elif method == "Network.requestWillBeSent" and details["request"]["url"] not in (url, "data:,"):
            yield f"requests {details['request']['url']}"


def png_pixels(png):
    """Returns the filtered pixel bytes of a PNG file."""
    data, at = b"", 8
    while at < len(png):
        length, kind = struct.unpack_from(">I4s", png, at)
        data += png[at + 8:at + 8 + length] if kind == b"IDAT" else b""
        at += length + 12
    return zlib.decompress(data)


def svg_problems(page, file, screenshot):
    result = subprocess.run(["rsvg-convert", file], capture_output=True, timeout=60)
    if result.returncode or result.stderr:
        yield f"rsvg-convert: {result.stderr.decode()}"
        return
    # librsvg silently paints in black what it does not understand. Anti-aliased text has many shades.
    if len(set(png_pixels(result.stdout))) < 100:
        yield "librsvg renders it almost blank"
    if screenshot:
        screenshot.write_bytes(result.stdout)
    page.open(file.resolve().as_uri(), WIDTHS[0], HEIGHT)
    yield from page.evaluate(CUT_OFF)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runs", metavar="RUN_DIR", nargs="+", type=pathlib.Path)
    parser.add_argument("--screenshots", metavar="DIR", type=pathlib.Path, help="write a PNG file of each to DIR")
    args = parser.parse_args()
    if args.screenshots:
        args.screenshots.mkdir(parents=True, exist_ok=True)
    images = [(run / "chart.svg", f"{run.name}-chart") for run in args.runs]
    images += [(file, file.stem) for file in sorted(ROOT.glob("docs/outages/*.svg"))]
    problems = []
    with Chromium() as page:
        for run in args.runs:
            for width in WIDTHS:
                problems += [f"{run} at {width} px: {it}" for it in page_problems(page, run, width, args.screenshots)]
        for file, name in images:
            screenshot = args.screenshots and args.screenshots / f"{name}.png"
            problems += [f"{file}: {it}" for it in svg_problems(page, file, screenshot)]
    for problem in problems:
        print(f"report: {problem}")
    print(f"report: {len(problems)} problems in {len(args.runs)} reports and {len(images)} images")
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
