//! Parser for conditions and budgets such as `send.success >= 99.9%` or `deliver[zone:europe].drained < 5s`.
//!
//! ```text
//! expr   := ( class | "operation" ) [ "[" key ":" value { "," key ":" value } "]" ] "." metric op number [ unit ]
//! op     := "<" | "<=" | ">" | ">="
//! ```
//! A selector restricts the metric: `zone:europe` or `cohort:latest` to a client group, `system:w` to one system,
//! `fault:2-kill` to one fault, and `fault:every` to the worst value over all faults. Without a selector the metric
//! covers all clients and the whole run.
//!
//! `operation.failed < 1` applies to every admin operation, or to the one selected by `fault:3-rolling_restart`.

use std::{borrow::Cow, collections::BTreeMap, fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{class::Class, duration::HumanDuration, suggest::did_you_mean};

pub use super::metrics::{
    EVERY_FAULT, GROUP_SELECTORS, METRICS, Metric, MetricDef, OPERATION, SELECTORS, Scope, Unit, metric_named,
};

/// Maximum length of an expression, in bytes.
const LENGTH_MAX: usize = 256;

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Op {
    /// Evaluates `actual op wanted`.
    #[must_use]
    pub fn holds(self, actual: f64, wanted: f64) -> bool {
        match self {
            Self::Less => actual < wanted,
            Self::LessOrEqual => actual <= wanted,
            Self::Greater => actual > wanted,
            Self::GreaterOrEqual => actual >= wanted,
        }
    }
}

/// A parsed condition or budget, serialized as its source text.
#[derive(Clone, Debug)]
pub struct Expr {
    /// The source text.
    pub text: String,
    /// The name of a [`Class`], or [`OPERATION`].
    pub class: String,
    /// Selector values by key; see [`SELECTORS`].
    pub select: BTreeMap<String, String>,
    /// The metric.
    pub metric: &'static MetricDef,
    /// The comparison operator.
    pub op: Op,
    /// The threshold, in the metric's unit: a ratio from 0 to 1, milliseconds, or a count.
    pub value: f64,
}

impl Expr {
    /// Returns whether it is about the operations of `class`, as `send.p99 < 50ms` is about [`Class::Send`](super::Class::Send).
    #[must_use]
    pub fn is_about(&self, class: super::Class) -> bool {
        self.class == class.name()
    }

    /// Returns whether `actual`, given in the metric's unit, satisfies the expression.
    #[must_use]
    pub fn holds(&self, actual: f64) -> bool {
        self.op.holds(actual, self.value)
    }

    /// Returns whether the expression puts an upper limit on what `system` loses, as `send.lost < 100` does.
    #[must_use]
    pub fn limits_loss_of(&self, system: &str) -> bool {
        self.metric.id == Metric::Lost
            && matches!(self.op, Op::Less | Op::LessOrEqual)
            && self.system().is_none_or(|wanted| wanted == system)
    }

    /// Returns the selected client group as a recovery row names it: `all`, or a label such as `zone:europe`.
    #[must_use]
    pub fn group(&self) -> String {
        GROUP_SELECTORS
            .iter()
            .find_map(|key| self.select.get(*key).map(|value| format!("{key}:{value}")))
            .unwrap_or_else(|| "all".to_owned())
    }

    /// Returns the selected system, if any.
    #[must_use]
    pub fn system(&self) -> Option<&str> {
        self.select.get("system").map(String::as_str)
    }

    /// Returns the id of the selected fault, such as `2-kill`. Defaults to `run`.
    #[must_use]
    pub fn fault(&self) -> &str {
        self.select.get("fault").map_or("run", String::as_str)
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Expr {}

/// An expression parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExprError {
    /// The expression.
    pub text: String,
    /// The position of the error, in characters, starting at 1.
    pub column: usize,
    /// The problem and its remedy.
    pub message: String,
}

impl fmt::Display for ExprError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`, character {}: {}", self.text, self.column, self.message)
    }
}

impl std::error::Error for ExprError {}

/// A parser cursor. `at` is a byte offset on a character boundary.
struct Cursor<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Cursor<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn skip_blanks(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    /// Consumes characters while `wanted` returns true.
    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let end = rest.find(|c| !wanted(c)).unwrap_or(rest.len());
        self.at += end;
        &rest[..end]
    }

    fn eat(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len();
        }
        found
    }

    fn expect(&mut self, token: &str, remedy: &str) -> Result<(), ExprError> {
        if self.eat(token) {
            return Ok(());
        }
        let found = self
            .rest()
            .chars()
            .next()
            .map_or("the end".to_owned(), |c| format!("`{c}`"));
        Err(self.error(self.at, format!("`{token}` expected, {found} found; {remedy}")))
    }

    fn error(&self, at: usize, message: impl Into<String>) -> ExprError {
        ExprError {
            text: self.text.to_owned(),
            column: self.text[..at].chars().count() + 1,
            message: message.into(),
        }
    }
}

const SYNTAX_HINT: &str = "write it like `send.success >= 99.9%` or `send.time_to_recover < 2s`";

const fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

impl FromStr for Expr {
    type Err = ExprError;

    fn from_str(text: &str) -> Result<Self, ExprError> {
        let mut cursor = Cursor { text, at: 0 };
        if text.len() > LENGTH_MAX {
            return Err(ExprError {
                text: text.chars().take(40).collect(),
                column: 1,
                message: format!("longer than {LENGTH_MAX} bytes; {SYNTAX_HINT}"),
            });
        }
        cursor.skip_blanks();
        let class = class(&mut cursor)?;
        let select_at = cursor.at;
        let select = selectors(&mut cursor)?;
        cursor.expect(".", SYNTAX_HINT)?;
        let metric = parse_metric(&mut cursor, &class)?;
        check_group(&select, metric).map_err(|message| cursor.error(select_at, message))?;
        cursor.skip_blanks();
        let op = operator(&mut cursor)?;
        cursor.skip_blanks();
        let value = value(&mut cursor, metric)?;
        Ok(Self {
            text: text.to_owned(),
            class,
            select,
            metric,
            op,
            value,
        })
    }
}

fn class(cursor: &mut Cursor<'_>) -> Result<String, ExprError> {
    let at = cursor.at;
    let class = cursor.take_while(is_word);
    if class.is_empty() {
        return Err(cursor.error(at, format!("an operation class expected; {SYNTAX_HINT}")));
    }
    if class != OPERATION {
        class
            .parse::<Class>()
            .map_err(|error| cursor.error(at, error.to_string()))?;
    }
    Ok(class.to_owned())
}

fn selectors(cursor: &mut Cursor<'_>) -> Result<BTreeMap<String, String>, ExprError> {
    let mut select = BTreeMap::new();
    if !cursor.eat("[") {
        return Ok(select);
    }
    loop {
        cursor.skip_blanks();
        let at = cursor.at;
        let key = cursor.take_while(is_word);
        if !SELECTORS.contains(&key) {
            let hint = did_you_mean(key, SELECTORS.iter().copied());
            return Err(cursor.error(at, format!("unknown selector `{key}`; {hint}")));
        }
        cursor.expect(":", "a selector is `key:value`, such as `zone:europe`")?;
        let value_at = cursor.at;
        let value = cursor.take_while(|c| is_word(c) || matches!(c, '-' | '.'));
        if value.is_empty() {
            return Err(cursor.error(
                value_at,
                format!("a value for `{key}` expected, such as `{key}:europe`"),
            ));
        }
        if select.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(cursor.error(at, format!("`{key}` is given twice; keep one")));
        }
        cursor.skip_blanks();
        if !cursor.eat(",") {
            cursor.expect("]", "close the selector")?;
            return Ok(select);
        }
    }
}

/// Rejects a selection of clients that `metric` cannot honour.
fn check_group(select: &BTreeMap<String, String>, metric: &MetricDef) -> Result<(), String> {
    if metric.id == Metric::Lost && select.contains_key("fault") {
        return Err("loss is counted once for the whole run; remove the `fault` selector".to_owned());
    }
    let mut keys = GROUP_SELECTORS.iter().filter(|key| select.contains_key(**key));
    match (keys.next(), keys.next()) {
        (Some(key), _) if !metric.is_per_group() => Err(format!(
            "the `{key}` selector does not apply to `{}`, which covers all clients; remove it",
            metric.name
        )),
        (Some(first), Some(second)) => Err(format!(
            "`{first}` and `{second}` cannot be combined; write one expression for each"
        )),
        _ => Ok(()),
    }
}

fn parse_metric(cursor: &mut Cursor<'_>, class: &str) -> Result<&'static MetricDef, ExprError> {
    let at = cursor.at;
    let name = cursor.take_while(is_word);
    let fits = |metric: &MetricDef| (metric.scope == Scope::Operation) == (class == OPERATION);
    match metric_named(name) {
        Some(metric) if fits(metric) => Ok(metric),
        Some(_) if class != OPERATION => Err(cursor.error(
            at,
            format!("`{name}` is a metric of admin operations; write `{OPERATION}.{name}`"),
        )),
        _ => {
            let names = METRICS.iter().filter(|metric| fits(metric)).map(|metric| metric.name);
            Err(cursor.error(at, format!("unknown metric `{name}`; {}", did_you_mean(name, names))))
        }
    }
}

fn operator(cursor: &mut Cursor<'_>) -> Result<Op, ExprError> {
    let at = cursor.at;
    // Try the longer tokens first.
    for (token, op) in [
        ("<=", Op::LessOrEqual),
        (">=", Op::GreaterOrEqual),
        ("<", Op::Less),
        (">", Op::Greater),
    ] {
        if cursor.eat(token) {
            return Ok(op);
        }
    }
    Err(cursor.error(at, format!("one of < <= > >= expected; {SYNTAX_HINT}")))
}

fn value(cursor: &mut Cursor<'_>, metric: &MetricDef) -> Result<f64, ExprError> {
    let at = cursor.at;
    let written = cursor.rest().trim_end();
    if written.is_empty() {
        return Err(cursor.error(at, format!("a value expected; {SYNTAX_HINT}")));
    }
    let invalid = |remedy: &str| {
        cursor.error(
            at,
            format!("`{written}` is not a valid value for `{}`: {remedy}", metric.name),
        )
    };
    let number = |text: &str| {
        // Accept only digits, because `parse` also accepts `inf`, `nan` and exponents.
        let plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
        plain.then(|| text.parse::<f64>().ok()).flatten()
    };
    match metric.unit {
        Unit::Ratio => {
            let remedy = "write a ratio, such as 99.9% or 0.999";
            let ratio = match written.strip_suffix('%') {
                Some(percent) => number(percent.trim_end()).map(|percent| percent / 100.0),
                None => number(written),
            };
            // Goodput is relative to the baseline, so it can exceed 100%.
            let max = if metric.id == Metric::Goodput { 10.0 } else { 1.0 };
            ratio.filter(|ratio| *ratio <= max).ok_or_else(|| invalid(remedy))
        }
        Unit::Millis => {
            let duration: HumanDuration = written
                .parse::<HumanDuration>()
                .map_err(|error| invalid(&error.to_string()))?;
            Ok(crate::base::millis(duration.get()))
        }
        Unit::Count => number(written).ok_or_else(|| invalid("write a number without a unit, such as 3")),
    }
}

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl Serialize for Expr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Expr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        super::deserialize_text(deserializer, "an expression such as `send.success >= 99.9%`")
    }
}

impl JsonSchema for Expr {
    fn schema_name() -> Cow<'static, str> {
        "Expression".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "class.metric OP value, such as `send.success >= 99.9%` or `send[zone:europe].time_to_recover < 2s`.",
            "pattern": r"^\s*[a-z_]+(\[[^\]]+\])?\.[a-z0-9_]+\s*(<|<=|>|>=)\s*[0-9].*$",
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Expr {
        text.parse().unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn values_use_the_metric_unit() {
        let expr = parse("send.success >= 99.9%");
        assert!((expr.value - 0.999).abs() < 1e-9);
        assert!(expr.holds(0.9995) && !expr.holds(0.99));
        assert_eq!(expr.group(), "all");
        assert_eq!(expr.fault(), "run");
        let expr = parse("send.time_to_recover < 1m 2s");
        assert!((expr.value - 62_000.0).abs() < 1e-9);
        assert!(!expr.holds(62_000.0));
        assert!(parse("send.p99<=50ms").holds(50.0));
        assert!(parse("send.relapses <= 3").holds(3.0));
        assert!(parse("send.goodput >= 120%").holds(1.3));
        assert!(parse(" send.success > 0.5 ").holds(0.6));
    }

    #[test]
    fn parses_admin_operation_metrics() {
        let expr = parse("operation[fault:3-move_replica].cut_over_gap < 50ms");
        assert_eq!((expr.fault(), expr.metric.scope), ("3-move_replica", Scope::Operation));
        assert!(parse("operation.failed < 1").holds(0.0));
    }

    #[test]
    fn parses_selectors() {
        let expr = parse("deliver[zone:europe, system:w,fault:2-flap.3].drained < 5s");
        assert_eq!(expr.group(), "zone:europe");
        assert_eq!(expr.system(), Some("w"));
        assert_eq!(expr.fault(), "2-flap.3");
    }

    #[test]
    fn errors_include_column_and_remedy() {
        for (text, column, expected) in [
            ("", 1, "operation class expected"),
            ("sent.success > 1%", 1, "did you mean `send`"),
            ("send success > 1%", 5, "`.` expected"),
            ("send.succes >= 99%", 6, "did you mean `success`"),
            ("send.success = 99%", 14, "< <= > >="),
            ("send.success >= 999%", 17, "a ratio"),
            ("send.success >= 1e-3", 17, "a ratio"),
            ("send.success >=", 16, "a value expected"),
            ("send.time_to_recover < 2", 24, "its unit"),
            ("send.relapses < 2s", 17, "without a unit"),
            ("send[zon:x].p99 < 2s", 6, "did you mean `zone`"),
            ("send[zone:].p99 < 2s", 11, "a value for `zone`"),
            ("send[zone:a,zone:b].p99 < 2s", 13, "given twice"),
            ("send[zone:a,cohort:b].p99 < 2s", 5, "cannot be combined"),
            ("send[zone:a].failover < 2s", 5, "covers all clients"),
            ("operation[cohort:a].failed < 1", 10, "covers all clients"),
            ("send[zone:a.p99 < 2s", 17, "close the selector"),
            ("send.failed < 1", 6, "write `operation.failed`"),
            ("operation.p99 < 2s", 11, "unknown metric `p99`"),
        ] {
            let error = text.parse::<Expr>().unwrap_err();
            assert_eq!(error.column, column, "{error}");
            assert!(error.message.contains(expected), "{error}");
        }
    }

    #[test]
    fn metric_names_are_unique() {
        let names: std::collections::BTreeSet<_> = METRICS.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), METRICS.len());
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in ".{0,60}") {
            if let Ok(expr) = text.parse::<Expr>() {
                prop_assert!(expr.value.is_finite());
            }
        }

        #[test]
        fn near_misses_never_panic(text in "(send|deliver|x)(\\[(zone|fault):[a-z€.-]{0,3}\\]?)?\\.(p99|steady|success)[ ]?[<>=]{1,2} ?[0-9.€%ms]{0,6}") {
            let _ = text.parse::<Expr>();
        }
    }
}
