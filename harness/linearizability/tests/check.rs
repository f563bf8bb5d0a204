//! Compares the checker with brute force, and tests its limits and windows.

mod reference;

use std::time::Duration;

use firedrill_linearizability::{Action::*, Value::*, *};
use reference::{Shape, apply, generate};

const LONG: Shape = Shape {
    operations: 2000,
    concurrency: 4,
    values: 1 << 40,
    unknown_percent: 20,
    stale: 0,
    appends: false,
};

fn verdict(history: &[Operation], limits: Limits) -> Result<bool, Exhausted> {
    let histories = Histories::from([(String::new(), history.to_vec())]);
    let outcome = check(&histories, &Nil, limits);
    outcome
        .undecided
        .first()
        .map_or(Ok(outcome.violated.is_empty()), |it| Err(it.1))
}

fn brute_force(value: &Value, rest: &[&Operation]) -> bool {
    let Some(deadline) = rest.iter().filter_map(|it| it.done).min() else {
        return true;
    };
    (0..rest.len()).filter(|it| rest[*it].call <= deadline).any(|it| {
        apply(value, &rest[it].action).is_some_and(|next| brute_force(&next, &[&rest[..it], &rest[it + 1..]].concat()))
    })
}

#[test]
fn agrees_with_brute_force() {
    let mut violations = 0;
    for seed in 0..20_000 {
        let shape = Shape {
            operations: 4 + seed % 7,
            concurrency: seed % 3,
            values: [2, 2, 3, 12, 1000][seed as usize % 5],
            unknown_percent: seed as u32 % 11 * 8,
            stale: 4,
            appends: seed % 4 == 0,
        };
        let history = generate(seed, shape);
        let truth = brute_force(&Nil, &Vec::from_iter(&history));
        assert_eq!(verdict(&history, Limits::default()), Ok(truth), "{history:#?}");
        if !truth {
            violations += 1;
            let window = Window::find(&history, &Nil);
            assert!(
                !brute_force(&Nil, &Vec::from_iter(&window.operations)),
                "{window:#?} of {history:#?}"
            );
        }
    }
    assert!((2000..18_000).contains(&violations), "{violations}");
}

#[test]
fn reaching_a_limit_decides_nothing() {
    let (history, limits) = (generate(1, LONG), Limits::default());
    assert_eq!(verdict(&history, limits), Ok(true));
    assert_eq!(
        verdict(
            &history,
            Limits {
                time: Duration::ZERO,
                ..limits
            }
        ),
        Err(Exhausted::Time)
    );
    assert_eq!(
        verdict(
            &history,
            Limits {
                memory_bytes: 10_000,
                ..limits
            }
        ),
        Err(Exhausted::Memory)
    );
}

#[test]
fn window_of_a_stale_read_has_three_operations() {
    let mut history = generate(2, LONG);
    let actions = [
        Write(Integer(-1)),
        Read(Integer(-1)),
        Write(Text("<b>".into())),
        Read(Integer(-1)),
        Read(Nil),
    ];
    for (call, action) in (9000..).step_by(2).zip(actions) {
        history.push(Operation {
            call,
            done: Some(call + 1),
            action,
            origin: "n1".into(),
        });
    }
    let (window, time) = (Window::find(&history, &Nil), |at: u64| (at - 9000).to_string());
    assert_eq!(
        window.lines(&time),
        [
            "write -1 (n1, 0 to 1)",
            "write \"<b>\" (n1, 4 to 5)",
            "read -1 (n1, 6 to 7)"
        ]
    );
    assert!(window.svg("k", &time).contains("write \"&lt;b&gt;\""));
}
