//! Admission control: keeps a node useful under overload.
//!
//! Each mechanism is a plain value without a clock or I/O. [`Protections`] can disable each protection (named in bold)
//! to demonstrate its effect.
//! - `server`: models the node's capacity in work per second. Nothing queues if no capacity is configured.
//! - `queue` (**priorities**): weighted fair queueing by class, shedding from the lowest class first. When disabled,
//!   all calls share one queue.
//! - `controller` (**admission**): limits the queueing delay, and rejects excess calls at once with a retry delay. When
//!   disabled, only the number of calls is limited.
//!   It also drops calls whose callers have given up (**deadlines**).
//! - `login` (**login_limit**): limits logins per second, with a ramp after startup.
//! - `fanout` (**fanout**): limits the bytes in flight per outbox.
//!
//! Peer messages bypass admission control, so replication never waits behind clients.

mod class;
mod controller;
mod fanout;
mod login;
mod queue;
mod server;
mod settings;

pub(crate) use class::Class;
pub(crate) use controller::{AdmissionController, Dequeued, Shed, ShedReason};
pub(crate) use fanout::InFlight;
pub(crate) use login::LoginLimit;
pub use settings::{Capacity, LoginRamp, Protections};
