//! The firedrill extension for the bundled chat service.
//!
//! It registers the `messaging` system with its loads, history events, checkers and faults, through the same public
//! interfaces as any other extension. Link it with `use firedrill_chat as _;`.

mod check;
pub mod fault;
pub mod history;
#[cfg(feature = "docker")]
pub mod image;
mod report;
pub mod system;
pub mod workload;

use firedrill::drill::Builder;
use firedrill_sim as _;

/// Returns a builder for a drill against the chat service. Defaults to three nodes.
pub fn cluster() -> Builder {
    Builder::of_kind(
        system::KIND,
        serde_json::json!({ "send": { "users": 2 }, "rate": "1/s" }),
    )
}
