//! Where firedrill wants each log and inbox.

use std::{collections::HashMap, sync::OnceLock};

/// A process serves one system.
static SHARDS: OnceLock<HashMap<String, u32>> = OnceLock::new();

/// Stores `SetUpRequest.shards`. Only the first call with any has an effect, since a dependency is first set up without logs.
pub fn assign(shards: impl IntoIterator<Item = (String, u32)>) {
    let shards = HashMap::from_iter(shards);
    if !shards.is_empty() {
        SHARDS.get_or_init(|| shards);
    }
}

/// Returns the shard of a log or inbox, which is 0 if the system has only one.
pub fn of(name: &str) -> usize {
    SHARDS
        .get()
        .and_then(|all| all.get(name))
        .map_or(0, |shard| *shard as usize)
}
