//! Integration tests that need only the Rust toolchain. Tests that need other programs are in `backends`.

mod api;
mod batch;
mod benches;
mod calibration;
mod closures;
mod clusters;
#[path = "../common/mod.rs"]
mod common;
mod display;
mod drivers;
mod fake_broker;
mod fault_engine;
mod fuzz_smoke;
mod invalid_input;
mod long_history;
mod mitigations;
mod offline;
mod options;
mod presets;
mod repeated_steps;
mod replay;
mod scenarios;
mod serve;
#[path = "../../../../target-service/tests/simulation.rs"]
mod simulation;
mod telemetry;
mod termination;
#[path = "../../../../target-service/tests/two_systems.rs"]
mod two_systems;
