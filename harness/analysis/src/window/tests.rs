use std::sync::Arc;

use firedrill_core::{
    base::Nanos,
    history::{Event, Header, SystemDrained, build},
};

use super::History;

#[test]
fn custom_events_are_indexed_by_system_and_time() {
    let sample = |at, system: &str| {
        Event::custom(SystemDrained {
            at: Nanos(at),
            system: system.to_owned(),
        })
    };
    let original = sample(1, "a");
    let mut changed = original.clone();
    changed.get_mut::<SystemDrained>().expect("a sample").at = Nanos(3);
    let history = History::new(Header::default(), vec![changed, sample(2, "b"), original]);
    let times: Vec<u64> = history.systems["a"]
        .events::<SystemDrained>()
        .map(|it| it.at.0)
        .collect();
    assert_eq!(times, [1, 3]);
}

#[test]
fn only_equal_statuses_share_memory() {
    let samples =
        [(1, 7), (2, 8), (3, 7)].map(|(ms, term)| build::observed(ms, "n1", Some(build::status(|it| it.term = term))));
    let history = History::new(Header::default(), samples.clone().map(Event::Observed).into());
    let kept = &history.systems["main"].observed;
    assert_eq!(*kept, samples);
    assert!(Arc::ptr_eq(
        kept[0].status.as_ref().unwrap(),
        kept[2].status.as_ref().unwrap()
    ));
}
