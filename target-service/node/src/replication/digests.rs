//! Computes shard state digests for operators. Each is computed incrementally from a database snapshot, so other
//! requests are not blocked.

use chat_state::chat::DigestBuilder;
use firedrill_proto::chat::v1::{DigestRequest, DigestResponse};

use crate::{
    replication::shard::{SNAPSHOT_STEP_BYTES, Shard},
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        api::ReplyTo,
    },
    state::Node,
};

/// Maximum concurrent digests per shard. Each one pins a database snapshot.
const PENDING_MAX: usize = 8;

impl Shard {
    /// Starts a digest of the current state.
    fn begin_digest(&mut self) -> Answer<Box<DigestBuilder>> {
        if self.digests.0.len() >= PENDING_MAX {
            let message = format!("{PENDING_MAX} digests of this shard are already being computed");
            return Err(self.refusal(Reason::Overloaded, message).with_retry_after(RETRY_BUSY));
        }
        let begun = self.machine.begin_digest();
        begun
            .map(Box::new)
            .map_err(|error| self.refusal(Reason::Maybe, format!("failed to read the state: {error}")))
    }

    /// Hashes a bounded part of the state for the first pending request, and replies if that completes it.
    pub(crate) fn step_digests(&mut self) {
        self.digests.0.retain(|(_, to)| !to.is_closed());
        let Some((hasher, _)) = self.digests.0.first_mut() else {
            return;
        };
        let (applied, term) = hasher.as_of();
        let answer = match hasher.step(SNAPSHOT_STEP_BYTES) {
            Ok(None) => return,
            Ok(Some(digest)) => Ok(DigestResponse { applied, digest, term }),
            Err(error) => Err(self.refusal(Reason::Maybe, format!("failed to read the state: {error}"))),
        };
        let (_, to) = self.digests.0.remove(0);
        to.send(answer);
    }
}

impl Node {
    pub(crate) fn digest(&mut self, request: &DigestRequest, to: ReplyTo) {
        let Some(shard) = self.replicas.shards.get_mut(&request.shard) else {
            let refusal = Refusal::new(Reason::Invalid, self.replicas.not_held_message(request.shard));
            return self.ingress.refuse(to, refusal);
        };
        match shard.begin_digest() {
            Ok(hasher) => {
                shard.digests.0.push((hasher, to));
                shard.step_digests();
            }
            Err(refusal) => self.ingress.refuse(to, refusal),
        }
    }
}
