//! Fuzzes the scenario parser.
#![no_main]

use firedrill_chat as _;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| firedrill::scenario::fuzz_load(bytes));
