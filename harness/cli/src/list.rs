//! `firedrill list`: lists faults, targets, systems, presets, backends, checks or scenarios.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use firedrill::{
    plan::aligned,
    scenario::{Preset, Scenario, SystemKind},
};
use firedrill_analysis::checks as check;
use firedrill_backend as backend;
use firedrill_core::{base::Exit, target};
use firedrill_fault as fault;
use serde_json::json;

use crate::{
    error::{Ended, OrExit as _},
    output::{Format, out, out_json},
    scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill list faults
  firedrill list scenarios --dir my/scenarios
  firedrill list checks --format json

`firedrill explain NAME` describes an entry in detail.";

/// Arguments of `list`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// What to list
    #[arg(value_enum)]
    what: Category,
    /// Directory to search for scenarios
    #[arg(long, default_value = scenarios::DEFAULT_DIR)]
    dir: PathBuf,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// The categories that can be listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Category {
    /// Fault kinds
    Faults,
    /// Selectors for the target of a fault
    Targets,
    /// Kinds of system under test
    Systems,
    /// Built-in systems, for `preset` and `--system`
    Presets,
    /// Backends that run the nodes
    Backends,
    /// Checks evaluated against the history
    Checks,
    /// Scenario files
    Scenarios,
}

/// One entry of a list: name, detail and description.
pub(crate) type Row = [String; 3];

pub(crate) fn main(args: &Args) -> Ended {
    let (text, values): (String, Vec<_>) = if args.what == Category::Scenarios {
        let dir = args.dir.display();
        let why = |error| format!("failed to read directory {dir}: {error}; set the scenario directory with --dir");
        let found = scenarios_in(&args.dir).map_err(why).or_exit(Exit::Usage)?;
        (tables(&found), found.iter().map(json_of).collect())
    } else {
        let rows = rows(args.what);
        let value = |[name, kind, description]: &Row| json!({ "name": name, "kind": kind, "description": description });
        (aligned(&rows), rows.iter().map(value).collect())
    };
    match args.format {
        Format::Json => out_json(&values),
        Format::Human | Format::Github => out(&text),
    }
    Ok(Exit::Pass)
}

/// Returns the entries of a category. Empty for scenarios.
pub(crate) fn rows(what: Category) -> Vec<Row> {
    fn each<'a, T>(entries: &'a [T], row: impl Fn(&'a T) -> [&'a str; 3]) -> Vec<Row> {
        entries.iter().map(|it| row(it).map(str::to_owned)).collect()
    }
    let backend_row = |it: &backend::BackendInfo| {
        let capabilities = Vec::from_iter(it.capabilities.iter().map(|it| it.name()));
        [it.name, &capabilities.join(" "), it.description].map(str::to_owned)
    };
    match what {
        Category::Faults => each(fault::all(), |it| [it.name, it.group.name(), it.summary]),
        Category::Targets => each(target::ALL, |it| [it.name, it.example, it.summary]),
        Category::Systems => each(SystemKind::all(), |it| [it.name(), "", it.description()]),
        Category::Presets => each(Preset::all(), |it| [it.name, "", &it.description]),
        Category::Backends => backend::ALL.iter().map(backend_row).collect(),
        Category::Checks => each(check::all(), |it| [it.name(), "", it.description()]),
        Category::Scenarios => Vec::new(),
    }
}

/// The path of a scenario file, and the scenario if it is valid.
type ScenarioFile = (String, Option<Scenario>);

fn scenarios_in(dir: &Path) -> std::io::Result<Vec<ScenarioFile>> {
    let paths = if dir == Path::new(scenarios::DEFAULT_DIR) && !dir.exists() {
        scenarios::built_in()
    } else {
        scenarios::files(dir)?
    };
    let found = paths.into_iter().map(|path| {
        let loaded = scenarios::load(&path).ok();
        (path.display().to_string(), loaded.map(|loaded| loaded.scenario))
    });
    Ok(found.collect())
}

const INVALID: (&str, &str) = ("(invalid)", "see `firedrill validate`");

/// Maximum line width of the scenario list. Only an overlong word can exceed it.
const WIDTH: usize = 120;
/// Columns of the table of documented outages.
const COLUMNS: [&str; 6] = ["name", "event", "date", "lasted", "mechanism", "confidence"];
/// Column widths. The name column fits its contents. The mechanism column takes the remaining width, with this minimum.
const WIDTHS: [usize; 6] = [0, 22, 10, 16, 16, 10];
/// Spaces between columns.
const GAP: usize = 2;

/// Formats a table of documented outages, followed by one line for each other scenario.
fn tables(found: &[ScenarioFile]) -> String {
    let documented: Vec<[String; 6]> = found.iter().filter_map(outage_row).collect();
    let others: Vec<(&str, String)> = found.iter().filter_map(other_row).collect();
    let mut text = String::new();
    if !documented.is_empty() {
        text += "documented outages\n\n";
        text += &wrapped_rows(&documented);
    }
    if !others.is_empty() {
        if !documented.is_empty() {
            text += "\nother scenarios (see `firedrill explain NAME` for details)\n\n";
        }
        let names = others.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        let available_width = WIDTH.saturating_sub(names + GAP);
        let row =
            |(name, description): &(&str, String)| [(*name).to_owned(), truncate_words(description, available_width)];
        text += &aligned(&others.iter().map(row).collect::<Vec<_>>());
    }
    text
}

fn outage_row((_, scenario): &ScenarioFile) -> Option<[String; 6]> {
    let scenario = scenario.as_ref()?;
    let event = scenario.incident.as_ref()?;
    // Where sources disagree, the scenario follows the first one.
    let lasted = event.lasted.split(';').next().unwrap_or_default();
    let (what, date, why) = (event.event.as_str(), event.date.as_str(), event.mechanism.as_str());
    Some([scenario.name.as_str(), what, date, lasted, why, event.confidence.name()].map(str::to_owned))
}

fn other_row((path, scenario): &ScenarioFile) -> Option<(&str, String)> {
    match scenario {
        None => Some((INVALID.0, format!("{path}: {}", INVALID.1))),
        Some(scenario) if scenario.incident.is_none() => Some((scenario.name.as_str(), scenario.description.clone())),
        Some(_) => None,
    }
}

/// Formats a table with a header row and word-wrapped cells.
fn wrapped_rows(rows: &[[String; 6]]) -> String {
    let mut widths = WIDTHS;
    let names = rows.iter().map(|row| row[0].chars().count());
    widths[0] = names.fold(COLUMNS[0].len(), usize::max);
    let fixed_width: usize = widths.iter().sum::<usize>() - widths[4] + GAP * (widths.len() - 1);
    widths[4] = WIDTH.saturating_sub(fixed_width).max(widths[4]);
    let head = COLUMNS.map(str::to_owned);
    let mut lines = Vec::new();
    for row in [&head].into_iter().chain(rows) {
        let cells: [Vec<String>; 6] = std::array::from_fn(|column| wrap(&row[column], widths[column]));
        let line = |number: usize| {
            cells
                .each_ref()
                .map(|cell| cell.get(number).cloned().unwrap_or_default())
        };
        lines.extend((0..cells.iter().map(Vec::len).max().unwrap_or(0)).map(line));
    }
    aligned(&lines)
}

/// Wraps `text` to `width` characters. A longer word gets its own line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Truncates `text` at a word boundary to `width` characters, ending in an ellipsis if words were dropped.
fn truncate_words(text: &str, width: usize) -> String {
    let mut lines = wrap(text, width);
    if lines.len() > 1 {
        lines = wrap(text, width.saturating_sub(2));
        lines.truncate(1);
        lines.push("…".to_owned());
    }
    lines.join(" ")
}

fn json_of((path, scenario): &ScenarioFile) -> serde_json::Value {
    let Some(scenario) = scenario else {
        return json!({ "name": INVALID.0, "kind": path, "description": INVALID.1 });
    };
    let (name, kind, description) = (scenario.name.as_str(), path, scenario.description.trim());
    let mut value = json!({ "name": name, "kind": kind, "description": description });
    if let Some(it) = &scenario.incident {
        for (key, text) in [
            ("event", &it.event),
            ("date", &it.date),
            ("lasted", &it.lasted),
            ("mechanism", &it.mechanism),
        ] {
            value[key] = text.as_str().into();
        }
        value["confidence"] = it.confidence.name().into();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a scenario with the given `incident` section, which may be empty.
    fn found(name: &str, description: &str, documented: &str) -> ScenarioFile {
        let text = format!(
            "version: 2\nname: {name}\ndescription: {description}\nsystem: {{ kind: messaging, nodes: 3 }}\n{documented}\
             load: [{{ send: {{ users: 2, devices: 1, size: 256B }}, rate: 1/s }}]\n"
        );
        let loaded = firedrill::scenario::read(name, &text).unwrap_or_else(|error| panic!("{}", error.render(false)));
        (format!("{name}.yaml"), Some(loaded.scenario))
    }

    const EVENT: &str = "incident: { event: All of it, date: \"2021-10-04\", lasted: six hours; some say seven, \
                         mechanism: a cut, confidence: documented, time_scale: 720, timeline: [{ after: 0s, what: gone }] }\n";

    #[test]
    fn documented_outages_get_a_separate_table() {
        let list = [
            found("x", "It breaks.", EVENT),
            ("y.yaml".to_owned(), None),
            found("z", "It mends.", ""),
        ];
        let text = tables(&list);
        let (events, others) = text.split_once("other scenarios").expect("there are two tables");
        let row = events.lines().find(|line| line.starts_with("x ")).unwrap_or_default();
        let cells: Vec<&str> = row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
        let expected = ["x", "All of it", "2021-10-04", "six hours", "a cut", "documented"];
        assert_eq!(cells, expected, "{events}");
        assert!(!others.contains("It breaks."), "{others}");
        let lines = "\n\n(invalid)  y.yaml: see `firedrill validate`\nz          It mends.\n";
        assert!(others.ends_with(lines), "{others}");
        assert_eq!(tables(&list[2..]), "z  It mends.\n", "one table needs no title");
    }

    #[test]
    fn bundled_scenarios_fit_the_line_width() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scenarios");
        let found = scenarios_in(&dir).expect("the scenario directory exists");
        let text = tables(&found);
        let longest = text.lines().map(|line| line.chars().count()).max();
        assert!(longest.is_some_and(|longest| longest <= WIDTH), "{longest:?}:\n{text}");
        let others = found.iter().filter_map(other_row);
        for (name, _) in others {
            let lines = text.lines().filter(|line| line.split(' ').next() == Some(name));
            assert_eq!(lines.count(), 1, "{name}");
        }
    }

    #[test]
    fn truncated_text_ends_with_ellipsis() {
        assert_eq!(truncate_words("one two\nthree", 13), "one two three");
        assert_eq!(truncate_words("one two three", 12), "one two …");
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
    }

    #[test]
    fn json_includes_outage_details_and_invalid_files() {
        let json = json_of(&found("x", "It breaks.", EVENT));
        assert_eq!(
            (&json["date"], &json["confidence"]),
            (&json!("2021-10-04"), &json!("documented"))
        );
        let invalid = json_of(&("y.yaml".to_owned(), None));
        assert_eq!(
            (&invalid["name"], &invalid["kind"]),
            (&json!("(invalid)"), &json!("y.yaml"))
        );
    }
}
