//! `linearizability-oracle` fails unless both checkers agree on generated histories. With `bench`, it measures each on
//! [`SETS`], in a process of its own.

#[path = "../../tests/reference/mod.rs"]
mod reference;

use std::{process::Command, time::Duration};

use firedrill_linearizability::{Action, Histories, Limits, Operation, Value, check};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike as _,
};
use porcupine_rs::CheckResult;
use reference::{Shape, generate};

const TIMEOUT: Duration = Duration::from_secs(2);
const SEEDS: u64 = 10;
const UNIQUE: i64 = 1 << 40;
const SETS: [Shape; 7] = [
    shape(200, 5, 20, 0),
    shape(200, 5, 20, 10),
    shape(200, UNIQUE, 20, 0),
    shape(200, UNIQUE, 20, 10),
    shape(5000, 5, 20, 0),
    shape(5000, UNIQUE, 20, 0),
    shape(5000, 5, 0, 0),
];

const fn shape(operations: u64, values: i64, unknown_percent: u32, stale: u64) -> Shape {
    Shape {
        operations,
        concurrency: 5,
        values,
        unknown_percent,
        stale,
        appends: false,
    }
}

#[derive(Clone)]
struct Register;

fn number(value: &Value) -> i64 {
    if let Value::Integer(number) = value {
        *number
    } else {
        -1
    }
}

impl porcupine_rs::Model for Register {
    type State = i64;
    /// With whether its outcome is unknown.
    type Op = (Action, bool);
    type Metadata = ();

    fn init() -> i64 {
        number(&Value::Nil)
    }

    fn step(&state: &i64, (action, is_unknown): &Self::Op) -> (bool, i64) {
        match action {
            Action::Read(value) => (number(value) == state, state),
            Action::Mismatch(value) => (number(value) != state, state),
            Action::Write(value) => (true, number(value)),
            Action::CompareAndSet(from, to) if number(from) == state => (true, number(to)),
            Action::CompareAndSet(..) | Action::Append(_) => (*is_unknown, state),
        }
    }
}

fn porcupine(history: Vec<Operation>) -> Option<bool> {
    let convert = |it: Operation| porcupine_rs::Operation::<Register> {
        client_id: None,
        call_time: it.call as i64,
        return_time: it.done.map_or(i64::MAX, |done| done as i64),
        op: (it.action, it.done.is_none()),
        metadata: None,
    };
    let result = porcupine_rs::check_operations_timeout(&Vec::from_iter(history.into_iter().map(convert)), TIMEOUT);
    (result != CheckResult::Unknown).then_some(result == CheckResult::Ok)
}

fn firedrill(history: Vec<Operation>) -> Option<bool> {
    let histories = Histories::from([(String::new(), history)]);
    let outcome = check(
        &histories,
        &Value::Nil,
        Limits {
            time: TIMEOUT,
            ..Limits::default()
        },
    );
    outcome.undecided.is_empty().then_some(outcome.violated.is_empty())
}

fn compare() {
    let mut counts = [0; 2];
    for seed in 0..1000 {
        let history = generate(
            seed,
            shape(150, [3, 8, UNIQUE][seed as usize % 3], seed as u32 % 10, seed % 7),
        );
        if let Some(expected) = porcupine(history.clone()) {
            assert_eq!(firedrill(history), Some(expected), "seed {seed}");
            counts[usize::from(expected)] += 1;
        }
    }
    println!(
        "agreed on {} violations and {} linearizable histories",
        counts[0], counts[1]
    );
    assert!(counts.iter().all(|count| *count > 200));
}

/// Prints the histories decided, the CPU time of the checks and the peak resident memory.
fn measure(checker: fn(Vec<Operation>) -> Option<bool>, shape: Shape) {
    let usage = || getrusage(UsageWho::RUSAGE_SELF).unwrap();
    let cpu_ms = || (usage().user_time() + usage().system_time()).num_microseconds() as f64 / 1e3;
    let (mut decided, mut spent) = (0, 0.0);
    for seed in 0..SEEDS {
        let (history, before) = (generate(seed, shape), cpu_ms());
        decided += u32::from(checker(history).is_some());
        spent += cpu_ms() - before;
    }
    print!(
        "{decided} of {SEEDS}, {spent:.1} ms, {:.1} MiB",
        usage().max_rss() as f64 / 1024.0
    );
}

fn bench() {
    println!(
        "| Operations | Values | Unknown writes | Stale operations | firedrill | porcupine-rs |\n|---|---|---|---|---|---|"
    );
    for (
        set,
        Shape {
            operations,
            values,
            unknown_percent,
            stale,
            ..
        },
    ) in SETS.into_iter().enumerate()
    {
        let [ours, theirs] = ["firedrill", "porcupine"].map(|checker| {
            let output = Command::new("/proc/self/exe")
                .args([checker, &set.to_string()])
                .output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        });
        let values = if values == UNIQUE {
            "unique".to_owned()
        } else {
            values.to_string()
        };
        println!("| {operations} | {values} | {unknown_percent} % | {stale} | {ours} | {theirs} |");
    }
}

fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [] => compare(),
        ["bench"] => bench(),
        ["firedrill", set] => measure(firedrill, SETS[set.parse::<usize>().unwrap()]),
        ["porcupine", set] => measure(porcupine, SETS[set.parse::<usize>().unwrap()]),
        _ => panic!("usage: linearizability-oracle [bench]"),
    }
}
