//! The versioned set of one owner's sessions, held by the owner or as a copy.

use std::collections::BTreeMap;

use super::{MemberId, Stamp, Update};

/// Maximum number of tombstones. A peer that is further behind gets the full set.
const ENDED_MAX: usize = 1024;

/// One owner's sessions, with the versions needed to compute deltas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionSet {
    stamp: Stamp,
    opened: BTreeMap<u64, u64>,
    ended: BTreeMap<u64, u64>,
    /// Tombstones up to this version may have been pruned.
    pruned_up_to: u64,
}

impl SessionSet {
    /// Creates an empty set for a new incarnation.
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            stamp: Stamp {
                incarnation,
                version: 0,
            },
            ..Self::default()
        }
    }

    pub(super) const fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub(super) const fn opened(&self) -> &BTreeMap<u64, u64> {
        &self.opened
    }

    /// Opens a session at the owner. Returns false if it was already open.
    pub(super) fn open(&mut self, session: u64) -> bool {
        if self.opened.contains_key(&session) {
            return false;
        }
        self.stamp.version += 1;
        self.ended.remove(&session);
        self.opened.insert(session, self.stamp.version);
        true
    }

    /// Ends a session at the owner. Returns false if it was not open.
    pub(super) fn end(&mut self, session: u64) -> bool {
        if self.opened.remove(&session).is_none() {
            return false;
        }
        self.stamp.version += 1;
        self.ended.insert(session, self.stamp.version);
        self.prune();
        true
    }

    /// Moves the owner to an incarnation later than `observed`, keeping its sessions.
    pub(super) fn supersede(&mut self, observed: Stamp) {
        self.stamp.incarnation = observed.incarnation.saturating_add(1);
    }

    fn prune(&mut self) {
        if self.ended.len() <= ENDED_MAX {
            return;
        }
        let mut versions: Vec<u64> = self.ended.values().copied().collect();
        versions.sort_unstable();
        // Prune half at once to amortise the cost.
        self.pruned_up_to = versions[versions.len() - ENDED_MAX / 2 - 1];
        let pruned_up_to = self.pruned_up_to;
        self.ended.retain(|_, version| *version > pruned_up_to);
    }

    /// Returns the full set as an update.
    pub(super) fn full_update(&self, owner: MemberId) -> Update {
        Update {
            owner,
            stamp: Some(self.stamp),
            since: None,
            opened: self.opened.clone(),
            ended: BTreeMap::new(),
        }
    }

    /// Returns the update for a copy that is at `has`.
    pub(super) fn since(&self, owner: MemberId, has: Stamp) -> Update {
        if has.incarnation != self.stamp.incarnation || has.version < self.pruned_up_to {
            return self.full_update(owner);
        }
        let newer = |changes: &BTreeMap<u64, u64>| {
            let newer = changes.iter().filter(|(_, version)| **version > has.version);
            newer.map(|(session, version)| (*session, *version)).collect()
        };
        Update {
            owner,
            stamp: Some(self.stamp),
            since: Some(has.version),
            opened: newer(&self.opened),
            ended: newer(&self.ended),
        }
    }

    /// Applies an update. Returns false if it is not newer, or is a delta whose base this copy lacks.
    pub(super) fn apply(&mut self, update: &Update) -> bool {
        let stamp = update.stamp.unwrap_or_default();
        if stamp <= self.stamp {
            return false;
        }
        let Some(since) = update.since else {
            *self = Self {
                stamp,
                opened: update.opened.clone(),
                ended: BTreeMap::new(),
                // Earlier tombstones are unknown, so no delta can start before this version.
                pruned_up_to: stamp.version,
            };
            return true;
        };
        if stamp.incarnation != self.stamp.incarnation || since > self.stamp.version {
            return false;
        }
        for (session, version) in &update.opened {
            self.ended.remove(session);
            self.opened.insert(*session, *version);
        }
        for (session, version) in &update.ended {
            self.opened.remove(session);
            self.ended.insert(*session, *version);
        }
        self.stamp = stamp;
        self.prune();
        true
    }
}
