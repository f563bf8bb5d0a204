//! Finds the line and column of a key or value in a YAML document.

use std::fmt;

use serde::{Deserialize, Deserializer, de};
use serde_saphyr::{Location, Options, Spanned};

/// The children of a map or list, each with its key or index and that key's location. Empty for a scalar.
struct Children(Vec<(String, Location, Spanned<Children>)>);

/// Returns the location of the value at `path`, or of its key if `in_key` is set. If the path does not exist, returns
/// that of its nearest ancestor.
pub(super) fn locate(text: &str, options: Options, path: &[String], in_key: bool) -> Option<Location> {
    Some(Outline::parse(text, options)?.find(path, in_key).0)
}

/// The locations of all keys and values of a document.
pub(super) struct Outline(Spanned<Children>);

impl Outline {
    pub(super) fn parse(text: &str, options: Options) -> Option<Self> {
        serde_saphyr::from_str_with_options(text, options).ok().map(Self)
    }

    /// Returns what [`locate`] does, and how many segments of `path` exist.
    pub(super) fn find(&self, path: &[String], in_key: bool) -> (Location, usize) {
        let (mut key, mut value) = (self.0.referenced, &self.0);
        for (depth, segment) in path.iter().enumerate() {
            let Some((_, location, child)) = value.value.0.iter().find(|(name, ..)| name == segment) else {
                return (value.referenced, depth);
            };
            (key, value) = (*location, child);
        }
        (if in_key { key } else { value.referenced }, path.len())
    }

    /// Returns the path of the last key or value that starts at or before a position, and whether it is a key.
    pub(super) fn path_at(&self, line: u64, column: u64) -> (Vec<String>, bool) {
        let reached = |location: &Location| (location.line(), location.column()) <= (line, column);
        let (mut path, mut value) = (Vec::new(), &self.0);
        while let Some((name, _, child)) = value.value.0.iter().rfind(|(_, key, _)| reached(key)) {
            path.push(name.clone());
            value = child;
        }
        (path, !reached(&value.referenced))
    }
}

impl<'de> Deserialize<'de> for Children {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ChildrenVisitor)
    }
}

struct ChildrenVisitor;

macro_rules! scalars {
    ($($method:ident($($scalar:ty)?)),*) => {$(
        fn $method<E: de::Error>(self $(, _: $scalar)?) -> Result<Children, E> {
            Ok(Children(Vec::new()))
        }
    )*};
}

impl<'de> de::Visitor<'de> for ChildrenVisitor {
    type Value = Children;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(
        visit_unit(),
        visit_none(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_i128(i128),
        visit_u128(u128),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Children, A::Error> {
        let mut children = Vec::new();
        while let Some(child) = list.next_element::<Spanned<Children>>()? {
            children.push((children.len().to_string(), child.referenced, child));
        }
        Ok(Children(children))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Children, A::Error> {
        let mut children = Vec::new();
        while let Some((key, child)) = map.next_entry::<Spanned<String>, _>()? {
            children.push((key.value, key.referenced, child));
        }
        Ok(Children(children))
    }
}
