//! Tests the output of `firedrill history`, and what each command does with a truncated or changed history.

use std::{fs, io, process::Output};

use firedrill_core::history::{FILE_NAME, Recorder, RecorderLimits, raw, synthetic::Script};

use crate::common::{Bench, assert_output, single_node};

/// Writes a synthetic history into `out`, and returns it as JSON Lines.
fn synthetic(bench: &Bench) -> String {
    fs::create_dir(bench.path("out")).unwrap();
    let (script, file) = (Script::default(), bench.path("out").join(FILE_NAME));
    let recorder = Recorder::create(&file, script.header(), RecorderLimits::default()).unwrap();
    let mut text = serde_json::to_string(&script.header()).unwrap() + "\n";
    for event in script.events() {
        text.push_str(&serde_json::to_string(&event).unwrap());
        text.push('\n');
        recorder.record(event);
    }
    recorder.finish().unwrap();
    text
}

fn unpack(bench: &Bench) -> Vec<Vec<u8>> {
    raw::records(&bench.path("out").join(FILE_NAME))
}

fn pack(bench: &Bench, records: &[Vec<u8>]) {
    bench.write(&format!("out/{FILE_NAME}"), raw::pack(records));
}

/// Returns the exit code, standard output and standard error.
fn parts(output: Output) -> (Option<i32>, String, String) {
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code(), stdout, stderr)
}

pub(super) fn prints_the_intact_records_and_then_any_problem() {
    let bench = Bench::new();
    let records = synthetic(&bench);
    let (code, stdout, stderr) = parts(bench.output(&["history", "out"]));
    assert_eq!((code, stdout == records, &*stderr), (Some(0), true, ""));

    let file = format!("out/{FILE_NAME}");
    let (code, stdout, stderr) = parts(bench.output(&["history", &file, "--type=phase", "--type=phases"]));
    let phases = records.lines().filter(|line| line.starts_with(r#"{"type":"phase""#));
    assert_eq!((code, Vec::from_iter(stdout.lines())), (Some(0), phases.collect()));
    assert!(stderr.contains("no event matches `--type phases`"), "{stderr}");

    let mut cut = unpack(&bench);
    cut.last_mut().unwrap().truncate(10);
    pack(&bench, &cut);
    let (code, stdout, stderr) = parts(bench.output(&["history", "out"]));
    assert_eq!((code, stdout == records), (Some(5), true), "{stderr}");
    assert!(stderr.contains("truncated after record"), "{stderr}");
}

pub(super) fn closed_pipe_ends_the_command_early_and_a_full_disk_fails_it() {
    let bench = Bench::new();
    // A command that read on to the end would report the extra record.
    synthetic(&bench);
    let mut extended = unpack(&bench);
    extended.push(raw::json_record(b"{}"));
    pack(&bench, &extended);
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

pub(super) fn no_command_passes_a_changed_or_truncated_history() {
    let bench = Bench::new();
    let scenario = single_node().replace("checks: all", "checks: all, recovery: [send.worst_gap < 10ms]");
    assert_output(&bench.run(&scenario, &["--backend=sim"]), 6, &[]);
    let records = unpack(&bench);
    let (other, intact) = (Bench::new(), fs::read(bench.path("out").join(FILE_NAME)).unwrap());
    bench.write(&format!("intact/{FILE_NAME}"), &intact);
    let baseline = other.write(FILE_NAME, &intact);
    let baseline = baseline.parent().unwrap().to_str().unwrap();

    // Relax the budget in the scenario and in the header, as if the run had always had it.
    let relax = |text: &str| text.replace("send.worst_gap < 10ms", "send.worst_gap < 10s");
    bench.write("scenario.yaml", relax(&scenario));
    let changed = raw::edit_json(&records, relax);
    assert!(changed[0] != records[0]);
    for (records, code, message) in [
        (&changed[..], 2, "was changed after the run"),
        (&changed[..changed.len() - 1], 5, "the closing record is missing"),
    ] {
        pack(&bench, records);
        let resume = ["run", "scenario.yaml", "--out=out", "--backend=sim", "--resume"];
        assert_output(&bench.output(&resume), 2, &[message]);
        for args in [
            &["check", "out"][..],
            &["history", "out", "--type=phase"],
            &["replay", "out"],
            &["report", "out"],
            &["compare", baseline, "."],
        ] {
            assert_output(&bench.output(args), code, &[message]);
        }
    }
    assert_output(
        &bench.output(&["compare", baseline, "."]),
        5,
        &["1 run of B did not complete"],
    );
}
