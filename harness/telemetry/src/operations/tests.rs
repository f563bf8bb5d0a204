use firedrill_core::history::build;
use firedrill_report::trace::Value;

use super::*;

fn header() -> Header {
    firedrill_core::history::fixture::header()
}

fn send(id: u64, ms: u64) -> Operation {
    let subject = Subject::Item {
        item: id,
        log: "c:7".to_owned(),
        author: 1,
        recipients: vec![2],
        group: false,
        client_id: id,
        hash: 0,
        position: Some(id),
        repeated: None,
    };
    build::operation(id, Class::Send, 1, Nanos::from_millis(ms), subject)
}

fn failed(operation: Operation) -> Operation {
    Operation {
        outcome: Outcome::Unknown,
        error: Some("deadline".to_owned()),
        ..operation
    }
}

fn delivered(item: u64, ms: u64) -> Event {
    Event::Delivered(Delivered {
        at: Nanos::from_millis(ms),
        system: "main".to_owned(),
        session: 2,
        user: 2,
        device: 1,
        connection: 1,
        incarnation: 1,
        sequence: item,
        log: "c:7".to_owned(),
        position: item,
        author: 1,
        item: Some(item),
        hash: 0,
        repeated_on_wire: false,
    })
}

fn follow(events: impl IntoIterator<Item = Event>) -> Output {
    let (mut traces, mut output) = (OperationTraces::new(&header()), Output::default());
    events.into_iter().for_each(|it| traces.on_event(&it, &mut output));
    output
}

fn kept(output: &Output, reason: &str) -> usize {
    let spans = output.spans.iter();
    spans
        .filter(|span| span.get("firedrill.sampling.reason") == Some(&reason.into()))
        .count()
}

#[test]
fn retried_message_is_one_trace_linked_to_the_faults_that_it_overlaps() {
    let ms = Nanos::from_millis;
    let fault = |id, at, change| Event::Fault(build::fault(ms(at), id, "n1", change));
    let output = follow([
        fault("1-kill", 10, FaultChange::Requested),
        fault("1-kill", 50, build::healed(ms(50))),
        // Not yet confirmed when the operation ends.
        fault("2-kill", 90, FaultChange::Requested),
        Event::Op(Operation {
            last: false,
            ..failed(send(9, 100))
        }),
        delivered(9, 299),
        Event::Op(Operation {
            attempt: 2,
            intended: ms(100),
            ..send(9, 299)
        }),
        delivered(9, 400),
    ]);
    let [root, first, second, early, late] = &output.spans[..] else {
        panic!("{output:#?}");
    };
    let ids = TraceIds::of(&header());
    assert_eq!((root.start, root.end, &root.error), (ms(100), ms(300), &None));
    assert_eq!(root.links, [ids.fault("2-kill")]);
    assert_eq!(first.get("error.type"), Some(&"deadline".into()));
    assert!(first.error.is_some() && second.error.is_none());
    assert_eq!(second.context, ids.operation(9, 2));
    assert_eq!(second.get("firedrill.attempt"), Some(&Value::Integer(2)));
    for child in [first, second, early, late] {
        assert_eq!(
            (child.context.trace, child.parent),
            (root.context.trace, Some(root.context.span))
        );
    }
    assert_ne!(early.context, late.context);
    assert_eq!(late.get("messaging.message.id"), Some(&"7:9".into()));
    assert_eq!(late.get("messaging.message.id"), root.get("messaging.message.id"));
    assert_eq!(output.finished.len(), 3);
}

#[test]
fn failed_and_slow_operations_are_kept_up_to_their_rates() {
    // Ten seconds at 1,000 per second: a tenth fails, a tenth is slow, and the system traced every thousandth.
    let output = follow((0..10_000).map(|n| {
        let mut operation = send(n, n);
        operation.traced = n % 1000 == 0;
        match n % 10 {
            1 => operation = failed(operation),
            2 => operation.intended = operation.intended.minus(std::time::Duration::from_millis(50)),
            _ => {}
        }
        Event::Op(operation)
    }));
    assert_eq!(kept(&output, "sampled"), 10);
    // The rates, plus a burst of one second.
    assert!(
        (215..=220).contains(&kept(&output, "failed")),
        "{}",
        kept(&output, "failed")
    );
    assert!((50..=55).contains(&kept(&output, "slow")), "{}", kept(&output, "slow"));
    assert_eq!(output.finished.len(), 10_000);
}

#[test]
fn operation_that_the_system_traced_is_kept_beyond_the_budget() {
    let failures = (0..100).map(|id| Operation {
        traced: id == 99,
        ..failed(send(id, 0))
    });
    let output = follow(failures.map(Event::Op));
    assert_eq!(kept(&output, "failed"), 21);
    assert!(output.finished[99].trace.is_some());
}
