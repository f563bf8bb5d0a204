//! Holds the final markers to the same guarantee as the load's messages.
//!
//! After a node has returned, only markers may pass through it. If that node delivers each message twice, or also to another
//! user, every marker arrives and no checker of the load objects.

use std::collections::{BTreeMap, BTreeSet};

use firedrill_core::{
    base::{Nanos, lock},
    history::{BrokenPath, PathKind, ReadItem},
    plan::{Guarantee, Order},
};

use super::{BROKEN_LISTED_MAX, Shared, split};

/// The final markers and their arrivals. The number of paths bounds both.
#[derive(Debug, Default)]
pub(super) struct Integrity {
    /// By the marker's ID.
    markers: BTreeMap<u64, Marker>,
    /// For a marker and a recipient, the connection of the first arrival.
    arrivals: BTreeMap<(u64, usize), u64>,
    /// For a connection and a sender, when the newest marker that has arrived was sent.
    newest: BTreeMap<(u64, usize), Nanos>,
    defects: Vec<BrokenPath>,
}

/// A marker of the final checks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marker {
    pub(super) id: u64,
    pub(super) inbox: usize,
    /// The sender's slot and node.
    pub(super) sender: usize,
    pub(super) node: Option<usize>,
    pub(super) sent: Nanos,
    pub(super) acknowledged: Option<Nanos>,
}

impl Integrity {
    /// Adds a marker before it is sent, and replaces it once it is acknowledged.
    pub(super) fn insert(&mut self, marker: Marker) {
        self.markers.insert(marker.id, marker);
    }

    /// Returns the markers that the system must have stored.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = Marker> {
        self.markers.values().copied().filter(|it| it.acknowledged.is_some())
    }

    /// Returns the first final marker that breaks the guarantee among the `stored` messages of `inbox`, and how it does.
    pub(super) fn stored_defect(
        &self,
        guarantee: Guarantee,
        inbox: usize,
        stored: &[ReadItem],
    ) -> Option<(Marker, &'static str)> {
        let (mut seen, mut newest) = (BTreeSet::new(), BTreeMap::<usize, Nanos>::new());
        let mut markers = stored.iter().filter_map(|it| self.markers.get(&it.item?));
        markers.find_map(|&marker| {
            let error = if marker.inbox != inbox {
                Some("stored in the wrong inbox")
            } else if !seen.insert(marker.id) {
                (!guarantee.allows_duplicates).then_some("stored twice")
            } else {
                let newest = newest.entry(marker.sender).or_default();
                *newest = marker.sent.max(*newest);
                let is_overtaken = marker.acknowledged.is_some_and(|at| at < *newest);
                (is_overtaken && guarantee.order != Order::Any).then_some("stored after a later message of its sender")
            };
            Some((marker, error?))
        })
    }

    /// Judges a marker that arrived on `connection`. `sender` is the user whom the system names, if it names one.
    pub(super) fn arrived(&mut self, shared: &Shared, id: u64, connection: u64, sender: Option<&str>) {
        let Some(&marker) = self.markers.get(&id) else { return };
        let (population, slot) = (&shared.population, split(connection).0);
        let error = if population.members[slot].inbox != marker.inbox {
            "is not a subscriber"
        } else if sender.is_some_and(|name| name != population.members[marker.sender].session.user) {
            "was told another sender"
        } else if let Some(error) = self.broken_guarantee(shared, marker, connection) {
            error
        } else {
            return;
        };
        let ((user, device), name) = (population.identity(slot), |node| {
            shared.node_name(node).map(str::to_owned)
        });
        if self.defects.len() < BROKEN_LISTED_MAX {
            self.defects.push(BrokenPath {
                inbox: population.inboxes[marker.inbox].log.clone(),
                user,
                device,
                from: name(marker.node),
                to: name(shared.node_of(slot)),
                error: error.to_owned(),
                is_refused: false,
            });
        }
    }

    fn broken_guarantee(&mut self, shared: &Shared, marker: Marker, connection: u64) -> Option<&'static str> {
        let (guarantee, member) = (
            shared.sessions.guarantee(),
            &shared.population.members[split(connection).0],
        );
        if let Some(&first) = self.arrivals.get(&(marker.id, member.group.start)) {
            // The final checks close connections, perhaps before the client has confirmed the marker.
            let is_open = shared.states[split(first).0]
                .link()
                .is_some_and(|it| it.connection == first);
            return (!guarantee.allows_duplicates && (first == connection || is_open)).then_some("already had it");
        }
        self.arrivals.insert((marker.id, member.group.start), connection);
        let newest = self.newest.entry((connection, marker.sender)).or_default();
        *newest = marker.sent.max(*newest);
        let is_overtaken = marker.acknowledged.is_some_and(|at| at < *newest);
        (is_overtaken && guarantee.order != Order::Any && member.group.len() == 1)
            .then_some("already had a later message of that sender")
    }
}

/// Records the markers that did not arrive as they were sent.
pub(super) fn record(shared: &Shared) {
    let defects = std::mem::take(&mut lock(&shared.markers.integrity).defects);
    // The markers that arrived are counted with their paths.
    shared.record_paths(PathKind::AsSent, 0, 0, defects);
}
