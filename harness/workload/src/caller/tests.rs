use std::assert_matches;

use firedrill_core::{
    base::{RngStreams, RunClock},
    history::{Header, Recorder},
};

use super::*;

fn log(shares_items: bool) -> (Arc<CallerLog>, RunClock, Recorder) {
    let (recorder, clock) = (Recorder::in_memory(Header::default()), RunClock::start_virtual());
    let engine = Engine::new("main", 0, recorder.clone(), clock, RngStreams::new(1));
    (CallerLog::new(engine, shares_items), clock, recorder)
}

fn ok(id: u64, times_ms: Option<(u64, u64)>) -> CallerOperation {
    CallerOperation {
        id,
        outcome: Outcome::Ok,
        sent: times_ms.map(|it| Nanos::from_millis(it.0)),
        done: times_ms.map(|it| Nanos::from_millis(it.1)),
        error: String::new(),
    }
}

fn problems(recorder: &Recorder) -> Vec<String> {
    let events = recorder.recorded().events.into_iter();
    let problem = |event| match event {
        Event::Harness(it) if it.kind == HarnessKind::MissingRecords => Some(it.text),
        _ => None,
    };
    events.filter_map(problem).collect()
}

#[tokio::test(start_paused = true)]
async fn latency_counts_from_the_schedule_and_omissions_are_noticed() {
    let (log, clock, recorder) = log(false);
    let (_, mut load) = log.schedule(Class::Request, 10).unwrap();
    load.start().await.unwrap();
    // Operations are due at 200, 300 and so on up to 2100 ms.
    clock.sleep(Duration::from_millis(2150)).await;
    log.submit(&[ok(1, Some((2000, 2100)))]).unwrap();
    load.stats().analyze(&recorder);
    let progress = load.progress().classes[&Class::Request];
    // The nine others that were due over a second ago count as hanging.
    assert_eq!((progress.success, progress.p99_ms), (Some(0.1), Some(1900.0)));

    load.stop_sending().await;
    log.close(None, true);
    assert_eq!(
        problems(&recorder),
        ["the caller did not submit 19 of its 20 scheduled operations"]
    );
}

#[tokio::test(start_paused = true)]
async fn invalid_operation_rejects_the_whole_request() {
    let (log, clock, recorder) = log(false);
    log.schedule(Class::Put, 10).unwrap();
    clock.sleep(Duration::from_secs(1)).await;
    let valid = ok(1, Some((200, 210)));
    for (invalid, expected) in [
        (valid.clone(), "submitted before"),
        (ok(0, Some((300, 310))), "needs an id"),
        (ok(2, None), "needs the times"),
        (ok(2, Some((310, 300))), "run's clock"),
        (ok(2, Some((300, 1200))), "run's clock"),
        (ok(9, Some((300, 310))), "was due at 1000000000"),
    ] {
        let error = log.submit(&[valid.clone(), invalid]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(recorder.len(), 0);
    log.submit(std::slice::from_ref(&valid)).unwrap();
    assert!(log.submit(&[valid]).is_err());
}

#[tokio::test(start_paused = true)]
async fn run_without_a_load_needs_an_acknowledged_write() {
    for (outcome, expected) in [(Outcome::Ok, 0), (Outcome::Unknown, 1)] {
        let (log, _, recorder) = log(false);
        log.submit(&[CallerOperation { outcome, ..ok(1, None) }]).unwrap();
        log.close(Some(&[]), true);
        assert_eq!(problems(&recorder).len(), expected);
        assert!(log.submit(&[ok(2, None)]).is_err(), "it would follow the read-back");
    }
}

#[tokio::test(start_paused = true)]
async fn ids_do_not_collide_with_those_of_another_load() {
    let (log, _, recorder) = log(true);
    log.submit(&[ok(7, None)]).unwrap();
    log.close(Some(&[7]), false);
    let [Event::Op(write), Event::Read(read)] = &recorder.recorded().events[..] else {
        panic!("a write and a read were expected")
    };
    assert_matches!(write.subject, Subject::Item { item, .. } if item == ID_LIMIT + 7);
    assert_eq!(read.items[0].item, Some(ID_LIMIT + 7));
}
