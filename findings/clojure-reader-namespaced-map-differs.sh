#!/usr/bin/env bash
# clojure-reader 0.7.0: Clojure can print {:a/b 1} as #:a{:b 1}. The crate reads both without an error and finds the key in each, but
# the two maps are not equal. A checker of Jepsen histories then takes one value for two: docs/linearizability.md.
#
# Output:
#   lookups: Some(Int(1)) Some(Int(1)), equal: false
#
# Needs Cargo.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT
cargo init --quiet --vcs none --name finding
cargo add --quiet clojure-reader@=0.7.0
cat >src/main.rs <<'RUST'
use clojure_reader::edn::{Edn, read_string};

fn main() {
    let [plain, short] = ["{:a/b 1}", "#:a{:b 1}"].map(|text| read_string(text).unwrap());
    let key = Edn::key("a/b");
    println!("lookups: {:?} {:?}, equal: {}", plain.get(&key), short.get(&key), plain == short);
}
RUST
cargo run --quiet --target-dir target | tee seen
diff seen - <<<'lookups: Some(Int(1)) Some(Int(1)), equal: false'
