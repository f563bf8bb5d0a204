//! Shared strings. A history repeats a few names millions of times.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    ops::Deref,
    sync::Arc,
};

use firedrill_core::base::LookupSet;

use super::table::narrow;

/// An immutable string of the size of a pointer, such as the name of a log, shard or node. It compares like a `str`.
#[derive(Clone, Default, Eq)]
pub struct Name(Arc<(u32, Box<str>)>);

impl Name {
    /// Returns its number among the names of its system's history, from 0. A name made from a `str` has the number 0.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.0
    }

    /// Returns the text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.1
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Self(Arc::new((0, text.into())))
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.1
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        self
    }
}

/// Compares from the end, where names such as `shard-1` and `shard-2` differ. For short texts, that is faster than `memcmp`.
#[inline]
fn is_same(a: &str, b: &str) -> bool {
    a.len() == b.len() && a.bytes().zip(b.bytes()).rev().all(|(a, b)| a == b)
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || is_same(self, other)
    }
}

impl PartialEq<str> for Name {
    fn eq(&self, other: &str) -> bool {
        std::ptr::eq(self.as_str(), other) || is_same(self, other)
    }
}

impl PartialEq<&str> for Name {
    fn eq(&self, other: &&str) -> bool {
        *self == **other
    }
}

impl PartialEq<String> for Name {
    fn eq(&self, other: &String) -> bool {
        is_same(self, other)
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        match Arc::ptr_eq(&self.0, &other.0) {
            true => Ordering::Equal,
            false => self.0.1.cmp(&other.0.1),
        }
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The names of one system, by number.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    all: Vec<Name>,
    by_text: LookupSet<Name>,
}

impl Names {
    /// Returns the name with this text, after adding it if it is new.
    pub(super) fn intern(&mut self, text: &str) -> &Name {
        let id = self.find(text).map(Name::id).unwrap_or_else(|| {
            let name = Name(Arc::new((narrow(self.all.len()), text.into())));
            self.by_text.insert(name.clone());
            self.all.push(name.clone());
            name.id()
        });
        self.at(id)
    }

    pub(super) fn find(&self, text: &str) -> Option<&Name> {
        self.by_text.get(text)
    }

    #[inline]
    pub(super) fn at(&self, id: u32) -> &Name {
        &self.all[id as usize]
    }
}
