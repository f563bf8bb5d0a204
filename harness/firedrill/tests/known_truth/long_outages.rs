//! An outage that is still going on when the next fault begins. That fault is harmless here, so the whole outage is the first one's.

use crate::{
    Run,
    script::{Effect, Kind, Scope, Script, fault_id},
};

/// The truth is the same script without the second fault, which the other tests compare with the target's log.
#[tokio::test]
async fn harmless_fault_during_an_outage_leaves_the_truth_in_every_interval() {
    let mut problems = Vec::new();
    // Each case has the start of the outage, the end of the first fault and the start of the second one.
    for (seed, effect, scope, (begins, lasts, second_after)) in [
        (0, Effect::Refuse, Scope::All, (0.0, 500.0, 2700.0)),
        (1, Effect::Refuse, Scope::All, (0.0, 500.0, 2700.0)),
        (2, Effect::Hold, Scope::All, (0.0, 500.0, 2700.0)),
        (3, Effect::Hold, Scope::Key(1), (0.0, 500.0, 2700.0)),
        (4, Effect::Refuse, Scope::Key(1), (0.0, 500.0, 2700.0)),
        (5, Effect::Errors(5), Scope::All, (0.0, 500.0, 2700.0)),
        // No operation has exceeded the latency limit of 1 s when the second fault begins.
        (6, Effect::Hold, Scope::All, (0.0, 500.0, 800.0)),
        (9, Effect::Hold, Scope::Key(1), (0.0, 500.0, 800.0)),
        // The two faults overlap, and both end with the outage.
        (6, Effect::Hold, Scope::All, (0.0, 6000.0, 800.0)),
        (9, Effect::Hold, Scope::Key(1), (0.0, 6000.0, 800.0)),
        // The outage begins just before the second fault.
        (0, Effect::Refuse, Scope::All, (1000.0, 6000.0, 1100.0)),
        (3, Effect::Hold, Scope::Key(1), (1000.0, 6000.0, 1300.0)),
        (4, Effect::Refuse, Scope::Key(1), (1000.0, 6000.0, 1300.0)),
        // Deliveries are held up only after the heal.
        (9, Effect::Hold, Scope::Key(1), (700.0, 500.0, 1400.0)),
    ] {
        let mut script = Script::with_hidden_relapse(seed);
        let on_delivery = begins > lasts;
        script.kind = if on_delivery { Kind::Broker } else { Kind::Store };
        let first = &mut script.faults[0];
        (first.effect, first.scope, first.stall, first.on_delivery) = (effect, scope, None, on_delivery);
        (first.lasts, first.windows) = (lasts, vec![(begins, 6000.0)]);
        // The target follows only the latest fault's script, so the second one has the rest of the same window.
        let mut second = first.clone();
        (second.at, second.windows) = (first.at + second_after, vec![(0.0, 6000.0 - second_after)]);
        second.lasts = (lasts - second_after).max(500.0);
        let control = Run::of(script.clone()).await;
        script.faults.push(second);
        let both = Run::of(script).await;

        let [measured, truth] = [&both, &control].map(|run| {
            let mut rows = run.results.rows.iter().filter(|it| it.fault == fault_id(0));
            rows.find(|it| !on_delivery || it.class.name() == "deliver").unwrap()
        });
        assert!(truth.downtime_ms.value() > Some(0.0), "seed {seed}: {truth:?}");
        for name in [
            "downtime",
            "worst_gap",
            "lost_user_seconds",
            "time_to_recover",
            "time_to_first_success",
            "time_to_first_success_after_heal",
            "drained",
        ] {
            let [measured, truth] = [measured, truth].map(|row| *row.metric(name).unwrap());
            let overlaps = truth.low() <= measured.high() && measured.low() <= truth.high();
            let problem = format!("seed {seed}, heal at {lasts}: {name} is {measured:?}, but {truth:?}");
            problems.extend((!overlaps).then_some(problem));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
