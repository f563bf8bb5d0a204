//! Histories in Jepsen's form: `firedrill check --model` reads them, and `firedrill history --edn` writes them.

mod export;
mod import;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use firedrill_core::base::{Exit, HumanDuration};
use firedrill_linearizability::{Limits, Value, Window};
use serde_json::json;

use crate::spinner::spinner;

pub(crate) use self::export::export;
use self::import::Model;
use crate::{
    error::{Ended, OrExit as _, fail},
    output::{Format, github, out, out_json},
};

/// How to check a file.
#[derive(Debug, Default, clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Check one file in EDN or JSON Lines for linearizability; see docs/linearizability.md
    #[arg(long, value_enum)]
    pub(crate) model: Option<Model>,
    /// What each key holds at first, in EDN, such as 0 or '""' [default: nil]
    #[arg(long, value_name = "VALUE", requires = "model", allow_negative_numbers = true, value_parser = import::initial)]
    initial: Option<Value>,
    /// Each value is a pair of a key and its value, as in jepsen.independent
    #[arg(long, value_name = "BOOL", requires = "model", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    independent: Option<bool>,
    /// Time after which the result is inconclusive [default: 1m]
    #[arg(long, value_name = "DURATION", requires = "model")]
    timeout: Option<HumanDuration>,
    /// Memory of the search beyond which the result is inconclusive [default: 1024]
    #[arg(long, value_name = "MIB", requires = "model")]
    memory_mib: Option<u32>,
    /// Draw the smallest violating window, if there is one, into this new file
    #[arg(long, value_name = "FILE", requires = "model")]
    svg: Option<PathBuf>,
}

pub(crate) fn check(file: &Path, model: Model, options: &Options, format: Format) -> Ended {
    let (name, initial, default) = (
        file.display(),
        options.initial.clone().unwrap_or_default(),
        Limits::default(),
    );
    if let Some(svg) = options.svg.as_ref().filter(|it| it.exists()) {
        return fail(Exit::Usage, format!("{} exists; give --svg a new file", svg.display()));
    }
    let text = fs::read_to_string(file).or_fail_to(format!("read {name}"), Exit::Usage)?;
    let histories = import::parse(&text, model, options.independent)
        .or_else(|(line, why)| fail(Exit::Usage, format!("{name}:{line}: {why}")))?;
    let limits = Limits {
        time: options.timeout.map_or(default.time, HumanDuration::get),
        memory_bytes: options
            .memory_mib
            .map_or(default.memory_bytes, |mib| (mib as usize) << 20),
    };
    let spinner = spinner(format!("checking {name}"));
    let outcome = firedrill_linearizability::check(&histories, &initial, limits);
    let window = outcome
        .violated
        .first()
        .map(|key| (key, Window::find(&histories[*key], &initial)));
    drop(spinner);
    let (operations, keys, time) = (histories.values().flatten().count(), histories.len(), |at| {
        format!("line {}", import::line(at))
    });
    let keys = format!("{keys} {}", if keys == 1 { "key" } else { "keys" });
    let lines = window.as_ref().map(|it| it.1.lines(&time)).unwrap_or_default();
    let (exit, text) = match (&window, outcome.undecided.first()) {
        (Some((key, _)), _) => {
            let (count, lines) = (outcome.violated.len(), lines.join("\n  "));
            let head = format!("FAIL: not linearizable on {count} of {keys}, starting from {initial}.");
            (
                Exit::Violation,
                format!("{head} No order explains these operations on {key}:\n  {lines}"),
            )
        }
        (_, Some((key, limit))) => (
            Exit::Inconclusive,
            format!("INCONCLUSIVE: the search ran out of {limit} on {key}; see --timeout and --memory-mib"),
        ),
        _ if !histories
            .values()
            .flatten()
            .any(|it| it.done.is_some() && it.action.observes()) =>
        {
            (
                Exit::Inconclusive,
                "INCONCLUSIVE: no read or compare-and-set succeeded".to_owned(),
            )
        }
        _ => (
            Exit::Pass,
            format!("PASS: {operations} operations on {keys} are linearizable"),
        ),
    };
    match format {
        Format::Human => out(&(text + "\n")),
        Format::Github => out(&github(
            if exit == Exit::Pass { "notice" } else { "error" },
            &name.to_string(),
            0,
            0,
            &text,
        )),
        Format::Json => out_json(&json!({
            "exit_code": exit.code(),
            "operations": operations,
            "keys": keys,
            "violated": outcome.violated,
            "undecided": Vec::from_iter(outcome.undecided.iter().map(|it| it.0)),
            "window": lines,
        })),
    }
    if let Some((path, (key, window))) = options.svg.as_ref().zip(window) {
        let written: io::Result<()> =
            File::create_new(path).and_then(|mut it| it.write_all(window.svg(key, &time).as_bytes()));
        written.or_fail_to(format!("write {}", path.display()), exit)?;
    }
    Ok(exit)
}
