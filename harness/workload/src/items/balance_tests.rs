//! Load on three simulated nodes, in virtual time.

use std::collections::BTreeSet;

use async_trait::async_trait;
use firedrill_core::{
    base::Nanos,
    history::{Operation, Outcome, ReadItem, Subject},
};

use super::{
    tests::{load, run},
    *,
};
use crate::{
    Route,
    client::{AttemptResult, CallFailure, Put},
};

/// n2 does not answer requests sent during `silent_ms`. A node refuses requests while `refuses(index, ms)` holds.
struct Nodes {
    balancer: Balancer,
    clock: RunClock,
    silent_ms: std::ops::Range<f64>,
    idempotent: bool,
    refuses: fn(usize, f64) -> bool,
}

#[async_trait]
impl OpClient for Nodes {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }
    fn idempotent(&self) -> bool {
        self.idempotent
    }
    async fn put(&self, _put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        self.request(route).await.map(|()| None)
    }
    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let pick = self.balancer.pick(route).unwrap();
        if pick.index == 1 && self.silent_ms.contains(&self.clock.now().as_millis_f64()) {
            std::future::pending::<()>().await;
        }
        if (self.refuses)(pick.index, self.clock.now().as_millis_f64()) {
            return AttemptResult::failed(CallFailure::refused("standby"));
        }
        pick.succeeded();
        AttemptResult::ok((), None)
    }
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }

    async fn read(&self, _log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        AttemptResult::ok(Vec::new(), None)
    }
}

impl Nodes {
    fn new(count: usize) -> Self {
        Self {
            balancer: Balancer::new((1..=count).map(|node| format!("n{node}"))),
            clock: RunClock::start_virtual(),
            silent_ms: 0.0..0.0,
            idempotent: true,
            refuses: |_, _| false,
        }
    }
}

async fn attempts(load: LoadSpec, silent_ms: std::ops::Range<f64>, idempotent: bool) -> Vec<Operation> {
    let mut nodes = Nodes::new(3);
    (nodes.silent_ms, nodes.idempotent) = (silent_ms, idempotent);
    run(vec![load], Arc::new(nodes), Duration::from_secs(4)).await
}

#[tokio::test(start_paused = true)]
async fn load_is_spread_evenly_over_the_nodes() {
    for (class, users) in [(Class::Request, 30), (Class::Request, 1), (Class::Put, 4)] {
        let ops = attempts(load(class, users, true), 0.0..0.0, true).await;
        for node in ["n1", "n2", "n3"] {
            let count = ops.iter().filter(|op| op.node.as_deref() == Some(node)).count();
            assert!(
                count.abs_diff(ops.len() / 3) <= 2,
                "{class:?} {users}: {node} got {count}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_leave_a_silent_node_and_return_when_it_answers() {
    let ops = attempts(load(Class::Request, 6, false), 1000.0..3000.0, true).await;
    let on_n2 = |from, to| -> BTreeSet<u64> {
        let window = Nanos::from_millis(from)..Nanos::from_millis(to);
        let ops = ops
            .iter()
            .filter(|op| window.contains(&op.sent) && op.node.as_deref() == Some("n2"));
        ops.map(|op| op.session).collect()
    };
    assert_eq!(on_n2(0, 1000), [2, 5].into());
    assert_eq!(on_n2(1550, 3000), [].into());
    assert_eq!(on_n2(3000, 3200), [2, 5].into());
    let errors = ops
        .iter()
        .filter_map(|op| Some((op.error.as_deref()?, op.node.as_deref())));
    assert_eq!(errors.collect::<BTreeSet<_>>(), [("deadline", Some("n2"))].into());
    assert!(ops.iter().filter(|op| op.last).all(|op| op.outcome == Outcome::Ok));
}

#[tokio::test(start_paused = true)]
async fn node_that_never_serves_costs_no_operation() {
    let ops = attempts(load(Class::Request, 6, true), 0.0..f64::MAX, true).await;
    assert!(ops.len() > 400 && ops.iter().all(|op| op.outcome == Outcome::Ok));
}

#[tokio::test(start_paused = true)]
async fn non_idempotent_request_is_not_retried_after_a_timeout() {
    let ops = attempts(load(Class::Request, 6, false), 1000.0..3000.0, false).await;
    assert!(ops.iter().any(|op| op.outcome == Outcome::Unknown));
    assert!(ops.iter().all(|op| op.attempt == 1));
}

#[tokio::test(start_paused = true)]
async fn standby_gets_load_only_once_promoted_and_without_delay() {
    let mut nodes = Nodes::new(2);
    nodes.refuses = |index, ms| if index == 0 { ms > 1000.0 } else { ms < 2105.0 };
    let load = load(Class::Request, 6, false);
    let ops = run(vec![load], Arc::new(nodes), Duration::from_secs(3)).await;
    let first = ops.iter().find(|op| op.node.as_deref() == Some("n2")).unwrap();
    assert!((2105.0..=2125.0).contains(&first.sent.as_millis_f64()), "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn every_key_goes_through_every_node_at_even_intervals() {
    for (keys, nodes) in (1..=9).flat_map(|keys| (1..=6).map(move |nodes| (keys, nodes))) {
        let client = Nodes::new(nodes);
        let load = load(Class::Put, u32::try_from(keys).unwrap(), false);
        let ops = run(vec![load], Arc::new(client), Duration::from_secs(2)).await;
        let pair = |op: &Operation| match &op.subject {
            Subject::Item { log, .. } => (log.clone(), op.node.clone().unwrap()),
            other => panic!("{other:?}"),
        };
        let pairs: Vec<_> = ops.iter().map(pair).collect();
        for window in pairs.chunks_exact(keys * nodes) {
            assert_eq!(
                BTreeSet::from_iter(window).len(),
                keys * nodes,
                "{keys} keys, {nodes} nodes"
            );
        }
        for window in pairs.windows(keys) {
            assert_eq!(BTreeSet::from_iter(window.iter().map(|it| &it.0)).len(), keys);
        }
        for window in pairs.windows(nodes + 1) {
            assert_eq!(BTreeSet::from_iter(window.iter().map(|it| &it.1)).len(), nodes);
        }
    }
}
