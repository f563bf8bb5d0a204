//! Keeps one device connected: reconnects with backoff, follows the client faults, and records each change.

use std::{
    future::pending,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{HumanDuration, lock},
    history::{LOST_REASON_DISCONNECTED, LOST_REASON_RESTARTED, SessionChange},
};
use rand_chacha::ChaCha8Rng;

use super::{
    faults::{ClientFault, ClientFaults},
    traffic::Traffic,
};
use crate::{RetrySpec, back_off, client::CallFailure, retry::RETRY_AFTER_MAX};

/// Reconnect backoff with full jitter, like a real client's.
const RECONNECT: RetrySpec = RetrySpec {
    attempts: u32::MAX,
    base: Some(HumanDuration::from_millis(50)),
    cap: Some(HumanDuration::from_millis(2000)),
    budget_percent: 0,
    budget_per_s: 0,
    back_off: true,
    budget: true,
};

/// The longest backoff of a health check. Users go only to nodes that have accepted a login, so they wait for it.
const HEALTH_CHECK_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Why a device has no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It could not be opened, or was lost. The next attempt follows a backoff.
    Failed(CallFailure),
    /// The fault `disconnect` holds the device until its heal.
    Disconnected,
    /// The app was restarted, and connects again at once.
    Restarted,
    /// The fence closed it for good.
    Fenced,
}

impl Ended {
    /// Returns the reason as the history has it.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Failed(failure) => &failure.reason,
            Self::Disconnected => LOST_REASON_DISCONNECTED,
            Self::Restarted => LOST_REASON_RESTARTED,
            Self::Fenced => "fenced",
        }
    }
}

/// One device's side of a session protocol. It makes single attempts; the workload decides when.
#[async_trait]
pub trait Device: Send {
    /// Returns its user and device number. `None` keeps it out of the history and the client faults, as for a health check.
    fn identity(&self) -> Option<(u64, u32)>;

    /// Opens a connection, and returns the [`SessionChange::Connected`] to record.
    ///
    /// # Errors
    /// Fails unless a message that is sent from now on will reach the device.
    async fn connect(&mut self) -> Result<SessionChange, CallFailure>;

    /// Receives and acknowledges until the connection ends. A client fault cancels it; after a pause it is called again.
    async fn receive(&mut self) -> Ended;

    /// Stops or resumes reading and acknowledging. There may be no connection.
    async fn set_paused(&mut self, is_paused: bool);

    /// Closes the connection, if there is one. Returns whether the backoff starts over, as after one that worked.
    async fn close(&mut self, ended: &Ended) -> bool;

    /// Does what the next connection needs after `ended`, such as a login. `Break` ends the session.
    async fn renew(&mut self, _ended: &Ended) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
}

/// Runs the session in `slot` until it is fenced or the task is aborted.
pub(super) async fn run(traffic: Arc<Traffic>, slot: usize, device: Box<dyn Device>) {
    let mut session = Session {
        faults: device.identity().map(|_| ClientFaults::register(&traffic.engine, slot)),
        rng: traffic.engine.streams.stream(&format!("device {slot}")),
        failures: 0,
        traffic,
        slot,
        device,
    };
    while session.step().await.is_continue() {}
}

struct Session {
    traffic: Arc<Traffic>,
    slot: usize,
    device: Box<dyn Device>,
    faults: Option<ClientFaults>,
    rng: ChaCha8Rng,
    /// Consecutive failed connections.
    failures: u32,
}

/// Counts a session as connected until dropped.
struct Connected(Arc<Traffic>);

impl Connected {
    fn new(traffic: &Arc<Traffic>) -> Self {
        traffic.connected.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(traffic))
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connected.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Session {
    /// Makes one attempt to connect, follows the connection to its end, and waits until the next attempt is due.
    async fn step(&mut self) -> ControlFlow<()> {
        while let Some(fault) = self.faults.as_mut().and_then(ClientFaults::holding) {
            if let Some(ended) = self.apply(fault).await {
                self.recover(&ended).await?;
            }
        }
        let ended = match self.device.connect().await {
            Ok(change) => self.follow(change).await,
            Err(failure) => {
                lock(&self.traffic.last_failure).clone_from(&failure.reason);
                Ended::Failed(failure)
            }
        };
        self.recover(&ended).await?;
        if let Ended::Failed(failure) = ended
            && let Some(interrupted) = self.back_off(&failure).await
        {
            self.recover(&interrupted).await?;
        }
        ControlFlow::Continue(())
    }

    async fn follow(&mut self, connected: SessionChange) -> Ended {
        self.record(connected);
        let _counted = self.device.identity().map(|_| Connected::new(&self.traffic));
        let ended = loop {
            tokio::select! {
                biased;
                fault = next_fault(&mut self.faults) => if let Some(ended) = self.apply(fault).await { break ended },
                ended = self.device.receive() => break ended,
            }
        };
        if ended != Ended::Fenced {
            let lost = |reason: String| SessionChange::Lost { reason };
            let mut change = lost(ended.reason().to_owned());
            // The system's reason must not be taken for a client fault's.
            if matches!(ended, Ended::Failed(_)) && change.is_requested() {
                change = lost(format!("{} by the system", ended.reason()));
            }
            self.record(change);
        }
        ended
    }

    /// Returns the client fault that cuts the wait short, if one does.
    async fn back_off(&mut self, failure: &CallFailure) -> Option<Ended> {
        self.failures = self.failures.saturating_add(1);
        let retry_after = failure.retry_after.map(|wait| wait.min(RETRY_AFTER_MAX));
        let mut wait = back_off(&RECONNECT, self.failures.saturating_add(1), retry_after, &mut self.rng);
        if self.device.identity().is_none() {
            wait = wait.min(HEALTH_CHECK_BACKOFF_MAX);
        }
        let clock = self.traffic.engine.clock;
        tokio::select! {
            biased;
            fault = next_fault(&mut self.faults) => self.apply(fault).await,
            () = clock.sleep(wait) => None,
        }
    }

    /// Waits a pause out. The other faults end the connection.
    async fn apply(&mut self, fault: ClientFault) -> Option<Ended> {
        match fault {
            ClientFault::Disconnect => return Some(Ended::Disconnected),
            ClientFault::Restart => return Some(Ended::Restarted),
            ClientFault::Pause => {}
        }
        self.device.set_paused(true).await;
        self.record(SessionChange::Paused);
        self.faults.as_mut()?.stay_paused().await;
        self.device.set_paused(false).await;
        self.record(SessionChange::Resumed);
        None
    }

    /// Closes the connection, and waits until the device may open the next.
    async fn recover(&mut self, ended: &Ended) -> ControlFlow<()> {
        if *ended == Ended::Disconnected {
            self.record(SessionChange::Held);
        }
        if self.device.close(ended).await {
            self.failures = 0;
        }
        match (ended, &mut self.faults) {
            (Ended::Fenced, _) => return ControlFlow::Break(()),
            (Ended::Disconnected, Some(faults)) => {
                faults.stay_disconnected().await;
                self.record(SessionChange::Released);
            }
            _ => {}
        }
        // A device that is logging in has nothing to drop, so it only acknowledges a restart.
        let restarts = async {
            while let Some(faults) = &mut self.faults {
                faults.restarted().await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            renewed = self.device.renew(ended) => renewed,
            never = restarts => never,
        }
    }

    fn record(&self, change: SessionChange) {
        if let Some(identity) = self.device.identity() {
            self.traffic.record_session(self.slot, identity, change);
        }
    }
}

async fn next_fault(faults: &mut Option<ClientFaults>) -> ClientFault {
    match faults {
        Some(faults) => faults.next().await,
        None => pending().await,
    }
}
