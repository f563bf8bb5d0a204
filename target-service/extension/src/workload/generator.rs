//! The generator trait for load classes other than `send`. A generator produces one operation for each scheduled
//! instant.

use std::{future::Future, sync::Arc};

use firedrill_core::base::Nanos;
use firedrill_workload::engine::AttemptPolicy;
pub(super) use firedrill_workload::messaging::Op;
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use super::ChatState;

/// Generates the operations of one load.
pub(super) trait Generator: Send {
    /// Returns the operation scheduled at `intended`.
    fn next(&mut self, chat: &Arc<ChatState>, intended: Nanos) -> Op;
}

/// Returns a random number below `bound`.
pub(super) fn below(rng: &mut ChaCha8Rng, bound: usize) -> usize {
    let bound = u64::try_from(bound.max(1)).unwrap_or(u64::MAX);
    usize::try_from(rng.next_u64() % bound).unwrap_or(0)
}

/// Returns the timeout and retry policy of load `load`.
pub(super) fn policy(chat: &ChatState, load: usize) -> AttemptPolicy {
    AttemptPolicy::of(&chat.plan.loads[load], chat.plan.engine.clock.now())
}

/// Runs `tasks`, at most `limit` at a time. Returns the results of those that did not panic, in order of completion.
pub(super) async fn run_bounded<F: Future<Output: Send + 'static> + Send + 'static>(
    tasks: Vec<F>,
    limit: usize,
) -> Vec<F::Output> {
    let (mut waiting, mut running, mut results) = (tasks.into_iter(), JoinSet::new(), Vec::new());
    loop {
        while running.len() < limit
            && let Some(task) = waiting.next()
        {
            running.spawn(task);
        }
        let Some(result) = running.join_next().await else {
            return results;
        };
        results.extend(result);
    }
}
