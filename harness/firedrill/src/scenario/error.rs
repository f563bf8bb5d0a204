//! Scenario file errors, with line, column, value and remedy.

use std::{fmt, ops::Range, sync::Arc};

use annotate_snippets::{AnnotationKind, Level, Renderer, Snippet};
use firedrill_core::base::did_you_mean;
use serde_saphyr::{
    Error as YamlError, Location,
    path_map::{PathKey, PathKind},
};

/// An invalid or unreadable scenario file.
#[derive(Debug)]
pub struct ScenarioError {
    /// The file's path, as given by the user.
    pub path: String,
    /// The problems found. Never empty.
    pub problems: Vec<Problem>,
}

/// One problem in a scenario file.
#[derive(Clone, Debug)]
pub struct Problem {
    /// Line, starting at 1, or 0 if the problem concerns the whole file.
    pub line: u64,
    /// Column in characters, starting at 1, or 0 if the problem concerns the whole file.
    pub column: u64,
    /// Description of the problem, including the value.
    pub message: String,
    /// Suggested remedy.
    pub help: Option<String>,
    /// The bytes of `source` to underline.
    span: Option<Range<usize>>,
    /// The text of the file.
    source: Arc<str>,
}

impl Problem {
    fn new(source: &Arc<str>, location: Option<Location>, message: String, help: Option<String>) -> Self {
        Self {
            line: location.map_or(0, |location| location.line()),
            column: location.map_or(0, |location| location.column()),
            message,
            help,
            span: location.and_then(|location| span(source, location)),
            source: Arc::clone(source),
        }
    }

    /// Formats the problem as one line.
    fn line_in(&self, path: &str) -> String {
        let position = (self.line > 0).then(|| format!(":{}:{}", self.line, self.column));
        let help = self.help.as_ref().map_or(String::new(), |help| format!("; {help}"));
        format!("{path}{}: {}{help}", position.unwrap_or_default(), self.message)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Problem {}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = Vec::from_iter(self.problems.iter().map(|it| it.line_in(&self.path)));
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for ScenarioError {}

impl ScenarioError {
    /// Creates an error that concerns the whole file.
    pub(super) fn for_file(path: &str, message: impl Into<String>, help: &str) -> Self {
        let source = Arc::from("");
        let problem = Problem::new(&source, None, message.into(), Some(help.to_owned()));
        Self {
            path: path.to_owned(),
            problems: vec![problem],
        }
    }

    /// Creates an error at `location`. `message` may end with `; remedy`.
    pub(super) fn located(path: &str, text: &str, location: Option<Location>, message: &str) -> Self {
        let source = Arc::from(text);
        let (message, help) = split_remedy(message);
        Self {
            path: path.to_owned(),
            problems: vec![Problem::new(&source, location, message, help)],
        }
    }

    /// Converts an error from the YAML parser.
    pub(super) fn from_yaml(path: &str, text: &str, error: &YamlError) -> Self {
        let source = Arc::from(text);
        let mut problems = Vec::new();
        collect(error, None, &mut |location, (message, help)| {
            problems.push(Problem::new(&source, location, message, help));
        });
        problems.sort_by_key(|problem| (problem.line, problem.column));
        Self {
            path: path.to_owned(),
            problems,
        }
    }

    /// Renders each problem with a source excerpt.
    #[must_use]
    pub fn render(&self, colour: bool) -> String {
        let renderer = if colour { Renderer::styled() } else { Renderer::plain() };
        let mut out = String::new();
        for problem in &self.problems {
            let Some(span) = problem.span.clone() else {
                out += &(problem.line_in(&self.path) + "\n");
                continue;
            };
            let excerpt = Snippet::source(&*problem.source).path(&self.path);
            let report = Level::ERROR
                .primary_title(&problem.message)
                .element(excerpt.annotation(AnnotationKind::Primary.span(span)))
                .elements(problem.help.iter().map(|help| Level::HELP.message(help)));
            out += &(renderer.render(&[report]) + "\n");
        }
        out
    }
}

/// Calls `add` with the location, message and help of each problem in `error`.
fn collect(
    error: &YamlError,
    outer: Option<Location>,
    add: &mut dyn FnMut(Option<Location>, (String, Option<String>)),
) {
    let error = error.without_snippet();
    let here = error.location().filter(|it| *it != Location::UNKNOWN).or(outer);
    let unknown = |what, name: &str, expected: &[&str]| {
        (
            format!("unknown {what} `{name}`"),
            Some(did_you_mean(name, expected.iter().copied())),
        )
    };
    let problem = match error {
        YamlError::ValidationError { issues, locations, .. } => {
            for issue in issues {
                // Report a missing value at its nearest existing ancestor.
                let mut paths = vec![PathKey::new()];
                for (kind, name) in issue.path.segments() {
                    let parent = paths[paths.len() - 1].clone();
                    paths.push(match kind {
                        PathKind::Index => parent.join_index(name.parse().unwrap_or(0)),
                        PathKind::Key => parent.join_key(name),
                    });
                }
                let found = paths.iter().rev().find_map(|path| locations.locations_for(path));
                let text = issue.message.as_ref().unwrap_or(&issue.code);
                add(found.map(|it| it.reference_location).or(here), split_remedy(text));
            }
            return;
        }
        YamlError::ValidationErrors { errors, .. } => return errors.iter().for_each(|it| collect(it, here, add)),
        YamlError::AliasError { error, .. } => return collect(error, here, add),
        YamlError::SerdeUnknownField { field, expected, .. } => unknown("key", field, expected),
        YamlError::SerdeUnknownVariant { variant, expected, .. } => unknown("value", variant, expected),
        YamlError::SerdeMissingField { field, .. } => {
            split_remedy(&format!("`{field}` is missing; add `{field}: ...`"))
        }
        YamlError::DuplicateMappingKey { key: Some(key), .. } => {
            split_remedy(&format!("`{key}` is given twice; keep one of them"))
        }
        YamlError::SerdeInvalidType {
            unexpected, expected, ..
        } => (format!("expected {expected}, found {unexpected}"), None),
        YamlError::SerdeInvalidValue {
            unexpected, expected, ..
        } => (format!("invalid value: {unexpected}"), Some(format!("use {expected}"))),
        YamlError::NullIntoString { .. } => split_remedy("the value is missing; write text after the key"),
        YamlError::Message { msg, .. } | YamlError::SerdeVariantId { msg, .. } => split_remedy(msg),
        YamlError::Budget { .. }
        | YamlError::AliasReplayLimitExceeded { .. }
        | YamlError::AliasExpansionLimitExceeded { .. }
        | YamlError::AliasReplayStackDepthExceeded { .. } => split_remedy(&format!(
            "the file exceeds the size, depth or alias limits of a scenario ({}); remove aliases, or split it into \
             several files",
            parser_message(error)
        )),
        other => (parser_message(other), None),
    };
    add(here, problem);
}

/// Splits `problem; remedy` at the last semicolon.
fn split_remedy(text: &str) -> (String, Option<String>) {
    match text.rsplit_once("; ") {
        Some((message, help)) => (message.to_owned(), Some(help.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// Returns the parser's message without its position, as one line of bounded length.
fn parser_message(error: &YamlError) -> String {
    let text = error.to_string();
    let line: String = text
        .lines()
        .next()
        .unwrap_or_default()
        .chars()
        .filter(|c| !c.is_control())
        .take(300)
        .collect();
    match line.rfind(" at line ") {
        Some(end) => line[..end].to_owned(),
        None => line,
    }
}

/// Maximum length of a line shown as an excerpt, in bytes.
const EXCERPT_MAX: usize = 400;

/// Returns the bytes of `text` to underline for `location`. The range is empty at the end of a line.
fn span(text: &str, location: Location) -> Option<Range<usize>> {
    let line_start = text
        .split_inclusive('\n')
        .take(usize::try_from(location.line()).ok()?.checked_sub(1)?)
        .map(str::len)
        .sum::<usize>();
    let line = text.get(line_start..)?.lines().next().unwrap_or_default();
    if line.len() > EXCERPT_MAX {
        return None;
    }
    let column = usize::try_from(location.column()).ok()?.saturating_sub(1);
    let offset_in_line = line.char_indices().nth(column).map_or(line.len(), |(at, _)| at);
    // Underline only to the end of the token, not a whole list or map.
    let rest = &line[offset_in_line..];
    let length = rest
        .find([':', ',', ' ', '}', ']'])
        .filter(|length| *length > 0)
        .unwrap_or(rest.len());
    let start = line_start + offset_in_line;
    Some(start..start + length)
}

#[cfg(test)]
mod tests {
    #[test]
    fn excerpt_shows_the_place_the_value_and_the_remedy() {
        let error = crate::scenario::read("x.yaml", "version: 2\n# Größe\nnmae: x\n").unwrap_err();
        let expected = "\
error: unknown key `nmae`
 --> x.yaml:3:1
  |
3 | nmae: x
  | ^^^^
  |
  = help: did you mean `name`?
";
        assert_eq!(error.render(false), expected);
    }

    #[test]
    fn key_without_a_value_names_no_rust_type() {
        let error = crate::scenario::read("x.yaml", "version: 2\nname:\n").unwrap_err();
        assert_eq!(error.problems[0].message, "the value is missing");
    }
}
