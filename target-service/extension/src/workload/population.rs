//! The simulated users, their devices and their conversation pairs, all derived from the run's seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use firedrill_workload::messaging::session_number;
use rand_chacha::ChaCha8Rng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of partners picked for each user, if there are enough users.
pub(super) const PARTNERS: usize = 3;

/// A user of the service.
#[derive(Debug)]
pub(super) struct SimulatedUser {
    pub(super) phone: String,
    /// The account's id, once signed up.
    pub(super) user: u64,
    /// Which client group the user belongs to.
    pub(super) group: usize,
    /// The index of the user's first device slot. The `devices` slots are consecutive.
    pub(super) first_slot: usize,
    pub(super) devices: u32,
}

/// The workload's state for one device.
#[derive(Debug)]
pub(super) struct DeviceSlot {
    pub(super) person: usize,
    /// The device number, from 1.
    pub(super) device: u32,
    /// The service's session; 0 before the first log-in.
    session: AtomicU64,
    client_ids: AtomicU64,
    log_ins: AtomicU64,
}

impl DeviceSlot {
    pub(super) fn session(&self) -> u64 {
        self.session.load(Ordering::Acquire)
    }

    pub(super) fn set_session(&self, session: u64) {
        self.session.store(session, Ordering::Release);
    }

    /// Returns the device's next deduplication ID, starting at 1.
    pub(super) fn next_client_id(&self) -> u64 {
        self.client_ids.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a new login nonce for this device. `salt` is unique to the run.
    pub(super) fn next_nonce(&self, salt: u64) -> u64 {
        let count = self.log_ins.fetch_add(1, Ordering::Relaxed);
        let name = format!("{} {} {count}", self.person, self.device);
        xxh3_64_with_seed(name.as_bytes(), salt)
    }
}

/// The shard and one participant of a direct conversation.
#[derive(Debug)]
pub(super) struct ConversationInfo {
    /// The shard that holds it.
    pub(super) shard: String,
    /// A user who may read it.
    pub(super) reader: usize,
}

/// All users, devices and direct conversations of a workload.
#[derive(Debug, Default)]
pub(super) struct Population {
    pub(super) users: Vec<SimulatedUser>,
    pub(super) slots: Vec<DeviceSlot>,
    /// The conversations of the loads and probes.
    pub(super) conversations: BTreeMap<u64, ConversationInfo>,
}

impl Population {
    /// Adds a user who has not signed up yet.
    pub(super) fn add(&mut self, phone: String, group: usize, devices: u32) -> usize {
        let person = self.users.len();
        self.users.push(SimulatedUser {
            phone,
            user: 0,
            group,
            first_slot: self.slots.len(),
            devices,
        });
        self.slots.extend((1..=devices).map(|device| DeviceSlot {
            person,
            device,
            session: AtomicU64::new(0),
            client_ids: AtomicU64::new(0),
            log_ins: AtomicU64::new(0),
        }));
        person
    }

    /// Returns the session numbers of a user's devices.
    pub(super) fn sessions_of(&self, person: usize) -> impl Iterator<Item = u64> + use<> {
        let person = &self.users[person];
        let slots = person.first_slot..person.first_slot + person.devices as usize;
        slots.map(session_number)
    }
}

/// Returns pairs among the `count` users starting at `first`, in a seeded order. Each user has a few partners.
pub(super) fn pairs(first: usize, count: usize, rng: &mut ChaCha8Rng) -> Vec<(usize, usize)> {
    let mut ring: Vec<usize> = (first..first + count).collect();
    shuffle(&mut ring, rng);
    let mut pairs = BTreeSet::new();
    for index in 0..count {
        for step in 1..=PARTNERS.min(count.saturating_sub(1)) {
            let (a, b) = (ring[index], ring[(index + step) % count]);
            pairs.insert((a.min(b), a.max(b)));
        }
    }
    let mut pairs: Vec<_> = pairs.into_iter().collect();
    shuffle(&mut pairs, rng);
    pairs
}

pub(super) fn shuffle<T>(items: &mut [T], rng: &mut ChaCha8Rng) {
    for last in (1..items.len()).rev() {
        items.swap(last, super::generator::below(rng, last + 1));
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::base::RngStreams;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_user_has_a_partner(first in 0..50usize, count in 2..200usize, seed in any::<u64>()) {
            let pairs = pairs(first, count, &mut RngStreams::new(seed).stream("pairs"));
            let mut seen = BTreeSet::new();
            for (a, b) in &pairs {
                prop_assert!(a < b && *a >= first && *b < first + count);
                seen.extend([*a, *b]);
            }
            prop_assert_eq!(seen.len(), count);
            let distinct: BTreeSet<_> = pairs.iter().collect();
            prop_assert_eq!(distinct.len(), pairs.len());
            prop_assert!(pairs.len() <= count * PARTNERS);
        }
    }

    #[test]
    fn sessions_are_numbered_consecutively() {
        let mut population = Population::default();
        population.add("1".to_owned(), 0, 2);
        let second = population.add("2".to_owned(), 0, 3);
        assert_eq!(population.sessions_of(second).collect::<Vec<_>>(), [3, 4, 5]);
        assert_eq!(population.slots[4].device, 3);
        assert_eq!(population.slots[4].next_client_id(), 1);
        assert_eq!(population.slots[4].next_client_id(), 2);
        let nonce = population.slots[4].next_nonce(7);
        assert_ne!(nonce, population.slots[4].next_nonce(7), "each login has its own nonce");
    }
}
