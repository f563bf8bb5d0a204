//! Fuzzes the reader of Jepsen's histories.
#![no_main]

#[path = "../edn.rs"]
mod edn;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    edn::check(bytes);
});
