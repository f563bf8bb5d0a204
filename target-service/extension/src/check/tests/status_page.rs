//! Tests `false-all-clear` on a run in which all users lose their sessions.

use super::{
    chat_fixture::{ChatFixture, header},
    *,
};
use crate::check::false_all_clear::FalseAllClear;
use crate::history::{PageHealth, StatusPageReport, StatusPageSample};

/// The checks that this file violates.
pub(super) const COVERED: [&str; 1] = ["false-all-clear"];

/// When all sessions are lost and when the last one reconnects, in milliseconds.
const LOST: u64 = 10_000;
const BACK: u64 = 24_000;

fn page_sample(ms: u64, health: Option<PageHealth>) -> Event {
    Event::custom(StatusPageSample {
        requested: Nanos::from_millis(ms),
        at: Nanos::from_millis(ms + 3),
        system: "main".to_owned(),
        report: health.map(|health| StatusPageReport {
            health,
            sessions: Some(8),
            sessions_before: 8,
            backlog: Some(0),
            reasons: Vec::new(),
        }),
    })
}

/// Builds a run in which all sessions drop at [`LOST`] and reconnect one by one. `page` gives the status page's report
/// at each time.
fn outage_events(page: impl Fn(u64) -> Option<PageHealth>) -> Vec<Event> {
    let mut chat = ChatFixture::of(4);
    for user in 1..=4 {
        for device in 1..=2 {
            let lost = SessionChange::Lost {
                reason: "closed".to_owned(),
            };
            let back = SessionChange::Connected {
                connection: 2,
                after: 0,
            };
            chat.change_session((user, device), LOST, lost);
            let turn = (user - 1) * 2 + u64::from(device);
            chat.change_session((user, device), BACK - (8 - turn) * 1000, back);
        }
    }
    let requested = (0..160).map(|n| n * 250);
    chat.events.extend(requested.map(|ms| page_sample(ms, page(ms))));
    chat.finish()
}

fn run_check(page: impl Fn(u64) -> Option<PageHealth>) -> Finding {
    evaluate(header(), outage_events(page), &[&FalseAllClear]).remove(0)
}

/// A correct status page that takes three seconds to detect the outage and two to confirm recovery.
fn correct_page(ms: u64) -> Option<PageHealth> {
    Some(match ms {
        ms if !(LOST + 3000..BACK + 2000).contains(&ms) => PageHealth::AllClear,
        ms if ms < BACK => PageHealth::Degraded,
        _ => PageHealth::Unknown,
    })
}

#[test]
fn all_clear_after_sessions_reconnect_passes() {
    let found = run_check(correct_page);
    assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    // One assertion per sample between the end of the grace period and the recovery.
    assert_eq!(found.assertions, (BACK - LOST - 4000) / 250);
}

#[test]
fn all_clear_before_last_reconnect_fails() {
    let found = run_check(|ms| {
        if ms == BACK - 500 {
            Some(PageHealth::AllClear)
        } else {
            correct_page(ms)
        }
    });
    assert_eq!((found.verdict, found.violated), (Verdict::Fail, 1), "{found:?}");
    let counterexample = found.counterexample.unwrap_or_default();
    assert!(
        counterexample.contains("reported all clear at 23.503 s"),
        "{counterexample}"
    );
    assert!(
        counterexample.contains("from 10.000 s to 24.000 s: sessions had not reconnected"),
        "{counterexample}"
    );
}

#[test]
fn silent_page_fails_but_one_lost_response_passes() {
    let silent = run_check(|ms| (!(LOST..BACK).contains(&ms)).then_some(PageHealth::AllClear));
    assert_eq!(silent.verdict, Verdict::Fail, "{silent:?}");
    assert!(
        silent
            .counterexample
            .is_some_and(|counterexample| counterexample.contains("did not respond from"))
    );
    let one = run_check(|ms| (ms != LOST + 6000).then(|| correct_page(ms)).flatten());
    assert_eq!(one.verdict, Verdict::Pass, "{one:?}");
}

#[test]
fn not_exercised_without_an_outage() {
    let chat = ChatFixture::of(4);
    let mut events = chat.finish();
    let without = evaluate(header(), events.clone(), &[&FalseAllClear]).remove(0);
    assert_eq!(without.verdict, Verdict::NotExercised);
    assert!(without.reason.is_some_and(|reason| reason.contains("no status page")));
    events.extend((0..160).map(|n| page_sample(n * 250, Some(PageHealth::AllClear))));
    let healthy = evaluate(header(), events, &[&FalseAllClear]).remove(0);
    assert_eq!(healthy.verdict, Verdict::NotExercised, "{healthy:?}");
}

#[test]
fn all_clear_during_long_stall_fails() {
    let stalled_until = |to_ms| {
        let script = Script {
            outages: vec![OutageSpec::ms(4500, to_ms, Effect::Stall)],
            ..script()
        };
        let mut events = script.events();
        events.extend((0..60).map(|n| page_sample(n * 250, Some(PageHealth::AllClear))));
        evaluate(script.header(), events, &[&FalseAllClear]).remove(0)
    };
    let found = stalled_until(5500);
    assert_eq!(
        found.verdict,
        Verdict::NotExercised,
        "the outage is shorter than the grace period: {found:?}"
    );
    let found = stalled_until(12_000);
    assert_eq!(found.verdict, Verdict::Fail, "{found:?}");
    assert!(
        found
            .counterexample
            .is_some_and(|counterexample| counterexample.contains("no message was accepted"))
    );
}
