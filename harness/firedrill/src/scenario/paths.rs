//! Paths to values in a scenario file, such as `load[0].rate` or `steps`.

use serde_json::Value;

/// One segment of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Segment {
    /// A key of a map.
    Key(String),
    /// An index of a list.
    Index(usize),
}

/// Parses `path`, or returns `None` if it is malformed.
pub(super) fn segments(path: &str) -> Option<Vec<Segment>> {
    let mut found = Vec::new();
    for part in path.split('.') {
        let (key, mut rest) = part.split_at(part.find('[').unwrap_or(part.len()));
        if key.is_empty() {
            return None;
        }
        found.push(Segment::Key(key.to_owned()));
        while let Some(inner) = rest.strip_prefix('[') {
            let (index, after) = inner.split_once(']')?;
            found.push(Segment::Index(index.parse().ok()?));
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    Some(found)
}

/// Returns the value at `path`, if any.
pub(super) fn value_at<'a>(root: &'a Value, path: &str) -> Option<&'a Value> {
    segments(path)?.iter().try_fold(root, |value, segment| match segment {
        Segment::Key(key) => value.get(key),
        Segment::Index(index) => value.get(index),
    })
}

/// Returns the place for a value at `path`, if any. A missing last key is added to its map, as null.
pub(super) fn place_at<'a>(root: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    segments(path)?.iter().try_fold(root, |value, segment| match segment {
        Segment::Key(key) => Some(value.as_object_mut()?.entry(key).or_insert(Value::Null)),
        Segment::Index(index) => value.get_mut(index),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_resolve_to_values() {
        let root = serde_json::json!({ "load": [{ "rate": "300/s", "send": { "users": 5 } }], "name": "x" });
        assert_eq!(value_at(&root, "load[0].rate").unwrap(), "300/s");
        assert!(value_at(&root, "load[1].rate").is_none());
        for invalid in ["", ".", "load[", "load[x]", "load[0]x", "[0]", "load[0]..rate"] {
            assert!(value_at(&root, invalid).is_none(), "{invalid}");
        }
    }
}
