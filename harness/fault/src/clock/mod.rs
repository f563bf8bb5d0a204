//! Faults of the nodes' wall clocks. Monotonic clocks are not affected.

mod jump;
mod offset;
mod shift;
mod skew;

pub use jump::ClockJump;
pub use offset::ClockOffset;
pub use skew::ClockSkew;
