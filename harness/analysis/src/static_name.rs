//! Reads a name that a result holds as a `&'static str`, such as the name of a check.

use std::{collections::BTreeSet, sync::Mutex};

use firedrill_core::base::lock;
use serde::{Deserialize, Deserializer};

/// An alias, because serde would borrow a `&str` from its input.
pub(crate) type StaticName = &'static str;

/// Keeps one copy of each distinct name until the process exits. A lookup in a registry would refuse the result of a program
/// that has other extensions.
pub(crate) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<StaticName, D::Error> {
    static NAMES: Mutex<BTreeSet<StaticName>> = Mutex::new(BTreeSet::new());
    let name = String::deserialize(deserializer)?;
    let mut names = lock(&NAMES);
    let name = names.get(name.as_str()).copied().unwrap_or_else(|| name.leak());
    names.insert(name);
    Ok(name)
}
