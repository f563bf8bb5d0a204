//! Scenario file errors, with line, column, value and remedy.

use std::{fmt, sync::Arc};

use firedrill_core::base::did_you_mean;
use miette::{Diagnostic, GraphicalReportHandler, GraphicalTheme, LabeledSpan, NamedSource, SourceCode};
use serde_saphyr::{Error as YamlError, Location};

use super::paths::Segment;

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
    /// Byte offset and length in the source.
    span: Option<(usize, usize)>,
    source: Arc<NamedSource<String>>,
}

impl Problem {
    fn new(
        source: &Arc<NamedSource<String>>,
        location: Option<Location>,
        message: String,
        help: Option<String>,
    ) -> Self {
        Self {
            line: location.map_or(0, |location| location.line()),
            column: location.map_or(0, |location| location.column()),
            message,
            help,
            span: location.and_then(|location| span(source.inner(), location)),
            source: Arc::clone(source),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Problem {}

impl Diagnostic for Problem {
    fn help<'a>(&'a self) -> Option<Box<dyn fmt::Display + 'a>> {
        self.help.as_ref().map(|help| Box::new(help) as Box<dyn fmt::Display>)
    }

    fn source_code(&self) -> Option<&dyn SourceCode> {
        self.span.map(|_| &*self.source as &dyn SourceCode)
    }

    fn labels(&self) -> Option<Box<dyn Iterator<Item = LabeledSpan> + '_>> {
        let (offset, length) = self.span?;
        Some(Box::new(std::iter::once(LabeledSpan::new(
            Some("here".to_owned()),
            offset,
            length,
        ))))
    }
}

impl fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.problems.iter().enumerate() {
            if i > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{}", self.path)?;
            if problem.line > 0 {
                write!(f, ":{}:{}", problem.line, problem.column)?;
            }
            write!(f, ": {}", problem.message)?;
            if let Some(help) = &problem.help {
                write!(f, "; {help}")?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for ScenarioError {}

impl ScenarioError {
    /// Creates an error that concerns the whole file.
    pub(super) fn for_file(path: &str, message: impl Into<String>, help: &str) -> Self {
        let source = Arc::new(NamedSource::new(path, String::new()));
        let problem = Problem::new(&source, None, message.into(), Some(help.to_owned()));
        Self {
            path: path.to_owned(),
            problems: vec![problem],
        }
    }

    /// Creates an error at `location`. `message` may end with `; remedy`.
    pub(super) fn located(path: &str, text: &str, location: Option<Location>, message: &str) -> Self {
        let source = Arc::new(NamedSource::new(path, text.to_owned()));
        let (message, help) = split_remedy(message);
        Self {
            path: path.to_owned(),
            problems: vec![Problem::new(&source, location, message, help)],
        }
    }

    /// Converts an error from the YAML parser.
    pub(super) fn from_yaml(path: &str, text: &str, error: &YamlError) -> Self {
        let source = Arc::new(NamedSource::new(path, text.to_owned()));
        let mut problems = Vec::new();
        collect(error, None, &mut |location, message, help| {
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
        let theme = if colour {
            GraphicalTheme::unicode()
        } else {
            GraphicalTheme::unicode_nocolor()
        };
        let handler = GraphicalReportHandler::new_themed(theme).with_links(false);
        let mut out = String::new();
        for problem in &self.problems {
            // Fall back to the one-line form if no excerpt can be drawn.
            if problem.span.is_none() || handler.render_report(&mut out, problem).is_err() {
                out.push_str(
                    &Self {
                        path: self.path.clone(),
                        problems: vec![problem.clone()],
                    }
                    .to_string(),
                );
                out.push('\n');
            }
        }
        out
    }
}

/// Calls `add` with the location, message and help of each problem in `error`.
fn collect(error: &YamlError, outer: Option<Location>, add: &mut dyn FnMut(Option<Location>, String, Option<String>)) {
    let error = error.without_snippet();
    let here = error
        .location()
        .filter(|location| *location != Location::UNKNOWN)
        .or(outer);
    match error {
        YamlError::ValidationError { issues, locations, .. } => {
            for issue in issues {
                let segments: Vec<Segment> = issue
                    .path
                    .segments()
                    .map(|(kind, name)| match kind {
                        serde_saphyr::path_map::PathKind::Index => Segment::Index(name.parse().unwrap_or(0)),
                        serde_saphyr::path_map::PathKind::Key => Segment::Key(name.to_owned()),
                    })
                    .collect();
                // Report a missing value at its nearest existing ancestor.
                let location = (0..=segments.len()).rev().find_map(|length| {
                    let path =
                        segments[..length]
                            .iter()
                            .fold(serde_saphyr::path_map::PathKey::new(), |path, segment| match segment {
                                Segment::Key(key) => path.join_key(key),
                                Segment::Index(index) => path.join_index(*index),
                            });
                    locations.locations_for(&path).map(|found| found.reference_location)
                });
                let text = issue.message.clone().unwrap_or_else(|| issue.code.clone());
                let (message, help) = split_remedy(&text);
                add(location.or(here), message, help);
            }
        }
        YamlError::ValidationErrors { errors, .. } => {
            for error in errors {
                collect(error, here, add);
            }
        }
        YamlError::AliasError { error, .. } => collect(error, here, add),
        YamlError::SerdeUnknownField { field, expected, .. } => add(
            here,
            format!("unknown key `{field}`"),
            Some(did_you_mean(field, expected.iter().copied())),
        ),
        YamlError::SerdeUnknownVariant { variant, expected, .. } => add(
            here,
            format!("unknown value `{variant}`"),
            Some(did_you_mean(variant, expected.iter().copied())),
        ),
        YamlError::SerdeMissingField { field, .. } => {
            add(
                here,
                format!("`{field}` is missing"),
                Some(format!("add `{field}: ...`")),
            );
        }
        YamlError::DuplicateMappingKey { key, .. } => add(
            here,
            key.as_ref()
                .map_or_else(|| "duplicate key".to_owned(), |key| format!("`{key}` is given twice")),
            Some("keep one of them".to_owned()),
        ),
        YamlError::SerdeInvalidType {
            unexpected, expected, ..
        } => {
            add(here, format!("expected {expected}, found {unexpected}"), None);
        }
        YamlError::SerdeInvalidValue {
            unexpected, expected, ..
        } => {
            add(
                here,
                format!("invalid value: {unexpected}"),
                Some(format!("use {expected}")),
            );
        }
        YamlError::Message { msg, .. } | YamlError::SerdeVariantId { msg, .. } => {
            let (message, help) = split_remedy(msg);
            add(here, message, help);
        }
        YamlError::Budget { .. }
        | YamlError::AliasReplayLimitExceeded { .. }
        | YamlError::AliasExpansionLimitExceeded { .. }
        | YamlError::AliasReplayStackDepthExceeded { .. } => add(
            here,
            format!(
                "the file exceeds the size, depth or alias limits of a scenario ({})",
                parser_message(error)
            ),
            Some("remove aliases, or split it into several files".to_owned()),
        ),
        other => add(here, parser_message(other), None),
    }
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

/// Returns the byte offset and length to underline for `location`, clamped to `text`.
fn span(text: &str, location: Location) -> Option<(usize, usize)> {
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
    Some((
        line_start + offset_in_line,
        length
            .max(1)
            .min(text.len().saturating_sub(line_start + offset_in_line)),
    ))
}
