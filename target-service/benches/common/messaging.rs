//! Builds the three-node messaging cluster used by the benchmarks.

use firedrill::system::System;
use firedrill_chat::system::{Messaging, MessagingSpec};

use crate::common::Result;

/// Nodes in a cluster.
pub(crate) const NODES: u32 = 3;

/// Builds a cluster with `shards` shards and the service's default timeouts.
pub(crate) fn messaging(seed: u64, shards: u32, uses_page_cache: bool) -> Result<Box<dyn System>> {
    let mut spec = MessagingSpec {
        nodes: NODES,
        uses_page_cache,
        ..MessagingSpec::default()
    };
    spec.settings.shards = Some(shards);
    let system = Messaging::new("main", &spec, seed)?;
    Ok(Box::new(system.with_program(env!("CARGO_BIN_EXE_firedrill").into())))
}
