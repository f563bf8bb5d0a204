//! Tests the chat workload against an in-memory service in virtual time.

mod accounts;
mod group_chat;
mod inbox;
mod spillover;

use std::collections::BTreeMap;

use async_trait::async_trait;
use firedrill_core::{
    base::Nanos,
    history::{Delivered, Event, Header, Operation, Outcome, ReadBack, ReadItem, SessionChange, Subject},
};
use firedrill_workload::{
    ProbeSpec, RetrySpec, ScheduleSpec,
    client::{AttemptResult, CallFailure},
    payload,
};
use tokio::sync::{broadcast, mpsc};

use super::{
    client::{
        Account, Caller, CommittedMessage, DeviceStream, OpenedSession, OutgoingMessage, Page, StreamCursor,
        StreamEvent,
    },
    *,
};
use crate::history::ChatSubject;

const SHARDS: u64 = 3;

/// A single-mutex messaging service that is correct except for the behaviour that a test injects.
struct Service {
    clock: RunClock,
    state: Mutex<State>,
    /// Streams end when this fires.
    cut: broadcast::Sender<()>,
    behaviour: Behaviour,
}

/// Faults and options of the fake service.
#[derive(Clone, Copy, Default)]
struct Behaviour {
    /// Refuses all requests during this interval in milliseconds. Streams are cut at its start.
    dead: Option<(u64, u64)>,
    /// Commits every n-th send but never responds to it.
    swallow_answer: Option<u64>,
    /// Never delivers every n-th message.
    lose_delivery: Option<u64>,
    /// Resumes streams one message early, as at-least-once delivery allows.
    repeats: bool,
    /// Latency of a send, in milliseconds.
    slow_ms: u64,
    log_ins_per_s: Option<f64>,
    /// Forgets all accounts at this time, in milliseconds.
    forget_accounts: Option<u64>,
    /// Skips this sequence of one device's stream, once.
    skip_sequence: Option<u64>,
    /// Adds the first account to every contact list, marked as imported.
    phantom_contacts: bool,
    /// Accepts receipts for positions that do not exist.
    early_receipts: bool,
    /// Reports a device as online forever once it has opened a stream.
    ghosts: bool,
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

#[derive(Default)]
struct State {
    users: BTreeMap<String, u64>,
    devices: BTreeMap<(u64, u32), Inbox>,
    conversations: BTreeMap<u64, Vec<ReadItem>>,
    groups: BTreeMap<u64, group_chat::Group>,
    books: BTreeMap<u64, std::collections::BTreeSet<String>>,
    /// The delivered and read marks, by user and conversation.
    marks: BTreeMap<(u64, u64), (u64, u64)>,
    sent: BTreeMap<(u64, u32, u64), u64>,
    fenced: Vec<u64>,
    sends: u64,
    log_ins: Vec<Nanos>,
    forgot: bool,
    skipped: bool,
}

#[derive(Default)]
struct Inbox {
    session: u64,
    items: Vec<StreamEvent>,
    acknowledged: u64,
    wake: Option<mpsc::UnboundedSender<()>>,
}

impl Service {
    fn new(clock: RunClock, behaviour: Behaviour) -> Arc<Self> {
        Arc::new(Self {
            clock,
            state: Mutex::default(),
            cut: broadcast::Sender::new(4),
            behaviour,
        })
    }

    fn refused(&self) -> Option<CallFailure> {
        let (from, to) = self.behaviour.dead?;
        let now = self.clock.now();
        (now >= Nanos::from_millis(from) && now < Nanos::from_millis(to)).then(|| CallFailure::refused("NO_QUORUM"))
    }

    fn pair(a: u64, b: u64) -> u64 {
        (a.min(b) << 32) | a.max(b)
    }
}

struct Client {
    service: Arc<Service>,
    /// Whether this is the devices' client, which must be used only for streams and acknowledgements.
    for_devices: bool,
}

impl Client {
    fn new(service: &Arc<Service>, for_devices: bool) -> Arc<Self> {
        Arc::new(Self {
            service: Arc::clone(service),
            for_devices,
        })
    }
}

#[async_trait]
impl ChatClient for Client {
    fn shards(&self) -> Vec<String> {
        (0..SHARDS).map(|shard| format!("shard:{shard}")).collect()
    }
    fn shard_of_phone(&self, phone: &str) -> String {
        let digits: u64 = phone.bytes().map(u64::from).sum();
        format!(
            "shard:{}",
            if self.service.behaviour.local {
                digits % SHARDS
            } else {
                0
            }
        )
    }
    fn shard_of_user(&self, user: u64) -> String {
        format!("shard:{}", user % SHARDS)
    }
    fn conversation(&self, a: u64, b: u64) -> (u64, String) {
        (Service::pair(a, b), format!("shard:{}", (a + b) % SHARDS))
    }

    async fn sign_up(&self, phone: &str, _timeout: Duration) -> AttemptResult<Account> {
        let forgets = self.service.behaviour.forget_accounts.map(Nanos::from_millis);
        let mut state = lock(&self.service.state);
        if forgets.is_some_and(|from| self.service.clock.now() >= from) && !std::mem::replace(&mut state.forgot, true) {
            // Keep counting IDs upwards, but forget their phone numbers.
            state.users = (0..1000).map(|n| (format!("gone {n}"), n)).collect();
        }
        let next = state.users.len() as u64 + 1;
        let created = !state.users.contains_key(phone);
        let user = *state.users.entry(phone.to_owned()).or_insert(next);
        AttemptResult::ok(Account { user, created }, Some("n1".to_owned()))
    }

    async fn open_session(
        &self,
        user: u64,
        device: u32,
        nonce: u64,
        _timeout: Duration,
    ) -> AttemptResult<OpenedSession> {
        let opened = {
            let now = self.service.clock.now();
            let mut state = lock(&self.service.state);
            if let Some(limit) = self.service.behaviour.log_ins_per_s {
                let recent = state
                    .log_ins
                    .iter()
                    .filter(|at| now.since(**at) < Duration::from_secs(1))
                    .count();
                if f64::from(u32::try_from(recent).expect("few")) >= limit {
                    return AttemptResult::failed(CallFailure::refused("OVERLOADED"));
                }
                state.log_ins.push(now);
            }
            let inbox = state.devices.entry((user, device)).or_default();
            inbox.session = nonce;
            OpenedSession {
                session: nonce,
                acknowledged: inbox.acknowledged,
                incarnation: 1,
            }
        };
        let late = Duration::from_millis(self.service.behaviour.log_in_ms);
        self.service.clock.sleep(late).await;
        AttemptResult::ok(opened, None)
    }

    async fn send(&self, message: &OutgoingMessage, _timeout: Duration) -> AttemptResult<CommittedMessage> {
        assert!(!self.for_devices, "sends must not use the devices' client");
        let service = &self.service;
        service
            .clock
            .sleep(Duration::from_millis(service.behaviour.slow_ms))
            .await;
        if let Some(failure) = service.refused() {
            return AttemptResult::failed(failure);
        }
        let swallowed = {
            let mut state = lock(&service.state);
            if state.fenced.contains(&message.session) {
                return AttemptResult::failed(CallFailure::refused("SESSION_ENDED"));
            }
            let key = (message.sender, message.device, message.client_id);
            if let Some(position) = state.sent.get(&key) {
                let repeated = CommittedMessage {
                    position: *position,
                    repeated: true,
                };
                return AttemptResult::ok(repeated, None);
            }
            let (conversation, recipients) = if message.group == 0 {
                let pair = Service::pair(message.sender, message.recipient);
                (pair, vec![message.recipient])
            } else {
                match state.recipients(message.group, message.sender) {
                    Ok(recipients) => (message.group, recipients),
                    Err(failure) => return AttemptResult::failed(failure),
                }
            };
            let position = state.next_position(conversation);
            state.conversations.entry(conversation).or_default().push(ReadItem {
                position,
                author: message.sender,
                item: payload::decode(&message.body),
                hash: payload::hash(&message.body),
            });
            state.sent.insert(key, position);
            state.sends += 1;
            let every = |n: Option<u64>| n.is_some_and(|n| state.sends.is_multiple_of(n));
            let (swallowed, lost) = (
                every(service.behaviour.swallow_answer),
                every(service.behaviour.lose_delivery),
            );
            let recipients = if lost { Vec::new() } else { recipients };
            state.push(&recipients, |sequence| StreamEvent::Delivery {
                sequence,
                conversation,
                position,
                author: message.sender,
                body: message.body.clone(),
            });
            if !swallowed {
                let placed = CommittedMessage {
                    position,
                    repeated: false,
                };
                return AttemptResult::ok(placed, Some("n1".to_owned()));
            }
            swallowed
        };
        assert!(swallowed);
        std::future::pending().await
    }

    async fn subscribe(&self, resume: StreamCursor, _timeout: Duration) -> AttemptResult<Box<dyn DeviceStream>> {
        assert!(self.for_devices, "streams must use the devices' client");
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        let mut state = lock(&self.service.state);
        let inbox = state.devices.entry((resume.user, resume.device)).or_default();
        if inbox.session != resume.session {
            return AttemptResult::failed(CallFailure::refused("SESSION_ENDED"));
        }
        let (wake, woken) = mpsc::unbounded_channel();
        inbox.wake = Some(wake);
        drop(state);
        let mut resume = resume;
        if self.service.behaviour.repeats {
            resume.after = resume.after.saturating_sub(1);
        }
        let stream = Stream {
            service: Arc::clone(&self.service),
            resume,
            woken,
            cut: self.service.cut.subscribe(),
            beat: false,
        };
        AttemptResult::ok(Box::new(stream), None)
    }

    async fn acknowledge(&self, resume: StreamCursor, _timeout: Duration) -> AttemptResult<u64> {
        assert!(self.for_devices, "acknowledgements must use the devices' client");
        // Long enough for further acknowledgements to become due.
        self.service.clock.sleep(Duration::from_millis(700)).await;
        let mut state = lock(&self.service.state);
        let inbox = state.devices.entry((resume.user, resume.device)).or_default();
        inbox.acknowledged = inbox.acknowledged.max(resume.after);
        AttemptResult::ok(inbox.acknowledged, None)
    }

    async fn history(&self, reader: Caller, conversation: u64, after: u64, _timeout: Duration) -> AttemptResult<Page> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        if ![conversation >> 32, conversation & u64::from(u32::MAX)].contains(&reader.user) {
            return AttemptResult::failed(CallFailure::refused("NOT_MEMBER"));
        }
        let state = lock(&self.service.state);
        let all = state.conversations.get(&conversation).cloned().unwrap_or_default();
        let page = Page {
            last_position: all.len() as u64,
            items: all.into_iter().filter(|item| item.position > after).take(7).collect(),
            changes: Vec::new(),
            marks: None,
        };
        AttemptResult::ok(page, None)
    }

    async fn fence(&self, _shard: &str, sessions: &[u64], _timeout: Duration) -> AttemptResult<()> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        lock(&self.service.state).fenced.extend(sessions);
        AttemptResult::ok((), None)
    }
}

struct Stream {
    service: Arc<Service>,
    resume: StreamCursor,
    woken: mpsc::UnboundedReceiver<()>,
    cut: broadcast::Receiver<()>,
    beat: bool,
}

#[async_trait]
impl DeviceStream for Stream {
    async fn next(&mut self) -> Result<StreamEvent, CallFailure> {
        loop {
            {
                let mut state = lock(&self.service.state);
                let turn = Some(self.resume.after + 1) == self.service.behaviour.skip_sequence;
                if turn && !std::mem::replace(&mut state.skipped, true) {
                    self.resume.after += 1;
                }
                let inbox = state.devices.entry((self.resume.user, self.resume.device)).or_default();
                let after = usize::try_from(self.resume.after).expect("few");
                if let Some(item) = inbox.items.get(after) {
                    self.resume.after += 1;
                    self.beat = true;
                    return Ok(item.clone());
                }
                if std::mem::take(&mut self.beat) {
                    return Ok(StreamEvent::Position {
                        last_sequence: self.resume.after,
                        incarnation: 1,
                        current: true,
                    });
                }
            }
            tokio::select! {
                biased;
                _ = self.cut.recv() => return Err(CallFailure::unknown("connection lost")),
                _ = self.woken.recv() => {}
                () = self.service.clock.sleep(Duration::from_secs(1)) => self.beat = true,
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
        size_bytes: 64,
        schedule: ScheduleSpec::Constant { per_s: 100.0 },
        retry: RetrySpec::default(),
        op_timeout_ms: 500,
        in_flight_max: 1000,
        probe: Some(ProbeSpec { per_s: 10.0 }),
        request: None,
        settings: serde_json::Map::new(),
    }
}

fn setup(behaviour: Behaviour, load: LoadSpec) -> (ChatWorkload, Recorder, Arc<Service>) {
    setup_all(behaviour, vec![load])
}

fn setup_all(behaviour: Behaviour, loads: Vec<LoadSpec>) -> (ChatWorkload, Recorder, Arc<Service>) {
    let recorder = Recorder::in_memory(Header::default());
    let (workload, service) = setup_system(3, RunClock::start_virtual(), &recorder, behaviour, loads);
    (workload, recorder, service)
}

/// Creates a service and its workload as system `number` of a run.
fn setup_system(
    number: u16,
    clock: RunClock,
    recorder: &Recorder,
    behaviour: Behaviour,
    loads: Vec<LoadSpec>,
) -> (ChatWorkload, Arc<Service>) {
    let service = Service::new(clock, behaviour);
    let group = |zone: &str| ClientGroup {
        labels: BTreeMap::from([("zone".to_owned(), zone.to_owned())]),
        home: match zone {
            _ if !behaviour.local => BTreeSet::new(),
            "a" => ["shard:0".to_owned(), "shard:1".to_owned()].into(),
            _ => ["shard:2".to_owned()].into(),
        },
        client: Client::new(&service, false),
        devices: Client::new(&service, true),
    };
    let workload = ChatWorkload::new(ChatConfig {
        system: loads[0].system.clone(),
        number,
        loads,
        groups: vec![group("a"), group("b")],
        reader: Client::new(&service, false),
        stale_reader: behaviour
            .stale_reader
            .then(|| Client::new(&service, false) as Arc<dyn ChatClient>),
        login_per_s: behaviour.log_ins_per_s,
        phone_suffix: String::new(),
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(7),
    });
    (workload.expect("a valid load"), service)
}

async fn start(workload: &mut ChatWorkload) {
    workload.prepare().await.expect("prepared");
    workload.start().await.expect("started");
}

/// Prepares, sends for five seconds, and finishes as the controller does. Returns whether the workload drained.
async fn run(workload: &mut ChatWorkload, service: &Service) -> bool {
    start(workload).await;
    let begin = service.clock.now();
    if let Some((from, _)) = service.behaviour.dead {
        service.clock.sleep_until(Nanos::from_millis(from)).await;
        // The test is meaningless without open streams.
        assert!(service.cut.send(()).expect("streams") > 10);
    }
    service.clock.sleep_until(begin.plus(Duration::from_secs(5))).await;
    workload.stop_sending().await;
    let drained = workload.drain(Duration::from_secs(10)).await;
    workload.fence().await.expect("fenced");
    workload.read_back().await;
    workload.shut_down().await;
    drained
}

/// Runs `load` to its end, asserts that it drained, and returns the recording.
async fn drained_run(behaviour: Behaviour, load: LoadSpec) -> Recorder {
    let (mut workload, recorder, service) = setup(behaviour, load);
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
    let (mut workload, recorder, _service) = setup(behaviour, load());
    start(&mut workload).await;
    workload.plan.engine.clock.sleep(Duration::from_secs(3)).await;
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
    let (mut workload, recorder, service) = setup(Behaviour::default(), load());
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
        let of = delivered.iter().filter(|delivered| delivered.item == Some(*item));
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
}

#[tokio::test(start_paused = true)]
async fn client_ids_increase_and_operations_repeat_by_seed() {
    let once = async || {
        let (mut workload, recorder, service) = setup(Behaviour::default(), load());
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
    let (mut workload, recorder, service) = setup(behaviour, load());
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
    let behaviour = Behaviour::with(|it| it.lose_delivery = Some(100));
    let (mut workload, _, service) = setup(behaviour, load());
    assert!(!run(&mut workload, &service).await, "the drain must time out");
    let pending = workload.pending();
    assert!((6..=13).contains(&pending), "{pending}");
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
    assert_eq!(by_log.len() as u64, SHARDS);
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
async fn refused_read_has_no_result_and_is_not_retried() {
    let behaviour = Behaviour::with(|it| it.dead = Some((3000, 4000)));
    let recorder = drained_run(behaviour, load()).await;
    let ops = ops(&recorder, class::READ);
    let failed: Vec<_> = ops.iter().filter(|op| op.outcome == Outcome::Failed).collect();
    assert_eq!(failed.len() as u64, 2 * SHARDS, "a second of reads");
    assert!(ops.iter().all(|op| op.attempt == 1 && op.last));
    let (mid_run, _) = reads(&recorder);
    assert_eq!(mid_run.len(), ops.len() - failed.len());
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
    assert_eq!(by_session.len() as u64, 2 * SHARDS, "two readers for each shard");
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
    let (mut workload, recorder, service) = setup(behaviour, load());
    assert!(
        run(&mut workload, &service).await,
        "the skipped message is delivered after a reconnect"
    );
    assert_eq!(losses(&recorder), [firedrill_core::history::LOST_REASON_GAP]);
    let recorder = drained_run(Behaviour::default(), load()).await;
    assert!(losses(&recorder).is_empty());
}

#[tokio::test(start_paused = true)]
async fn every_number_is_signed_up_again_after_the_load() {
    for forget_accounts in [None, Some(6000)] {
        let behaviour = Behaviour::with(|it| it.forget_accounts = forget_accounts);
        let recorder = drained_run(behaviour, load()).await;
        let mut accounts: BTreeMap<String, Vec<Option<u64>>> = BTreeMap::new();
        for op in ops(&recorder, class::SIGN_UP) {
            assert_eq!((op.outcome, op.last), (Outcome::Ok, true));
            let Some(ChatSubject::Account { phone, user, .. }) = op.subject.get::<ChatSubject>().cloned() else {
                panic!("the subject of a sign-up is an account");
            };
            accounts.entry(phone).or_default().push(user);
        }
        assert!(accounts.len() > 20, "users and probers: {}", accounts.len());
        for (phone, users) in accounts {
            assert_eq!(users.len(), 2, "{phone}");
            assert_eq!(users[0] == users[1], forget_accounts.is_none(), "{phone}: {users:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn load_is_open_loop_and_sheds_at_in_flight_limit() {
    let behaviour = Behaviour::with(|it| it.slow_ms = 400);
    let mut spec = load();
    let (mut workload, recorder, service) = setup(behaviour, spec.clone());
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
    let (mut workload, recorder, service) = setup(behaviour, spec);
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
    let behaviour = Behaviour::with(|it| it.log_ins_per_s = Some(20.0));
    let recorder = drained_run(behaviour, load()).await;
    let log_ins = ops(&recorder, Class::LogIn);
    assert!(log_ins.iter().all(|op| op.outcome == Outcome::Ok), "none was refused");
    let took = log_ins[log_ins.len() - 1].done.since(log_ins[0].sent);
    assert!(took > Duration::from_millis(2300), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn operations_in_flight_at_shutdown_are_unknown() {
    let behaviour = Behaviour::with(|it| it.swallow_answer = Some(1));
    let (mut workload, recorder, service) = setup(behaviour, load());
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

#[tokio::test]
async fn invalid_loads_are_rejected() {
    for (change, expected) in [
        ((|load: &mut LoadSpec| load.users = 1) as fn(&mut LoadSpec), "2 users"),
        (|load| load.devices = 11, "1 to 10 devices"),
        (|load| load.class = Class::Put, "not of `put`"),
        (|load| load.op_timeout_ms = 0, "at least 1"),
    ] {
        let mut spec = load();
        change(&mut spec);
        let reader: Arc<dyn ChatClient> = Client::new(&Service::new(RunClock::start(), Behaviour::default()), false);
        let config = ChatConfig {
            system: "main".to_owned(),
            number: 0,
            loads: vec![spec],
            groups: vec![ClientGroup {
                labels: BTreeMap::new(),
                home: BTreeSet::new(),
                client: Arc::clone(&reader),
                devices: Arc::clone(&reader),
            }],
            reader,
            stale_reader: None,
            login_per_s: None,
            phone_suffix: String::new(),
            recorder: Recorder::in_memory(Header::default()),
            clock: RunClock::start(),
            streams: RngStreams::new(1),
        };
        let refused = ChatWorkload::new(config).err().expect("refused").to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}
