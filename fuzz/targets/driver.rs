//! Fuzzes the harness's side of the driver protocol.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| drop(firedrill_system::driver::fuzz::converse(bytes)));
