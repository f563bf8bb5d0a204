//! Fuzzes the history reader with compressed and uncompressed input.
#![no_main]

use firedrill_chat as _;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| firedrill::history::fuzz_read(bytes));
