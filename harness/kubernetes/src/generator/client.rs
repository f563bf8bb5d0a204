//! The controller's side of one generator pod.

use std::time::Duration;

use firedrill::controller::LoadShare;
use firedrill_core::{
    base::{Nanos, RunClock},
    history::{ClockError, Event, HarnessKind},
};
use tokio::sync::watch;

use super::{
    Addresses, Batch, POLL_INTERVAL, POLL_TIMEOUT, Request,
    clock::{Reading, RemoteClock},
};
use crate::{api::Error, events::Events, pod::Pod, rpc::Peer};

/// Maximum wait for the operations in flight after a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// A load that a generator pod is sending.
pub(crate) struct RemoteLoad {
    pod: String,
    peer: Peer,
    id: String,
    number: u16,
    clock: RemoteClock,
}

impl RemoteLoad {
    pub(crate) async fn start(pod: &Pod, share: LoadShare, nodes: Addresses) -> Result<Self, Error> {
        let peer = Peer::new(pod.ip().ok_or_else(|| Error::new(pod.trouble()))?)?;
        let number = share.number;
        let id = peer.call(&Request::Start(share, nodes), POLL_TIMEOUT).await;
        Ok(Self {
            pod: pod.name().to_owned(),
            id: id.map_err(|status| Error::new(format!("generator {} failed: {}", pod.name(), status.message())))?,
            peer,
            number,
            clock: RemoteClock::default(),
        })
    }

    /// Records the generator's events until `stop` is set and it has reported them all.
    pub(crate) async fn record(mut self, nodes: impl Fn() -> Addresses, stop: watch::Receiver<bool>, events: &Events) {
        if let Err(why) = self.poll(nodes, stop, events, events.clock).await {
            // Its unreported writes would look like phantoms, so nothing can be blamed on the system.
            events.note(
                HarnessKind::DriverFailed,
                format!("generator {} was lost: {why}", self.pod),
            );
        }
        events.record(Event::custom(ClockError {
            system: events.system.clone(),
            generator: self.pod,
            at: events.clock.now(),
            error_ns: Nanos::from_duration(self.clock.error).0,
        }));
    }

    async fn poll(
        &mut self,
        nodes: impl Fn() -> Addresses,
        stop: watch::Receiver<bool>,
        events: &Events,
        clock: RunClock,
    ) -> Result<(), String> {
        let mut deadline = None;
        loop {
            let (stop, asked) = (*stop.borrow(), clock.now());
            if stop && asked > *deadline.get_or_insert(asked.plus(STOP_TIMEOUT)) {
                return Err(format!("it did not stop within {STOP_TIMEOUT:?}"));
            }
            let (id, nodes) = (self.id.clone(), nodes());
            let batch = self.peer.call(&Request::Poll { id, nodes, stop }, POLL_TIMEOUT).await;
            let mut batch: Batch = batch.map_err(|status| status.message().to_owned())?;
            let (answered, remote) = (clock.now(), batch.now);
            self.clock.convert(
                Reading {
                    asked,
                    answered,
                    remote,
                },
                &mut batch.events,
            )?;
            for mut event in batch.events {
                if let Event::Op(operation) = &mut event {
                    operation.session += u64::from(self.number) << 32;
                }
                events.record(event);
            }
            match (batch.is_last, stop) {
                (true, true) => return Ok(()),
                (true, false) => return Err("its load ended early".to_owned()),
                (false, _) => clock.sleep(POLL_INTERVAL).await,
            }
        }
    }
}
