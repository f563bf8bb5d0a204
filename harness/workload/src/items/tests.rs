//! Tests the item workload in virtual time against a system that responds instantly.

use std::collections::BTreeSet;

use async_trait::async_trait;
use firedrill_core::base::Rate;
use firedrill_core::history::{Header, Operation, ReadItem, RegisterOperation, RegisterReply};

use super::*;
use crate::{
    ReadMode, RetrySpec, Route, ScheduleSpec,
    client::{AttemptResult, Put, RegisterRequest},
};

/// A client with two shards that accepts everything and stores nothing.
struct AlwaysOk;

#[async_trait]
impl OpClient for AlwaysOk {
    fn enable_registers(&self, _modes: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }
    async fn register(&self, _request: &RegisterRequest, _route: &Route) -> AttemptResult<RegisterReply> {
        AttemptResult::ok(RegisterReply::Written, None)
    }
    fn shards(&self) -> Vec<String> {
        vec!["a".to_owned(), "b".to_owned()]
    }
    fn shard_of(&self, log: &str) -> String {
        if log.len().is_multiple_of(2) { "a" } else { "b" }.to_owned()
    }
    async fn put(&self, _put: &Put, _route: &Route) -> AttemptResult<Option<u64>> {
        AttemptResult::ok(None, None)
    }
    async fn request(&self, _route: &Route) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
    async fn read(&self, _log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        AttemptResult::ok(Vec::new(), None)
    }
}

pub(super) fn load(class: Class, users: u32, probe: bool) -> LoadSpec {
    LoadSpec {
        system: "main".to_owned(),
        class,
        users,
        devices: 1,
        topics: 0,
        consumer_groups: false,
        size_bytes: 64,
        schedule: ScheduleSpec::constant(100.0),
        retry: RetrySpec::default(),
        op_timeout_ms: 500,
        in_flight_max: 100,
        probe: probe.then_some(Rate::new(10.0)),
        request: None,
        settings: serde_json::Map::new(),
    }
}

/// Runs the loads for one second and returns their attempts.
async fn run_one_second(loads: Vec<LoadSpec>) -> Vec<Operation> {
    run(loads, Arc::new(AlwaysOk), Duration::from_secs(1)).await
}

pub(super) fn workload(loads: Vec<LoadSpec>, client: Arc<dyn OpClient>, clock: RunClock) -> (ItemWorkload, Recorder) {
    let recorder = Recorder::in_memory(Header::default());
    let workload = ItemWorkload::new(ItemConfig {
        system: "main".to_owned(),
        number: 0,
        loads,
        client,
        labels: BTreeMap::new(),
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(7),
    })
    .expect("valid loads");
    (workload, recorder)
}

/// Runs the loads in virtual time and returns their attempts.
pub(super) async fn run(loads: Vec<LoadSpec>, client: Arc<dyn OpClient>, duration: Duration) -> Vec<Operation> {
    let clock = RunClock::start_virtual();
    let (mut workload, recorder) = workload(loads, client, clock);
    workload.start().await.expect("started");
    clock.sleep(duration).await;
    workload.stop_sending().await;
    workload.shut_down().await;
    let events = recorder.recorded().events.into_iter();
    let ops = events.filter_map(|event| match event {
        Event::Op(op) => Some(op),
        _ => None,
    });
    ops.collect()
}

fn sessions(ops: &[Operation], wanted: impl Fn(&Operation) -> bool) -> BTreeSet<u64> {
    ops.iter().filter(|op| wanted(op)).map(|op| op.session).collect()
}

#[tokio::test(start_paused = true)]
async fn requests_and_probes_use_separate_sessions() {
    let loads = vec![load(Class::Request, 4, true), load(Class::Request, 3, false)];
    let ops = run_one_second(loads).await;
    assert_eq!(sessions(&ops, |op| !op.probe), (1..=7).collect());
    assert_eq!(
        sessions(&ops, |op| op.probe),
        BTreeSet::from([8, 9]),
        "one for each shard"
    );
    for (session, least) in [(1, 20), (4, 20), (5, 30), (7, 30)] {
        let count = ops.iter().filter(|op| op.session == session).count();
        assert!(count >= least, "session {session} sent {count}");
    }
}

#[tokio::test(start_paused = true)]
async fn put_keys_do_not_count_as_sessions() {
    let ops = run_one_second(vec![load(Class::Put, 4, true), load(Class::Request, 2, false)]).await;
    assert_eq!(
        sessions(&ops, |op| op.class == Class::Put && !op.probe),
        BTreeSet::from([0])
    );
    assert_eq!(sessions(&ops, |op| op.class == Class::Request), BTreeSet::from([1, 2]));
    assert_eq!(sessions(&ops, |op| op.probe), BTreeSet::from([3, 4]));
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_register_call_has_its_own_session() {
    let ops = run_one_second(vec![load(Class::Register, 0, false)]).await;
    let kind = |op: &Operation| std::mem::discriminant(&op.subject.get::<RegisterOperation>().unwrap().call);
    assert_eq!(sessions(&ops, |_| true), BTreeSet::from([1, 2, 3]));
    assert!(
        ops.iter()
            .all(|op| sessions(&ops, |it| kind(it) == kind(op)).len() == 1)
    );
}

/// A client whose first attempt hangs after part of the response, and whose others hang before any.
struct HangsOnceInBody(std::sync::Once);

#[async_trait]
impl OpClient for HangsOnceInBody {
    async fn request(&self, route: &Route) -> AttemptResult<()> {
        self.0.call_once(|| route.set_timeout_reason("in the body"));
        std::future::pending().await
    }
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_records_how_far_that_attempt_got() {
    let client = Arc::new(HangsOnceInBody(std::sync::Once::new()));
    let attempts = run(vec![load(Class::Request, 1, false)], client, Duration::from_secs(2)).await;
    let first = attempts.iter().filter(|it| it.id == attempts[0].id);
    let errors: Vec<_> = first.filter_map(|it| it.error.as_deref()).take(2).collect();
    assert_eq!(errors, ["deadline: in the body", "deadline"]);
}

/// Stalls the harness for 300 ms under a load of `per_s`, and returns the attempts.
async fn stall_at(per_s: f64) -> Vec<Operation> {
    let spec = LoadSpec {
        schedule: ScheduleSpec::constant(per_s),
        in_flight_max: u32::MAX,
        ..load(Class::Request, 1, true)
    };
    let stall = async {
        let clock = RunClock::start_virtual();
        clock.sleep(Duration::from_millis(120)).await;
        clock.simulate_stall(Duration::from_millis(300)).await;
    };
    tokio::join!(run(vec![spec], Arc::new(AlwaysOk), Duration::from_millis(520)), stall).0
}

#[tokio::test(start_paused = true)]
async fn generator_sheds_only_a_large_backlog_and_records_every_operation() {
    use firedrill_core::history::Outcome;
    assert!(stall_at(2000.0).await.iter().all(|it| it.outcome == Outcome::Ok));
    let attempts = stall_at(20_000.0).await;
    let offered = attempts.iter().filter(|it| !it.probe).count();
    assert!((9980..=10_020).contains(&offered), "{offered}");
    let shed = Vec::from_iter(attempts.iter().filter(|it| it.outcome == Outcome::Shed));
    // Of the 6,000 that fell due, the first 1,000 and those of the last 100 ms are sent.
    assert!((2950..=3050).contains(&shed.len()), "{}", shed.len());
    let is_explained = |it: &&Operation| !it.probe && it.error.as_deref() == Some("behind_schedule");
    assert!(shed.iter().all(is_explained));
}

/// A client whose reads take ten seconds.
struct SlowRead;

#[async_trait]
impl OpClient for SlowRead {
    async fn put(&self, _put: &Put, _route: &Route) -> AttemptResult<Option<u64>> {
        AttemptResult::ok(None, None)
    }
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
    async fn read(&self, _log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        RunClock::start_virtual().sleep(Duration::from_secs(10)).await;
        AttemptResult::ok(Vec::new(), None)
    }
}

#[tokio::test(start_paused = true)]
async fn final_read_has_more_time_after_more_puts() {
    for (seconds, complete) in [(10, 0), (100, 1)] {
        let clock = RunClock::start_virtual();
        let (mut workload, _) = workload(vec![load(Class::Put, 1, false)], Arc::new(SlowRead), clock);
        workload.start().await.expect("started");
        clock.sleep(Duration::from_secs(seconds)).await;
        workload.stop_sending().await;
        assert_eq!(workload.read_back().await.complete, complete);
    }
}
