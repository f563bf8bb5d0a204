//! The state that a messaging workload shares with its service.

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicU64, Ordering},
};

use firedrill_core::{
    base::lock,
    history::{Delivered, Event, SessionChange, SessionEvent},
};

use super::deliveries::DeliveryTracker;
use crate::engine::Engine;

/// Returns the number that the history has for the session of the device in `slot`.
#[must_use]
pub const fn session_number(slot: usize) -> u64 {
    slot as u64 + 1
}

/// The messages and sessions of one system.
#[derive(Debug)]
pub struct Traffic {
    /// Performs and records the operations.
    pub engine: Arc<Engine>,
    deliveries: Mutex<DeliveryTracker>,
    pub(super) connected: AtomicU64,
    /// Why the latest attempt to connect failed.
    pub(super) last_failure: Mutex<String>,
}

impl Traffic {
    /// Creates the state of a workload that has no sessions yet.
    pub fn new(engine: &Arc<Engine>) -> Arc<Self> {
        Arc::new(Self {
            engine: Arc::clone(engine),
            deliveries: Mutex::default(),
            connected: AtomicU64::new(0),
            last_failure: Mutex::new("no answer".to_owned()),
        })
    }

    /// Locks the messages that are not yet fully delivered.
    pub fn deliveries(&self) -> MutexGuard<'_, DeliveryTracker> {
        lock(&self.deliveries)
    }

    /// Returns the number of deliveries that are acknowledged but have not arrived.
    pub fn pending(&self) -> u64 {
        self.deliveries().pending()
    }

    pub(super) fn connected(&self) -> u64 {
        self.connected.load(Ordering::Relaxed)
    }

    /// Records the arrival of a message that was registered for the session `recipient`.
    pub fn record_delivery(&self, recipient: u64, event: Delivered) {
        let item = event.item.filter(|_| !event.repeated_on_wire);
        self.engine.recorder.record(Event::Delivered(event));
        if let Some(item) = item {
            self.deliveries().delivered(item, recipient);
        }
    }

    /// Records a change of the session in `slot`.
    pub fn record_session(&self, slot: usize, (user, device): (u64, u32), change: SessionChange) {
        self.engine.recorder.record(Event::Session(SessionEvent {
            at: self.engine.clock.now(),
            system: self.engine.system.clone(),
            session: session_number(slot),
            user,
            device,
            change,
        }));
    }
}
