//! Tests of the injected bugs. The scenarios in `scenarios/negative` show that each has its effect and is detected.

use super::support::{Shard, fence, send};
use crate::chat::InjectedBug;

/// Sends 205 messages one at a time, and returns the client ids that the recipient gets, and the state's digest.
fn deliveries_with(bug: Option<InjectedBug>) -> (Vec<u64>, u64) {
    let mut shard = Shard::alone();
    let [ann, bob] = shard.clients();
    shard.machine.set_injected_bugs(bug);
    for n in 1..=205 {
        shard.run(send(ann, bob.0, n, "x"));
        shard.pump();
    }
    let deliveries = shard.deliveries(bob.0, 1);
    assert!(
        deliveries.iter().zip(1..).all(|(it, n)| it.0 == n),
        "{bug:?} leaves a gap in the sequence"
    );
    (
        deliveries.iter().map(|it| it.1).collect(),
        shard.machine.digest().unwrap(),
    )
}

#[test]
fn delivery_bugs_strike_at_their_intervals() {
    let changed = |change: fn(u64) -> Vec<u64>| (1..=205).flat_map(change).collect::<Vec<_>>();
    assert_eq!(deliveries_with(None).0, changed(|n| vec![n]));
    let twice = changed(|n| vec![n; 1 + usize::from(n % 50 == 0)]);
    assert_eq!(deliveries_with(Some(InjectedBug::Redeliver)).0, twice);
    let dropped = changed(|n| vec![n; usize::from(n % 100 != 0)]);
    assert_eq!(deliveries_with(Some(InjectedBug::DropDelivery)).0, dropped);
    let swapped = changed(|n| match n % 50 {
        0 => vec![],
        1 if n > 1 => vec![n, n - 1],
        _ => vec![n],
    });
    assert_eq!(deliveries_with(Some(InjectedBug::Reorder)).0, swapped);
}

#[test]
fn last_held_delivery_is_released_after_timeout() {
    let mut shard = Shard::alone();
    let [ann, bob] = shard.clients();
    shard.machine.set_injected_bugs(InjectedBug::Reorder);
    for n in 1..=50 {
        shard.run(send(ann, bob.0, n, "x"));
    }
    shard.pump();
    assert_eq!(shard.deliveries(bob.0, 1).len(), 49);
    shard.time_ms += 1000;
    assert_eq!(shard.apply(fence(&[])).delivered, [bob.0].into());
    assert_eq!(shard.deliveries(bob.0, 1).len(), 50);
}

#[test]
fn replicas_with_same_bug_do_not_diverge() {
    for &bug in InjectedBug::ALL {
        assert_eq!(deliveries_with(Some(bug)), deliveries_with(Some(bug)), "{bug:?}");
    }
}
