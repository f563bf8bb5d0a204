//! Hash tables for lookups in large collections. Their order is arbitrary, so a lint forbids iterating over them.

/// A hash map with a fast, unseeded hash function.
pub type LookupMap<K, V> = rustc_hash::FxHashMap<K, V>;

/// A hash set with a fast, unseeded hash function.
pub type LookupSet<T> = rustc_hash::FxHashSet<T>;
