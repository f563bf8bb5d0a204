//! Runs a directory of scenarios as tests. In your own crate, put this in `tests/drills.rs` with `harness = false`.
//!
//! `cargo run --release --example drills -- leader`

// Registers the `messaging` system that these scenarios use.
use firedrill_chat as _;

pub(crate) fn main() -> std::process::ExitCode {
    let dir = std::env::var_os("DRILLS").unwrap_or_else(|| "scenarios/chat/fault".into());
    firedrill::suite::directory(dir)
}
