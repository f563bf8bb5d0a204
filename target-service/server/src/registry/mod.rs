//! The session registry: a fully replicated map of which gateway holds which session.
//!
//! Each member owns the sessions opened at it and is their only writer; all other members hold a copy. The [`Mode`]
//! selects how copies are synchronised:
//! - [`Mode::Digests`]: anti-entropy gossip. A member sends its version vector to one peer at a time, and the two
//!   exchange what either lacks. Any change or reconnect triggers a few rounds, and simultaneous reconnects share them,
//!   so a heal costs each member about log n rounds.
//! - [`Mode::Naive`]: on every reconnect, a member broadcasts its full state. After a network flap, each of n members
//!   sees n reconnects and sends n messages for each, n cubed in total. This is how a network failure became a storm in
//!   February 2014, when queues grew from zero to millions within seconds. Above a certain size the storm sustains
//!   itself after the heal: a process with a full queue looks dead, is disconnected and reconnects, which triggers more
//!   broadcasts. Only a full stop and a staggered start end it.
//!
//! [`Member`] and [`Host`] (a process with several members and one bounded queue) are pure state machines that take
//! time and randomness as inputs.

mod host;
mod member;
mod message;
mod session_set;
#[cfg(test)]
mod tests;

pub use firedrill_proto::chat::v1::{RegistryStamp as Stamp, RegistryUpdate as Update};
pub use host::Host;
pub use member::{Member, MemberOptions, Mode};
pub use message::{Body, Envelope};

/// Identifies a member of the registry.
pub type MemberId = u32;
