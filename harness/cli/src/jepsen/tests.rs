//! Tests the reading of histories.

use super::*;

/// Turns `PROCESS TYPE F VALUE | ...` into EDN.
fn edn(short: &str) -> String {
    let entries = short.split(" | ").map(|it| Vec::from_iter(it.splitn(4, ' ')));
    entries
        .map(|it| {
            format!(
                "{{:process {}, :type :{}, :f :{}, :value {}}}\n",
                it[0], it[1], it[2], it[3]
            )
        })
        .collect()
}

fn exit(text: &str, model: Model, options: &Options) -> u8 {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    check(file.path(), model, options, Format::Human)
        .unwrap_or_else(|exit| exit)
        .code()
}

#[test]
fn outcomes_and_keys_decide_the_verdict() {
    for (short, expected) in [
        ("0 invoke write 1 | 0 ok write 1 | 1 invoke read nil | 1 ok read 1N", 0),
        ("0 invoke write 1 | 0 ok write 1 | 1 invoke read nil | 1 ok read nil", 7),
        (
            "0 invoke write 1 | 0 info write nil | 1 invoke read nil | 1 ok read 1",
            0,
        ),
        (
            "0 invoke write 1 | :nemesis info start nil | 1 invoke read nil | 1 ok read 1",
            0,
        ),
        ("0 invoke write 1 | 0 fail write 1 | 1 invoke read nil | 1 ok read 1", 7),
        ("0 invoke cas [1 2] | 0 ok cas [1 2] :mismatch true", 2),
        ("0 invoke write 1 :key 1 | 0 fail write 1 :key 2", 2),
        ("0 invoke cas [nil 1] | 0 fail cas [nil 1]", 5),
        ("0 invoke cas [nil 1] | 0 fail cas [nil 1] :mismatch true", 7),
    ] {
        let plain = edn(short);
        for text in [
            format!("; a comment\n[{}]", plain.replace('\n', " ")),
            plain.replace('{', "#jepsen.history.Op{"),
            plain,
        ] {
            assert_eq!(exit(&text, Model::CasRegister, &Options::default()), expected, "{text}");
        }
    }
}

#[test]
fn json_lines_start_from_the_initial_value_and_can_time_out() {
    let text = r#"{"process": 0, "type": "invoke", "f": "append", "key": "k", "value": "b"}
        {"process": 1, "type": "invoke", "f": "get", "key": "k"}
        {"process": 1, "type": "ok", "f": "get", "key": "k", "value": "ab"}"#;
    for (initial, seconds, expected) in [("\"a\"", 60, 0), ("nil", 60, 7), ("nil", 0, 5)] {
        let options = Options {
            initial: import::initial(initial).ok(),
            timeout: Some(HumanDuration::from_secs(seconds)),
            ..Options::default()
        };
        assert_eq!(exit(text, Model::Kv, &options), expected);
    }
}

#[test]
fn malformed_history_is_refused_with_its_line() {
    for (second, expected) in [
        ("0 invoke read nil", "in flight"),
        ("1 ok read 1", "has not invoked"),
        ("0 done write 1", "the type `done`"),
        ("0 ok write 2", "differs"),
        ("1 invoke add 2", "no `add`"),
        ("1 invoke read [", "invalid EDN"),
    ] {
        let (line, why) =
            import::parse(&edn(&format!("0 invoke write 1 | {second}")), Model::CasRegister, None).unwrap_err();
        assert!(line == 2 && why.contains(expected), "{second}: {line}: {why}");
    }
}

#[test]
fn pairs_are_keys_only_on_request() {
    let text = edn("0 invoke write [:a 1] | 0 ok write [:a 1] | 1 invoke read [:b nil] | 1 ok read [:b nil]");
    for (independent, expected) in [(None, 2), (Some(true), 0), (Some(false), 7)] {
        let options = Options {
            independent,
            ..Options::default()
        };
        assert_eq!(exit(&text, Model::CasRegister, &options), expected);
    }
}

#[test]
fn different_json_values_are_never_equal() {
    for (written, read, expected) in [
        ("18446744073709551616", "18446744073709551617", 2),
        (r#"{"a": 1, "b": 2}"#, r#"{"a 1 :b": 2}"#, 7),
    ] {
        let text = format!(
            r#"{{"process": 0, "type": "invoke", "f": "write", "value": {written}, "time": 0.5}}
            {{"process": 1, "type": "invoke", "f": "read"}} {{"process": 1, "type": "ok", "f": "read", "value": {read}}}"#
        );
        assert_eq!(exit(&text, Model::CasRegister, &Options::default()), expected);
    }
}
