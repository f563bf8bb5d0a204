//! An example extension for Redis Streams. See docs/extending.md.
//!
//! The client, the fault and the checker register themselves, so the crate exports nothing. Link it with
//! `use firedrill_extension_example as _;`.

mod checker;
mod client;
mod fault;
mod resp;
