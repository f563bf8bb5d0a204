//! Tests the chat workload against a single node in this process, in virtual time.

mod accounts;
mod group_chat;
mod inbox;
mod spillover;

use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_analysis::{
    checks::{Finding, Verdict},
    window::History,
};
use firedrill_core::{
    base::{Nanos, Rate},
    history::{Delivered, Event, Header, Operation, Outcome, ReadBack, SessionChange, Subject},
};
use firedrill_proto::chat::v1::{PeerMessage, SubscribeRequest};
use firedrill_workload::{
    RetrySpec, ScheduleSpec, Workload as _,
    client::{AttemptResult, CallFailure},
    messaging::MessagingWorkload,
};
use serde_json::json;
use target_service::{
    client::CallError,
    env::{self, Clock, SimDisk},
    node::{self, ClientApi as _, InjectedBug, NodeConfig, NodeDeps, NodeHandle, Request, Response},
};
use tokio::sync::broadcast;

use super::{
    client::{DeviceStream, StreamEvent},
    *,
};
use crate::{
    history::{Answer, ChatSubject, QueryResult},
    system::{
        client::{ServiceClient, Transport},
        grpc::failure,
        shard_map::ConversationShards,
        wire::stream_event,
    },
};

const SHARDS: u32 = 3;

/// A node, and the faults on the way to it.
struct Service {
    node: NodeHandle,
    clock: RunClock,
    /// Streams end when this fires.
    cut: broadcast::Sender<()>,
    behaviour: Behaviour,
    sends: AtomicU64,
    skipped: AtomicBool,
}

#[derive(Clone, Copy, Default)]
struct Behaviour {
    /// Refuses all requests except logins during this interval in milliseconds. Streams are cut at its start.
    dead: Option<(u64, u64)>,
    /// Commits every n-th send but never responds to it.
    swallow_answer: Option<u64>,
    bug: Option<InjectedBug>,
    /// Resumes streams one entry early, as at-least-once delivery allows.
    repeats: bool,
    /// Latency of a send, in milliseconds.
    slow_ms: u64,
    log_ins_per_s: Option<u32>,
    /// Skips this sequence of one device's stream, once.
    skip_sequence: Option<u64>,
    /// Gives zone a the home shards 0 and 1, and zone b shard 2.
    local: bool,
    /// Delay between replacing a session and responding to the login, in milliseconds.
    log_in_ms: u64,
    /// Adds a reader that never refreshes its shard map.
    stale_reader: bool,
}

impl Behaviour {
    fn with(change: impl FnOnce(&mut Self)) -> Self {
        let mut behaviour = Self::default();
        change(&mut behaviour);
        behaviour
    }
}

struct NoPeers;

impl env::Transport for NoPeers {
    fn send(&self, _: u64, _: Vec<PeerMessage>) {}
}

/// Starts a node, and waits until it leads its shards.
async fn start_node(behaviour: Behaviour) -> NodeHandle {
    let at = ([127, 0, 0, 1], 1).into();
    let mut config = NodeConfig::new(1, [(1, at)].into(), [at, at], "unused".into(), SHARDS);
    (config.bootstrap, config.inject_bug) = (true, behaviour.bug.into());
    config.bounds.group_members = 12;
    if let Some(limit) = behaviour.log_ins_per_s {
        (config.bounds.logins_per_second, config.bounds.login_burst) = (limit, 5);
    }
    let clock = Clock::system();
    let (node, inbox) = node::channel(&config, clock.clone());
    let deps = NodeDeps {
        clock: clock.clone(),
        disk: Arc::new(SimDisk::new()),
        backups: Ok(None),
        transport: Arc::new(NoPeers),
        observer: None,
    };
    tokio::spawn(node::run(config, deps, inbox));
    clock.sleep(Duration::from_secs(3)).await;
    node
}

struct Link {
    service: Arc<Service>,
    /// Whether this is the devices' client, which must carry all streams and acknowledgements, and no sends.
    for_devices: bool,
}

impl Link {
    async fn respond(&self, request: Request) -> Result<Response, CallFailure> {
        let Service {
            node,
            clock,
            behaviour,
            sends,
            ..
        } = &*self.service;
        let (is_send, is_login) = (
            matches!(request, Request::Send(_)),
            matches!(request, Request::OpenSession(_)),
        );
        if matches!(
            request,
            Request::Send(_) | Request::Subscribe(_) | Request::Acknowledge(_)
        ) {
            assert_ne!(is_send, self.for_devices, "{request:?}");
        }
        if is_send {
            clock.sleep(Duration::from_millis(behaviour.slow_ms)).await;
        }
        let is_now = |(from, to)| (Nanos::from_millis(from)..Nanos::from_millis(to)).contains(&clock.now());
        if !is_login && behaviour.dead.is_some_and(is_now) {
            return Err(CallFailure::refused("NO_QUORUM"));
        }
        let answer = node.call(request, node::Call::default()).await;
        if is_send
            && behaviour
                .swallow_answer
                .is_some_and(|n| sends.fetch_add(1, Ordering::Relaxed).is_multiple_of(n))
        {
            std::future::pending::<()>().await;
        }
        if is_login {
            clock.sleep(Duration::from_millis(behaviour.log_in_ms)).await;
        }
        answer.map_err(|refusal| failure(&CallError::Refused(refusal)))
    }
}

#[async_trait]
impl Transport for Link {
    async fn call(&self, _: u64, request: Request, _: Duration) -> AttemptResult<Bytes> {
        match self.respond(request).await {
            Ok(Response::Message(bytes)) => AttemptResult::ok(bytes, None),
            other => AttemptResult::failed(other.unwrap_err()),
        }
    }

    async fn subscribe(&self, _: u64, request: SubscribeRequest, _: Duration) -> AttemptResult<Box<dyn DeviceStream>> {
        let service = Arc::clone(&self.service);
        let repeat = service.behaviour.repeats && request.after > 0;
        // The node refuses to resume before what has been acknowledged.
        let earlier = SubscribeRequest {
            after: request.after - u64::from(repeat),
            ..request
        };
        let opened = match self.respond(earlier.into()).await {
            Err(_) if repeat => self.respond(request.into()).await,
            opened => opened,
        };
        match opened {
            Ok(Response::Stream(events)) => AttemptResult::ok(
                Box::new(Stream {
                    cut: service.cut.subscribe(),
                    service,
                    events,
                }),
                None,
            ),
            other => AttemptResult::failed(other.unwrap_err()),
        }
    }
}

struct Stream {
    service: Arc<Service>,
    events: node::Subscription,
    cut: broadcast::Receiver<()>,
}

#[async_trait]
impl DeviceStream for Stream {
    async fn next(&mut self) -> Result<StreamEvent, CallFailure> {
        loop {
            let event = tokio::select! {
                biased;
                _ = self.cut.recv() => return Err(CallFailure::unknown("connection lost")),
                event = self.events.recv() => event.ok_or_else(|| CallFailure::unknown("closed"))?,
            };
            let event = event.map_err(|refusal| failure(&CallError::Refused(refusal)))?;
            let (event, skip) = (stream_event(event.event.unwrap()), self.service.behaviour.skip_sequence);
            let is_due = matches!(event, StreamEvent::Delivery { sequence, .. } if Some(sequence) == skip);
            if !is_due || self.service.skipped.swap(true, Ordering::Relaxed) {
                return Ok(event);
            }
        }
    }
}

fn load() -> LoadSpec {
    LoadSpec {
        system: "main".to_owned(),
        class: Class::Send,
        users: 20,
        devices: 2,
        topics: 0,
        consumer_groups: false,
        size_bytes: 64,
        schedule: ScheduleSpec::constant(100.0),
        retry: RetrySpec::default(),
        op_timeout_ms: 500,
        in_flight_max: 1000,
        probe: Some(Rate::new(10.0)),
        request: None,
        settings: serde_json::Map::new(),
    }
}

async fn setup(behaviour: Behaviour, loads: impl Into<Vec<LoadSpec>>) -> (MessagingWorkload, Recorder, Arc<Service>) {
    let (node, recorder) = (start_node(behaviour).await, Recorder::in_memory(Header::default()));
    let (workload, service) = setup_system(3, node, RunClock::start_virtual(), &recorder, behaviour, loads.into());
    (workload, recorder, service)
}

fn settings(value: serde_json::Value) -> serde_json::Map<String, serde_json::Value> {
    serde_json::from_value(value).unwrap()
}

/// Asserts that no check finds a violation in the recording, and that the `decided` ones pass.
fn assert_passes(recorder: &Recorder, decided: &[&str]) -> History {
    let history = History::new(recorder.recorded().header, recorder.recorded().events);
    let findings: Vec<Finding> = firedrill_analysis::checks::evaluate(
        recorder.recorded().header,
        recorder.recorded().events,
        firedrill_analysis::checks::all(),
    );
    assert!(findings.iter().all(|it| it.violated == 0), "{findings:#?}");
    for name in decided {
        let found = findings.iter().find(|it| it.name == *name).unwrap();
        assert_eq!(found.verdict, Verdict::Pass, "{found:?}");
    }
    history
}

/// Creates the workload of `node` as system `number` of a run.
fn setup_system(
    number: u16,
    node: NodeHandle,
    clock: RunClock,
    recorder: &Recorder,
    behaviour: Behaviour,
    loads: Vec<LoadSpec>,
) -> (MessagingWorkload, Arc<Service>) {
    let service = Arc::new(Service {
        node,
        clock,
        cut: broadcast::Sender::new(4),
        behaviour,
        sends: AtomicU64::new(0),
        skipped: AtomicBool::new(false),
    });
    let client = |for_devices| -> Arc<dyn ChatClient> {
        let link = Link {
            service: Arc::clone(&service),
            for_devices,
        };
        ServiceClient::new(link, Arc::new(ConversationShards::new(SHARDS)), false)
    };
    let group = |zone: &str| ClientGroup {
        labels: BTreeMap::from([("zone".to_owned(), zone.to_owned())]),
        home: match zone {
            _ if !behaviour.local => BTreeSet::new(),
            "a" => ["shard:0".to_owned(), "shard:1".to_owned()].into(),
            _ => ["shard:2".to_owned()].into(),
        },
        client: client(false),
        devices: client(true),
    };
    let chat = ChatService::new(ChatConfig {
        system: loads[0].system.clone(),
        number,
        loads,
        groups: vec![group("a"), group("b")],
        reader: client(false),
        stale_reader: behaviour.stale_reader.then(|| client(false)),
        login_per_s: behaviour.log_ins_per_s.map(f64::from),
        phone_suffix: String::new(),
        dir: std::path::PathBuf::new(),
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(7),
    });
    (MessagingWorkload::new(chat.expect("a valid load")).unwrap(), service)
}

async fn start(workload: &mut MessagingWorkload) {
    workload.prepare().await.expect("prepared");
    workload.start().await.expect("started");
}

/// Prepares, sends for five seconds, and finishes as the controller does. Returns whether the workload drained.
async fn run(workload: &mut MessagingWorkload, service: &Service) -> bool {
    start(workload).await;
    let begin = service.clock.now();
    if let Some((from, _)) = service.behaviour.dead {
        service.clock.sleep_until(Nanos::from_millis(from)).await;
        // The test is meaningless without open streams.
        assert!(service.cut.send(()).expect("streams") > 10);
    }
    service.clock.sleep_until(begin.plus(Duration::from_secs(5))).await;
    finish(workload).await
}

async fn finish(workload: &mut MessagingWorkload) -> bool {
    workload.stop_sending().await;
    let drained = workload.drain(Duration::from_secs(10)).await;
    workload.fence().await.expect("fenced");
    workload.read_back().await;
    workload.shut_down().await;
    drained
}

/// Runs `load` to its end, asserts that it drained, and returns the recording.
async fn drained_run(behaviour: Behaviour, load: LoadSpec) -> Recorder {
    let (mut workload, recorder, service) = setup(behaviour, [load]).await;
    assert!(run(&mut workload, &service).await, "it drains");
    recorder
}

fn ops(recorder: &Recorder, class: Class) -> Vec<Operation> {
    let events = recorder.recorded().events.into_iter();
    let ops = events.filter_map(|event| match event {
        Event::Op(op) if op.class == class => Some(op),
        _ => None,
    });
    ops.collect()
}

fn delivered(recorder: &Recorder) -> Vec<Delivered> {
    let events = recorder.recorded().events.into_iter();
    let delivered = events.filter_map(|event| match event {
        Event::Delivered(delivered) => Some(delivered),
        _ => None,
    });
    delivered.collect()
}

#[tokio::test(start_paused = true)]
async fn zone_affinity_keeps_operations_on_home_shards() {
    let behaviour = Behaviour::with(|it| it.local = true);
    let (mut workload, recorder, service) = setup(behaviour, [load()]).await;
    start(&mut workload).await;
    service.clock.sleep(Duration::from_secs(3)).await;
    workload.shut_down().await;
    let (mut sends, mut probed) = (0, BTreeSet::new());
    for event in recorder.recorded().events {
        let Event::Op(operation) = event else { continue };
        if !matches!(operation.class, Class::Send | class::SIGN_UP) {
            continue;
        }
        let zone = operation.groups["zone"].as_str();
        let local = if zone == "a" {
            &["shard:0", "shard:1"][..]
        } else {
            &["shard:2"]
        };
        assert!(local.contains(&operation.shard.as_str()), "{operation:?}");
        sends += u32::from(operation.class == Class::Send);
        if operation.probe {
            probed.insert(operation.shard);
        }
    }
    assert!(sends > 250, "{sends} messages");
    assert_eq!(probed.len(), 3, "each shard is probed by users from its home zone");
}

#[tokio::test(start_paused = true)]
async fn fault_free_run_is_fully_recorded() {
    let (mut workload, recorder, service) = setup(Behaviour::default(), [load()]).await;
    assert!(run(&mut workload, &service).await);
    let sends = ops(&recorder, Class::Send);
    let probes = sends.iter().filter(|op| op.probe).count();
    let loads: Vec<_> = sends.iter().filter(|op| !op.probe).collect();
    assert!((498..=500).contains(&loads.len()), "{}", loads.len());
    assert!((145..=150).contains(&probes), "{probes}");
    assert!(
        sends
            .iter()
            .all(|op| op.outcome == Outcome::Ok && op.last && op.attempt == 1)
    );
    assert!(
        loads
            .windows(2)
            .all(|pair| pair[1].intended.since(pair[0].intended) == Duration::from_millis(10))
    );
    for shard in 0..SHARDS {
        let shard = format!("shard:{shard}");
        assert!(
            sends.iter().any(|op| op.probe && op.shard == shard),
            "no probe of {shard}"
        );
        assert!(loads.iter().any(|op| op.shard == shard), "no load on {shard}");
    }
    // Each message was delivered unchanged to both of its recipient's devices (a probe account has one).
    let delivered = delivered(&recorder);
    for op in &sends {
        let Subject::Item {
            item,
            log,
            author,
            recipients,
            client_id,
            hash,
            position,
            repeated,
            group: false,
        } = &op.subject
        else {
            panic!("the subject of a send is an item");
        };
        assert_eq!((*item, *repeated), (op.id, Some(false)));
        assert_eq!(op.id >> 48, 3, "IDs contain the system's number");
        assert!(*client_id >= 1);
        let of = delivered
            .iter()
            .filter(|it| it.item == Some(*item) && it.user != *author);
        let mut devices = 0;
        for delivered in of {
            devices += 1;
            assert_eq!(
                (&delivered.log, delivered.hash, delivered.author),
                (log, *hash, *author)
            );
            assert_eq!((Some(delivered.position), delivered.user), (*position, recipients[0]));
        }
        assert_eq!(devices, if op.probe { 1 } else { 2 });
    }
    let mut analyzer = firedrill_analysis::verdict::Analyzer::live(recorder.recorded().header);
    recorder
        .recorded()
        .events
        .iter()
        .for_each(|event| analyzer.observe(event));
    workload
        .stats()
        .follow(tokio::sync::watch::channel(analyzer.snapshot(Nanos(0)).into()).1);
    let progress = workload.progress();
    assert_eq!((progress.pending, progress.sessions_connected), (0, 0));
    assert_eq!(progress.classes[&Class::Send].ok, sends.len() as u64);
    assert_eq!(progress.classes[&Class::Deliver].ok, delivered.len() as u64);
    let read: u64 = recorder
        .recorded()
        .events
        .iter()
        .map(|event| match event {
            Event::Read(read) if read.after.is_none() => {
                assert!(read.complete);
                read.items.len() as u64
            }
            _ => 0,
        })
        .sum();
    assert_eq!(read, sends.len() as u64);
    assert!(losses(&recorder).is_empty());

    // Every number is signed up again after the load.
    let mut accounts: BTreeMap<String, Vec<Option<u64>>> = BTreeMap::new();
    for op in ops(&recorder, class::SIGN_UP) {
        if let Some(ChatSubject::Account { phone, user, .. }) = op.subject.get() {
            accounts.entry(phone.clone()).or_default().push(*user);
        }
    }
    assert!(accounts.len() > 20, "users and probers: {}", accounts.len());
    assert!(
        accounts.values().all(|it| it.len() == 2 && it[0] == it[1]),
        "{accounts:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn client_ids_increase_and_operations_repeat_by_seed() {
    let once = async || {
        let (mut workload, recorder, service) = setup(Behaviour::default(), [load()]).await;
        run(&mut workload, &service).await;
        let mut sends = ops(&recorder, Class::Send);
        sends.sort_by_key(|op| op.id);
        sends
            .iter()
            .map(|op| (op.id, op.session, op.subject.clone()))
            .collect::<Vec<_>>()
    };
    let first = once().await;
    assert_eq!(first, once().await);
    let mut last = BTreeMap::new();
    for (_, session, subject) in &first {
        let Subject::Item { client_id, .. } = subject else {
            panic!("a send")
        };
        let previous = last.insert(session, *client_id).unwrap_or(0);
        assert_eq!(*client_id, previous + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn outage_records_retries_and_devices_reconnect() {
    let behaviour = Behaviour::with(|it| it.dead = Some((3000, 4000)));
    let (mut workload, recorder, service) = setup(behaviour, [load()]).await;
    assert!(run(&mut workload, &service).await);
    let sends = ops(&recorder, Class::Send);
    let refused: Vec<_> = sends.iter().filter(|op| op.outcome == Outcome::Failed).collect();
    assert!(refused.len() > 50, "{}", refused.len());
    assert!(refused.iter().all(|op| op.error.as_deref() == Some("NO_QUORUM")));
    let inside = |at: Nanos| at >= Nanos::from_millis(3000) && at <= Nanos::from_millis(4000);
    assert!(refused.iter().all(|op| inside(op.sent)));
    assert!(
        sends.iter().any(|op| op.attempt > 1),
        "retries are recorded as attempts"
    );
    assert!(
        sends.iter().all(|op| !op.probe || op.attempt == 1),
        "a probe is never retried"
    );
    // Every operation has exactly one last attempt, and it is its highest.
    let mut by_id: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for op in &sends {
        by_id.entry(op.id).or_default().push(op);
    }
    for attempts in by_id.values() {
        assert!(attempts.iter().zip(1..).all(|(op, n)| op.attempt == n), "in order");
        assert!(attempts.iter().all(|op| op.intended == attempts[0].intended));
        assert_eq!(attempts.iter().filter(|op| op.last).count(), 1);
        assert!(attempts[attempts.len() - 1].last);
    }
    let events = recorder.recorded().events;
    let count = |wanted: fn(&SessionChange) -> bool| {
        let changes = events
            .iter()
            .filter(|event| matches!(event, Event::Session(s) if wanted(&s.change)));
        changes.count()
    };
    let devices = workload.progress().sessions_total;
    assert_eq!(count(|c| matches!(c, SessionChange::Lost { .. })) as u64, devices);
    assert_eq!(
        count(|c| matches!(c, SessionChange::Connected { .. })) as u64,
        2 * devices
    );
    assert_eq!(count(|c| matches!(c, SessionChange::Fenced)) as u64, devices);
    // A refused read has no result and is not retried.
    let read = ops(&recorder, class::READ);
    let failed = read.iter().filter(|op| op.outcome == Outcome::Failed).count();
    assert_eq!(failed, 2 * SHARDS as usize, "a second of reads");
    assert!(read.iter().all(|op| op.attempt == 1 && op.last));
    assert_eq!(reads(&recorder).0.len(), read.len() - failed);

    let syncs = ops(&recorder, class::SYNC);
    assert!(
        syncs
            .iter()
            .filter(|op| op.outcome == Outcome::Failed)
            .all(|op| inside(op.sent))
    );
    assert_eq!(
        syncs.iter().filter(|op| op.outcome == Outcome::Ok).count() as u64,
        2 * devices
    );
}

#[tokio::test(start_paused = true)]
async fn duplicate_delivery_is_recorded_as_repeated() {
    let behaviour = Behaviour {
        dead: Some((3000, 3500)),
        repeats: true,
        ..Behaviour::default()
    };
    let recorder = drained_run(behaviour, load()).await;
    let delivered = delivered(&recorder);
    assert!(delivered.iter().filter(|delivered| delivered.repeated_on_wire).count() > 10);
    let mut seen = BTreeMap::new();
    for delivered in &delivered {
        let times: &mut u32 = seen.entry((delivered.session, delivered.sequence)).or_default();
        assert_eq!(delivered.repeated_on_wire, *times > 0, "{delivered:?}");
        *times += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_unknown_and_retry_is_deduplicated() {
    let behaviour = Behaviour::with(|it| it.swallow_answer = Some(50));
    let recorder = drained_run(behaviour, load()).await;
    let sends = ops(&recorder, Class::Send);
    let unknown: Vec<_> = sends.iter().filter(|op| op.outcome == Outcome::Unknown).collect();
    assert!(unknown.len() >= 10, "{}", unknown.len());
    assert!(
        unknown
            .iter()
            .all(|op| op.done.since(op.sent) == Duration::from_millis(500))
    );
    let retried = sends.iter().filter(|op| {
        matches!(
            op.subject,
            Subject::Item {
                repeated: Some(true),
                ..
            }
        ) && op.outcome == Outcome::Ok
            && op.attempt == 2
    });
    assert!(retried.count() > 0);
}

#[tokio::test(start_paused = true)]
async fn lost_delivery_stays_pending() {
    let behaviour = Behaviour::with(|it| it.bug = Some(InjectedBug::DropDelivery));
    let (mut workload, _, service) = setup(behaviour, [load()]).await;
    assert!(!run(&mut workload, &service).await, "the drain must time out");
    let pending = workload.pending();
    assert!((3..=13).contains(&pending), "{pending}");
    assert_eq!(workload.progress().classes[&Class::Deliver].failed, pending);
}

/// Returns the reads made during the load, and the final read-backs.
fn reads(recorder: &Recorder) -> (Vec<ReadBack>, Vec<ReadBack>) {
    let events = recorder.recorded().events.into_iter();
    let reads = events.filter_map(|event| match event {
        Event::Read(read) => Some(read),
        _ => None,
    });
    reads.partition(|read| read.after.is_some())
}

#[tokio::test(start_paused = true)]
async fn every_shard_is_read_during_the_load() {
    let recorder = drained_run(Behaviour::default(), load()).await;
    let (mid_run, read_back) = reads(&recorder);
    let ops = ops(&recorder, class::READ);
    assert_eq!(ops.len(), mid_run.len());
    assert!(ops.iter().all(|op| op.probe && op.last && op.outcome == Outcome::Ok));
    let mut by_log: BTreeMap<&str, Vec<&ReadBack>> = BTreeMap::new();
    for read in &mid_run {
        by_log.entry(&read.log).or_default().push(read);
    }
    assert_eq!(by_log.len(), SHARDS as usize);
    for (log, reads) in by_log {
        assert!((9..=10).contains(&reads.len()), "twice a second: {}", reads.len());
        assert!(reads.iter().all(|read| read.complete));
        // Each read continues from the previous one, and together they cover all but the log's last half second.
        let found: Vec<_> = reads.iter().flat_map(|read| &read.items).collect();
        let read_back = read_back
            .iter()
            .find(|read| read.log == log)
            .expect("read back as well");
        assert!(
            found
                .iter()
                .zip(&read_back.items)
                .all(|(found, stored)| *found == stored)
        );
        let left = read_back.items.len() - found.len();
        assert!(
            found.len() >= 40 && left <= 6,
            "{} of {}",
            found.len(),
            read_back.items.len()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn stale_reader_uses_separate_sessions() {
    let behaviour = Behaviour::with(|it| it.stale_reader = true);
    let recorder = drained_run(behaviour, load()).await;
    let ops = ops(&recorder, class::READ);
    let mut by_session: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for op in &ops {
        by_session.entry(op.session).or_default().push(&op.shard);
    }
    assert_eq!(by_session.len(), 2 * SHARDS as usize, "two readers for each shard");
    assert!(
        by_session
            .values()
            .all(|reads| reads.len() >= 9 && reads.iter().all(|it| *it == reads[0]))
    );
    let (mid_run, _) = reads(&recorder);
    assert_eq!(mid_run.len(), ops.len());
}

fn losses(recorder: &Recorder) -> Vec<String> {
    let events = recorder.recorded().events.into_iter();
    let losses = events.filter_map(|event| match event {
        Event::Session(session) => match session.change {
            SessionChange::Lost { reason } => Some(reason),
            _ => None,
        },
        _ => None,
    });
    losses.collect()
}

#[tokio::test(start_paused = true)]
async fn device_reconnects_on_gap_and_recovers_message() {
    let behaviour = Behaviour::with(|it| it.skip_sequence = Some(5));
    let (mut workload, recorder, service) = setup(behaviour, [load()]).await;
    assert!(
        run(&mut workload, &service).await,
        "the skipped message is delivered after a reconnect"
    );
    assert_eq!(losses(&recorder), [firedrill_core::history::LOST_REASON_GAP]);
}

#[tokio::test(start_paused = true)]
async fn load_is_open_loop_and_sheds_at_in_flight_limit() {
    let behaviour = Behaviour::with(|it| it.slow_ms = 400);
    let mut spec = load();
    let (mut workload, recorder, service) = setup(behaviour, [spec.clone()]).await;
    run(&mut workload, &service).await;
    let sends = ops(&recorder, Class::Send);
    assert!(
        sends
            .iter()
            .all(|op| op.sent.since(op.intended) < Duration::from_millis(2)),
        "open loop"
    );
    assert!(sends.iter().filter(|op| !op.probe).count() >= 498);

    spec.in_flight_max = 20;
    let (mut workload, recorder, service) = setup(behaviour, [spec]).await;
    run(&mut workload, &service).await;
    let sends = ops(&recorder, Class::Send);
    let shed: Vec<_> = sends.iter().filter(|op| op.outcome == Outcome::Shed).collect();
    assert!(shed.len() > 100, "{}", shed.len());
    assert!(shed.iter().all(|op| op.last && op.sent == op.done && !op.probe));
    assert!(
        sends.iter().filter(|op| op.probe).all(|op| op.outcome == Outcome::Ok),
        "a probe is never shed"
    );
}

#[tokio::test(start_paused = true)]
async fn log_ins_stay_below_the_services_limit() {
    let behaviour = Behaviour::with(|it| it.log_ins_per_s = Some(20));
    let recorder = drained_run(behaviour, load()).await;
    let log_ins = ops(&recorder, Class::LogIn);
    assert!(log_ins.iter().all(|op| op.outcome == Outcome::Ok), "none was refused");
    let took = log_ins[log_ins.len() - 1].done.since(log_ins[0].sent);
    assert!(took > Duration::from_millis(2300), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn operations_in_flight_at_shutdown_are_unknown() {
    let behaviour = Behaviour::with(|it| it.swallow_answer = Some(1));
    let (mut workload, recorder, service) = setup(behaviour, [load()]).await;
    start(&mut workload).await;
    service.clock.sleep(Duration::from_millis(300)).await;
    // Shut down without waiting, as on an interrupt.
    workload.shut_down().await;
    let sends = ops(&recorder, Class::Send);
    assert!(sends.len() >= 25, "{}", sends.len());
    assert!(
        sends
            .iter()
            .all(|op| op.outcome == Outcome::Unknown && op.last && op.error.as_deref() == Some("given up"))
    );
}

#[test]
fn invalid_loads_are_rejected() {
    for (change, expected) in [
        ((|load: &mut LoadSpec| load.users = 1) as fn(&mut LoadSpec), "2 users"),
        (|load| load.devices = 11, "1 to 10 devices"),
        (|load| load.class = Class::Put, "not of `put`"),
        (|load| load.op_timeout_ms = 0, "at least 1"),
        (|load| load.class = class::GROUP, "at least 1 group"),
        (|load| load.class = class::OPEN, "cannot have 20 users"),
    ] {
        let mut spec = load();
        change(&mut spec);
        let refused = check(&spec).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}
