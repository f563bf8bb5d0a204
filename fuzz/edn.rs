//! The body of the fuzz target for Jepsen's histories.

#[path = "../harness/cli/src/jepsen/import.rs"]
mod import;

use firedrill_linearizability::{Limits, Window};
use import::Model;

/// Reads and checks `bytes` with each model. Returns whether one of them accepts it.
pub(crate) fn check(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let initial = import::initial(&text).unwrap_or_default();
    let limits = Limits {
        memory_bytes: 1 << 20,
        ..Limits::default()
    };
    let accepted = [
        (Model::CasRegister, None),
        (Model::CasRegister, Some(true)),
        (Model::Kv, None),
    ]
    .map(|(model, independent)| {
        let histories = import::parse(&text, model, independent).inspect_err(|(line, why)| {
            assert!(
                (1..=text.split('\n').count() as u64).contains(line) && !why.is_empty(),
                "{line}: {why}"
            );
        });
        let Ok(histories) = histories else { return false };
        for key in firedrill_linearizability::check(&histories, &initial, limits).violated {
            let window = Window::find(&histories[key], &initial);
            assert!(window.svg(key, &|at| import::line(at).to_string()).contains("<svg"));
        }
        true
    });
    accepted.contains(&true)
}
