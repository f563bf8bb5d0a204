//! The wall clocks of simulated nodes.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use firedrill_backend::{
    BackendError,
    clock::{ClockWatch, WallClocks},
};
use firedrill_core::base::lock;
use tokio::time::Instant;

/// The wall-clock time at which every simulation starts, in milliseconds since the Unix epoch.
const EPOCH_MS: i64 = 1_700_000_000_000;

/// One node's wall clock. It outlives the node's restarts.
#[derive(Debug)]
pub(crate) struct NodeClock {
    origin: Instant,
    /// The offset of each fault, in milliseconds.
    offsets: Mutex<BTreeMap<String, i64>>,
    /// Whether the node has read the clock since it was last shifted.
    was_read: AtomicBool,
}

impl NodeClock {
    pub(crate) fn new(origin: Instant) -> Arc<Self> {
        Arc::new(Self {
            origin,
            offsets: Mutex::default(),
            was_read: AtomicBool::new(false),
        })
    }

    pub(crate) fn read(&self) -> u64 {
        self.was_read.store(true, Relaxed);
        let start = EPOCH_MS + lock(&self.offsets).values().sum::<i64>();
        u64::try_from(self.origin.elapsed().as_millis()).map_or(u64::MAX, |ms| ms.saturating_add_signed(start))
    }
}

/// The clocks of one system's nodes.
#[derive(Debug)]
pub(crate) struct SimClocks {
    origin: Instant,
    nodes: Mutex<BTreeMap<String, Arc<NodeClock>>>,
}

impl SimClocks {
    pub(crate) fn new(origin: Instant) -> Self {
        let nodes = Mutex::default();
        Self { origin, nodes }
    }

    pub(crate) fn of(&self, node: &str) -> Arc<NodeClock> {
        let mut nodes = lock(&self.nodes);
        Arc::clone(
            nodes
                .entry(node.to_owned())
                .or_insert_with(|| NodeClock::new(self.origin)),
        )
    }
}

impl WallClocks for SimClocks {
    fn mechanism(&self) -> &'static str {
        "the simulated clock"
    }

    fn enable(&self, _: &Path) -> Result<(), BackendError> {
        Ok(())
    }

    fn set(&self, node: &str, id: &str, offset_ms: i64) -> Result<(), BackendError> {
        let clock = self.of(node);
        lock(&clock.offsets).insert(id.to_owned(), offset_ms);
        clock.was_read.store(false, Relaxed);
        Ok(())
    }

    fn clear(&self, node: &str, id: &str) -> Result<(), BackendError> {
        lock(&self.of(node).offsets).remove(id);
        Ok(())
    }

    fn was_read(&self, node: &str, _: &[u32], _: &mut ClockWatch) -> Result<bool, BackendError> {
        Ok(self.of(node).was_read.load(Relaxed))
    }

    fn unaffected(&self, _: &str, _: &[u32]) -> Result<Option<String>, BackendError> {
        Ok(None)
    }
}
