//! Device streams on a shard's leader. A stream is always fed from the device's durable sequence, so a slow or
//! disconnected device misses nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chat_state::{
    chat::{ChatError, DeviceState, Machine},
    injected_bug::{InjectedBug, InjectedBugs},
};
use firedrill_proto::chat::v1::{DevicePresence, Position, SubscribeEvent, subscribe_event::Event};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use tokio::sync::mpsc;

use crate::{
    serving::{
        answer::{Answer, Refusal},
        api::Subscription,
    },
    telemetry::messages::MessageTraces,
};

/// Deliveries read at once.
const READ_MAX: usize = 32;

/// Heartbeats after a stream's first are sent at multiples of this, so that they share a linearizable read and packets.
const HEARTBEAT_SLOT: Duration = Duration::from_millis(250);

/// Slots reserved in each queue for the final error.
const RESERVED: usize = 1;

/// A user id and device number.
pub(crate) type DeviceKey = (u64, u32);

#[derive(Debug)]
struct Stream {
    session: u64,
    /// The last sequence pushed.
    after: u64,
    events: mpsc::Sender<Answer<SubscribeEvent>>,
    /// Time of the device's last activity.
    alive_at: Duration,
    heartbeat_at: Duration,
    /// Whether a heartbeat is waiting for a linearizable read.
    heartbeat_pending: bool,
    /// The cursor at which the stream was opened.
    opened_after: u64,
}

impl Stream {
    fn free_slots(&self) -> usize {
        self.events.capacity().saturating_sub(RESERVED)
    }

    fn push(&self, event: Event) {
        // This fails only if the device is gone, and the next check removes its stream.
        let _ = self.events.try_send(Ok(SubscribeEvent { event: Some(event) }));
    }

    /// Applies the `rewind` and `skip-entry` bugs. Returns the entry if it should still be sent.
    fn apply_bugs(&self, bugs: InjectedBugs, sequence: u64, entry: Event) -> Option<Event> {
        // Never skip the first entry of a stream, so that reconnecting recovers it. Skipping that one is `resume-late`.
        if bugs.has(InjectedBug::SkipEntry) && sequence.is_multiple_of(16) && sequence > self.opened_after + 1 {
            return None;
        }
        if bugs.has(InjectedBug::Rewind) && sequence % 16 == 8 && self.free_slots() > READ_MAX {
            self.push(entry.clone());
        }
        Some(entry)
    }
}

/// The streams of one shard.
#[derive(Debug)]
pub(crate) struct Streams {
    queue: usize,
    heartbeat: Duration,
    presence: Duration,
    rng: ChaCha8Rng,
    streams: BTreeMap<DeviceKey, Stream>,
    by_session: BTreeMap<u64, DeviceKey>,
    heartbeats: BTreeSet<(Duration, DeviceKey)>,
    /// Devices with a full queue and more entries pending.
    stalled: BTreeSet<DeviceKey>,
    bugs: InjectedBugs,
    /// The traced messages in the logs of this shard's users. Followers keep them too.
    pub(crate) traces: MessageTraces,
}

impl Streams {
    pub(crate) fn new(shard: u32, queue: usize, heartbeat: Duration, presence: Duration, rng: ChaCha8Rng) -> Self {
        Self {
            queue,
            heartbeat,
            presence,
            rng,
            streams: BTreeMap::new(),
            by_session: BTreeMap::new(),
            heartbeats: BTreeSet::new(),
            stalled: BTreeSet::new(),
            bugs: InjectedBugs::default(),
            traces: MessageTraces::new(shard),
        }
    }

    /// Enables the injected bugs that affect streams.
    pub(crate) const fn with_bugs(mut self, bugs: InjectedBugs) -> Self {
        self.bugs = bugs;
        self
    }

    /// Applies the `false-current` and `resume-late` bugs to a newly opened stream.
    pub(crate) fn apply_open_bugs(&mut self, device: DeviceKey, incarnation: u64) {
        let Some(stream) = self.streams.get_mut(&device) else {
            return;
        };
        if self.bugs.has(InjectedBug::FalseCurrent) {
            stream.push(Event::Position(Position {
                last_sequence: stream.after,
                incarnation,
                current: true,
            }));
        }
        if self.bugs.has(InjectedBug::ResumeLate) && stream.after > 0 {
            stream.after += 1;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }

    /// Opens a stream that starts after sequence `after`. The device's previous stream ends with `replaced`.
    pub(crate) fn open(
        &mut self,
        device: DeviceKey,
        session: u64,
        after: u64,
        replaced: Refusal,
        now: Duration,
    ) -> Subscription {
        self.end(device, replaced);
        let (events, subscription) = mpsc::channel(self.queue + RESERVED);
        // Jitter the first heartbeat to spread out devices that connected together.
        let heartbeat_at = now + self.heartbeat.mul_f64(self.rng.random_range(0.0..1.0));
        let stream = Stream {
            session,
            after,
            events,
            alive_at: now,
            heartbeat_at,
            heartbeat_pending: false,
            opened_after: after,
        };
        self.heartbeats.insert((heartbeat_at, device));
        self.by_session.insert(session, device);
        self.streams.insert(device, stream);
        subscription
    }

    fn remove(&mut self, device: DeviceKey) -> Option<Stream> {
        let stream = self.streams.remove(&device)?;
        self.heartbeats.remove(&(stream.heartbeat_at, device));
        self.by_session.remove(&stream.session);
        self.stalled.remove(&device);
        Some(stream)
    }

    /// Ends the stream of a device, if it has one.
    pub(crate) fn end(&mut self, device: DeviceKey, refusal: Refusal) {
        if let Some(stream) = self.remove(device) {
            let _ = stream.events.try_send(Err(refusal));
        }
    }

    /// Ends a device's stream if it has not been sent everything up to `sequence`.
    pub(crate) fn end_if_behind(&mut self, device: DeviceKey, sequence: u64, refusal: Refusal) {
        if self.streams.get(&device).is_some_and(|stream| stream.after < sequence) {
            self.end(device, refusal);
        }
    }

    /// Ends the stream of a session, if it has one.
    pub(crate) fn end_session(&mut self, session: u64, refusal: Refusal) {
        if let Some(device) = self.by_session.get(&session) {
            self.end(*device, refusal);
        }
    }

    /// Ends all streams with the same refusal.
    pub(crate) fn end_all(&mut self, refusal: &Refusal) {
        for stream in std::mem::take(&mut self.streams).into_values() {
            let _ = stream.events.try_send(Err(refusal.clone()));
        }
        self.by_session.clear();
        self.heartbeats.clear();
        self.stalled.clear();
    }

    /// Pushes to all devices of a user.
    pub(crate) fn push_all(&mut self, user: u64, machine: &Machine) -> Result<(), ChatError> {
        let devices: Vec<_> = self
            .streams
            .range((user, 0)..=(user, u32::MAX))
            .map(|it| *it.0)
            .collect();
        devices.into_iter().try_for_each(|device| self.push(device, machine))
    }

    /// Records activity of a device.
    pub(crate) fn record_activity(&mut self, device: DeviceKey, now: Duration) {
        if let Some(stream) = self.streams.get_mut(&device) {
            stream.alive_at = now;
        }
    }

    /// Returns a device's presence. It is online if its stream is open, has queue space and was recently active. A
    /// silently dropped connection counts as online until the presence timeout at most.
    pub(crate) fn presence(&self, device: DeviceKey, state: DeviceState, now: Duration) -> DevicePresence {
        let stream = self.streams.get(&device).filter(|stream| !stream.events.is_closed());
        let silent = stream.map(|stream| now.saturating_sub(stream.alive_at));
        let has_space = stream.is_some_and(|stream| stream.free_slots() > 0);
        let online = has_space && silent.is_some_and(|silent| silent <= self.presence);
        let online = online || self.bugs.has(InjectedBug::GhostOnline);
        DevicePresence {
            device: device.1,
            online,
            idle_ms: silent.map(|silent| u64::try_from(silent.as_millis()).unwrap_or(u64::MAX)),
            unacknowledged: state.last_sequence - state.acknowledged,
        }
    }

    /// Pushes the device's pending entries until its queue is full.
    pub(crate) fn push(&mut self, device: DeviceKey, machine: &Machine) -> Result<(), ChatError> {
        let Some(stream) = self.streams.get_mut(&device) else {
            return Ok(());
        };
        if stream.events.is_closed() {
            self.remove(device);
            return Ok(());
        }
        loop {
            let free_slots = stream.free_slots();
            if free_slots == 0 {
                self.stalled.insert(device);
                return Ok(());
            }
            let pending = machine.entries(device.0, device.1, stream.after, free_slots.min(READ_MAX))?;
            if pending.is_empty() {
                self.stalled.remove(&device);
                return Ok(());
            }
            for (sequence, entry) in pending {
                stream.after = sequence;
                let Some(entry) = stream.apply_bugs(self.bugs, sequence, entry) else {
                    continue;
                };
                if let Event::Delivery(delivery) = &entry {
                    self.traces.delivered(delivery, device.1);
                }
                stream.push(entry);
            }
        }
    }

    /// Resumes stalled streams that have queue space again.
    pub(crate) fn resume(&mut self, machine: &Machine) -> Result<(), ChatError> {
        let stalled: Vec<_> = self.stalled.iter().copied().collect();
        for device in stalled {
            let ready = self
                .streams
                .get(&device)
                .is_some_and(|stream| stream.free_slots() > 0 || stream.events.is_closed());
            if ready {
                self.push(device, machine)?;
            }
        }
        Ok(())
    }

    /// Returns the devices whose heartbeat is due, and removes closed streams. Each heartbeat needs a linearizable read
    /// followed by [`Streams::send_heartbeat`].
    pub(crate) fn heartbeats_due(&mut self, now: Duration) -> Vec<(DeviceKey, u64)> {
        let mut due = Vec::new();
        let slots = (now + self.heartbeat).div_duration_f64(HEARTBEAT_SLOT);
        let next = HEARTBEAT_SLOT.mul_f64(slots.round());
        while let Some(&(at, device)) = self.heartbeats.first()
            && at <= now
        {
            self.heartbeats.pop_first();
            let Some(stream) = self.streams.get_mut(&device) else {
                continue;
            };
            if stream.events.is_closed() {
                self.remove(device);
                continue;
            }
            stream.heartbeat_at = next;
            self.heartbeats.insert((stream.heartbeat_at, device));
            // Allow one pending heartbeat per stream. Without a majority they would pile up.
            if !std::mem::replace(&mut stream.heartbeat_pending, true) {
                due.push((device, stream.session));
            }
        }
        due
    }

    /// Sends a heartbeat. The state must be confirmed as current.
    pub(crate) fn send_heartbeat(
        &mut self,
        device: DeviceKey,
        session: u64,
        machine: &Machine,
    ) -> Result<(), ChatError> {
        let state = machine.device_state(device.0, device.1)?;
        let is_behind = |stream: &Stream| state.is_some_and(|state| stream.after < state.last_sequence);
        if self.streams.get(&device).is_some_and(is_behind) {
            self.push(device, machine)?;
        }
        let Some(stream) = self.streams.get_mut(&device).filter(|stream| stream.session == session) else {
            return Ok(());
        };
        stream.heartbeat_pending = false;
        if stream.free_slots() == 0 {
            return Ok(());
        }
        if let Some(DeviceState {
            last_sequence,
            incarnation,
            ..
        }) = state
        {
            stream.push(Event::Position(Position {
                last_sequence,
                incarnation,
                current: stream.after >= last_sequence,
            }));
        }
        Ok(())
    }
}
