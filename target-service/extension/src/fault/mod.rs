//! Faults that the chat service applies to itself through its admin API.

mod discovery;
mod ramp_logins;
mod verification;

pub use discovery::{Discovery, WrongAnswer};
pub use ramp_logins::RampLogins;
pub use verification::Verification;
