//! Types that every other firedrill crate builds on: the clock and seeded randomness ([`base`]), the [`plan`] and the
//! event log ([`history`]) of a run, and the topology and fault targets ([`target`]).

pub mod base;
pub mod history;
pub mod plan;
pub mod registry;
pub mod target;
