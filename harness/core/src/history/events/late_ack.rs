//! Writes that were acknowledged after the workload had stopped waiting for them.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// A write was acknowledged after its attempt had timed out. Metrics still count the attempt as unknown, but the data
/// checks require the item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateAck {
    /// The system.
    pub system: String,
    /// A time by which the acknowledgement had arrived.
    pub at: Nanos,
    /// The item's id.
    pub item: u64,
}

crate::register_event!(LateAck, "late_ack");
