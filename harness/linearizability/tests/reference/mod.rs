//! The plain definition of a key, and a generator of its histories. The comparison with porcupine-rs shares them.

use firedrill_linearizability::{Action, Operation, Value};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// Returns the value after `action`, or `None` if its result is impossible.
pub(crate) fn apply(value: &Value, action: &Action) -> Option<Value> {
    match (action, value) {
        (Action::Read(read), _) => (read == value).then(|| value.clone()),
        (Action::Mismatch(expected), _) => (expected != value).then(|| value.clone()),
        (Action::CompareAndSet(from, to), _) => (from == value).then(|| to.clone()),
        (Action::Write(new), _) => Some(new.clone()),
        (Action::Append(end), Value::Text(start)) => Some(Value::Text(format!("{start}{end}").into())),
        (Action::Append(end), _) => Some(Value::Text(end.clone())),
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) operations: u64,
    /// The mean number of completed operations in flight.
    pub(crate) concurrency: u64,
    /// The number of distinct values to write.
    pub(crate) values: i64,
    /// The share of writes without an outcome. Half of them take effect.
    pub(crate) unknown_percent: u32,
    /// The expected number of operations that act on an earlier value.
    pub(crate) stale: u64,
    pub(crate) appends: bool,
}

pub(crate) fn generate(seed: u64, shape: Shape) -> Vec<Operation> {
    let (mut rng, mut held) = (ChaCha8Rng::seed_from_u64(seed), vec![Value::Nil]);
    let operation = |turn: u64| {
        let [earlier, expected] =
            [8, 2].map(|back| held[held.len() - rng.random_range(1..=held.len().min(back))].clone());
        let current = if rng.random_range(0..shape.operations) < shape.stale {
            earlier
        } else {
            held[held.len() - 1].clone()
        };
        let number = rng.random_range(0..shape.values);
        let new = if shape.appends {
            Value::Text(number.to_string().into())
        } else {
            Value::Integer(number)
        };
        let action = match rng.random_range(0..4 + 2 * u32::from(shape.appends)) {
            0 | 1 => Action::Read(current.clone()),
            2 => Action::Write(new),
            3 if expected == current => Action::CompareAndSet(expected, new),
            3 => Action::Mismatch(expected),
            _ => Action::Append(number.to_string().into()),
        };
        let is_unknown = !action.is_read_only() && rng.random_range(0..100) < shape.unknown_percent;
        if !action.is_read_only() && (!is_unknown || rng.random()) {
            held.extend(apply(&current, &action));
        }
        let (at, reach) = (4 * (turn + shape.concurrency), 4 * shape.concurrency);
        let (call, done) = (at - rng.random_range(0..=reach), at + rng.random_range(0..=reach));
        Operation {
            call,
            done: (!is_unknown).then_some(done),
            action,
            origin: "".into(),
        }
    };
    (0..shape.operations).map(operation).collect()
}
