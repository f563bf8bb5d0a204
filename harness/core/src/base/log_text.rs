//! Makes text from a system under test safe to keep and to show, and groups log lines by template.
//!
//! A template is a line's message with each word that contains a digit masked. For example, `12:00:01 n2 leads term 7` has the
//! template `leads term <*>`. Masking is the first step of Drain (He et al., ICWS 2017), and needs no state.

use std::sync::Mutex;

use super::lock;

/// The most characters of a text that are kept.
pub const TEXT_CHARS_MAX: usize = 600;
/// Replaces a secret.
pub const REDACTED: &str = "[redacted]";
const MASK: &str = "<*>";
const TEMPLATE_WORDS_MAX: usize = 24;
/// The fields that hold the message of a line in JSON, up to the start of their value.
const MESSAGE_FIELDS: [&str; 4] = [r#""msg":""#, r#""message":""#, r#""msg": ""#, r#""message": ""#];
/// The value after a name that ends with one of these words is a secret, as in `db_password=hunter2`.
const SECRET_NAMES: [&str; 9] = [
    "password",
    "passwd",
    "secret",
    "token",
    "api_key",
    "apikey",
    "secret_key",
    "api-key",
    "access_key",
];

static SECRETS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Makes [`redact`] and [`printable`] hide `secret` from now on, in all runs of this process.
pub fn add_secret(secret: &str) {
    let mut secrets = lock(&SECRETS);
    if !secret.is_empty() && !secrets.iter().any(|it| it == secret) {
        secrets.push(secret.to_owned());
    }
}

/// Returns whether a variable or field called `name` holds a secret, as `PGPASSWORD` does.
#[must_use]
pub fn is_secret_name(name: &str) -> bool {
    let ends_with = |word: &&str| {
        let start = name.len().checked_sub(word.len());
        start.is_some_and(|start| name.as_bytes()[start..].eq_ignore_ascii_case(word.as_bytes()))
    };
    SECRET_NAMES.iter().any(ends_with)
}

/// Returns `text` without the secrets given to [`add_secret`].
#[must_use]
pub fn redact(text: &str) -> String {
    let hide = |text: String, secret: &String| text.replace(secret, REDACTED);
    lock(&SECRETS).iter().fold(text.to_owned(), hide)
}

/// Returns the start of `text` as one line, without colours, control characters and secrets.
///
/// Besides those given to [`add_secret`], secrets are the password in a URL, a bearer token, and the value of a field with a
/// [secret's name](is_secret_name).
#[must_use]
pub fn printable(text: &str) -> String {
    let plain = without_controls(text);
    let hidden = hide_values(&redact(plain.trim()));
    hidden.chars().take(TEXT_CHARS_MAX).collect()
}

/// Returns several lines, each without colours, control characters and secrets, as in [`printable`].
#[must_use]
pub fn printable_lines(text: &str) -> String {
    let lines = text
        .split('\n')
        .map(|line| hide_values(&redact(without_controls(line).trim_end())));
    Vec::from_iter(lines).join("\n")
}

fn without_controls(text: &str) -> String {
    let (mut plain, mut letters) = (String::with_capacity(text.len()), text.chars().peekable());
    while let Some(letter) = letters.next() {
        if letter == '\x1b' && letters.next_if_eq(&'[').is_some() {
            letters.find(|it| ('@'..='~').contains(it));
        } else {
            plain.push(if letter.is_control() { ' ' } else { letter });
        }
    }
    plain
}

fn hide_values(text: &str) -> String {
    let (mut hidden, mut rest) = (String::new(), text);
    while let Some((start, end)) = next_secret(rest) {
        hidden.extend([&rest[..start], REDACTED]);
        rest = &rest[end..];
    }
    hidden + rest
}

/// Returns the start and the end of the first secret that the shape of `text` gives away.
fn next_secret(text: &str) -> Option<(usize, usize)> {
    text.match_indices([':', '=', ' ']).find_map(|(at, separator)| {
        let (name, after) = (text[..at].trim_end_matches(['"', '\'', '\\', ' ']), &text[at + 1..]);
        if let Some(url) = after.strip_prefix("//") {
            let (account, _) = url.split(' ').next()?.rsplit_once('@')?;
            let (user, password) = account.split_once(':')?;
            // In `http://host:80/a@b`, the `@` is part of the path.
            let is_port = password.split_once('/').is_some_and(|it| it.0.parse::<u16>().is_ok());
            return (!user.contains('/') && !is_port).then_some((at + 3 + user.len() + 1, at + 3 + account.len()));
        }
        let is_named = if separator == " " {
            let word = name.rsplit([' ', '"', '\'']).next()?;
            word.eq_ignore_ascii_case("bearer") || word.starts_with("--") && is_secret_name(word)
        } else {
            is_secret_name(name)
        };
        let value = is_named.then_some(after)?.trim_start_matches([' ', '>']);
        // Python puts `b` before the quotes of bytes.
        let value = value
            .strip_prefix('b')
            .filter(|it| it.starts_with(['"', '\'']))
            .unwrap_or(value);
        let quote = ["\"", "'", "\\\""].into_iter().find(|it| value.starts_with(it));
        let value = &value[quote.map_or(0, str::len)..];
        let length = match quote {
            Some(quote) => value
                .match_indices(quote)
                .map(|it| it.0)
                .find(|end| !value[..*end].ends_with('\\')),
            None => value.find([' ', '"', '&']),
        };
        let start = text.len() - value.len();
        Some((start, start + length.unwrap_or(value.len()))).filter(|(start, end)| end > start)
    })
}

fn has_digit(word: &str) -> bool {
    word.bytes().any(|it| it.is_ascii_digit())
}

/// Returns what a log line says: the field `msg` or `message` of a line in JSON, and otherwise the line without the words that
/// precede its first word of letters, such as a timestamp.
#[must_use]
pub fn message(line: &str) -> &str {
    let field = || MESSAGE_FIELDS.iter().find_map(|it| Some(line.split_once(it)?.1));
    if let Some(value) = line.starts_with('{').then(field).flatten() {
        let end = value.match_indices('"').find(|(at, _)| !value[..*at].ends_with('\\'));
        return &value[..end.map_or(value.len(), |it| it.0)];
    }
    // A timestamp may also hold a month or a time zone, as in `03 Jan 2027 12:00:00 UTC [42]`.
    let is_plain = |word: &str| !has_digit(word) && word.bytes().filter(u8::is_ascii_alphabetic).count() > 3;
    let prefix = line.split(' ').take_while(|word| !is_plain(word));
    let ends = prefix.scan(0, |end, word| {
        *end += word.len() + 1;
        Some((*end, word))
    });
    let start = ends.filter(|it| has_digit(it.1)).last().map_or(0, |it| it.0);
    line.get(start..).filter(|it| !it.is_empty()).unwrap_or(line)
}

fn template_words(line: &str) -> impl Iterator<Item = &str> {
    let words = message(line).split_ascii_whitespace().take(TEMPLATE_WORDS_MAX);
    words.map(|word| if has_digit(word) { MASK } else { word })
}

/// Returns the template of a log line.
#[must_use]
pub fn template(line: &str) -> String {
    Vec::from_iter(template_words(line)).join(" ")
}

/// Returns a number that is equal for lines with the same [`template`].
#[must_use]
pub fn template_id(line: &str) -> u64 {
    template_words(line).fold(0, |id, word| xxhash_rust::xxh3::xxh3_64_with_seed(word.as_bytes(), id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_leaves_out_timestamps_and_numbers() {
        for (line, expected) in [
            (
                "7:M 03 Jan 2027 02:11:09.5 * Replica 10.0.0.2:6379 asks",
                "* Replica <*> asks",
            ),
            (
                "2027-01-03 02:11:09 UTC [41] LOG:  redo done at 0/3A",
                "LOG: redo done at <*>",
            ),
            (
                r#"{"level":"info","ts":1.5,"msg":"8e9e leads \"a\" at term 3","n":4}"#,
                r#"<*> leads \"a\" at term <*>"#,
            ),
            ("no 7 yet", "yet"),
            ("42", "<*>"),
        ] {
            assert_eq!(template(line), expected);
        }
        assert_eq!(template_id("1.5 took 3 ms"), template_id("2.25 took 41 ms"));
        assert_ne!(template_id("took 3 ms"), template_id("lost 3 ms"));
    }

    #[test]
    fn printable_text_has_no_secrets_and_no_control_characters() {
        add_secret("correct-horse");
        for (text, expected) in [
            ("\x1b[31mred\x1b[0m\x07 line\r\n", "red  line"),
            ("tried correct-horse twice", "tried [redacted] twice"),
            (
                "to amqp://app:p@ss@mq:5672/v at a@b",
                "to amqp://app:[redacted]@mq:5672/v at a@b",
            ),
            (
                "GET /sync?access_token=abc&since=4",
                "GET /sync?access_token=[redacted]&since=4",
            ),
            (
                r#"{"Password": "two words", "user": "é"}"#,
                r#"{"Password": "[redacted]", "user": "é"}"#,
            ),
            (
                "Authorization: Bearer abc.def ok",
                "Authorization: Bearer [redacted] ok",
            ),
            (
                "password authentication failed at http://db:80/",
                "password authentication failed at http://db:80/",
            ),
        ] {
            assert_eq!(printable(text), expected);
        }
        for text in [
            "password = ab",
            r#"{"password" : "it's \"ab"}"#,
            r#"{"msg":"{\"token\":\"ab\"}"}"#,
            "bearer ab",
            r#"{:password=>"ab"}"#,
            "password=b'ab'",
            "password=c;ab",
            "postgres://u:c/ab@h/db",
            "--password ab",
            "X-Api-Key: ab",
            "AWS_SECRET_ACCESS_KEY=ab",
        ] {
            assert!(!printable(text).contains("ab"), "{}", printable(text));
        }
        assert_eq!(printable("http://db:80/a@b"), "http://db:80/a@b");
        assert_eq!(printable_lines("a\r\n  token=\x1b[1mab\n"), "a\n  token=[redacted]\n");
        assert_eq!(printable(&"é".repeat(5000)).chars().count(), TEXT_CHARS_MAX);
    }
}
