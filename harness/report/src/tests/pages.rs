//! Tests of report.html and chart.svg. `.ci/report.py` checks them in a browser.

use super::*;
use crate::text::headline::answers;

fn timeline(analysis: &RunAnalysis) -> Value {
    let page = output(analysis, "report.html");
    let data = page.split("type=\"application/json\">").nth(1).unwrap();
    serde_json::from_str(data.split("</script>").next().unwrap()).unwrap()
}

/// Returns the start, end and label of each bar in the lane called `title`.
fn bars(analysis: &RunAnalysis, title: &str) -> Vec<(f64, f64, String)> {
    let timeline = timeline(analysis);
    let lanes = timeline["systems"][0]["lanes"].as_array().unwrap().iter();
    let bars = lanes
        .filter(|lane| lane["title"] == title)
        .flat_map(|lane| lane["bars"].as_array().unwrap());
    let ms = |value: &Value| value.as_f64().unwrap();
    bars.map(|it| {
        (
            ms(&it["from_ms"]),
            ms(&it["to_ms"]),
            it["label"].as_str().unwrap().to_owned(),
        )
    })
    .collect()
}

/// Returns the part of the page that holds the three results.
fn answer_cards(analysis: &RunAnalysis) -> String {
    let page = output(analysis, "report.html");
    let cards = page.split("<section id=\"answers\">").nth(1).unwrap();
    cards.split("</section>").next().unwrap().to_owned()
}

fn with_outages(windows: &[(u64, u64)]) -> Script {
    let refuse = |(from, to): &(u64, u64)| OutageSpec::ms(*from, *to, Effect::Refuse);
    Script {
        outages: windows.iter().map(refuse).collect(),
        retries: 0,
        ..script()
    }
}

#[test]
fn page_opens_with_the_slowest_recovery_and_marks_it() {
    let analysis = analyze_script(&with_outages(&[(5000, 5500), (9000, 11_000)]));
    let cards = answer_cards(&analysis);
    for expected in [">2.00 ± 0.0", "send, worst: 2-kill", ">2.50 ± 0.0", ">0 of "] {
        assert!(cards.contains(expected), "{expected} is not in {cards}");
    }
    let recovery = bars(&analysis, "recovery");
    let (from, to, _) = recovery
        .iter()
        .find(|bar| bar.2.starts_with("send recovered after 2.00 ± "))
        .unwrap();
    assert!(*from == 9000.0 && (to - 11_000.0).abs() <= 10.0, "{recovery:?}");
    let trace = format!(">{:032x}<", analysis.history.trace_ids.trace);
    assert!(output(&analysis, "report.html").contains(&trace));
}

#[test]
fn outages_are_shaded_as_downtime_counts_them() {
    // The healthy interval is shorter than `stable_for`, but is not downtime.
    let analysis = analyze_script(&with_outages(&[(5000, 6000), (7500, 8000)]));
    let outages = bars(&analysis, "send");
    assert!(outages[0].2.starts_with("outage after kill: 1.00 ± "), "{outages:?}");
    let intervals: Vec<_> = outages.iter().map(|bar| (bar.0, bar.1)).collect();
    assert_eq!(intervals, [(5000.0, 6000.0), (7500.0, 8000.0)]);
    let svg = output(&analysis, "chart.svg");
    assert_eq!(svg.matches("fail outage").count(), 2);
    assert!(svg.contains(&format!(">{}</text>", outages[1].2)), "{svg}");
}

#[test]
fn outage_starts_no_earlier_than_its_fault() {
    let analysis = edited(&with_outages(&[(5000, 6000)]), |events| {
        // These requests were in flight when the fault began.
        let in_flight = Nanos::from_millis(4960)..Nanos::from_millis(5000);
        for op in each(events, op_mut).filter(|op| in_flight.contains(&op.intended)) {
            (op.done, op.outcome) = (Nanos::from_millis(5010), Outcome::Unknown);
        }
    });
    let [(from, _, label)] = &bars(&analysis, "send")[..] else {
        panic!("expected one outage")
    };
    let downtime = &answers(&analysis)[1].values;
    let downtime = &downtime.iter().find(|it| it.scope == "send").unwrap().text;
    // The bar adds the bounds of both edges on either side, so only the lengths are equal.
    let (length, _) = downtime.split_once(" ± ").unwrap();
    assert_eq!(*from, 5000.0);
    assert!(label.starts_with(&format!("outage after kill: {length} ± ")), "{label}");
}

#[test]
fn no_recovery_time_is_shown_for_a_class_that_stays_down() {
    let recorded = with_outages(&[(5000, 6000)]);
    let stays_down = with_outages(&[(5000, 6000), (9000, 16_000)]);
    // The second outage is a relapse if only the first fault is recorded.
    let relapse = edited(&stays_down, |events| {
        events.retain(|event| !matches!(event, Event::Fault(_)));
        events.extend(recorded.events().into_iter().filter(|it| matches!(it, Event::Fault(_))));
    });
    for analysis in [analyze_script(&stays_down), relapse] {
        let [recovery, downtime, _] = answers(&analysis);
        assert!(
            recovery.values.iter().all(|it| it.text == "not recovered"),
            "{recovery:?}"
        );
        assert!(
            downtime.values.iter().all(|it| it.text.starts_with("≥ ")),
            "{downtime:?}"
        );
        assert!(answer_cards(&analysis).contains("class=\"fail\">not recovered<"));
        assert_eq!(timeline(&analysis)["systems"][0]["recovered"], json!([]));
        assert!(output(&analysis, "chart.svg").contains("send did not recover"));
    }
}

#[test]
fn zero_loss_is_shown_only_if_its_check_passed() {
    let partly_read = edited(&script(), |events| {
        let read = events.iter().position(|event| matches!(event, Event::Read(_)));
        events.remove(read.unwrap());
    });
    let with_verdict = |verdict| {
        let mut analysis = analyze_script(&script());
        let finding = analysis.result.findings.iter_mut().find(|it| it.name == "lost-acked");
        finding.unwrap().verdict = verdict;
        analysis
    };
    for (analysis, status) in [
        (partly_read, ">unknown<"),
        (with_verdict(Verdict::Unknown), ">unknown<"),
        (with_verdict(Verdict::Fail), ">check violated<"),
    ] {
        let cards = answer_cards(&analysis);
        assert!(cards.contains(status) && !cards.contains(">0 of"), "{cards}");
        assert!(!summary(&analysis, false).contains("lost  0 of"));
        assert!(!output(&analysis, "chart.svg").contains(">0 of"));
    }
}

#[test]
fn faults_are_named_in_words() {
    for (effects, expected) in [
        (
            json!({"scope": "system", "label": "load change", "description": "load × 1.3"}),
            "load × 1.3",
        ),
        (
            json!({"scope": "nodes", "label": "resource limit"}),
            "resource limit of n1",
        ),
        (json!({"scope": "system"}), "from an extension"),
    ] {
        let analysis = edited(&script(), |events| {
            for fault in each(events, fault_mut) {
                "from_an_extension".clone_into(&mut fault.kind);
                fault.effects = serde_json::from_value(effects.clone()).unwrap();
            }
        });
        assert_eq!(bars(&analysis, "faults")[0].2, expected);
    }
}

#[test]
fn pages_are_self_contained_and_escape_input() {
    let evil = "</script><script>alert(1)</script>";
    let script = with_plan(script(), "/description", json!(evil));
    let analysis = edited(&with_plan(script, "/scenario", json!(evil)), |events| {
        for fault in each(events, fault_mut) {
            (fault.id, fault.kind) = (format!("1-{evil}"), evil.to_owned());
        }
    });
    assert_eq!(bars(&analysis, "faults")[0].2, format!("{evil} of n1"));
    for name in ["report.html", "chart.svg"] {
        let text = output(&analysis, name);
        assert!(
            !text.contains("alert(1)</script>") && !text.contains("<script>alert"),
            "{name}"
        );
        // The SVG namespace is only an identifier and is not fetched.
        let links = text.replace("http://www.w3.org/2000/svg", "");
        assert!(!links.contains("://") && !links.contains("src="), "{name}");
    }
    let svg = output(&analysis, "chart.svg");
    roxmltree::Document::parse(&svg).unwrap();
    assert!(!svg.contains("var(--"), "librsvg has no CSS variables");
    assert!(!svg.contains("NaN") && !svg.contains("inf"));
}

#[test]
fn page_stays_small_for_a_long_run_with_many_faults() {
    let mut analysis = analyze_script(&with_outages(&[(5000, 6000), (9000, 10_000)]));
    // Analyzing such a run would take minutes, so this repeats the results of a short one.
    analysis.history.ended = Nanos::from_millis(86_400_000);
    analysis.history.faults = vec![analysis.history.faults[0].clone(); 1000];
    analysis.result.rows = vec![analysis.rows.clone(); 50].concat();
    for recovery in analysis.recovery.values_mut() {
        recovery.downtime.values_mut().for_each(|it| *it = it.repeat(5000));
    }
    let page = output(&analysis, "report.html");
    assert!(page.contains("800 more rows are in run.json"));
    assert!(page.len() < 600_000, "{} bytes", page.len());
}

#[test]
fn proven_losses_are_drawn_as_losses_and_grouped() {
    let healthy = analyze_script(&with_outages(&[]));
    assert!(bars(&healthy, "losses").is_empty() && !output(&healthy, "report.html").contains("<h2>Losses"));
    // n2 acknowledges and then drops the probe's writes in two periods, 20 per second.
    let analysis = edited(&with_outages(&[]), |events| {
        let is_dropped = |ms: u64| (5000..6000).contains(&ms) || (9000..9500).contains(&ms);
        let mut lost = Vec::new();
        for op in each(events, op_mut).filter(|op| op.probe && is_dropped(op.intended.0 / 1_000_000)) {
            op.answered_by = Some("n2".to_owned());
            lost.push(Some(op.id));
        }
        each(events, read_mut).for_each(|read| read.items.retain(|it| !lost.contains(&it.item)));
        events.retain(|event| !matches!(event, Event::Delivered(it) if lost.contains(&it.item)));
    });
    let expected = [
        (5001.0, 5951.0, "lost deliveries: 40"),
        (5001.0, 5951.0, "lost writes: 20"),
        (9001.0, 9451.0, "lost deliveries: 20"),
        (9001.0, 9451.0, "lost writes: 10"),
    ];
    assert_eq!(
        bars(&analysis, "losses"),
        expected.map(|it| (it.0, it.1, it.2.to_owned()))
    );
    let timeline = timeline(&analysis);
    let total = |class: &str, field: &str| -> u64 {
        let mut classes = timeline["systems"][0]["classes"].as_array().unwrap().iter();
        let counts = classes.find(|it| it["name"] == class).unwrap()[field]
            .as_array()
            .unwrap();
        counts.iter().filter_map(Value::as_u64).sum()
    };
    let totals = [("send", "lost"), ("deliver", "lost"), ("deliver", "unknown")];
    assert_eq!(totals.map(|(class, field)| total(class, field)), [30, 60, 0]);
    let page = output(&analysis, "report.html").replace(" class=\"n\"", "");
    let cells = page.replace("</td><td>", "|");
    for row in [
        "writes|5.001 s|5.951 s|20|n2|c:0<",
        "n2|writes|30|30<",
        "n1|writes|0|",
        "c:0|deliveries|60|",
    ] {
        assert!(cells.contains(row), "{row}");
    }
}
