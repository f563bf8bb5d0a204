//! Types that every other firedrill crate builds on: the clock and seeded randomness ([`base`]), the event log of a run
//! ([`history`]), and the topology and fault targets ([`target`]).

pub mod base;
pub mod history;
pub mod registry;
pub mod target;
