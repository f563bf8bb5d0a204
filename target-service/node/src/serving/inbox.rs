//! The input queues of a node's event loop. All are bounded and non-blocking: excess calls are rejected and excess peer
//! messages are dropped.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use firedrill_proto::chat::v1::PeerMessage;
use tokio::sync::mpsc;

use crate::{
    serving::{api::ReplyTo, requests::Request},
    telemetry::span::TraceContext,
};

/// A queued call.
#[derive(Debug)]
pub(crate) struct QueuedCall {
    pub(crate) request: Request,
    pub(crate) to: ReplyTo,
    /// The caller's deadline, on the node's clock.
    pub(crate) deadline: Option<Duration>,
    /// The negotiated protocol version.
    pub(crate) protocol: u32,
    /// The call's span, if it is sampled.
    pub(crate) trace: Option<TraceContext>,
}

/// A limit on the bytes in a queue. Clones share the same budget.
#[derive(Clone, Debug)]
pub(crate) struct ByteBudget {
    used: Arc<AtomicUsize>,
    max: usize,
}

/// A reservation from a [`ByteBudget`], released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    budget_used: Arc<AtomicUsize>,
    bytes: usize,
}

impl ByteBudget {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            used: Arc::default(),
            max,
        }
    }

    /// Reserves `bytes` if they fit or if nothing else is reserved.
    pub(crate) fn try_acquire(&self, bytes: usize) -> Option<Permit> {
        let fits = |used: usize| {
            let total = used.saturating_add(bytes);
            (used == 0 || total <= self.max).then_some(total)
        };
        let before = self.used.try_update(Ordering::AcqRel, Ordering::Acquire, fits);
        before.is_ok().then(|| Permit {
            budget_used: Arc::clone(&self.used),
            bytes,
        })
    }

    /// Returns the reserved bytes.
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget_used.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// An event from a peer or from the transport.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    Messages {
        from: u64,
        messages: Vec<PeerMessage>,
        /// Holds the batch's share of the byte budget until the loop dequeues it.
        budget: Permit,
    },
    Reset {
        peer: u64,
    },
}

/// The receiving end of a node's queues, passed to [`crate::run`].
#[derive(Debug)]
pub struct Inbox {
    pub(crate) calls: mpsc::Receiver<QueuedCall>,
    pub(crate) calls_max: usize,
    pub(crate) peers: mpsc::Receiver<PeerEvent>,
    /// Stays open until the loop has shut down completely.
    pub(crate) stop: mpsc::Receiver<()>,
    /// Number of calls rejected before they reached the loop.
    pub(crate) refused: Arc<AtomicU64>,
    /// Byte budget of `peers`.
    pub(crate) peer_budget: ByteBudget,
    /// Number of peer batches dropped before they reached the loop.
    pub(crate) dropped: Arc<AtomicU64>,
}

impl Inbox {
    pub(crate) fn peers_dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_released_and_oversized_batch_fits_alone() {
        let budget = ByteBudget::new(100);
        let first = budget.try_acquire(60);
        assert!(first.is_some() && budget.try_acquire(41).is_none());
        let second = budget.try_acquire(40);
        assert_eq!((second.is_some(), budget.used()), (true, 100));
        drop(first);
        assert_eq!(budget.used(), 40);
        assert!(budget.try_acquire(1000).is_none());
        drop(second);
        let alone = budget.try_acquire(1000);
        assert!(alone.is_some() && budget.try_acquire(1).is_none());
        drop(alone);
        assert_eq!(budget.used(), 0);
    }
}
