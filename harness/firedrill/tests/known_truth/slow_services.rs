//! A slow service makes longer waits normal. That must hide neither a stall of the harness nor a key that starves.

use firedrill::analysis::metrics::Measurement;

use crate::{
    Run,
    script::{Effect, Kind, Scope, Script},
};

fn metric(run: &Run, name: &str) -> Measurement {
    let row = run.results.rows.iter().find(|it| it.fault == "run").unwrap();
    *row.metric(name).unwrap()
}

/// The truth is the same script without the stall, which the other tests compare with the target's log.
#[tokio::test]
async fn stall_that_hides_an_outage_widens_every_interval_to_the_truth() {
    let mut problems = Vec::new();
    for seed in 0..24 {
        let mut script = Script::with_hidden_relapse(seed);
        let stalled = Run::of(script.clone()).await;
        script.faults[0].stall = None;
        let control = Run::of(script).await;

        let names = [
            "downtime",
            "time_to_recover",
            "relapses",
            "second_dip",
            "goodput",
            "amplification",
            "worst_gap",
        ];
        let pairs = names.map(|name| (name, [&stalled, &control].map(|run| metric(run, name))));
        let success = [&stalled, &control].map(|run| run.results.budgets[0].actual);
        assert!(success[1].value() < success[0].value(), "{success:?}");
        for (name, [measured, truth]) in pairs.into_iter().chain([("success", success)]) {
            let overlaps = truth.low() <= measured.high() && measured.low() <= truth.high();
            problems.extend((!overlaps).then(|| format!("seed {seed}: {name} is {measured:?}, but {truth:?}")));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[tokio::test]
async fn worst_gap_covers_a_key_that_starves_within_the_normal_latency() {
    let mut script = Script::with_hidden_relapse(0);
    (script.kind, script.service) = (Kind::Store, 300.0);
    let fault = &mut script.faults[0];
    (fault.effect, fault.scope) = (Effect::Delay(850.0), Scope::Key(1));
    (fault.windows, fault.stall) = (vec![(1000.0, 1550.0)], None);
    let run = Run::of(script).await;

    let own = run.log.served.iter().filter(|it| it.key == Some(1));
    let mut successes = Vec::from_iter(own.filter_map(|it| it.acknowledged));
    successes.sort_by(f64::total_cmp);
    let truth = successes.array_windows().map(|[a, b]| b - a).fold(0.0, f64::max);
    let measured = metric(&run, "worst_gap");
    assert!(truth > 550.0 && measured.high() >= Some(truth), "{measured:?}, {truth}");
}

#[tokio::test]
async fn worst_gap_covers_a_key_that_is_refused_while_the_others_are_slow() {
    for seed in 0..24 {
        let run = Run::of(Script::with_slow_neighbours(seed)).await;
        let starvation = |key| {
            let own = || run.log.served.iter().filter(move |it| it.key == Some(key));
            let refused = own().find(|it| it.acknowledged.is_none())?.arrived;
            // Answers in flight may still arrive after the first refusal.
            let earlier = own().filter(|it| it.arrived < refused).filter_map(|it| it.acknowledged);
            let next = own().filter(|it| it.arrived > refused).find_map(|it| it.acknowledged)?;
            Some((next - earlier.fold(refused, f64::max), next - refused))
        };
        let longest = |a: (f64, f64), b: (f64, f64)| (a.0.max(b.0), a.1.max(b.1));
        let (at_least, at_most) = (0..run.script.keys).filter_map(starvation).reduce(longest).unwrap();
        let measured = metric(&run, "worst_gap");
        assert!(
            measured.high() >= Some(at_least) && measured.low() <= Some(at_most),
            "seed {seed}: {measured:?}, but {at_least} to {at_most}"
        );
    }
}
