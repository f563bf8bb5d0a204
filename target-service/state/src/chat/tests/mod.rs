//! State machine tests: examples, a reference model, crashes and snapshots, and injected bugs.

mod contacts;
mod durability;
mod examples;
mod full_logs;
mod groups;
mod injected_bugs;
mod model;
mod retired;
mod slots;
pub(super) mod support;
