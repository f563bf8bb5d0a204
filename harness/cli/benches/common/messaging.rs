//! Builds the three-node messaging cluster used by the benchmarks.

use firedrill::system::System;
use firedrill_chat::system::{Messaging, MessagingSpec};

use crate::common::Result;

/// Nodes in a cluster.
pub(crate) const NODES: u32 = 3;

/// Builds a cluster with `shards` shards. `settings` override the service's defaults.
pub(crate) fn messaging(seed: u64, shards: u32, settings: &[(&str, serde_json::Value)]) -> Result<Box<dyn System>> {
    let settings = settings.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
    let spec = MessagingSpec {
        nodes: NODES,
        shards,
        settings: settings.collect(),
        ..MessagingSpec::default()
    };
    let system = Messaging::new("main", &spec, seed)?;
    Ok(Box::new(system.with_program(env!("CARGO_BIN_EXE_firedrill").into())))
}
