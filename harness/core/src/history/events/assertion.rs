//! What a node's own assertions reported.

use serde::{Deserialize, Serialize};

use crate::base::Nanos;

/// The output of the Antithesis SDK in a node, from one start to the next. Recorded at the end of the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAssertions {
    /// The system.
    pub system: String,
    /// The node.
    pub node: String,
    /// When this was recorded. The SDK reports no times.
    pub at: Nanos,
    /// The output's name in the directory of the system's logs.
    pub file: String,
    /// The number of reports that an assertion held.
    pub held: u64,
    /// The message and source location of each assertion that failed.
    pub failed: Vec<String>,
    /// Why some of the output could not be read.
    pub unreadable: Option<String>,
}

crate::register_event!(NodeAssertions, "node_assertions");
