//! An outage that is still going on when the next fault begins. That fault is harmless here, so the whole outage is the first one's.

use crate::{
    Run,
    script::{Effect, Kind, Scope, Script, fault_id},
};

/// The truth is the same script without the second fault, which the other tests compare with the target's log.
#[tokio::test]
async fn harmless_fault_during_an_outage_leaves_the_truth_in_every_interval() {
    let mut problems = Vec::new();
    for (seed, effect, scope, second_after) in [
        (0, Effect::Refuse, Scope::All, 2700.0),
        (1, Effect::Refuse, Scope::All, 2700.0),
        (2, Effect::Hold, Scope::All, 2700.0),
        (3, Effect::Hold, Scope::Key(1), 2700.0),
        (4, Effect::Refuse, Scope::Key(1), 2700.0),
        (5, Effect::Errors(5), Scope::All, 2700.0),
        // No operation has exceeded the latency limit of 1 s when the second fault begins.
        (6, Effect::Hold, Scope::All, 800.0),
        (9, Effect::Hold, Scope::Key(1), 800.0),
    ] {
        let mut script = Script::with_hidden_relapse(seed);
        script.kind = Kind::Store;
        let first = &mut script.faults[0];
        (first.effect, first.scope, first.stall) = (effect, scope, None);
        (first.lasts, first.windows) = (500.0, vec![(0.0, 6000.0)]);
        // The target follows only the latest fault's script, so the second one has the rest of the same window.
        let mut second = first.clone();
        (second.at, second.windows) = (first.at + second_after, vec![(0.0, 6000.0 - second_after)]);
        let control = Run::of(script.clone()).await;
        script.faults.push(second);
        let both = Run::of(script).await;

        for name in ["downtime", "worst_gap", "lost_user_seconds", "time_to_recover"] {
            let [measured, truth] = [&both, &control].map(|run| {
                let row = run.results.rows.iter().find(|it| it.fault == fault_id(0)).unwrap();
                *row.metric(name).unwrap()
            });
            assert!(truth.value() > Some(0.0), "seed {seed}: {name} is {truth:?}");
            let overlaps = truth.low() <= measured.high() && measured.low() <= truth.high();
            problems.extend((!overlaps).then(|| format!("seed {seed}: {name} is {measured:?}, but {truth:?}")));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
