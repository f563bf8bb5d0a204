//! String templates with placeholders such as `{name}` or `{port:client}`. `{{` and `}}` are literal braces.

/// A parsed template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Field(Field),
}

/// One placeholder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Field {
    /// The placeholder's name.
    pub name: String,
    /// The argument after the colon, or empty if there is none.
    pub argument: String,
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.argument.is_empty() {
            write!(f, "{{{}}}", self.name)
        } else {
            write!(f, "{{{}:{}}}", self.name, self.argument)
        }
    }
}

/// A template syntax error. The message includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// Fails on an unmatched brace.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        let unmatched = |brace: char| {
            TemplateError(format!(
                "unmatched `{brace}` in `{text}`; close the placeholder, or write `{brace}{brace}` for a \
                 literal brace"
            ))
        };
        let mut pieces = Vec::new();
        let mut plain = String::new();
        let mut rest = text;
        while let Some(at) = rest.find(['{', '}']) {
            plain.push_str(&rest[..at]);
            let (brace, after) = rest[at..].split_at(1);
            if let Some(after) = after.strip_prefix(brace) {
                plain.push_str(brace);
                rest = after;
                continue;
            }
            if brace == "}" {
                return Err(unmatched('}'));
            }
            let (inside, after) = after.split_once('}').ok_or_else(|| unmatched('{'))?;
            if inside.contains('{') {
                return Err(unmatched('{'));
            }
            let (name, argument) = inside.split_once(':').unwrap_or((inside, ""));
            if !plain.is_empty() {
                pieces.push(Piece::Text(std::mem::take(&mut plain)));
            }
            pieces.push(Piece::Field(Field {
                name: name.trim().to_owned(),
                argument: argument.trim().to_owned(),
            }));
            rest = after;
        }
        plain.push_str(rest);
        if !plain.is_empty() {
            pieces.push(Piece::Text(plain));
        }
        Ok(Self { pieces })
    }

    /// Returns the placeholders in order.
    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.pieces.iter().filter_map(|piece| match piece {
            Piece::Field(field) => Some(field),
            Piece::Text(_) => None,
        })
    }

    /// Replaces each placeholder with the value that `fill` returns for it.
    ///
    /// # Errors
    /// Returns the first placeholder for which `fill` returns `None`.
    pub fn fill(&self, fill: impl Fn(&Field) -> Option<String>) -> Result<String, Field> {
        let mut filled = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => filled.push_str(text),
                Piece::Field(field) => filled.push_str(&fill(field).ok_or_else(|| field.clone())?),
            }
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn fill(text: &str) -> Result<String, Field> {
        let template = Template::parse(text).expect("a template");
        template.fill(|field| match field.name.as_str() {
            "name" => Some("n1".to_owned()),
            "port" => Some(format!("<{}>", field.argument)),
            _ => None,
        })
    }

    #[test]
    fn fills_placeholders_and_unescapes_braces() {
        assert_eq!(
            fill("--id={name}:{port:peer} {{x}}").as_deref(),
            Ok("--id=n1:<peer> {x}")
        );
        assert_eq!(fill("").as_deref(), Ok(""));
        let unknown = fill("a {nam} b").unwrap_err();
        assert_eq!(unknown.to_string(), "{nam}");
        let template = Template::parse("{a:b}{c}").expect("a template");
        let fields: Vec<String> = template.fields().map(ToString::to_string).collect();
        assert_eq!(fields, ["{a:b}", "{c}"]);
    }

    #[test]
    fn rejects_unmatched_braces() {
        for text in ["{name", "name}", "{a{b}}", "{"] {
            let error = Template::parse(text).unwrap_err().to_string();
            assert!(error.contains("unmatched") && error.contains(text), "{error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in "[{}:a-c]{0,12}") {
            if let Ok(template) = Template::parse(&text) {
                let again = template.fill(|field| Some(field.to_string())).expect("all filled");
                prop_assert!(again.len() <= text.len());
            }
        }

        #[test]
        fn escaped_text_round_trips(text in ".{0,40}") {
            let escaped = text.replace('{', "{{").replace('}', "}}");
            let template = Template::parse(&escaped).expect("escaped");
            prop_assert_eq!(template.fill(|_| None).expect("no placeholders"), text);
        }
    }
}
