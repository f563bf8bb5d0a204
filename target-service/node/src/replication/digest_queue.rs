//! The digests that a shard is computing for operators.

use chat_state::chat::DigestBuilder;

use crate::serving::{
    answer::{RETRY_BUSY, Reason, Refusal},
    api::ReplyTo,
};

/// Pending digest requests, processed in order.
#[derive(Debug, Default)]
pub(crate) struct Digests(pub(super) Vec<(Box<DigestBuilder>, ReplyTo)>);

impl Digests {
    /// Fails all pending requests because the state is being replaced.
    pub(crate) fn stop(&mut self) {
        for (_, to) in self.0.drain(..) {
            let replaced = Refusal::new(
                Reason::Overloaded,
                "the state was replaced while its digest was being computed",
            );
            to.refuse(replaced.with_retry_after(RETRY_BUSY));
        }
    }
}
