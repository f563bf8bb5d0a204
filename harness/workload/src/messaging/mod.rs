//! The workload for messaging systems: users whose devices hold sessions, and send to each other or to topics.
//!
//! [`MessagingWorkload`] schedules the load, keeps every [`Device`] connected, applies the client faults and tracks
//! pending deliveries. A [`Service`] supplies the users and the protocol. [`Broker`] is the one for a [`SessionClient`],
//! such as a driver.

mod broker;
mod deliveries;
mod faults;
mod session;
mod source;
mod traffic;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use firedrill_core::base::lock;
use tokio::task::JoinSet;

pub use self::{
    broker::Broker,
    deliveries::DeliveryTracker,
    faults::{ClientFault, ClientFaults},
    session::{Device, Ended},
    source::{Op, Source},
    traffic::{Traffic, session_number},
};
pub use crate::client::{ConnectionEvent, EventSink, Session, SessionClient};
use crate::{
    Progress, ReadBackSummary, UserTrackers, Workload, WorkloadControl, WorkloadError, WorkloadStats,
    dispatcher::{Dispatcher, Executor},
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One messaging system's part of the workload. The methods are called in the order in which they are declared, and
/// those that [`Workload`] has too mean the same.
#[async_trait]
pub trait Service: Send + Sync {
    /// Returns the state that it shares with the workload.
    fn traffic(&self) -> &Arc<Traffic>;

    /// Connects the run's user trackers.
    fn track_users(&mut self, trackers: &UserTrackers);

    /// Creates the accounts, and returns the devices. A device's index is its *slot*.
    ///
    /// # Errors
    /// Fails if an account cannot be created.
    async fn set_up(&mut self, executors: &Executors) -> Result<Vec<Box<dyn Device>>, WorkloadError>;

    /// Returns how long the first connections may make no progress.
    fn start_timeout(&self) -> Duration;

    /// Completes the setup, once all devices are connected.
    ///
    /// # Errors
    /// Fails if that does not succeed within its time limits.
    async fn prepare(&mut self, _executors: &Executors) -> Result<(), WorkloadError> {
        Ok(())
    }

    /// Starts any work that follows no schedule, and returns the rest.
    ///
    /// # Errors
    /// Fails if a load is invalid.
    fn start(&mut self, executors: &Executors) -> Result<Vec<Source>, WorkloadError>;

    /// Returns the nodes that pass their health checks, if it checks any.
    fn nodes_serving(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Ends the work that follows no schedule.
    async fn stop_sending(&mut self);

    /// Returns whether a run that never reached its steady state is still drained.
    fn drains_unsteady(&self) -> bool {
        false
    }

    /// Waits until the system has nothing left to deliver. Returns false on timeout.
    async fn drain(&mut self, executors: &Executors, timeout: Duration) -> bool;

    /// Gathers the evidence that tells a lost message from a late one.
    ///
    /// # Errors
    /// Fails if the system does not confirm it.
    async fn fence(&mut self, executors: &Executors) -> Result<(), WorkloadError>;

    /// Reads the stored messages, if the system keeps them.
    async fn read_back(&mut self, _executors: &Executors) -> ReadBackSummary {
        ReadBackSummary::default()
    }

    /// Ends its own tasks at once. Can be called at any stage.
    async fn shut_down(&mut self);
}

/// Where a messaging workload's tasks run.
#[derive(Debug)]
pub struct Executors {
    /// Sends the load.
    pub load: Executor,
    /// Runs the devices, at a lower priority.
    pub devices: Executor,
}

/// All loads on one messaging system.
pub struct MessagingWorkload {
    service: Box<dyn Service>,
    traffic: Arc<Traffic>,
    executors: Executors,
    dispatcher: Option<Dispatcher>,
    sessions: JoinSet<()>,
    /// The number of devices that belong to users.
    total: u64,
}

impl MessagingWorkload {
    /// Creates the workload without starting it.
    ///
    /// # Errors
    /// Fails if threads cannot be started.
    pub fn new(service: impl Service + 'static) -> Result<Self, WorkloadError> {
        let traffic = Arc::clone(service.traffic());
        Ok(Self {
            service: Box::new(service),
            executors: Executors {
                load: Executor::new(&traffic.engine.clock)?,
                devices: Executor::for_listeners(&traffic.engine.clock)?,
            },
            traffic,
            dispatcher: None,
            sessions: JoinSet::new(),
            total: 0,
        })
    }

    async fn wait_until_connected(&self) -> Result<(), WorkloadError> {
        let (traffic, clock) = (&self.traffic, self.traffic.engine.clock);
        let (timeout, mut most, mut since) = (self.service.start_timeout(), 0, clock.now());
        while traffic.connected() < self.total {
            if traffic.connected() > most {
                (most, since) = (traffic.connected(), clock.now());
            } else if clock.now().since(since) > timeout {
                return Err(WorkloadError::TimedOut(format!(
                    "only {most} of {} sessions logged in, and no more within {timeout:?}: {}",
                    self.total,
                    lock(&traffic.last_failure)
                )));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

#[async_trait]
impl Workload for MessagingWorkload {
    fn track_users(&mut self, trackers: &UserTrackers) {
        self.service.track_users(trackers);
    }

    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        for (slot, device) in self.service.set_up(&self.executors).await?.into_iter().enumerate() {
            self.total += u64::from(device.identity().is_some());
            let session = session::run(Arc::clone(&self.traffic), slot, device);
            self.sessions.spawn_on(session, self.executors.devices.handle());
        }
        self.wait_until_connected().await?;
        self.service.prepare(&self.executors).await
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        let sources = self.service.start(&self.executors)?;
        self.dispatcher = Some(source::dispatch(sources, &self.traffic.engine, &self.executors.load)?);
        Ok(())
    }

    fn progress(&self) -> Progress {
        self.traffic.deliveries().count_overdue(&self.traffic.engine);
        Progress {
            pending: self.pending(),
            sessions_connected: self.traffic.connected(),
            sessions_total: self.total,
            nodes_serving: self.service.nodes_serving(),
            ..self.stats().progress()
        }
    }

    fn stats(&self) -> WorkloadStats {
        self.traffic.engine.stats()
    }

    fn control(&self) -> Arc<WorkloadControl> {
        Arc::clone(&self.traffic.engine.control)
    }

    async fn stop_sending(&mut self) {
        self.dispatcher = None;
        self.traffic.engine.stop();
        self.service.stop_sending().await;
        self.traffic.engine.idle().await;
    }

    fn pending(&self) -> u64 {
        self.traffic.pending()
    }

    fn drains_unsteady(&self) -> bool {
        self.service.drains_unsteady()
    }

    async fn drain(&mut self, timeout: Duration) -> bool {
        self.service.drain(&self.executors, timeout).await
    }

    async fn fence(&mut self) -> Result<(), WorkloadError> {
        self.service.fence(&self.executors).await
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        self.service.read_back(&self.executors).await
    }

    async fn shut_down(&mut self) {
        self.dispatcher = None;
        self.traffic.engine.stop();
        self.service.shut_down().await;
        self.sessions.shutdown().await;
        self.traffic.engine.abandon_open_attempts();
    }
}
