//! Support for the registries of faults, checkers, clients, loads, events and systems.
//!
//! Each registry lists its built-in entries, followed by those that other crates submit with a `register_*!` macro.
//! Entries are collected when the program is linked, so the program must refer to the crate that submits them:
//! `use my_extension as _;` is enough.

#[doc(hidden)]
pub use inventory;

/// Returns the `built_in` entries in their order, followed by the `registered` ones sorted by name.
///
/// # Panics
/// Panics if two entries have the same name, because a scenario could then run the wrong one. `what` names the kind of
/// entry in the message.
pub fn merge<T>(
    what: &str,
    built_in: impl IntoIterator<Item = T>,
    registered: impl IntoIterator<Item = T>,
    name: impl Fn(&T) -> &'static str,
) -> Vec<T> {
    let mut all: Vec<T> = built_in.into_iter().collect();
    let first_registered = all.len();
    all.extend(registered);
    // The link order is not stable.
    all[first_registered..].sort_by_key(&name);
    let mut names = std::collections::BTreeSet::new();
    for name in all.iter().map(name) {
        assert!(
            names.insert(name),
            "the {what} `{name}` is registered twice; rename one of them"
        );
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registered_entries_follow_built_in_ones_in_name_order() {
        assert_eq!(merge("fault", ["z", "m"], ["b", "a"], |it| *it), ["z", "m", "a", "b"]);
    }

    #[test]
    #[should_panic(expected = "the fault `kill` is registered twice")]
    fn duplicate_name_is_rejected() {
        merge("fault", ["kill"], ["kill"], |it| *it);
    }
}
