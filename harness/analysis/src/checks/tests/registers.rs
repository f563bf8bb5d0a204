//! The checks that read registers and a node's own assertions.

use firedrill_core::history::{
    Class, FinalValue, NodeAssertions, RegisterCall::*, RegisterOperation, RegisterReply::*, build,
};

use super::*;

pub(super) const COVERED: [&str; 2] = ["linearizable", "node-assertion"];

fn verdict(check: &str, events: Vec<Event>) -> Verdict {
    evaluate(
        script().header(),
        events,
        &[crate::checks::checker_named(check).unwrap()],
    )[0]
    .verdict
}

#[test]
fn final_value_must_follow_from_the_outcome_of_the_write() {
    for (outcome, last, expected) in [
        (Outcome::Ok, Some(Value(Some(7))), Verdict::Pass),
        (Outcome::Ok, Some(Value(None)), Verdict::Fail),
        (Outcome::Ok, Some(Written), Verdict::Unknown),
        (Outcome::Ok, None, Verdict::Unknown),
        (Outcome::Unknown, Some(Value(Some(7))), Verdict::Pass),
        (Outcome::Unknown, Some(Value(None)), Verdict::Unknown),
        (Outcome::Failed, Some(Value(Some(7))), Verdict::Fail),
    ] {
        let (key, at) = ("r:0".to_owned(), Nanos::from_millis(5000));
        let subject = RegisterOperation {
            key: key.clone(),
            call: Write(7),
            reply: (outcome == Outcome::Ok).then_some(Written),
        };
        let mut write = build::operation(1, Class::Register, 0, Nanos(0), Subject::custom(subject));
        write.outcome = outcome;
        let read = last.map(|reply| {
            Event::custom(FinalValue {
                node: None,
                system: write.system.clone(),
                key,
                began: at,
                at,
                reply,
            })
        });
        assert_eq!(
            verdict(COVERED[0], read.into_iter().chain([Event::Op(write)]).collect()),
            expected,
            "{outcome:?} {last:?}"
        );
    }
}

#[test]
fn failed_or_unreadable_assertions_do_not_pass() {
    let held = NodeAssertions {
        system: "main".to_owned(),
        held: 1,
        ..NodeAssertions::default()
    };
    let failed = NodeAssertions {
        failed: vec!["x".to_owned()],
        ..held.clone()
    };
    let unreadable = NodeAssertions {
        unreadable: Some("x".to_owned()),
        ..held.clone()
    };
    let verdicts = [held, failed, unreadable].map(|it| verdict(COVERED[1], vec![Event::custom(it)]));
    assert_eq!(verdicts, [Verdict::Pass, Verdict::Fail, Verdict::Unknown]);
}
