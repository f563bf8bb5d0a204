//! Reads a history: a sequence of maps in EDN or JSON, in which each process alternates invocations and completions.

use std::collections::BTreeMap;

use clojure_reader::edn::{self, Edn};
use firedrill_linearizability::{Action, Histories, Operation, Value};

/// The key of a history that names none.
const ONLY_KEY: &str = "the register";
/// Values are compared as text, which is built recursively.
const DEPTH_MAX: usize = 32;
/// Stands for a JSON number that parsing may have rounded. No EDN symbol has a space.
const ROUNDED: &str = "rounded number";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Model {
    /// read, write and cas, on one register or on independent ones
    CasRegister,
    /// Also get, put, append and delete, each with a key
    Kv,
}

/// A line, and what is wrong there.
type Problem = (u64, String);

/// Returns the line of an entry from its time, whose upper half is its position.
pub(super) const fn line(time: u64) -> u64 {
    time & u32::MAX as u64
}

pub(super) fn initial(text: &str) -> Result<Value, String> {
    match edn::read(text) {
        Ok((Edn::Symbol(_), _)) => Err(format!("write nil for no value, or '\"{text}\"' for a string")),
        Ok((form, rest)) if rest.trim().is_empty() => value(&form, 0),
        _ => Err("write one EDN value, such as 0, nil or '\"\"'".to_owned()),
    }
}

fn value(form: &Edn<'_>, depth: usize) -> Result<Value, String> {
    let list = |open: &str, items: Vec<&Edn<'_>>, close: &str| {
        let items: Result<Vec<_>, String> = items.iter().map(|it| Ok(value(it, depth + 1)?.to_string())).collect();
        Ok(Value::Other(format!("{open}{}{close}", items?.join(" ")).into()))
    };
    match form {
        _ if depth > DEPTH_MAX => Err(format!("a value is nested more than {DEPTH_MAX} levels deep")),
        Edn::Symbol(name) if &**name == ROUNDED => {
            Err("a JSON number must be a 64-bit integer; write others as strings".to_owned())
        }
        Edn::Nil => Ok(Value::Nil),
        Edn::Int(number) => Ok(Value::Integer(*number)),
        Edn::BigInt(number) => {
            Ok(i64::try_from(number).map_or_else(|_| Value::Other(number.to_string().into()), Value::Integer))
        }
        Edn::Str(text) => Ok(Value::Text((**text).into())),
        Edn::Vector(items) | Edn::List(items) => list("[", items.iter().collect(), "]"),
        Edn::Set(items) => list("#{", items.iter().collect(), "}"),
        Edn::Map(items) => list("{", items.iter().flat_map(<[_; 2]>::from).collect(), "}"),
        Edn::Tagged(tag, item) => list(&format!("#{tag} "), vec![item], ""),
        Edn::Double(number) => Ok(Value::Other(format!("{:?}", number.0).into())),
        other => Ok(Value::Other(other.to_string().into())),
    }
}

/// `name` converts the keys of the outermost object.
fn from_json(json: serde_json::Value, name: fn(String) -> Edn<'static>) -> Edn<'static> {
    use serde_json::Value::{Array, Bool, Null, Number, Object, String};
    let inner = |it| from_json(it, Edn::string);
    match json {
        Null => Edn::Nil,
        Bool(it) => Edn::Bool(it),
        Number(it) if it.is_f64() => Edn::symbol(ROUNDED),
        Number(it) => it.as_i64().map_or_else(|| Edn::symbol(it.to_string()), Edn::Int),
        String(it) => Edn::string(it),
        Array(items) => Edn::Vector(items.into_iter().map(inner).collect()),
        Object(fields) => Edn::Map(fields.into_iter().map(|(key, it)| (name(key), inner(it))).collect()),
    }
}

/// Skips white space, commas and comments.
fn skip_blank(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|it: char| it.is_whitespace() || it == ',' || it == '\u{feff}');
        let Some(comment) = text.strip_prefix(';') else {
            return text;
        };
        text = comment.trim_start_matches(|it| it != '\n');
    }
}

/// An entry of a client.
struct Entry<'a> {
    time: u64,
    process: String,
    kind: String,
    function: String,
    key: Option<Edn<'a>>,
    value: Option<Edn<'a>>,
    is_mismatch: bool,
}

impl<'a> Entry<'a> {
    /// Returns `None` for an entry of the nemesis.
    fn new(time: u64, form: &mut Edn<'a>) -> Result<Option<Self>, String> {
        let form = if let Edn::Tagged(_, inner) = form {
            &mut **inner
        } else {
            form
        };
        let Edn::Map(fields) = form else {
            return Err("expected a map with `process`, `type`, `f` and `value`".to_owned());
        };
        let mut name = |field: &'static str| match fields.remove(&Edn::key(field)).as_ref() {
            Some(Edn::Key(name) | Edn::Str(name)) => Ok(name.to_string()),
            Some(Edn::Int(number)) => Ok(number.to_string()),
            _ => Err(format!("`{field}` is missing, or neither a name nor an integer")),
        };
        let process = name("process")?;
        if process == "nemesis" {
            return Ok(None);
        }
        let (kind, function) = (name("type")?, name("f")?);
        let [key, value, mismatch] = ["key", "value", "mismatch"].map(|field| fields.remove(&Edn::key(field)));
        let is_mismatch = mismatch == Some(Edn::Bool(true));
        if is_mismatch && (kind != "fail" || function != "cas") {
            return Err("only a `cas` of the type `fail` can have `mismatch`".to_owned());
        }
        Ok(Some(Self {
            time,
            process,
            kind,
            function,
            key,
            value,
            is_mismatch,
        }))
    }

    fn is_read(&self) -> bool {
        matches!(&*self.function, "read" | "get")
    }

    /// Returns the key and the argument or result. With `in_tuples`, the value holds both.
    fn parts(&self, model: Model, in_tuples: bool) -> Result<(String, &Edn<'a>), String> {
        let whole = match &self.value {
            Some(whole) => whole,
            None if self.function == "delete" || (self.is_read() && self.kind == "invoke") => const { &Edn::Nil },
            None => return Err("`value` is missing".to_owned()),
        };
        match (&self.key, pair(whole)) {
            (Some(key), _) => Ok((format!("key {}", value(key, 0)?), whole)),
            (None, Some((key, rest))) if in_tuples => Ok((format!("key {}", value(key, 0)?), rest)),
            _ if in_tuples || model == Model::Kv => {
                Err("there is no key; add `key`, or write `value` as [key value]".to_owned())
            }
            _ => Ok((ONLY_KEY.to_owned(), whole)),
        }
    }
}

fn pair<'e, 'a>(form: &'e Edn<'a>) -> Option<(&'e Edn<'a>, &'e Edn<'a>)> {
    match form {
        Edn::Vector(items) | Edn::List(items) if items.len() == 2 => Some((&items[0], &items[1])),
        _ => None,
    }
}

/// Reads the entries, which may be enclosed in one list.
fn entries(text: &str) -> Result<Vec<Entry<'_>>, Problem> {
    let mut rest = skip_blank(text);
    let close = [('[', ']'), ('(', ')')]
        .into_iter()
        .find(|it| rest.starts_with(it.0))
        .map(|it| it.1);
    rest = skip_blank(&rest[usize::from(close.is_some())..]);
    let is_json = rest
        .strip_prefix('{')
        .is_some_and(|it| it.trim_start().starts_with('"'));
    let (mut entries, mut line, mut counted) = (Vec::new(), 1, text);
    loop {
        line += counted[..counted.len() - rest.len()].matches('\n').count() as u64;
        counted = rest;
        if close.map_or(Some(rest), |close| rest.strip_prefix(close).map(skip_blank)) == Some("") {
            return Ok(entries);
        }
        let mut form;
        (form, rest) = if is_json {
            let mut stream = serde_json::Deserializer::from_str(rest).into_iter();
            let json = stream.next().ok_or((line, "the list is not closed".to_owned()))?;
            (
                from_json(
                    json.map_err(|error| (line, format!("invalid JSON: {error} of this entry")))?,
                    Edn::key,
                ),
                &rest[stream.byte_offset()..],
            )
        } else {
            edn::read(rest).map_err(|error| (line, format!("invalid EDN: {:?}", error.code)))?
        };
        entries.extend(Entry::new((entries.len() as u64) << 32 | line, &mut form).map_err(|why| (line, why))?);
        rest = skip_blank(rest);
    }
}

/// `independent` says whether values are [key value].
pub(super) fn parse(text: &str, model: Model, independent: Option<bool>) -> Result<Histories, Problem> {
    let entries = entries(text)?;
    let may_hold_key = |it: &&Entry<'_>| {
        let tuple = it
            .value
            .as_ref()
            .and_then(pair)
            .filter(|_| it.kind == "invoke" && it.key.is_none());
        tuple.is_some_and(|(_, rest)| it.function != "cas" || pair(rest).is_some())
    };
    let in_tuples = independent.unwrap_or(model == Model::Kv);
    if let Some(entry) = entries
        .iter()
        .find(may_hold_key)
        .filter(|_| independent.is_none() && !in_tuples)
    {
        let remedy = "the value is a pair; add --independent if it is [key value], and otherwise --independent=false";
        return Err((line(entry.time), remedy.to_owned()));
    }
    let has_keys = entries.iter().any(|it| it.key.is_some());
    let (mut histories, mut open) = (Histories::new(), BTreeMap::new());
    let mut add = |call: &Entry<'_>, end: Option<&Entry<'_>>| {
        let (key, action) = action(call, end, model, in_tuples)?;
        let done = end.filter(|it| it.kind != "info").map(|it| it.time);
        if let Some(action) = action {
            histories.entry(key).or_default().push(Operation {
                call: call.time,
                done,
                action,
                origin: format!("process {}", call.process).into(),
            });
        }
        Ok::<(), Problem>(())
    };
    for entry in &entries {
        let problem = |why: &str| Err((line(entry.time), format!("process {} {why}", entry.process)));
        match (&*entry.kind, open.remove(&entry.process)) {
            ("invoke", _) if has_keys && entry.key.is_none() => {
                return problem("names no `key`, although other entries do");
            }
            ("invoke", None) => drop(open.insert(&entry.process, entry)),
            ("invoke", Some(_)) => {
                return problem("has an operation in flight; complete that, with `info` if its outcome is unknown");
            }
            ("ok" | "fail" | "info", Some(call)) if call.function == entry.function => add(call, Some(entry))?,
            ("ok" | "fail" | "info", _) => {
                return problem(&format!("completes a `{}` that it has not invoked", entry.function));
            }
            (other, _) => return problem(&format!("has the type `{other}`; use invoke, ok, fail or info")),
        }
    }
    open.into_values().try_for_each(|call| add(call, None))?;
    Ok(histories)
}

/// Returns the key of an operation, and its action unless it neither had an effect nor observed anything.
fn action(
    call: &Entry<'_>,
    end: Option<&Entry<'_>>,
    model: Model,
    in_tuples: bool,
) -> Result<(String, Option<Action>), Problem> {
    let at_call = |why: String| (line(call.time), why);
    let (key, mut argument) = call.parts(model, in_tuples).map_err(at_call)?;
    if let Some(end) = end.filter(|it| {
        it.parts(model, in_tuples)
            .is_ok_and(|its| its.0 != key && its.0 != ONLY_KEY)
    }) {
        return Err((
            line(end.time),
            format!("the key differs from that invoked on line {}", line(call.time)),
        ));
    }
    let succeeded = end.filter(|it| it.kind == "ok");
    if let Some(end) = succeeded.filter(|it| it.is_read() || it.value.is_some()) {
        let (its_key, result) = end.parts(model, in_tuples).map_err(|why| (line(end.time), why))?;
        if its_key != key || !(call.is_read() || value(result, 0) == value(argument, 0)) {
            return Err((
                line(end.time),
                format!(
                    "the key or the value differs from that invoked on line {}",
                    line(call.time)
                ),
            ));
        }
        argument = result;
    }
    let of = |form| value(form, 0).map_err(at_call);
    let action = match (&*call.function, model, argument, pair(argument)) {
        ("read", ..) | ("get", Model::Kv, ..) => Action::Read(of(argument)?),
        ("write", ..) | ("put", Model::Kv, ..) => Action::Write(of(argument)?),
        ("cas", .., Some((old, _))) if end.is_some_and(|it| it.is_mismatch) => {
            return Ok((key, Some(Action::Mismatch(of(old)?))));
        }
        ("cas", .., Some((old, new))) => Action::CompareAndSet(of(old)?, of(new)?),
        ("delete", Model::Kv, ..) => Action::Write(Value::Nil),
        ("append", Model::Kv, Edn::Str(text), _) => Action::Append((**text).into()),
        (other, ..) => {
            let known =
                "cas-register has read, write and cas [old new]; kv adds get, put, delete and append of a string";
            return Err(at_call(format!(
                "the model has no `{other}` of {}; {known}",
                of(argument)?
            )));
        }
    };
    let matters = succeeded.is_some() || (!call.is_read() && end.is_none_or(|it| it.kind == "info"));
    Ok((key, matters.then_some(action)))
}
