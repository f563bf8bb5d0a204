//! The registry of checkers.

use std::sync::LazyLock;

use firedrill_core::registry::{inventory, merge};

use crate::checks::{availability, checker::Checker, cluster, delivery, durability, linearizable, ordering, validity};

const BUILT_IN: &[&dyn Checker] = &[
    &durability::lost_acked::LostAcked,
    &durability::vanished::Vanished,
    &durability::stale::Stale,
    &durability::unseen::Unseen,
    &durability::duplicate_stored::DuplicateStored,
    &delivery::duplicate_delivered::DuplicateDelivered,
    &durability::duplicate_stored::RetryDuplicate,
    &durability::phantom::Phantom,
    &durability::aborted_read::AbortedRead,
    &durability::corrupted::Corrupted,
    &delivery::misattributed::Misattributed,
    &ordering::divergent_order::DivergentOrder,
    &ordering::sender_reorder::SenderReorder,
    &ordering::causal_reorder::CausalReorder,
    &delivery::stream_regress::StreamRegress,
    &delivery::stream_gap::StreamGap,
    &delivery::bad_resume::BadResume,
    &delivery::false_current::FalseCurrent,
    &delivery::own_device_staleness::OwnDeviceStaleness,
    &linearizable::Linearizable,
    &cluster::ownership::Ownership,
    &cluster::consensus::Consensus,
    &validity::node_assertion::NodeAssertion,
    &availability::liveness::Liveness,
    &availability::node_recovery::NodeRecovery,
    &availability::blast_radius::BlastRadius,
    &validity::assumptions::Assumptions,
    &validity::coverage::Coverage,
    &validity::node_exit::NodeExit,
];

/// Registers a [`Checker`](crate::checks::Checker). It then runs on every history, and scenarios can name it. The argument must
/// be a constant expression.
#[macro_export]
macro_rules! register_checker {
    ($checker:expr) => {
        $crate::inventory::submit! { $crate::checks::Registered(&$checker) }
    };
}

#[doc(hidden)]
pub struct Registered(pub &'static dyn Checker);

inventory::collect!(Registered);

/// The built-in and registered checkers, including those that are part of another.
static CHECKERS: LazyLock<Vec<&'static dyn Checker>> = LazyLock::new(|| {
    let registered = inventory::iter::<Registered>.into_iter().map(|it| it.0);
    let all = merge("checker", BUILT_IN.iter().copied(), registered, |it| it.name());
    for part in &all {
        let Some(whole) = part.part_of() else { continue };
        assert!(
            all.iter().any(|it| it.name() == whole && it.part_of().is_none()),
            "the checker `{}` is part of `{whole}`, but there is no such check",
            part.name()
        );
    }
    all
});

/// Returns all checks: the built-in ones, then the registered ones in name order.
#[must_use]
pub fn all() -> &'static [&'static dyn Checker] {
    static ALL: LazyLock<Vec<&'static dyn Checker>> =
        LazyLock::new(|| CHECKERS.iter().copied().filter(|it| it.part_of().is_none()).collect());
    &ALL
}

/// Looks up a check by name.
#[must_use]
pub fn checker_named(name: &str) -> Option<&'static dyn Checker> {
    all().iter().copied().find(|checker| checker.name() == name)
}

/// Returns the names of the checkers that other crates registered, including those that are part of another.
#[must_use]
pub fn registered_names() -> Vec<&'static str> {
    CHECKERS[BUILT_IN.len()..].iter().map(|it| it.name()).collect()
}

pub(crate) fn parts_of(name: &str) -> impl Iterator<Item = &'static dyn Checker> {
    CHECKERS.iter().copied().filter(move |it| it.part_of() == Some(name))
}
