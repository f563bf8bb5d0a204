//! Generates synthetic histories for tests: a correct service and harness, with outages at exactly known times.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use rand::Rng as _;

use crate::{
    base::{Expr, Nanos, RngStreams},
    history::{
        Class, Delivered, Event, FaultChange, Header, Operation, Outcome, Phase, PhaseEvent, ProcessChange, ReadBack,
        ReadItem, SessionChange, Subject, build, file::writer::Writer,
    },
    plan::{RecordedLoad, RecordedPlan, RecordedSystem, SteadyState},
};

/// The effect of a scripted outage on requests sent during it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// Requests are refused immediately.
    Refuse,
    /// Requests hang until the outage ends.
    Stall,
    /// This fraction of requests is refused.
    Errors(f64),
    /// Latency is multiplied by this factor.
    Slow(f64),
    /// Requests queue up for half of the outage, and are then worked off in order at twice their rate.
    Queue,
}

/// One scripted outage.
#[derive(Clone, Copy, Debug)]
pub struct OutageSpec {
    pub from: Nanos,
    pub to: Nanos,
    pub effect: Effect,
    /// Alternating on and off durations for a flapping outage, or `None` for a continuous one.
    pub on_off: Option<(Duration, Duration)>,
}

impl OutageSpec {
    pub const fn ms(from: u64, to: u64, effect: Effect) -> Self {
        Self {
            from: Nanos::from_millis(from),
            to: Nanos::from_millis(to),
            effect,
            on_off: None,
        }
    }

    /// Returns the end of the burst that contains `at`, or `None` if the outage is not active then.
    pub fn active_at(&self, at: Nanos) -> Option<Nanos> {
        if at < self.from || at >= self.to {
            return None;
        }
        let Some((on, off)) = self.on_off else {
            return Some(self.to);
        };
        let (on, off) = (Nanos::from_duration(on).0, Nanos::from_duration(off).0);
        let offset = (at.0 - self.from.0) % (on + off);
        (offset < on).then(|| Nanos(at.0 - offset + on).min(self.to))
    }
}

/// The parameters of a synthetic run.
#[derive(Clone, Debug)]
pub struct Script {
    pub seed: u64,
    pub users: u64,
    pub devices: u32,
    /// Whether clients are labelled with zones.
    pub zones: bool,
    /// The mean gap between two sends.
    pub gap: Duration,
    /// Whether gaps are exponentially distributed instead of constant.
    pub poisson: bool,
    pub probe_gap: Duration,
    pub service: Duration,
    pub retries: u32,
    pub outages: Vec<OutageSpec>,
    /// When the disturb phase begins.
    pub disturb: Nanos,
    pub load_end: Nanos,
    pub plan: RecordedPlan,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            seed: 1,
            users: 12,
            devices: 2,
            zones: true,
            gap: Duration::from_millis(5),
            poisson: false,
            probe_gap: Duration::from_millis(50),
            service: Duration::from_millis(2),
            retries: 4,
            outages: Vec::new(),
            disturb: Nanos::from_millis(4000),
            load_end: Nanos::from_millis(16_000),
            plan: RecordedPlan {
                scenario: "scripted".to_owned(),
                seed: 1,
                backend: "scripted".to_owned(),
                systems: vec![RecordedSystem::new("main", "broker")],
                loads: vec![RecordedLoad::default()],
                steady_state: SteadyState {
                    require: exprs(&["send.success >= 99.9%", "send.p99 < 50ms"]),
                    ..SteadyState::default()
                },
                ..RecordedPlan::default()
            },
        }
    }
}

/// Parses conditions or budgets.
///
/// # Panics
/// If one is invalid.
#[must_use]
pub fn exprs(texts: &[&str]) -> Vec<Expr> {
    texts.iter().map(|text| text.parse().expect(text)).collect()
}

/// When the steady phase begins.
pub const STEADY: Nanos = Nanos::from_millis(1000);
const TIMEOUT: Duration = Duration::from_secs(2);

struct ScheduledSend {
    id: u64,
    author: u64,
    to: u64,
    intended: Nanos,
    probe: bool,
}

struct Attempt {
    send: usize,
    number: u32,
    last: bool,
    sent: Nanos,
    done: Nanos,
    outcome: Outcome,
    /// When it took effect, if it did.
    commit: Option<Nanos>,
}

/// Writes a history file with the events that `generate` pushes. Returns their number.
fn write(path: &Path, header: &Header, generate: impl FnOnce(&mut dyn FnMut(Event))) -> io::Result<u64> {
    let mut writer = Writer::create(path)?;
    let mut written = writer.header(header);
    generate(&mut |event| {
        if written.is_ok() {
            written = writer.append(&event);
        }
    });
    let count = writer.written() as u64;
    written.and_then(|()| writer.finish()).map(|()| count)
}

impl Script {
    pub fn header(&self) -> Header {
        Header {
            started: "2026-01-01T00:00:00Z".to_owned(),
            ..Header::new(self.plan.clone())
        }
    }

    /// Returns the history's events.
    pub fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        self.each_event(&mut |event| events.push(event));
        if !self.zones {
            for event in &mut events {
                if let Event::Op(operation) = event {
                    operation.groups.clear();
                }
            }
        }
        events.sort_by_key(Event::at);
        events
    }

    /// Writes the history file, without holding its events in memory. Returns their number.
    pub fn write(&self, path: &Path) -> io::Result<u64> {
        write(path, &self.header(), |push| self.each_event(push))
    }

    /// Like [`Script::write`], but the load is of the class `request` or `put`, and goes to three nodes without sessions. It
    /// has no probe and no retries, and every outage refuses it.
    pub fn write_load_of(&self, class: Class, path: &Path) -> io::Result<u64> {
        const KEYS: u64 = 1000;
        let mut header = self.header();
        (header.plan.loads[0].class, header.plan.steady_state.require) = (class, Vec::new());
        let mut setup = Self {
            users: 0,
            ..self.clone()
        }
        .setup_events();
        setup.sort_by_key(Event::at);
        let (mut setup, mut rng) = (
            setup.into_iter().peekable(),
            RngStreams::new(self.seed).stream("latency"),
        );
        let times = (0..).map(|id| {
            (
                id,
                Nanos(Nanos::from_millis(600).0 + id * Nanos::from_duration(self.gap).0),
            )
        });
        let load = times.take_while(|(_, at)| *at < self.load_end);
        let (log_of, position_of) = (|id: u64| format!("l:{}", id % KEYS), |id: u64| 1 + id / KEYS);
        write(path, &header, |push| {
            let mut stored = vec![Vec::new(); KEYS as usize];
            for (id, at) in load {
                std::iter::from_fn(|| setup.next_if(|it| it.at() <= at)).for_each(&mut *push);
                let is_ok = self.active_at(at).is_none();
                let mut it = build::operation(id, class, 1 + id % 100, at, Subject::Nothing);
                if class == Class::Put {
                    it.subject = Subject::Item {
                        item: id,
                        log: log_of(id),
                        author: 0,
                        recipients: Vec::new(),
                        group: false,
                        client_id: id,
                        hash: xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes()),
                        position: is_ok.then_some(position_of(id)),
                        repeated: None,
                    };
                    stored[(id % KEYS) as usize].extend(is_ok.then_some(id));
                }
                (it.node, it.answered_by) = (Some(format!("n{}", 1 + id % 3)), None);
                it.done = at.plus(self.service.mul_f64(0.5 + unit(&mut rng)));
                (it.outcome, it.error) = if is_ok {
                    (Outcome::Ok, None)
                } else {
                    (Outcome::Failed, Some("refused".to_owned()))
                };
                push(Event::Op(it));
            }
            let began = self.load_end.plus(Duration::from_millis(3200));
            std::iter::from_fn(|| setup.next_if(|it| it.at() <= began)).for_each(&mut *push);
            for ids in stored.into_iter().filter(|ids| !ids.is_empty()) {
                let items = ids.iter().map(|id| ReadItem {
                    position: position_of(*id),
                    author: 0,
                    item: Some(*id),
                    hash: xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes()),
                });
                push(Event::Read(ReadBack {
                    began,
                    ended: began.plus(self.service),
                    system: "main".to_owned(),
                    log: log_of(ids[0]),
                    complete: true,
                    after: None,
                    items: items.collect(),
                    changes: Vec::new(),
                }));
            }
            setup.for_each(push);
        })
    }

    fn each_event(&self, push: &mut dyn FnMut(Event)) {
        let mut setup = self.setup_events();
        setup.sort_by_key(Event::at);
        let (mut setup, sends) = (setup.into_iter().peekable(), self.sends());
        self.commit(&sends, &mut self.attempts(&sends), &mut |event| {
            while let Some(earlier) = setup.next_if(|it| it.at() <= event.at()) {
                push(earlier);
            }
            push(event);
        });
        setup.for_each(push);
    }

    fn active_at(&self, at: Nanos) -> Option<(Effect, Nanos)> {
        self.outages.iter().find_map(|o| Some((o.effect, o.active_at(at)?)))
    }

    /// Returns the events for phases, sessions, faults and node status.
    fn setup_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let after = |ms: u64| self.load_end.plus(Duration::from_millis(ms));
        for (phase, at) in [
            (Phase::Prepare, Nanos(0)),
            (Phase::WarmUp, Nanos::from_millis(500)),
            (Phase::Steady, STEADY),
            (Phase::Disturb, self.disturb),
            (
                Phase::Settle,
                self.outages.iter().map(|o| o.to).max().unwrap_or(self.disturb),
            ),
            (Phase::Drain, self.load_end),
            (Phase::Fence, after(3000)),
            (Phase::ReadBack, after(3100)),
            (Phase::TearDown, after(4000)),
        ] {
            events.push(Event::Phase(PhaseEvent::new(at, phase)));
        }
        for user in 0..self.users {
            for device in 0..self.devices {
                let session = build::session(user, device);
                let at = Nanos::from_millis(100 + user);
                let subject = Subject::Device {
                    user,
                    device,
                    session: Some(session),
                };
                let log_in = operation(2_000_000 + session, Class::LogIn, session, at, subject);
                events.push(Event::Op(log_in));
                let mut push = |at, change| events.push(build::session_event(at, user, device, change));
                push(Nanos::from_millis(200 + user), build::connected(1, 0));
                push(Nanos::from_millis(250 + user), build::current(0, 1));
                push(after(3050), SessionChange::Fenced);
            }
        }
        self.faults(&mut events);
        self.status(&mut events);
        events
    }

    fn faults(&self, events: &mut Vec<Event>) {
        for (number, outage) in self.outages.iter().enumerate() {
            let id = format!("{}-kill", number + 1);
            let mut push = |at, change| events.push(Event::Fault(build::fault(at, &id, "n1", change)));
            push(outage.from.minus(Duration::from_millis(1)), FaultChange::Requested);
            push(outage.from, build::installed(outage.from));
            push(outage.to.minus(Duration::from_millis(1)), FaultChange::HealRequested);
            push(outage.to, build::healed(outage.to));
        }
    }

    fn status(&self, events: &mut Vec<Event>) {
        let end = self.load_end.plus(Duration::from_millis(3900));
        for node in ["n1", "n2", "n3"] {
            events.push(build::process(0, node, 7, ProcessChange::Started));
            let mut at = Nanos::from_millis(300);
            while at < end {
                let ms = at.0 / 1_000_000;
                let status = build::status(|it| {
                    (it.leader, it.term, it.commit, it.applied) = (node == "n1", 1, ms, ms);
                    it.digest = if at > self.load_end { ms * 31 + 7 } else { 0 };
                });
                events.push(Event::Observed(build::observed(ms, node, Some(status))));
                at = at.plus(Duration::from_millis(200));
            }
        }
    }

    fn sends(&self) -> Vec<ScheduledSend> {
        let mut rng = RngStreams::new(self.seed).stream("schedule");
        let mut sends = Vec::new();
        let mut at = Nanos::from_millis(600);
        while at < self.load_end {
            let author = rng.next_u64() % self.users;
            sends.push((at, author, false));
            let factor = if self.poisson {
                -f64::ln(1.0 - unit(&mut rng))
            } else {
                1.0
            };
            at = at.plus(self.gap.mul_f64(factor));
        }
        let mut at = Nanos::from_millis(601);
        while at < self.load_end {
            sends.push((at, 0, true));
            at = at.plus(self.probe_gap);
        }
        sends.sort_unstable();
        sends
            .into_iter()
            .zip(1u64..)
            .map(|((intended, author, probe), id)| ScheduledSend {
                id,
                author,
                to: author ^ 1,
                intended,
                probe,
            })
            .collect()
    }

    fn attempts(&self, sends: &[ScheduledSend]) -> Vec<Attempt> {
        let mut rng = RngStreams::new(self.seed).stream("service");
        let mut attempts = Vec::new();
        for (index, send) in sends.iter().enumerate() {
            let mut sent = send.intended;
            for number in 1..=self.retries + 1 {
                let (outcome, done, commit) = self.answer(sent, &mut rng);
                let last = outcome == Outcome::Ok || number > self.retries;
                attempts.push(Attempt {
                    send: index,
                    number,
                    last,
                    sent,
                    done,
                    outcome,
                    commit,
                });
                if last {
                    break;
                }
                let window = Duration::from_millis(20 << number.min(5));
                sent = done.plus(window.mul_f64(unit(&mut rng)));
            }
        }
        attempts
    }

    /// Returns the outcome, completion time and commit time of an attempt sent at `sent`.
    fn answer(&self, sent: Nanos, rng: &mut impl rand::Rng) -> (Outcome, Nanos, Option<Nanos>) {
        let latency = self.service.mul_f64(0.5 + unit(rng));
        let ok = |done: Nanos| (Outcome::Ok, done, Some(done.minus(Duration::from_micros(200))));
        match self.active_at(sent) {
            None => ok(sent.plus(latency)),
            Some((Effect::Refuse, _)) => (Outcome::Failed, sent.plus(Duration::from_micros(300)), None),
            Some((Effect::Errors(share), _)) if unit(rng) < share => {
                (Outcome::Failed, sent.plus(Duration::from_micros(300)), None)
            }
            Some((Effect::Errors(_), _)) => ok(sent.plus(latency)),
            Some((Effect::Slow(factor), _)) => ok(sent.plus(latency.mul_f64(factor))),
            Some((Effect::Queue, end)) => ok(sent.plus(latency + end.since(sent) / 2)),
            Some((Effect::Stall, end)) if end < sent.plus(TIMEOUT) => ok(end.plus(latency)),
            // Half of the requests that time out still take effect.
            Some((Effect::Stall, end)) => {
                let commit = (unit(rng) < 0.5).then(|| end.plus(latency));
                (Outcome::Unknown, sent.plus(TIMEOUT), commit)
            }
        }
    }

    /// Applies committed attempts to the logs and device streams in commit order, and records the resulting events.
    fn commit(&self, sends: &[ScheduledSend], attempts: &mut [Attempt], push: &mut dyn FnMut(Event)) {
        attempts.sort_by_key(|a| (a.commit.unwrap_or(a.done), a.send, a.number));
        let mut stored: BTreeMap<usize, u64> = BTreeMap::new();
        let mut logs: BTreeMap<u64, Vec<ReadItem>> = BTreeMap::new();
        let mut streams: BTreeMap<(u64, u32), (u64, Nanos)> = BTreeMap::new();
        for attempt in attempts.iter() {
            let send = &sends[attempt.send];
            let conversation = send.author.min(send.to);
            let repeated = stored.contains_key(&attempt.send);
            if attempt.commit.is_some() && !repeated {
                let log = logs.entry(conversation).or_default();
                let position = log.len() as u64 + 1;
                log.push(ReadItem {
                    position,
                    author: send.author,
                    item: Some(send.id),
                    hash: hash(send.id),
                });
                stored.insert(attempt.send, position);
                for device in 0..self.devices {
                    let stream = streams.entry((send.to, device)).or_default();
                    let mut at = attempt.commit.unwrap_or_default().plus(Duration::from_millis(1));
                    while let Some((Effect::Stall | Effect::Refuse, end)) = self.active_at(at) {
                        at = end.plus(Duration::from_micros(500));
                    }
                    *stream = (stream.0 + 1, at.max(stream.1.plus(Duration::from_micros(1))));
                    push(Event::Delivered(Delivered {
                        at: stream.1,
                        system: "main".to_owned(),
                        session: send.to * 10 + u64::from(device),
                        user: send.to,
                        device,
                        connection: 1,
                        incarnation: 1,
                        sequence: stream.0,
                        log: format!("c:{conversation}"),
                        position,
                        author: send.author,
                        item: Some(send.id),
                        hash: hash(send.id),
                        repeated_on_wire: false,
                    }));
                }
            }
            let ok = attempt.outcome == Outcome::Ok;
            let mut operation = operation(
                send.id,
                Class::Send,
                send.author * 10,
                send.intended,
                Subject::Item {
                    item: send.id,
                    log: format!("c:{conversation}"),
                    author: send.author,
                    recipients: vec![send.to],
                    group: false,
                    client_id: send.id,
                    hash: hash(send.id),
                    position: stored.get(&attempt.send).copied().filter(|_| ok),
                    repeated: ok.then_some(repeated),
                },
            );
            operation.attempt = attempt.number;
            operation.last = attempt.last;
            operation.probe = send.probe;
            operation.sent = attempt.sent;
            operation.done = attempt.done;
            operation.outcome = attempt.outcome;
            operation.error = (!ok).then(|| "UNAVAILABLE".to_owned());
            if send.probe {
                operation.session = 999_999;
            }
            push(Event::Op(operation));
        }
        let began = self.load_end.plus(Duration::from_millis(3200));
        for (conversation, items) in logs {
            push(Event::Read(ReadBack {
                began,
                ended: began.plus(Duration::from_millis(5)),
                system: "main".to_owned(),
                log: format!("c:{conversation}"),
                complete: true,
                after: None,
                items,
                changes: Vec::new(),
            }));
        }
    }
}

/// Returns the hash of an item's body. Like a real one, it cannot be compressed.
pub fn hash(item: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&item.to_le_bytes())
}

fn unit(rng: &mut impl rand::Rng) -> f64 {
    f64::from(rng.next_u32()) / (f64::from(u32::MAX) + 1.0)
}

fn operation(id: u64, class: Class, session: u64, at: Nanos, subject: Subject) -> Operation {
    let zone = if (session / 10).is_multiple_of(2) {
        "east"
    } else {
        "west"
    };
    Operation {
        groups: BTreeMap::from([("zone".to_owned(), zone.to_owned())]),
        ..build::operation(id, class, session, at, subject)
    }
}
