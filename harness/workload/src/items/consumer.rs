//! Records what the consumer of a broker receives.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{CONSUMER, ConsumerDrained, Delivered, Event},
};

use super::{FINISH_TIMEOUT, RETRY_INTERVAL, canaries::Canaries};
use crate::{
    client::{Consumer, Put},
    engine::Engine,
    payload,
};

/// The deliveries to one consumer.
pub(super) struct Deliveries {
    engine: Arc<Engine>,
    pub(super) consumer: Arc<dyn Consumer>,
    canaries: Arc<Mutex<Canaries>>,
    received: AtomicU64,
}

impl Deliveries {
    pub(super) fn new(
        engine: &Arc<Engine>,
        consumer: Arc<dyn Consumer>,
        nodes: usize,
        canaries: &Arc<Mutex<Canaries>>,
    ) -> Arc<Self> {
        engine.unfinished().deliveries.nodes = nodes;
        Arc::new(Self {
            engine: Arc::clone(engine),
            consumer,
            canaries: Arc::clone(canaries),
            received: AtomicU64::new(0),
        })
    }

    pub(super) fn subscribe(self: &Arc<Self>) {
        let deliveries = Arc::downgrade(self);
        self.consumer.subscribe(Box::new(move |log, body, position| {
            if let Some(deliveries) = deliveries.upgrade() {
                deliveries.record(log, body, position);
            }
        }));
    }

    fn record(&self, log: String, body: &[u8], position: Option<u64>) {
        let (at, item) = (self.engine.clock.now(), payload::decode(body));
        if item.is_some_and(|item| lock(&self.canaries).delivered(item, &log)) {
            return;
        }
        if let Some(item) = item {
            self.engine.unfinished().deliveries.delivered(item, at);
        }
        let sequence = self.received.fetch_add(1, Ordering::Relaxed) + 1;
        self.engine.recorder.record(Event::Delivered(Delivered {
            at,
            system: self.engine.system.clone(),
            session: CONSUMER,
            user: CONSUMER,
            device: 0,
            connection: 1,
            incarnation: 0,
            sequence,
            log,
            position: position.unwrap_or(sequence),
            author: 0,
            item,
            hash: payload::hash(body),
            repeated_on_wire: false,
        }));
    }

    pub(super) fn expect(&self, put: &Put, intended: Nanos) {
        self.engine.unfinished().deliveries.expect(put.item, &put.log, intended);
    }

    pub(super) fn forget(&self, item: u64) {
        self.engine.unfinished().deliveries.forget(item);
    }

    pub(super) fn pending(&self) -> u64 {
        self.engine.unfinished().deliveries.count()
    }

    /// Waits until every acknowledged item is delivered, or the broker has nothing left. Returns false on timeout.
    pub(super) async fn drain(&self, timeout: Duration) -> bool {
        let clock = self.engine.clock;
        let deadline = clock.now().plus(timeout);
        while self.pending() > 0 && !self.consumer.is_drained().await {
            if clock.now() >= deadline {
                return false;
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
        true
    }

    /// Records that the broker has nothing left, if it confirms that in time. Call it after the final read, which may
    /// have found writes that took effect late.
    pub(super) async fn confirm_drained(&self) {
        let clock = self.engine.clock;
        let deadline = clock.now().plus(FINISH_TIMEOUT);
        while clock.now() < deadline {
            let at = clock.now();
            if self.consumer.is_drained().await {
                let system = self.engine.system.clone();
                return self.engine.recorder.record(Event::custom(ConsumerDrained {
                    system,
                    session: None,
                    at,
                }));
            }
            clock.sleep(RETRY_INTERVAL).await;
        }
    }
}
