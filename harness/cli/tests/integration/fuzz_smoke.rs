//! Fuzzes the parsers with few enough seeded mutants to run with every test. `fuzz/README.md` explains how to read a
//! failure.

#[path = "../../../../fuzz/edn.rs"]
mod edn;
#[expect(dead_code, reason = "no corpus here is generated")]
#[path = "../../../../fuzz/mutate.rs"]
mod mutate;

use std::path::Path;

use firedrill::{
    history::{ReadLimits, fuzz_read, read_from},
    scenario::fuzz_load,
};
use firedrill_core::history::raw;

pub(super) fn scenario() {
    // The bundled scenarios are the corpus, so it never goes stale.
    let all = mutate::files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios"));
    let files: Vec<Vec<u8>> = all
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|extension| extension == "yaml"))
        .map(|(_, bytes)| bytes)
        .collect();
    mutate::smoke("scenario", &files, fuzz_load);
}

pub(super) fn history() {
    let mut corpus = seeds("history");
    // One event of each type. Mutants of a file that no longer parses would reach little code.
    let lines = include_str!("../../../../fuzz/corpus/history/all.jsonl").lines();
    let records: Vec<_> = lines.map(|line| raw::json_record(line.as_bytes())).collect();
    let compressed = raw::pack(&records);
    let read = read_from(&compressed[..], ReadLimits::default()).expect("the corpus has the current format");
    assert_eq!(read.events.len() + 1, records.len());
    corpus.push(compressed);
    mutate::smoke("history", &corpus, fuzz_read);
}

fn seeds(target: &str) -> Vec<Vec<u8>> {
    let files = mutate::files(&mutate::corpus_of(target));
    files.into_iter().map(|(_, bytes)| bytes).collect()
}

pub(super) fn edn() {
    assert!(
        seeds("edn").iter().all(|it| edn::check(it)),
        "a seed is no longer valid"
    );
    mutate::smoke("edn", &seeds("edn"), |bytes| _ = edn::check(bytes));
}

pub(super) fn driver() {
    use firedrill_system::driver::fuzz::converse;
    assert_eq!(converse(&seeds("driver")[0]), Ok(()), "the seed is no longer valid");
    mutate::smoke("driver", &seeds("driver"), |bytes| _ = converse(bytes));
}
