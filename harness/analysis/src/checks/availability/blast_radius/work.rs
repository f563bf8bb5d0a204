//! Lists what clients asked of a system: their operations, and the deliveries of their messages.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use firedrill_core::{
    base::Nanos,
    history::{Outcome, SessionsSetUp},
};

use crate::window::{History, LogicalOp, SystemView};

/// The operations or deliveries of one shard and client group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Traffic<'a> {
    pub(super) is_delivery: bool,
    pub(super) shard: &'a str,
    pub(super) clients: &'a str,
}

impl<'a> Traffic<'a> {
    fn new(system: &'a SystemView, is_delivery: bool, session: u64, shard: &'a str) -> Self {
        let group = system.session_groups.get(&session).and_then(BTreeSet::first);
        Self {
            is_delivery,
            shard,
            clients: group.map_or("", String::as_str),
        }
    }
}

/// An operation or a delivery.
pub(super) struct Work<'a> {
    pub(super) traffic: Traffic<'a>,
    pub(super) operation: u64,
    /// The session that sent the operation.
    pub(super) sender: u64,
    /// The node that an operation was sent to, if known. `None` for a delivery.
    pub(super) node: Option<&'a str>,
    /// The session that a delivery is for. `None` for an operation.
    pub(super) recipient: Option<u64>,
    pub(super) intended: Nanos,
    /// When it succeeded or was lost.
    pub(super) decided: Nanos,
    /// The same, except for a late delivery, which ends when it arrives.
    pub(super) ended: Nanos,
    pub(super) is_lost: bool,
}

/// Returns the users' operations that were scheduled during `load`, and then their deliveries.
pub(super) fn all<'a>(
    history: &'a History,
    system: &'a SystemView,
    load: Range<Nanos>,
    with_deliveries: bool,
) -> impl Iterator<Item = Work<'a>> {
    let deliveries = with_deliveries.then(|| deliveries(history, system, load.clone()));
    let operations = system.operations_in(load).filter(is_by_user).map(|it| Work {
        traffic: Traffic::new(system, false, it.session, it.shard),
        operation: it.id,
        sender: it.session,
        node: it.node.map(|node| node.as_str()),
        recipient: None,
        intended: it.intended,
        decided: it.done,
        ended: it.done,
        is_lost: it.outcome != Outcome::Ok,
    });
    operations.chain(deliveries.into_iter().flatten())
}

/// Returns whether a user initiated the operation. Excludes setup, automatic device operations, and probes, which do not
/// retry.
fn is_by_user(it: &LogicalOp<'_>) -> bool {
    it.class.is_load(it.session) && !it.probe && it.outcome != Outcome::Shed
}

/// Returns the deliveries of acknowledged messages. A slow consumer can hold them up while every send is acknowledged, so a
/// delivery counts as lost once it is later than the load's timeout.
fn deliveries<'a>(
    history: &History,
    system: &'a SystemView,
    load: Range<Nanos>,
) -> impl Iterator<Item = Work<'a>> + use<'a> {
    let loads = history.plan().loads.iter().filter(|it| it.system == system.name);
    let longest = loads.map(|it| it.timeout_ms).max().unwrap_or_default();
    let timeouts = system
        .events::<SessionsSetUp>()
        .next()
        .map_or(&[][..], |it| &it.timeouts_ms);
    let timeout = move |author| {
        let own = timeouts.iter().find(|(users, _)| users.contains(&author));
        Duration::from_millis(own.map_or(longest, |(_, timeout)| *timeout))
    };
    system.deliveries_in(load).filter_map(move |it| {
        let (item, due) = (it.item, it.item.acked?.plus(timeout(it.item.author)));
        Some(Work {
            traffic: Traffic::new(system, true, it.session, item.shard),
            operation: item.operation,
            sender: item.session,
            node: None,
            recipient: Some(it.session),
            intended: item.intended,
            decided: it.delivered.map_or(due, |at| at.min(due)),
            ended: it.delivered.unwrap_or(due),
            is_lost: it.delivered.is_none_or(|at| at > due),
        })
    })
}
