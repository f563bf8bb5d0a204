//! Selects the requests whose reply a link drops. Proxies and the packet switch both use this.

use serde::{Deserialize, Serialize};

/// Which replies are dropped. The request reaches its receiver. The next data that the receiver sends on the same TCP
/// connection is dropped, and both ends are reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyDrop {
    /// The request contains these bytes.
    pub request: Pattern,
    /// The same connection has carried these bytes before the request.
    pub after: Pattern,
    /// The number of requests that are selected on one link direction.
    pub limit: u32,
}

/// Up to [`Pattern::BYTES_MAX`] bytes to look for. An empty pattern matches any data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pattern {
    bytes: [u8; Self::BYTES_MAX],
    length: u8,
}

impl Pattern {
    /// The greatest length. A fixed size keeps link rules cheap to copy.
    pub const BYTES_MAX: usize = 32;

    /// Returns `None` if `text` is too long.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let mut bytes = [0; Self::BYTES_MAX];
        bytes.get_mut(..text.len())?.copy_from_slice(text.as_bytes());
        let length = text.len() as u8;
        Some(Self { bytes, length })
    }

    /// Returns the offset after the first match in `data`.
    fn end_in(&self, data: &[u8]) -> Option<usize> {
        let length = usize::from(self.length);
        memchr::memmem::find(data, &self.bytes[..length]).map(|start| start + length)
    }
}

/// Follows one direction of one connection.
#[derive(Debug, Default)]
pub(crate) struct RequestScanner {
    has_seen_after: bool,
    /// The last bytes, since a pattern can span two reads.
    tail: Vec<u8>,
}

impl RequestScanner {
    /// Reads the next `data`, and returns whether it completes a request that `rule` selects.
    pub(crate) fn selects(&mut self, rule: &ReplyDrop, data: &[u8]) -> bool {
        self.tail.extend_from_slice(data);
        if !self.has_seen_after
            && let Some(end) = rule.after.end_in(&self.tail)
        {
            self.tail.drain(..end);
            self.has_seen_after = true;
        }
        if self.has_seen_after && rule.request.end_in(&self.tail).is_some() {
            *self = Self::default();
            return true;
        }
        self.tail.drain(..self.tail.len().saturating_sub(Pattern::BYTES_MAX));
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(after: &str, request: &str, pieces: &[&str]) -> Vec<usize> {
        let [after, request] = [after, request].map(|it| Pattern::new(it).unwrap());
        let (rule, mut scanner) = (
            ReplyDrop {
                request,
                after,
                limit: 1,
            },
            RequestScanner::default(),
        );
        (0..pieces.len())
            .filter(|index| scanner.selects(&rule, pieces[*index].as_bytes()))
            .collect()
    }

    #[test]
    fn request_is_selected_only_after_the_earlier_text_and_across_reads() {
        let pieces = ["BEGIN", "COMMIT", "INS", "ERT", "SELECT", "COM", "MIT", "COMMIT"];
        assert_eq!(selected("INSERT", "COMMIT", &pieces), [6]);
        assert_eq!(selected("", "COMMIT", &pieces), [1, 6, 7]);
        assert_eq!(selected("", "", &pieces[..2]), [0, 1]);
        assert_eq!(selected("INSERT", "COMMIT", &["COMMIT INSERT"]), [0; 0]);
        assert_eq!(Pattern::new(&"x".repeat(33)), None);
    }
}
