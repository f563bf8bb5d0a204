//! Faults of the nodes' wall clocks. Monotonic clocks are not affected.

pub(crate) mod jump;
pub(crate) mod offset;
pub(crate) mod skew;
