#!/usr/bin/env python3
"""Generates grafana/dashboards/*.json with Grafana's Foundation SDK (see requirements.txt).

Usage: dashboards.py [--check]      --check fails if the files are out of date
"""
import json
import sys
from pathlib import Path

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, statetimeline, table, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models import common as common_model
from grafana_foundation_sdk.models import dashboard as model
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

SOURCE = model.DataSourceRef(type_val="prometheus", uid="${datasource}")
RUN = 'firedrill_scenario=~"$scenario", firedrill_run_id=~"$run"'
# As in the summary, the time to recover is that of the slowest fault, and the downtime that of the whole run.
RECOVER = 'firedrill_metric="time_to_recover", firedrill_fault_id!="run"'
DOWNTIME = 'firedrill_metric="downtime", firedrill_fault_id="run"'
DURATION = "firedrill_recovery_duration_seconds"
COLOURS = {"ok|pass": "green", "failed|fail": "red", "unknown": "orange", "shed": "purple"}
# A series can arrive twice, from the collector and from the scrape endpoint, so it is reduced with `max` before a sum.
CLASS = "firedrill_run_id, firedrill_system, firedrill_class"
NODE = "{{service_instance_id}}"


def query(expr, legend="__auto"):
    return prometheus.Dataquery().datasource(SOURCE).expr(expr).legend_format(legend)


def final(name, selector=""):
    """A value that a run reports once, at its end."""
    return f"last_over_time({name}{{{RUN}{selector and ', ' + selector}}}[$__range])"


def unfinished():
    return final("firedrill_recovery_unfinished", 'firedrill_metric="time_to_recover"')


def extreme(which, expr):
    """The lowest or highest second of each step, so that a short event stays visible in a long range."""
    return f"{which}_over_time(({expr})[$__interval:1s])"


def quantile(share, histogram, by, selector=RUN):
    return f"histogram_quantile({share}, sum by (le, {by}) (rate({histogram}_bucket{{{selector}}}[$__rate_interval])))"


def panel(kind, title, queries, width, height=8):
    built = kind.Panel().title(title).datasource(SOURCE).span(width).height(height)
    for letter, target in zip("ABCDEF", queries):
        built.with_target(target.ref_id(letter))
    return built


def coloured(built):
    for names, colour in COLOURS.items():
        value = model.DynamicConfigValue(id_val="color", value={"mode": "fixed", "fixedColor": colour})
        built.override_by_regexp(f"/(^| )({names})$/", [value])
    return built


def chart(title, unit, *queries, width=12):
    legend = common.VizLegendOptions().show_legend(True).placement(common_model.LegendPlacement.BOTTOM)
    tooltip = common.VizTooltipOptions().mode(common_model.TooltipDisplayMode.MULTI)
    ranges = [target.range() for target in queries]
    return panel(timeseries, title, ranges, width).unit(unit).min(0).fill_opacity(10).legend(legend).tooltip(tooltip)


def number(title, unit, expr, legend, missing, width=4):
    last = common.ReduceDataOptions().calcs(["lastNotNull"])
    built = panel(stat, title, [query(expr, legend).instant()], width, 5).unit(unit).no_value(missing)
    # Grafana's default thresholds would paint every value below 80 green.
    neutral = dashboard.FieldColor().mode(model.FieldColorModeId.FIXED).fixed_color("text")
    return built.reduce_options(last).color_scheme(neutral).text_mode(common_model.BigValueTextMode.VALUE_AND_NAME)


def listing(title, unit, expr, names):
    rows = query(expr).instant().format(PromQueryFormat.TABLE)
    options = {"excludeByName": {"Time": True}, "renameByName": names}
    organize = model.DataTransformerConfig(id_val="organize", options=options)
    return panel(table, title, [rows], 24, 9).unit(unit).with_transformation(organize)


def variable(name, label, selector):
    built = dashboard.QueryVariable(name).datasource(SOURCE).multi(True).include_all(True).all_value(".*")
    built.query(f"label_values(firedrill_faults_active{selector}, {label})")
    built.current(model.VariableOption(text="All", value="$__all"))
    return built.refresh(model.VariableRefresh.ON_TIME_RANGE_CHANGED)


def board(uid, title, since, panels, faults=True):
    built = dashboard.Dashboard(f"firedrill: {title}").uid(f"firedrill-{uid}").tags(["firedrill"])
    built.time(f"now-{since}", "now").refresh("5s").tooltip(model.DashboardCursorSync.CROSSHAIR)
    built.link(dashboard.DashboardLink("firedrill").type(model.DashboardLinkType.DASHBOARDS).tags(["firedrill"]).include_vars(True))
    built.with_variable(dashboard.DatasourceVariable("datasource").type("prometheus"))
    built.with_variable(variable("scenario", "firedrill_scenario", ""))
    built.with_variable(variable("run", "firedrill_run_id", '{firedrill_scenario=~"$scenario"}'))
    fault = "max by (firedrill_run_id, firedrill_fault_id, firedrill_fault_targets)"
    # A fault that is shorter than the scrape interval has no region, only its start.
    marks = {
        "Faults": (f"{fault} (firedrill_fault_active{{{RUN}}}) > 0", "red"),
        "Fault starts": (f"{fault} (firedrill_fault_start_time_seconds{{{RUN}}}) * 1000", "orange"),
    }
    for name, (expr, colour) in marks.items() if faults else ():
        built.annotation(dashboard.AnnotationQuery().name(name).datasource(SOURCE).enable(True).icon_color(colour).expr(expr))
    for number, each in enumerate(panels, 1):
        built.with_panel(each.id(number))
    document = json.loads(JSONEncoder().encode(built.build()))
    # Options of the Prometheus data source, which the SDK's annotation type lacks.
    for annotation in document["annotations"].get("list", []):
        annotation.update(titleFormat="{{firedrill_fault_id}}", textFormat="{{firedrill_fault_targets}}", step="1s")
        annotation["useValueForTime"] = annotation["name"] == "Fault starts"
    return uid, document


def overview():
    rate = f"rate(firedrill_operations_total{{{RUN}}}[$__rate_interval])"
    # A series begins with its first error, which a rate would miss.
    errors = f"firedrill_attempt_errors_total{{{RUN}}}"
    latency = ("firedrill_operation_duration_seconds", "firedrill_class")
    timely = f'irate(firedrill_operation_duration_seconds_bucket{{{RUN}, le="0.1"}}[$__rate_interval])'
    by_class, pending = "{{firedrill_class}}", "no result"
    phase = query(f"max by (firedrill_phase) (firedrill_run_phase{{{RUN}}}) > 0", "{{firedrill_phase}}").range()
    verdicts = f"count by (firedrill_verdict) (max by (firedrill_run_id, firedrill_verdict) ({final('firedrill_run_verdict')}))"
    lost = final("firedrill_writes", 'firedrill_write_state=~"lost|unverified"')
    bound = final("firedrill_recovery_error_bound_seconds", RECOVER)
    violations = f"max by (firedrill_run_id, firedrill_system, firedrill_check) ({final('firedrill_violations_total')})"
    # A series begins with its violation. Zero is shown only for a run that reports something.
    violations = f"sum by (firedrill_check) ({violations}) or on () 0 * count({final('firedrill_operations_total')})"
    return board("run", "run overview", "10m", [
        coloured(number("Verdicts", "none", verdicts, "{{firedrill_verdict}}", pending)),
        number("Time to recover (worst)", "s", f"max by (firedrill_class) ({final(DURATION, RECOVER)})", by_class, pending),
        number("Error bound (largest)", "s", f"max by (firedrill_class) ({bound})", by_class, pending),
        number("Runs without a recovery time", "none", f"sum(max by (firedrill_run_id) ({unfinished()}))", "runs", pending),
        number("Downtime (worst)", "s", f"max by (firedrill_class) ({final(DURATION, DOWNTIME)})", by_class, pending),
        number("Acknowledged writes (worst)", "none", f"max by (firedrill_write_state) ({lost})", "{{firedrill_write_state}}", "unknown"),
        number("Checks violated during the run", "none", violations, "{{firedrill_check}}", pending, 24),
        chart("Successes within 100 ms", "ops", query(extreme("min", f"sum by (firedrill_class) (max by ({CLASS}) ({timely}))"), by_class)),
        coloured(chart("Operations by outcome", "ops", query(
            f"sum by (firedrill_class, firedrill_outcome) (max by ({CLASS}, firedrill_outcome) ({rate}))",
            "{{firedrill_class}} {{firedrill_outcome}}"))),
        chart("Latency from the scheduled time (dots open a trace)", "s",
              query(quantile(0.99, *latency), f"{by_class} p99").exemplar(True), query(quantile(0.5, *latency), f"{by_class} p50")),
        chart("Failed attempts so far, by error", "short", query(f"sum by (error_type) (max by ({CLASS}, error_type) ({errors}))", "{{error_type}}")),
        chart("Delivery backlog", "short", query(extreme("max", f"max by (firedrill_run_id) (firedrill_backlog{{{RUN}}})"), "{{firedrill_run_id}}"), width=8),
        chart("Sessions", "short", query(f"max by (firedrill_run_id, firedrill_session_state) (firedrill_sessions{{{RUN}}})",
                                         "{{firedrill_run_id}} {{firedrill_session_state}}"), width=8),
        chart("Generator lag", "s", query(quantile(0.99, "firedrill_generator_lag_seconds", "firedrill_system"), "{{firedrill_system}} p99"), width=8),
        chart("Active faults", "short", query(extreme("max", f"max(firedrill_faults_active{{{RUN}}})"), "faults"), width=8),
        chart("Migration progress", "percentunit",
              query(f"max by (firedrill_fault_id) (firedrill_migration_progress_ratio{{{RUN}}})", "{{firedrill_fault_id}}"), width=8).max(1),
        panel(statetimeline, "Phase", [phase], 8).show_value(common_model.VisibilityMode.NEVER),
    ])


def across_runs():
    def history(title, selector):
        # A finished run has only a few samples, which a plain query would miss at this scale.
        expr = f"max by (firedrill_scenario, firedrill_class) (max_over_time({DURATION}{{{RUN}, {selector}}}[$__interval]))"
        built = chart(title, "s", query(expr, "{{firedrill_scenario}} {{firedrill_class}}"))
        return built.draw_style(common_model.GraphDrawStyle.POINTS).point_size(7)

    by = "firedrill_scenario, firedrill_run_id"
    names = {"firedrill_scenario": "Scenario", "firedrill_run_id": "Run", "firedrill_class": "Class", "firedrill_fault_id": "Fault",
             "firedrill_verdict": "Verdict"}
    faults = final(DURATION, RECOVER)
    lost = final("firedrill_writes", 'firedrill_write_state="lost"')
    verdicts = (f"max by ({by}, firedrill_verdict) ({final('firedrill_run_verdict')}) * on ({by}) group_left "
                f"max by ({by}) ({final('firedrill_run_exit_code')})")
    scenario = "{{firedrill_scenario}}"
    return board("recovery", "recovery across runs", "24h", [
        history("Time to recover", RECOVER),
        history("Downtime", DOWNTIME),
        number("Runs without a recovery time", "none", f"sum by (firedrill_scenario) (max by ({by}) ({unfinished()}))", scenario, "no result", 12),
        number("Acknowledged writes lost", "none", f"sum by (firedrill_scenario) (max by ({by}) ({lost}))", scenario, "unknown", 12),
        listing("Runs", "none", verdicts, {**names, "Value": "Exit code"}),
        listing("Time to recover by fault", "s", f"max by ({by}, firedrill_fault_id, firedrill_class) ({faults})", {**names, "Value": "Time"}),
    ], faults=False)


def service():
    def gauge(title, unit, name, by="service_instance_id", legend=NODE):
        return chart(title, unit, query(f"max by ({by}) ({name}{{{RUN}}})", legend), width=8)

    def rate(title, name, by):
        return chart(title, "ops", query(f"sum by ({by}) (rate({name}{{{RUN}}}[$__rate_interval]))", "{{%s}}" % by), width=8)

    lag = f"max by (service_instance_id) (chat_raft_committed{{{RUN}}} - chat_raft_applied{{{RUN}}})"
    return board("service", "chat service internals", "10m", [
        rate("Calls by node", "chat_operations_total", "service_instance_id"),
        rate("Calls by outcome", "chat_operations_total", "chat_outcome"),
        chart("Call duration p99", "s", query(quantile(0.99, "chat_operation_duration_seconds", "service_instance_id"), NODE), width=8),
        gauge("Shards led", "short", "chat_raft_leads"),
        gauge("Raft term", "short", "chat_raft_term", "chat_shard", "shard {{chat_shard}}"),
        chart("Committed but not applied", "short", query(lag, NODE), width=8),
        chart("Log fsync p99", "s", query(quantile(0.99, "chat_log_fsync_duration_seconds", "service_instance_id"), NODE), width=8),
        gauge("Log size", "bytes", "chat_log_size_bytes"),
        gauge("Device streams", "short", "chat_sessions"),
        gauge("Deepest queues", "short", "chat_queue_depth", "chat_queue", "{{chat_queue}}"),
        gauge("Admission wait", "s", "chat_admission_wait_seconds"),
        rate("Admission refusals", "chat_admission_refusals_total", "chat_reason"),
    ])


register_default_plugins()
for uid, document in (overview(), across_runs(), service()):
    # The SDK must also accept the result as a dashboard.
    model.Dashboard.from_json(document)
    path = Path(__file__).parent / "grafana" / "dashboards" / f"{uid}.json"
    # One line per top-level key and panel keeps the files short and their changes readable.
    panels = ",\n".join(f"    {json.dumps(each)}" for each in document.pop("panels"))
    text = "{\n" + "".join(f"  {json.dumps(key)}: {json.dumps(value)},\n" for key, value in document.items())
    text += f'  "panels": [\n{panels}\n  ]\n}}\n'
    if "--check" not in sys.argv:
        path.write_text(text)
    elif path.read_text() != text:
        sys.exit(f"{path} is out of date; run {__file__}")
