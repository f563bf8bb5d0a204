//! Disk power state, and atomic power loss across several disks.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use firedrill_core::base::lock;
use nix::errno::Errno;

use super::{
    damage::UnsyncedWrite,
    volatile::{Unsynced, Volatile},
};

/// A disk and its power state.
#[derive(Debug)]
pub struct Disk {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    volatile: Volatile,
    power: Power,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Power {
    On,
    /// Requests block. The caller is about to be killed and must not see an error, which it could never observe in a
    /// real power loss.
    Failing,
    Off,
}

impl Disk {
    pub(super) fn new(volatile: Volatile) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                volatile,
                power: Power::On,
            }),
            changed: Condvar::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Runs an operation on the disk. Blocks while the power is failing, and returns `EIO` once it is off.
    pub(super) fn with<T>(&self, operation: impl FnOnce(&mut Volatile) -> Result<T, Errno>) -> Result<T, Errno> {
        let mut state = self.lock();
        while state.power == Power::Failing {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        match state.power {
            Power::On => {
                state.volatile.write_back_due();
                operation(&mut state.volatile)
            }
            Power::Failing | Power::Off => Err(Errno::EIO),
        }
    }

    /// Returns what a power loss would discard now.
    #[must_use]
    pub fn unsynced(&self) -> Unsynced {
        self.lock().volatile.unsynced()
    }

    /// Persists everything, as before an unmount. Returns the writes that a power loss could have torn.
    pub(crate) fn flush_and_list_unsynced(&self) -> std::io::Result<Vec<UnsyncedWrite>> {
        Ok(self.with(Volatile::flush_and_list_unsynced)?)
    }

    fn set(&self, power: Power) {
        self.lock().power = power;
        self.changed.notify_all();
    }
}

/// A power loss in progress: nothing more becomes durable and all requests block. Drop it after killing the processes
/// that use the disks, which turns the disks off.
#[derive(Debug)]
#[must_use = "dropping this turns the disks off immediately"]
pub struct PowerLoss {
    disks: Vec<Arc<Disk>>,
    /// What each disk lost, in the order in which the disks were given.
    pub lost: Vec<Unsynced>,
}

impl PowerLoss {
    /// Cuts the power of all `disks` atomically.
    pub fn of(disks: Vec<Arc<Disk>>) -> Self {
        let lost = {
            let mut states: Vec<_> = disks.iter().map(|disk| disk.lock()).collect();
            for state in &mut states {
                state.volatile.write_back_due();
                state.power = Power::Failing;
            }
            states.iter().map(|state| state.volatile.unsynced()).collect()
        };
        Self { disks, lost }
    }
}

impl Drop for PowerLoss {
    fn drop(&mut self) {
        for disk in &self.disks {
            disk.set(Power::Off);
        }
    }
}
