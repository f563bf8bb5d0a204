//! How one device takes part in the client faults.

use std::{future::pending, sync::Arc};

use rand::Rng as _;
use tokio::sync::watch;

use crate::{
    broadcast::is_selected,
    control::ClientRestart,
    disconnect::{DisconnectDirectives, DisconnectedUntil},
    engine::Engine,
    pause::PauseShares,
};

/// A client fault that selects a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientFault {
    /// The device must stop reading, and then call [`ClientFaults::stay_paused`].
    Pause,
    /// The device must close its connection, and then call [`ClientFaults::stay_disconnected`].
    Disconnect,
    /// The device must drop its connection and log in again.
    Restart,
}

/// One device's view of `pause_clients`, `disconnect` and `restart_clients`. The seed decides whom a fault selects.
#[derive(Debug)]
pub struct ClientFaults {
    engine: Arc<Engine>,
    slot: usize,
    restart: watch::Receiver<ClientRestart>,
    pause: watch::Receiver<PauseShares>,
    disconnect: watch::Receiver<DisconnectDirectives>,
}

impl ClientFaults {
    /// Registers the device with the number `slot`.
    pub fn register(engine: &Arc<Engine>, slot: usize) -> Self {
        Self {
            engine: Arc::clone(engine),
            slot,
            restart: engine.control.register(),
            pause: engine.control.pause().register(),
            disconnect: engine.control.disconnect().register(),
        }
    }

    /// Returns a new pause or disconnect that selects the device, and acknowledges the others.
    pub(super) fn holding(&mut self) -> Option<ClientFault> {
        let pause = self.must_pause().then_some(ClientFault::Pause);
        pause.or_else(|| self.must_disconnect().then_some(ClientFault::Disconnect))
    }

    /// Waits for a fault that selects the device, and acknowledges the others. Can be cancelled.
    pub async fn next(&mut self) -> ClientFault {
        loop {
            if let Some(fault) = self.holding() {
                return fault;
            }
            // These cannot fail, because the engine owns the senders.
            tokio::select! {
                biased;
                _ = self.pause.changed() => self.pause.mark_changed(),
                _ = self.disconnect.changed() => self.disconnect.mark_changed(),
                _ = self.restart.changed() => if self.acknowledge_restart() { return ClientFault::Restart },
            }
        }
    }

    /// Waits for a restart that selects the device. Can be cancelled.
    pub(super) async fn restarted(&mut self) {
        while self.restart.changed().await.is_ok() {
            if self.acknowledge_restart() {
                return;
            }
        }
        pending().await
    }

    fn acknowledge_restart(&mut self) -> bool {
        let restart = *self.restart.borrow_and_update();
        let name = format!("relaunch {} {}", restart.number, self.slot);
        let is_hit = restart.selects(self.engine.streams.stream(&name).next_u64());
        self.engine.control.acknowledged(is_hit);
        is_hit
    }

    /// Returns whether a new pause selects the device, and acknowledges one that does not.
    fn must_pause(&mut self) -> bool {
        if !self.pause.has_changed().unwrap_or(false) {
            return false;
        }
        let is_paused = self.is_paused();
        if !is_paused {
            self.engine.control.pause().acknowledged(false, false);
        }
        is_paused
    }

    fn is_paused(&mut self) -> bool {
        let drawn = |id| {
            self.engine
                .streams
                .stream(&format!("doze {id} {}", self.slot))
                .next_u64()
        };
        let shares = self.pause.borrow_and_update().clone();
        shares.into_iter().any(|(id, share)| is_selected(share, drawn(id)))
    }

    /// Confirms that the device has paused, and waits until it may resume.
    pub async fn stay_paused(&mut self) {
        self.engine.control.pause().acknowledged(false, true);
        let (mut is_paused, mut has_deferred) = (true, false);
        while is_paused {
            tokio::select! {
                biased;
                changed = self.pause.changed() => {
                    is_paused = changed.is_ok() && self.is_paused();
                    self.engine.control.pause().acknowledged(true, is_paused);
                }
                // The other fault must not wait for this device, and takes hold of it afterwards.
                Ok(()) = self.disconnect.changed() => {
                    has_deferred = true;
                    self.engine.control.disconnect().acknowledged(false, false);
                }
            }
        }
        if has_deferred {
            self.disconnect.mark_changed();
        }
    }

    /// Returns whether a new disconnect selects the device, and acknowledges one that does not.
    fn must_disconnect(&mut self) -> bool {
        if !self.disconnect.has_changed().unwrap_or(false) {
            return false;
        }
        let is_selected = self.disconnected_until().is_some();
        match is_selected {
            // It is acknowledged once the connection is closed.
            true => self.disconnect.mark_changed(),
            false => self.engine.control.disconnect().acknowledged(false, false),
        }
        is_selected
    }

    fn disconnected_until(&mut self) -> Option<DisconnectedUntil> {
        let directives = self.disconnect.borrow_and_update();
        let deadlines = directives.iter().filter_map(|(id, directive)| {
            directive.disconnected_until(self.engine.streams.stream(&format!("away {id} {}", self.slot)))
        });
        let now = DisconnectedUntil::At(self.engine.clock.now());
        deadlines.max().filter(|until| *until > now)
    }

    /// Confirms that the device has disconnected, and waits until it may reconnect.
    pub async fn stay_disconnected(&mut self) {
        let engine = Arc::clone(&self.engine);
        let (control, mut until) = (engine.control.disconnect(), self.disconnected_until());
        control.acknowledged(false, until.is_some());
        let mut has_deferred = false;
        while let Some(end) = until {
            let timer = async {
                match end {
                    DisconnectedUntil::At(at) => engine.clock.sleep_until(at).await,
                    DisconnectedUntil::Released => pending().await,
                }
            };
            tokio::select! {
                biased;
                changed = self.disconnect.changed() => {
                    until = self.disconnected_until().filter(|_| changed.is_ok());
                    control.acknowledged(true, until.is_some());
                }
                Ok(()) = self.pause.changed() => {
                    has_deferred = true;
                    engine.control.pause().acknowledged(false, false);
                }
                () = timer => { control.reconnected(); break; }
            }
        }
        if has_deferred {
            self.pause.mark_changed();
        }
    }
}
