//! What the checks after the load share, for items and for sessions: choosing the paths, and trying them repeatedly.

use std::{collections::VecDeque, ops::ControlFlow, time::Duration};

use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;

use crate::engine::Engine;

/// Few attempts are in flight, so that a check does not overload a slow system.
pub(crate) const IN_FLIGHT_MAX: usize = 32;
/// The remaining paths are given up when none has made progress for this long.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
/// How long a message that is not sent again may wait for the system's own redelivery.
pub(crate) const REDELIVERY_PATIENCE: Duration = Duration::from_secs(40);
/// The longest time for one check.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(180);

/// Returns up to `most` of the `candidates`, chosen by the seed. If it leaves any out, it warns and calls them `what`.
pub(crate) fn sample<T>(engine: &Engine, mut candidates: Vec<T>, most: usize, what: &str) -> Vec<T> {
    let count = candidates.len();
    if count > most {
        engine.warn(format!(
            "the check after the load covers a random sample of {most} of the {count} {what}"
        ));
        candidates.shuffle(&mut engine.streams.stream(what));
        candidates.truncate(most);
    }
    candidates
}

/// Calls `attempt` for each path, `in_flight` at a time. A path whose attempt returns `Continue` goes to the back of the
/// queue. Returns all paths once no attempt is running, and the queue is empty or `may_start` refuses its first path.
pub(crate) async fn try_in_turn<P: Send + 'static, F: Future<Output = ControlFlow<P, P>> + Send + 'static>(
    paths: Vec<P>,
    in_flight: usize,
    may_start: impl Fn(&P) -> bool,
    attempt: impl Fn(P) -> F,
) -> Vec<P> {
    let (mut queue, mut running, mut finished) = (VecDeque::from(paths), JoinSet::new(), Vec::new());
    loop {
        while running.len() < in_flight
            && queue.front().is_some_and(&may_start)
            && let Some(path) = queue.pop_front()
        {
            running.spawn(attempt(path));
        }
        match running.join_next().await {
            Some(Ok(ControlFlow::Break(path))) => finished.push(path),
            Some(Ok(ControlFlow::Continue(path))) => queue.push_back(path),
            Some(Err(panic)) => std::panic::resume_unwind(panic.into_panic()),
            None => return finished.into_iter().chain(queue).collect(),
        }
    }
}
