//! Tests of the command and the library that run in virtual time, or start no run. Those that start real processes are
//! in `backends`.

mod batch;
mod benches;
#[path = "../common/mod.rs"]
mod common;
mod fail_fast;
mod fuzz_smoke;
mod history;
mod mitigations;
mod offline;
mod options;
mod presets;
mod repeated_steps;
mod replay;
mod scenarios;
#[path = "../../../../target-service/tests/simulation.rs"]
mod simulation;
#[path = "../../../../target-service/tests/two_systems.rs"]
mod two_systems;
