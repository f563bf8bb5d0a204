//! Collects the assertions of nodes that are built with the Antithesis SDK. Outside Antithesis, the SDK writes a JSON
//! line for the first success and the first failure of each.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    path::PathBuf,
    sync::Mutex,
};

use firedrill_core::{
    base::lock,
    history::{Event, NodeAssertions, Recorder},
};
use serde::Deserialize;
use serde_json::Value;

use crate::BackendConfig;

const OUTPUT: &str = "ANTITHESIS_SDK_LOCAL_OUTPUT";
const BYTES_MAX: u64 = 64 << 20;
const FAILURES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Assertions {
    pub(super) recorder: Mutex<Option<Recorder>>,
    /// Each start of a node has its own file, because the SDK truncates it.
    files: Mutex<Vec<(String, PathBuf)>>,
}

#[derive(Deserialize)]
struct Line {
    antithesis_assert: Option<Assertion>,
}

#[derive(Deserialize)]
struct Assertion {
    /// False if the line only declares it.
    hit: bool,
    must_hit: bool,
    assert_type: Kind,
    condition: bool,
    message: String,
    #[serde(default)]
    location: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Always,
    Sometimes,
    Reachability,
}

impl Assertions {
    /// Names a new output file in the environment of a starting node, unless that has its own.
    pub(super) fn redirect(
        &self,
        node: &str,
        config: &BackendConfig,
        env: &mut BTreeMap<String, String>,
    ) -> io::Result<()> {
        let mut files = lock(&self.files);
        let start = files.iter().filter(|it| it.0 == node).count() + 1;
        let file = format!("{}.assertions-{start}.jsonl", config.locate(node).1);
        let path = std::path::absolute(config.logs_of(node).join(file))?;
        env.entry(OUTPUT.to_owned())
            .or_insert_with(|| path.display().to_string());
        files.push((node.to_owned(), path));
        Ok(())
    }

    /// Records what the files hold. Only the first call has an effect.
    pub(super) fn record(&self, config: &BackendConfig) {
        let Some(recorder) = lock(&self.recorder).take() else {
            return;
        };
        for (node, path) in lock(&self.files).drain(..).filter(|it| it.1.exists()) {
            let file = path.file_name().unwrap_or_default().display().to_string();
            let (system, node) = config.locate(&node);
            let mut report = NodeAssertions {
                system: system.to_owned(),
                node: node.to_owned(),
                at: config.clock.now(),
                file,
                ..NodeAssertions::default()
            };
            let mut bytes = Vec::new();
            report.unreadable = match File::open(&path).and_then(|it| it.take(BYTES_MAX).read_to_end(&mut bytes)) {
                Ok(count) => (count as u64 == BYTES_MAX).then(|| format!("it has over {} MiB", BYTES_MAX >> 20)),
                Err(error) => Some(error.to_string()),
            };
            parse(&bytes, &mut report);
            recorder.record(Event::custom(report));
        }
    }
}

fn parse(bytes: &[u8], report: &mut NodeAssertions) {
    for (number, line) in (1..)
        .zip(bytes.split(|byte| *byte == b'\n'))
        .filter(|it| !it.1.trim_ascii().is_empty())
    {
        let line = serde_json::from_slice::<Line>(line)
            .map_err(|error| report.unreadable = Some(format!("line {number}: {error}")));
        let Some(it) = line.ok().and_then(|it| it.antithesis_assert).filter(|it| it.hit) else {
            continue;
        };
        let has_failed = match it.assert_type {
            Kind::Always => !it.condition,
            Kind::Reachability if !it.must_hit => true,
            // These describe coverage, which no single run owes.
            Kind::Reachability | Kind::Sometimes => continue,
        };
        report.held += u64::from(!has_failed);
        if has_failed && report.failed.len() < FAILURES_MAX {
            let place = it.location["file"]
                .as_str()
                .map(|file| format!(" ({file}:{})", it.location["begin_line"]));
            report
                .failed
                .push(format!("{:.300}{:.300}", it.message, place.unwrap_or_default()));
        }
    }
}

#[test]
fn only_a_false_always_or_a_reached_unreachable_fails() {
    let lines = [
        ("always", false, true, false),
        ("always", true, true, true),
        ("always", true, false, false),
        ("sometimes", true, true, false),
        ("reachability", true, true, true),
        ("reachability", false, false, false),
        ("reachability", true, false, false),
    ]
    .map(|(kind, hit, must_hit, condition)| {
        let fields = format!(r#""assert_type":"{kind}","hit":{hit},"must_hit":{must_hit},"condition":{condition}"#);
        format!(r#"{{"antithesis_assert":{{{fields},"message":"{kind}"}}}}"#)
    });
    let mut report = NodeAssertions::default();
    parse(
        (lines.join("\n") + "\n{\"antithesis_sdk\":{}}\n").as_bytes(),
        &mut report,
    );
    assert_eq!((report.held, &report.unreadable), (1, &None));
    assert_eq!(report.failed, ["always", "reachability"]);
    parse(b"{\"antithesis_as", &mut report);
    assert!(report.unreadable.is_some());
}
