//! Checks the body of an HTTP response against a load's conditions, in bounded memory.

use super::ClientOptions;

/// The state of the conditions after the part of a body that has arrived.
pub(super) struct BodyCheck<'a> {
    /// The texts of `expect`, `contains` and `excludes`. Each is empty if it is not set.
    expected: &'a [u8],
    wanted: &'a [u8],
    unwanted: &'a [u8],
    /// The part of `expect` that has not arrived yet, or `None` after a mismatch.
    prefix: Option<&'a [u8]>,
    /// The latest bytes, in which a match that spans chunks may begin.
    tail: Vec<u8>,
    has_begun: bool,
    has_wanted: bool,
    has_unwanted: bool,
}

impl<'a> BodyCheck<'a> {
    pub(super) fn new(options: &'a ClientOptions) -> Self {
        let [expected, wanted, unwanted] = [&options.expect, &options.contains, &options.excludes]
            .map(|it| it.as_deref().unwrap_or_default().as_bytes());
        Self {
            expected,
            wanted,
            unwanted,
            prefix: Some(expected),
            tail: Vec::new(),
            has_begun: false,
            has_wanted: wanted.is_empty(),
            has_unwanted: false,
        }
    }

    pub(super) const fn has_conditions(&self) -> bool {
        !(self.expected.is_empty() && self.wanted.is_empty() && self.unwanted.is_empty())
    }

    pub(super) fn feed(&mut self, chunk: &[u8]) {
        self.has_begun |= !chunk.is_empty();
        self.prefix = self
            .prefix
            .and_then(|rest| rest.strip_prefix(&chunk[..chunk.len().min(rest.len())]));
        let (wanted, unwanted) = (self.wanted, self.unwanted);
        let longest = wanted.len().max(unwanted.len());
        if longest > 0 {
            self.tail.extend_from_slice(chunk);
            let has = |text: &[u8]| !text.is_empty() && self.tail.windows(text.len()).any(|it| it == text);
            self.has_wanted = self.has_wanted || has(wanted);
            self.has_unwanted = self.has_unwanted || has(unwanted);
            self.tail.drain(..self.tail.len().saturating_sub(longest));
        }
    }

    /// Returns whether some of the body has arrived, and no more of it can change the result.
    pub(super) const fn is_decided(&self) -> bool {
        self.prefix.is_none()
            || self.has_unwanted
            || (self.has_begun && self.unwanted.is_empty() && self.problem().is_none())
    }

    /// Returns the condition that the body fails if it ends here.
    pub(super) const fn problem(&self) -> Option<&'static str> {
        match (self.prefix, self.has_unwanted, self.has_wanted) {
            (None | Some([_, ..]), ..) => Some("the body does not start with the text of `expect`"),
            (_, true, _) => Some("the body has the text of `excludes`"),
            (.., false) => Some("the body lacks the text of `contains`"),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_does_not_depend_on_how_the_body_is_split() {
        let options = ClientOptions {
            expect: Some("{data".to_owned()),
            contains: Some("total".to_owned()),
            excludes: Some("errors".to_owned()),
            ..ClientOptions::default()
        };
        for (body, unmet) in [
            ("{data, total: 1}", None),
            ("{data, total: 1, error}", None),
            ("", Some("`expect`")),
            ("{dat", Some("`expect`")),
            (" {data, total: 1}", Some("`expect`")),
            ("{data, tota}", Some("`contains`")),
            ("{data, total: 1, errors", Some("`excludes`")),
        ] {
            for size in 1..=body.len().max(1) {
                let mut check = BodyCheck::new(&options);
                body.as_bytes().chunks(size).for_each(|chunk| check.feed(chunk));
                let key = check.problem().and_then(|it| it.rsplit(' ').next());
                assert_eq!(key, unmet, "{body:?} in chunks of {size}");
            }
        }
    }
}
