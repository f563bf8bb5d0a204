//! Writes that were acknowledged after the workload had stopped waiting for them.

use serde::{Deserialize, Serialize};

use super::{CustomEvent, SystemView};
use crate::base::{LookupMap, Nanos};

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

impl CustomEvent for LateAck {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }
}

crate::register_payload!(LateAck as CustomEvent, "late_ack");

impl SystemView {
    /// Returns the time of each late acknowledgement that the final reads must reflect, by item.
    pub(super) fn find_late_acks(&self) -> LookupMap<u64, Nanos> {
        let reads = self.final_reads();
        // A read need not see a write that is acknowledged while it runs.
        let precedes_read = |ack: &&LateAck| {
            let read = self.item(ack.item).and_then(|item| reads.get(item.log.as_str()));
            read.is_none_or(|read| ack.at <= read.began)
        };
        let acks = self.events::<LateAck>().filter(precedes_read);
        acks.map(|ack| (ack.item, ack.at)).collect()
    }
}
