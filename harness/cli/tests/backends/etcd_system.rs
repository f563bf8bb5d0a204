//! Drives a real etcd as an external system: kills and then isolates its leader, and reads back the acknowledged
//! writes. Skipped if etcd is not installed.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use firedrill::{
    backend::{
        Backend, BackendConfig,
        journal::{Journal, StateDir, unique_run},
        process::ProcessBackend,
    },
    base::{RngStreams, RunClock},
    fault::{Engine, EngineParts, FaultSpec},
    history::{Class, Event, Header, Outcome, Recorder, Subject},
    plan, scenario,
    system::{System, WorkloadContext},
    target::leader_of,
    workload::Workload,
};

/// Timeout for expected events, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    clock: RunClock,
    recorder: Recorder,
    backend: Arc<ProcessBackend>,
    system: Arc<dyn System>,
    engine: Engine,
    workload: Box<dyn Workload>,
}

impl Fixture {
    /// Builds the scenario's system and workload, and starts all nodes.
    async fn new(dir: &Path) -> Self {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../scenarios/systems/etcd-leader-kill.yaml"
        );
        let loaded = scenario::load(Path::new(path)).unwrap_or_else(|error| panic!("{}", error.render(false)));
        let plan = plan::plan(&loaded, None, "process").expect("it plans");
        let (clock, streams) = (RunClock::start(), plan.streams());
        let journal =
            Journal::create(dir, &unique_run("etcd-test"), &StateDir::at(&dir.join("state"))).expect("a journal");
        let config = BackendConfig {
            system: "main".to_owned(),
            scenario: "test".to_owned(),
            logs: dir.join("logs"),
            clock,
            streams,
            journal: journal.clone(),
        };
        let backend = Arc::new(ProcessBackend::start(config).await.expect("a backend"));
        let mut system = plan::build_system(&plan.systems[0], plan.seed, None).expect("a system");
        system.layout(&*backend, &dir.join("main")).await.expect("laid out");
        let system: Arc<dyn System> = Arc::from(system);
        for node in &system.topology().nodes {
            let spec = system.node_spec(&node.name).expect("a node");
            backend.start(&spec).await.expect("it starts");
        }
        let recorder = Recorder::in_memory(Header::default());
        let engine = Engine::new(EngineParts {
            backend: Arc::clone(&backend) as Arc<dyn Backend>,
            system: Arc::clone(&system),
            recorder: recorder.clone(),
            journal,
            clock,
            streams: RngStreams::new(1),
        });
        let stage = WorkloadContext {
            recorder: recorder.clone(),
            clock,
            streams,
            number: 0,
        };
        let workload = system.workload(&plan.loads, stage).expect("a load");
        Self {
            clock,
            recorder,
            backend,
            system,
            engine,
            workload,
        }
    }

    /// Polls until `poll` returns a value.
    async fn until<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        let polling = tokio::time::timeout(TIMEOUT, async {
            loop {
                if let Some(answer) = poll().await {
                    return answer;
                }
                self.clock.sleep(Duration::from_millis(20)).await;
            }
        });
        match polling.await {
            Ok(answer) => answer,
            Err(_) => panic!(
                "timed out after {TIMEOUT:?} waiting for {what}; leader {:?}; recent outcomes: {:?}",
                self.leader().await,
                self.recent_outcomes()
            ),
        }
    }

    /// Counts the outcomes of the attempts in the last ten seconds.
    fn recent_outcomes(&self) -> BTreeMap<String, usize> {
        let from = self.clock.now().minus(Duration::from_secs(10));
        let mut recent_outcomes = BTreeMap::new();
        for event in self.recorder.recorded().events {
            if let Event::Op(op) = event
                && op.done >= from
            {
                let how = op.error.or(op.answered_by).unwrap_or_default();
                *recent_outcomes.entry(format!("{:?} {how}", op.outcome)).or_default() += 1;
            }
        }
        recent_outcomes
    }

    async fn leader(&self) -> Option<String> {
        let mut statuses = BTreeMap::new();
        for node in &self.system.topology().nodes {
            if let Some(status) = self.system.observe(&node.name).await {
                statuses.insert(node.name.clone(), status);
            }
        }
        leader_of("etcd", &statuses)
    }

    /// Waits until `count` more puts are acknowledged.
    async fn wait_for_puts(&self, count: u64) {
        let acknowledged = || {
            self.workload
                .progress()
                .classes
                .get(&Class::Put)
                .map_or(0, |class| class.ok)
        };
        let wanted = acknowledged() + count;
        self.until("more puts", async || (acknowledged() >= wanted).then_some(()))
            .await;
    }

    async fn inject(&self, id: &str, fault: serde_json::Value) -> Vec<String> {
        let spec: FaultSpec = serde_json::from_value(fault).expect("a fault");
        let injection = self.engine.inject(id, &spec).await.expect("it is injected");
        assert_eq!(injection.outcome, "installed", "{}", injection.evidence);
        injection.targets
    }
}

pub(crate) async fn keeps_acked_writes_over_kill_and_isolation() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut fixture = Fixture::new(dir.path()).await;
    let first = fixture.until("a leader", async || fixture.leader().await).await;
    fixture.workload.prepare().await.expect("prepared");
    fixture.workload.start().await.expect("it sends");
    fixture.wait_for_puts(300).await;

    let killed = fixture.inject("1-kill", serde_json::json!({ "kill": "leader" })).await;
    assert_eq!(killed.join(","), first, "the fault targets the reported leader");
    fixture.wait_for_puts(200).await;
    fixture.engine.heal("1-kill").await.expect("it starts again");

    let second = fixture
        .until("another leader", async || {
            fixture.leader().await.filter(|leader| *leader != first)
        })
        .await;
    fixture
        .inject(
            "2-isolate",
            serde_json::json!({ "isolate": { "target": { "node": second } } }),
        )
        .await;
    let third = async || fixture.leader().await.filter(|leader| *leader != second);
    fixture.until("a leader on the other side of the cut", third).await;
    fixture.wait_for_puts(200).await;
    fixture.engine.heal("2-isolate").await.expect("it is healed");

    fixture.workload.stop_sending().await;
    fixture.workload.fence().await.expect("fenced");
    let summary = fixture.workload.read_back().await;
    assert_eq!(summary.incomplete, 0, "{summary:?}");
    fixture.workload.shut_down().await;
    let report = fixture.backend.tear_down().await.expect("torn down");
    assert!(report.left.is_empty(), "{report:?}");
    check_history(&fixture.recorder);
}

/// Asserts that every acknowledged put is present with its reported position and hash, and that no definitely failed
/// put is.
fn check_history(recorder: &Recorder) {
    let events = recorder.recorded().events;
    let mut found = BTreeMap::new();
    for event in &events {
        let Event::Read(read) = event else { continue };
        for item in &read.items {
            let id = item.item.expect("every value was written by the workload");
            let before = found.insert(id, (read.log.clone(), item.position, item.hash));
            assert!(before.is_none(), "{id} is duplicated");
        }
    }
    let mut acknowledged = 0;
    let mut outcomes_by_item: BTreeMap<u64, Vec<Outcome>> = BTreeMap::new();
    for event in &events {
        let Event::Op(op) = event else { continue };
        let Subject::Item {
            item,
            log,
            hash,
            position,
            ..
        } = &op.subject
        else {
            panic!("{op:?}")
        };
        outcomes_by_item.entry(*item).or_default().push(op.outcome);
        if op.outcome == Outcome::Ok {
            acknowledged += 1;
            let expected = (log.clone(), position.expect("etcd reports the position"), *hash);
            assert_eq!(found.get(item), Some(&expected), "{op:?}");
            assert!(op.answered_by.is_some() && op.shard == "etcd");
        }
    }
    for (item, outcomes) in &outcomes_by_item {
        let definitely_failed = outcomes
            .iter()
            .all(|outcome| matches!(outcome, Outcome::Failed | Outcome::Shed));
        assert!(
            !definitely_failed || !found.contains_key(item),
            "{item} definitely failed but is present: {outcomes:?}"
        );
    }
    assert!(
        found.keys().all(|item| outcomes_by_item.contains_key(item)),
        "every stored item was sent"
    );
    assert!(acknowledged >= 700, "{acknowledged}");
    let not_ok = outcomes_by_item
        .values()
        .flatten()
        .filter(|outcome| **outcome != Outcome::Ok)
        .count();
    assert!(not_ok > 0, "two outages must cause some failures");
}
