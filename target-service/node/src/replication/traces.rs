//! Passes the traces of applied entries on to the outbox and the streams.

use chat_state::chat::{Committed, Outcome, Reply};
use firedrill_proto::chat::v1::SendResponse;

use crate::{
    replication::shard::Shard,
    telemetry::span::{MessageId, TraceContext},
};

impl Shard {
    /// Remembers the traced messages of `entries`, which were applied with `outcomes`. Returns those
    /// that were retries of a committed message, each with the retry's span.
    pub(super) fn continue_traces(
        &mut self,
        entries: &[Committed],
        outcomes: &[Outcome],
    ) -> Vec<(MessageId, TraceContext)> {
        let mut retried = Vec::new();
        for entry in entries {
            for parent in self.traces.parents(entry.index, entry.term) {
                let outcome = outcomes.iter().find(|outcome| outcome.index == entry.index);
                if let Some(accepted) = parent.message {
                    self.streams.traces.insert(accepted, parent.context);
                } else if let Some(&Reply::Sent(SendResponse {
                    conversation,
                    position,
                    repeated,
                })) = outcome.map(|it| &it.reply)
                {
                    let sent = MessageId { conversation, position };
                    self.outbox.traces.insert(sent, parent.context);
                    retried.extend(repeated.then_some((sent, parent.context)));
                }
            }
        }
        retried
    }
}
