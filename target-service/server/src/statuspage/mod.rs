//! The status page's logic: decides whether the service is healthy, without sharing its fate.
//!
//! The status page is a separate process with its own addresses, and answers without the store, the discovery service
//! or any gateway. It probes them directly and through the user path, and [`StatusBoard`] evaluates the results. An
//! all-clear requires that every component has answered recently, the user path works for every shard, sessions are
//! back and the backlog is drained, all for a hold period. Missing information gives `unknown`, and known failures take
//! precedence over it.

mod board;
#[cfg(test)]
mod tests;

pub use board::{BoardOptions, StatusBoard};
