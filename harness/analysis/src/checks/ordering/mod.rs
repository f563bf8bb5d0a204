//! Checks that all readers see one order that respects senders and causality.

pub(crate) mod causal_reorder;
pub(crate) mod divergent_order;
pub(crate) mod sender_reorder;
