//! Tests the output of `firedrill history`, and what each command does with a truncated or changed history.

use std::{fs, io, process::Output};

use firedrill_core::history::{FILE_NAME, synthetic::Script};

use crate::common::{Bench, assert_output, single_node};

/// Writes a synthetic history into `out`, and returns its text.
fn synthetic(bench: &Bench) -> String {
    fs::create_dir(bench.path("out")).unwrap();
    Script::default().write(&bench.path("out").join(FILE_NAME)).unwrap();
    unpack(bench)
}

fn unpack(bench: &Bench) -> String {
    let file = fs::File::open(bench.path("out").join(FILE_NAME)).unwrap();
    String::from_utf8(zstd::decode_all(file).unwrap()).unwrap()
}

fn pack(bench: &Bench, text: &str) {
    bench.write(
        &format!("out/{FILE_NAME}"),
        zstd::encode_all(text.as_bytes(), 1).unwrap(),
    );
}

fn without_closing_record(text: &str) -> &str {
    &text[..=text.trim_end().rfind('\n').unwrap()]
}

/// Returns the exit code, standard output and standard error.
fn parts(output: Output) -> (Option<i32>, String, String) {
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code(), stdout, stderr)
}

#[test]
fn prints_the_intact_records_and_then_any_problem() {
    let bench = Bench::new();
    let text = synthetic(&bench);
    let records = without_closing_record(&text);
    let (code, stdout, stderr) = parts(bench.output(&["history", "out"]));
    assert_eq!((code, stdout == records, &*stderr), (Some(0), true, ""));

    let file = format!("out/{FILE_NAME}");
    let (code, stdout, stderr) = parts(bench.output(&["history", &file, "--type=phase", "--type=phases"]));
    let phases = records.lines().filter(|line| line.starts_with(r#"{"type":"phase""#));
    assert_eq!((code, Vec::from_iter(stdout.lines())), (Some(0), phases.collect()));
    assert!(stderr.contains("no event matches `--type phases`"), "{stderr}");

    pack(&bench, &text[..text.len() - 10]);
    let (code, stdout, stderr) = parts(bench.output(&["history", "out"]));
    assert_eq!((code, stdout == records), (Some(5), true), "{stderr}");
    assert!(stderr.contains("truncated after record"), "{stderr}");
}

#[test]
fn closed_pipe_ends_the_command_early_and_a_full_disk_fails_it() {
    let bench = Bench::new();
    // A command that read on to the end would report the extra line.
    pack(&bench, &(synthetic(&bench) + "{}\n"));
    for args in [&["history", "out"][..], &["history", "out", "--type=health_check"]] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let (code, _, stderr) = parts(bench.firedrill(args).stdout(writer).output().unwrap());
        assert_eq!((code, &*stderr), (Some(0), ""), "{args:?}");
    }
    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let output = bench.firedrill(&["history", "out"]).stdout(full).output().unwrap();
    assert_output(&output, 1, &["failed to print the history"]);
}

#[test]
fn no_command_passes_a_changed_or_truncated_history() {
    let bench = Bench::new();
    let scenario = single_node().replace("checks: all", "checks: all, recovery: [send.worst_gap < 10ms]");
    assert_output(&bench.run(&scenario, &["--backend=sim"]), 6, &[]);
    let text = unpack(&bench);
    bench.write(
        &format!("intact/{FILE_NAME}"),
        fs::read(bench.path("out").join(FILE_NAME)).unwrap(),
    );

    // Relax the budget in the scenario and in the header, as if the run had always had it.
    let relax = |text: &str| text.replace("send.worst_gap < 10ms", "send.worst_gap < 10s");
    bench.write("scenario.yaml", relax(&scenario));
    let changed = relax(&text);
    assert!(changed.lines().next() != text.lines().next());
    for (text, code, message) in [
        (&*changed, 2, "was changed after the run"),
        (without_closing_record(&changed), 5, "the closing record is missing"),
    ] {
        pack(&bench, text);
        let resume = ["run", "scenario.yaml", "--out=out", "--backend=sim", "--resume"];
        assert_output(&bench.output(&resume), 2, &[message]);
        for args in [
            &["check", "out"][..],
            &["history", "out", "--type=phase"],
            &["replay", "out"],
            &["report", "out"],
            &["compare", "intact", "."],
        ] {
            assert_output(&bench.output(args), code, &[message]);
        }
    }
    assert_output(
        &bench.output(&["compare", "intact", "."]),
        5,
        &["1 runs of B did not complete"],
    );
}
