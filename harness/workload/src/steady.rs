//! Evaluates a scenario's steady-state conditions against live workload statistics.

use std::time::Duration;

use firedrill_core::{
    base::expr::{Expr, Metric, Unit},
    history::{Class, min_recovered_sessions, p99_max_ms},
};

use crate::{ClassProgress, Progress};

/// The window that a workload's recent statistics cover.
pub const WINDOW: Duration = firedrill_core::history::RECENT;

/// A system's name and its workload's statistics.
pub type SystemProgress = (String, Progress);

/// Describes each condition that the systems do not meet. Empty if all hold.
///
/// A condition that names no system applies to every system with traffic of its class. A class without traffic in the
/// last second meets no condition.
#[must_use]
pub fn unmet(systems: &[SystemProgress], conditions: &[Expr]) -> Vec<String> {
    conditions
        .iter()
        .flat_map(|condition| unmet_one(systems, condition))
        .collect()
}

fn unmet_one(systems: &[SystemProgress], condition: &Expr) -> Vec<String> {
    let applies_to = |name: &str| condition.system().is_none_or(|wanted| wanted == name);
    let classes: Vec<_> = Class::named(&condition.class)
        .into_iter()
        .flat_map(|class| {
            systems
                .iter()
                .filter(|(name, _)| applies_to(name))
                .filter_map(move |(name, progress)| Some((name, progress.classes.get(&class)?)))
        })
        .collect();
    let no_traffic = || format!("no operations to evaluate `{}` in the last second", condition.text);
    if classes.is_empty() {
        return vec![no_traffic()];
    }
    let violations = classes.into_iter().filter_map(|(name, class)| {
        let of = if systems.len() > 1 {
            format!(" of {name}")
        } else {
            String::new()
        };
        match actual(class, condition.metric.id) {
            Some(actual) if condition.holds(actual) => None,
            Some(actual) => Some(format!(
                "{}{of} is {}, but `{}` is required",
                condition.metric.name,
                with_unit(actual, condition.metric.unit),
                condition.text
            )),
            None => Some(no_traffic() + &of),
        }
    });
    violations.collect()
}

/// Describes the overdue deliveries of each system. One stalled key among many is within any success ratio.
pub fn overdue(systems: &[SystemProgress]) -> impl Iterator<Item = String> {
    systems.iter().filter_map(|(name, progress)| {
        let count = progress.classes.get(&Class::Deliver)?.overdue;
        (count > 0).then(|| format!("{count} deliveries of {name} are overdue"))
    })
}

/// Describes each way in which the systems have not returned to their state `before` the first fault. Empty if they
/// have.
///
/// In addition to the conditions, every replica must have caught up, each system's sessions must have reconnected, no
/// delivery may be overdue, and no class without a p99 condition may be much slower than before. This covers the last
/// second and the operations in flight, which the analysis cannot judge yet.
#[must_use]
pub fn unsettled(
    before: &[SystemProgress],
    now: &[SystemProgress],
    conditions: &[Expr],
    replicas_caught_up: bool,
) -> Vec<String> {
    let mut unsettled = unmet(now, conditions);
    unsettled.extend(overdue(now));
    if !replicas_caught_up {
        unsettled.push("a replica has not caught up".to_owned());
    }
    for ((name, before), (_, now)) in before.iter().zip(now) {
        // A single serving node is a primary, which another node may replace.
        if before.nodes_serving.len() > 1 {
            let missing = before.nodes_serving.difference(&now.nodes_serving);
            unsettled.extend(missing.map(|node| format!("node {node} of {name} is not serving again")));
        }
    }
    let connected = |current: &Progress| usize::try_from(current.sessions_connected).unwrap_or(usize::MAX);
    for ((name, before), (_, now)) in before.iter().zip(now) {
        let (before, now) = (connected(before), connected(now));
        if now < min_recovered_sessions(before) {
            unsettled.push(format!("{now} of the {before} sessions of {name} are connected"));
        }
    }
    for ((name, before), (_, now)) in before.iter().zip(now) {
        for (class, was) in &before.classes {
            let has_p99_condition = |it: &Expr| {
                it.class == class.name()
                    && it.metric.id == Metric::P99
                    && it.system().is_none_or(|wanted| wanted == name)
            };
            let now = now.classes.get(class).and_then(|it| it.p99_ms);
            let Some((limit, now)) = was.steady_p99_ms.map(p99_max_ms).zip(now) else {
                continue;
            };
            if now > limit && !conditions.iter().any(has_p99_condition) {
                let class = class.name();
                unsettled.push(format!(
                    "{class} of {name} has a p99 of {now:.0} ms, above the baseline limit of {limit:.0} ms"
                ));
            }
        }
    }
    unsettled
}

fn with_unit(value: f64, unit: Unit) -> String {
    match unit {
        // Rounded down, so that it never seems to meet the requirement.
        Unit::Ratio => format!("{} %", (value * 1e4).floor() / 100.0),
        _ if value >= 1000.0 => format!("{:.2} s", value / 1e3),
        _ => format!("{value:.1} ms"),
    }
}

/// Returns a metric's value, as a ratio or in milliseconds.
fn actual(class: &ClassProgress, metric: Metric) -> Option<f64> {
    match metric {
        Metric::Success => class.success,
        Metric::P50 => class.p50_ms,
        Metric::P99 => class.p99_ms,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn progress(success: Option<f64>, p99_ms: Option<f64>) -> Progress {
        let send = ClassProgress {
            success,
            p99_ms,
            steady_p99_ms: p99_ms,
            recent: 300,
            ..ClassProgress::default()
        };
        Progress {
            classes: BTreeMap::from([(Class::Send, send)]),
            ..Progress::default()
        }
    }

    fn single_system(progress: Progress) -> Vec<SystemProgress> {
        vec![("main".to_owned(), progress)]
    }

    #[test]
    fn conditions_are_evaluated_per_system() {
        let both = |condition: &str| {
            let current = [
                ("w".to_owned(), progress(Some(0.5), Some(900.0))),
                ("t".to_owned(), progress(Some(1.0), Some(3.0))),
            ];
            unmet(&current, &conditions(&[condition]))
        };
        let reasons = both("send.success >= 99%");
        assert_eq!(reasons.len(), 1);
        assert!(reasons[0].contains("of w"), "{reasons:?}");
        assert!(both("send[system:t].success >= 99%").is_empty());
        assert_eq!(both("send[system:w].success >= 99%").len(), 1);
    }

    fn conditions(texts: &[&str]) -> Vec<Expr> {
        texts.iter().map(|text| text.parse().expect("a condition")).collect()
    }

    #[test]
    fn unmet_condition_is_described_with_its_unit() {
        let wanted = conditions(&["send.success >= 99%", "send.p99 < 50ms"]);
        let reasons = unmet(&single_system(progress(Some(0.98765), Some(5589.033))), &wanted);
        assert!(reasons[0].starts_with("success is 98.76 %, but"), "{reasons:?}");
        assert!(reasons[1].starts_with("p99 is 5.59 s, but"), "{reasons:?}");
    }

    #[test]
    fn all_conditions_must_hold() {
        let wanted = conditions(&["send.success >= 99.9%", "send.p99 < 50ms"]);
        for (success, p99_ms, count) in [(1.0, 12.0, 0), (0.99, 12.0, 1), (0.99, 50.0, 2)] {
            let systems = single_system(progress(Some(success), Some(p99_ms)));
            assert_eq!(unmet(&systems, &wanted).len(), count, "{success}, {p99_ms} ms");
        }
    }

    #[test]
    fn each_system_must_regain_its_sessions() {
        let current = |w: u64, t: u64| {
            let connected = |sessions_connected| Progress {
                sessions_connected,
                ..progress(Some(1.0), Some(3.0))
            };
            [("w".to_owned(), connected(w)), ("t".to_owned(), connected(t))]
        };
        let before = current(164, 100);
        let reasons = |now: &[SystemProgress]| unsettled(&before, now, &conditions(&["send.success >= 99%"]), true);
        assert!(reasons(&before).is_empty());
        assert!(reasons(&current(163, 99)).is_empty());
        assert_eq!(
            reasons(&current(162, 200)),
            ["162 of the 164 sessions of w are connected"]
        );
        assert_eq!(reasons(&current(0, 0)).len(), 2);
    }

    #[test]
    fn lagging_replica_or_failing_load_prevents_settling() {
        let wanted = conditions(&["send.success >= 99%"]);
        let healthy = single_system(progress(Some(1.0), Some(3.0)));
        assert!(unsettled(&healthy, &healthy, &wanted, true).is_empty());
        assert_eq!(
            unsettled(&healthy, &healthy, &wanted, false),
            ["a replica has not caught up"]
        );
        let unhealthy = single_system(progress(Some(0.5), Some(3.0)));
        assert_eq!(unsettled(&healthy, &unhealthy, &wanted, true).len(), 1);
    }

    #[test]
    fn class_without_condition_must_return_to_baseline() {
        let with_deliver = |ms: f64| {
            let mut progress = progress(Some(1.0), Some(3.0));
            let deliver = ClassProgress {
                p99_ms: Some(ms),
                steady_p99_ms: Some(ms),
                ..ClassProgress::default()
            };
            progress.classes.insert(Class::Deliver, deliver);
            single_system(progress)
        };
        let before = with_deliver(11.0);
        let reasons = |ms, condition| unsettled(&before, &with_deliver(ms), &conditions(&[condition]), true);
        assert!(reasons(33.0, "send.success >= 99%").is_empty());
        assert_eq!(reasons(34.0, "send.success >= 99%").len(), 1);
        assert!(
            reasons(34.0, "deliver.p99 < 1s").is_empty(),
            "an explicit condition overrides the baseline"
        );
    }

    #[test]
    fn settling_waits_for_every_serving_node_except_a_replaced_primary() {
        let serving = |nodes: &[&str]| {
            single_system(Progress {
                nodes_serving: nodes.iter().map(ToString::to_string).collect(),
                ..Progress::default()
            })
        };
        let waits = |before: &[&str]| unsettled(&serving(before), &serving(&["n2"]), &[], true);
        assert_eq!(waits(&["n1", "n2"]), ["node n1 of main is not serving again"]);
        assert!(waits(&["n1"]).is_empty());
    }

    #[test]
    fn no_traffic_meets_no_condition() {
        let wanted = conditions(&["send.success >= 99.9%"]);
        assert_eq!(unmet(&single_system(progress(None, None)), &wanted).len(), 1);
        assert_eq!(unmet(&single_system(Progress::default()), &wanted).len(), 1);
    }

    #[test]
    fn every_condition_class_is_a_history_class() {
        for class in Class::all().iter().map(|class| class.name()) {
            assert!(Class::named(class).is_some(), "`{class}` is not a history class");
        }
    }
}
