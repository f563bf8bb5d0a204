//! A listening device: opens its stream, records and acknowledges deliveries, and reconnects with backoff.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::{Nanos, lock},
    history::{Delivered, Event, Notification, Outcome, SessionChange, Subject},
};
use firedrill_workload::{
    back_off,
    client::{AttemptResult, CallFailure},
    engine::Intent,
    messaging::{ClientFault, ClientFaults, RECONNECT},
    payload,
};
use rand_chacha::ChaCha8Rng;
use tokio::sync::watch;

use super::{
    ChatState, Mode,
    accounts::log_in,
    class,
    client::{DeviceStream, StreamCursor, StreamEvent},
    device::{Device, Reaction},
    population::Population,
    user_pool::Actor,
};
use crate::history::Notice;

/// Timeout for opening a stream or sending one acknowledgement.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Error codes that require a new login: the session has ended, or the cluster was restored to a point before it.
const SESSION_ENDED: &str = "SESSION_ENDED";
const NO_SUCH_SESSION: &str = "NO_SUCH_SESSION";
/// The error code for a cursor that belongs to an earlier incarnation of the stream.
const RESYNC: &str = "RESYNC";
/// The recorded reason for a stream lost to a client restart.
const RELAUNCHED: &str = "relaunched";
/// The recorded reason for a stream lost to a disconnect fault.
const DISCONNECTED: &str = "disconnected";

type AckFuture = Pin<Box<dyn Future<Output = AttemptResult<u64>> + Send>>;

fn needs_new_session(failure: &CallFailure) -> bool {
    [SESSION_ENDED, NO_SUCH_SESSION].contains(&failure.reason.as_str())
}

/// Makes a failure caused by an ended session retryable, because the device's listener is about to log in again.
pub(super) fn retry_if_session_ended<T>(mut attempt_result: AttemptResult<T>) -> AttemptResult<T> {
    if let Err(failure) = &mut attempt_result.result {
        failure.retryable |= needs_new_session(failure);
    }
    attempt_result
}

/// Listens until stopped or until the fence ends the session.
pub(super) async fn listen(chat: Arc<ChatState>, slot: usize) {
    let mode = chat.mode.subscribe();
    let faults = ClientFaults::register(&chat.plan.engine, slot);
    let rng = chat.plan.engine.streams.stream(&format!("device {slot}"));
    let listener = Listener {
        device: Device::new(0, 0),
        sync: None,
        connected: false,
        settled: false,
        needs_resync: false,
        failures: 0,
        acknowledging: None,
        mode,
        faults,
        rng,
        actor: Actor::at_slot(&chat, slot),
        chat,
    };
    listener.run().await;
}

struct Listener {
    chat: Arc<ChatState>,
    actor: Actor,
    device: Device,
    /// The resume in progress, from losing the stream until being up to date again.
    sync: Option<ResumeOperation>,
    connected: bool,
    settled: bool,
    /// Whether the server rejected the cursor, so that the device must adopt the server's.
    needs_resync: bool,
    /// Consecutive failed connections.
    failures: u32,
    acknowledging: Option<AckFuture>,
    mode: watch::Receiver<Mode>,
    faults: ClientFaults,
    rng: ChaCha8Rng,
}

struct ResumeOperation {
    intent: Intent,
    attempt: u32,
    sent: Nanos,
    /// Whether the attempt has no outcome yet.
    open: bool,
}

impl Listener {
    async fn run(mut self) {
        while self.mode() < Mode::Stop {
            if self.faults.must_pause() {
                self.pause().await;
            }
            if self.faults.must_disconnect() {
                unless_stopped(&self.chat, self.faults.stay_disconnected()).await;
            }
            let lost = match self.connect().await {
                Ok(mut stream) => {
                    let lost = self.follow(&mut *stream).await;
                    self.lost(lost.as_ref());
                    lost
                }
                Err(failure) => Some(failure),
            };
            let Some(failure) = lost else { break };
            self.finish_resume_attempt(Err(&failure), false);
            if failure.reason == DISCONNECTED {
                continue;
            }
            let restarted = failure.reason == RELAUNCHED;
            self.needs_resync |= failure.reason == RESYNC;
            if (restarted || self.needs_resync || needs_new_session(&failure)) && !self.log_in_again().await {
                break;
            }
            // A restarted app reconnects without backoff.
            if !restarted && self.wait(&failure).await && !self.log_in_again().await {
                break;
            }
        }
        self.finish_resume_attempt(Err(&CallFailure::unknown("the run ended")), true);
    }

    fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    fn now(&self) -> Nanos {
        self.chat.plan.engine.clock.now()
    }

    fn resume(&self) -> StreamCursor {
        StreamCursor {
            caller: self.actor.caller(&self.chat),
            after: self.device.cursor(),
            incarnation: self.device.incarnation(),
        }
    }

    /// Makes one attempt to open the stream.
    async fn connect(&mut self) -> Result<Box<dyn DeviceStream>, CallFailure> {
        let sent = self.now();
        let mut sync = self.sync.take().unwrap_or_else(|| self.new_sync(sent));
        sync.attempt += 1;
        sync.sent = sent;
        sync.open = true;
        self.sync = Some(sync);
        let chat = Arc::clone(&self.chat);
        let client = &self.actor.group(&chat).devices;
        let resume = self.resume();
        let opened = tokio::time::timeout(CALL_TIMEOUT, client.subscribe(resume, CALL_TIMEOUT)).await;
        let stream = match opened {
            Ok(attempt_result) => attempt_result.result?,
            Err(_) => return Err(CallFailure::unknown("deadline")),
        };
        self.device.connected(self.now());
        self.record(SessionChange::Connected {
            connection: self.device.connection(),
            after: resume.after,
        });
        self.connected = true;
        self.chat.connected.fetch_add(1, Ordering::Relaxed);
        self.chat.changed.notify_waiters();
        Ok(stream)
    }

    /// Processes an open stream. Returns why it ended, or `None` if the listener must stop.
    async fn follow(&mut self, stream: &mut dyn DeviceStream) -> Option<CallFailure> {
        loop {
            self.update_settled();
            if self.mode() == Mode::Stop {
                return None;
            }
            self.acknowledge_if_due();
            let clock = self.chat.plan.engine.clock;
            let deadline = self.device.next_deadline(self.acknowledging.is_some());
            tokio::select! {
                biased;
                _ = self.mode.changed() => {}
                fault = self.faults.next() => match fault {
                    ClientFault::Pause => self.pause().await,
                    ClientFault::Disconnect => return Some(CallFailure::unknown(DISCONNECTED)),
                    ClientFault::Restart => return Some(CallFailure::unknown(RELAUNCHED)),
                },
                attempt_result = pending(&mut self.acknowledging) => {
                    self.acknowledging = None;
                    let now = self.now();
                    match attempt_result.result {
                        Ok(through) => self.device.acknowledged(through, now),
                        Err(failure) if needs_new_session(&failure) => return Some(failure),
                        Err(_) => self.device.acknowledge_failed(now),
                    }
                }
                event = stream.next() => match event {
                    Ok(event) => if let Some(failure) = self.on_event(&event) { return Some(failure) },
                    Err(failure) => return Some(failure),
                },
                () = clock.sleep_until(deadline) => {
                    if self.device.is_silent(self.now()) {
                        return Some(CallFailure::unknown("silent"));
                    }
                }
            }
        }
    }

    async fn pause(&mut self) {
        // Cancel any acknowledgement in flight.
        self.acknowledging = None;
        self.record(SessionChange::Paused);
        unless_stopped(&self.chat, self.faults.stay_paused()).await;
        let now = self.now();
        self.device.resumed(now);
        self.record(SessionChange::Resumed);
    }

    fn on_event(&mut self, event: &StreamEvent) -> Option<CallFailure> {
        let now = self.now();
        self.failures = 0;
        let reaction = self.device.on_event(event, now);
        match (reaction, event) {
            (Reaction::Deliver | Reaction::Repeated, StreamEvent::Delivery { .. }) => {
                self.record_delivery(event, now, reaction == Reaction::Repeated);
            }
            (Reaction::Deliver | Reaction::Repeated, StreamEvent::Notice { sequence, notice }) => {
                self.notice(*sequence, notice.clone(), now, reaction == Reaction::Repeated);
            }
            (Reaction::Reconnect(reason), _) => return Some(CallFailure::unknown(reason)),
            (
                Reaction::Current,
                StreamEvent::Position {
                    last_sequence,
                    incarnation,
                    ..
                },
            ) => {
                self.record(SessionChange::Current {
                    sequence: *last_sequence,
                    incarnation: *incarnation,
                });
                if self.device.is_current() {
                    self.finish_resume_attempt(Ok(()), true);
                }
            }
            _ => {}
        }
        None
    }

    fn notice(&self, sequence: u64, notice: Notice, now: Nanos, repeated_on_wire: bool) {
        let (engine, resume) = (&self.chat.plan.engine, self.resume());
        engine.recorder.record(Event::Notification(Notification {
            at: now,
            system: engine.system.clone(),
            session: Population::session_number(self.actor.slot),
            user: resume.caller.user,
            device: resume.caller.device,
            connection: self.device.connection(),
            incarnation: resume.incarnation,
            sequence,
            repeated_on_wire,
            notice: notice.into(),
        }));
    }

    fn record_delivery(&self, event: &StreamEvent, now: Nanos, repeated_on_wire: bool) {
        let StreamEvent::Delivery {
            sequence,
            conversation,
            position,
            author,
            body,
        } = event
        else {
            return;
        };
        let item = payload::decode(body);
        let (engine, resume) = (&self.chat.plan.engine, self.resume());
        let session = Population::session_number(self.actor.slot);
        engine.recorder.record(Event::Delivered(Delivered {
            at: now,
            system: engine.system.clone(),
            session,
            user: resume.caller.user,
            device: resume.caller.device,
            connection: self.device.connection(),
            incarnation: resume.incarnation,
            sequence: *sequence,
            log: format!("c:{conversation}"),
            position: *position,
            author: *author,
            item,
            hash: payload::hash(body),
            repeated_on_wire,
        }));
        if repeated_on_wire {
            return;
        }
        let person = self.actor.person;
        self.chat.delivered_positions.record(person, *conversation, *position);
        let intended = item.and_then(|item| lock(&self.chat.deliveries).delivered(item, session));
        if let Some(intended) = intended {
            engine.count_delivery(Outcome::Ok, intended, now);
        }
        self.chat.changed.notify_waiters();
    }

    /// Starts an acknowledgement if one is due and none is in flight.
    fn acknowledge_if_due(&mut self) {
        if self.acknowledging.is_some() {
            return;
        }
        let all = self.mode() >= Mode::Settle;
        let Some(sequence) = self.device.acknowledge_due(self.now(), all) else {
            return;
        };
        let (client, caller) = (
            Arc::clone(&self.actor.group(&self.chat).devices),
            self.actor.caller(&self.chat),
        );
        self.acknowledging = Some(Box::pin(async move {
            let call = client.acknowledge(caller, sequence, CALL_TIMEOUT);
            let attempt_result = tokio::time::timeout(CALL_TIMEOUT, call).await;
            attempt_result.unwrap_or_else(|_| AttemptResult::failed(CallFailure::unknown("deadline")))
        }));
    }

    /// Handles the loss of the stream.
    fn lost(&mut self, failure: Option<&CallFailure>) {
        self.acknowledging = None;
        if std::mem::take(&mut self.connected) {
            self.chat.connected.fetch_sub(1, Ordering::Relaxed);
        }
        self.update_settled();
        match failure {
            Some(failure) if self.mode() == Mode::Fenced && failure.reason == SESSION_ENDED => {}
            Some(failure) => self.record(SessionChange::Lost {
                reason: failure.reason.clone(),
            }),
            None => {}
        }
    }

    /// Records the end of a resume attempt, and of the whole resume if `last`.
    fn finish_resume_attempt(&mut self, ended: Result<(), &CallFailure>, last: bool) {
        let Some(mut sync) = self.sync.take() else {
            if !last {
                // An up-to-date stream was lost, so the next resume starts now.
                self.sync = Some(self.new_sync(self.now()));
            }
            return;
        };
        if std::mem::take(&mut sync.open) {
            let engine = &self.chat.plan.engine;
            engine.record_attempt(&sync.intent, sync.attempt, sync.sent, ended, last);
        }
        if !last {
            self.sync = Some(sync);
        }
    }

    fn new_sync(&self, intended: Nanos) -> ResumeOperation {
        ResumeOperation {
            intent: self
                .actor
                .account_intent(&self.chat, class::SYNC, intended, Subject::Nothing),
            attempt: 0,
            sent: intended,
            open: false,
        }
    }

    /// Logs in again. Returns false if the listener must stop instead.
    async fn log_in_again(&mut self) -> bool {
        if self.mode() >= Mode::Fenced {
            return false;
        }
        let chat = Arc::clone(&self.chat);
        let mut stop = self.chat.mode.subscribe();
        let logging_in = log_in(&chat, self.actor.slot, self.now());
        tokio::pin!(logging_in);
        loop {
            tokio::select! {
                biased;
                // An error means that the workload was dropped.
                _ = stop.wait_for(|mode| *mode >= Mode::Fenced) => return false,
                // There is no session to drop, so acknowledge the restart and continue the login.
                () = self.faults.restarted() => {}
                // If the login failed, the next connection is refused and the device retries it.
                opened = &mut logging_in => {
                    if let (true, Ok(opened)) = (self.needs_resync, opened) {
                        self.needs_resync = false;
                        self.device.resync(opened.acknowledged, opened.incarnation);
                    }
                    return true;
                }
            }
        }
    }

    /// Backs off before the next connection. Returns true if a client restart interrupts the wait.
    async fn wait(&mut self, failure: &CallFailure) -> bool {
        self.failures = self.failures.saturating_add(1);
        let retry_after = failure.retry_after.map(|wait| wait.min(Duration::from_secs(10)));
        let wait = back_off(&RECONNECT, self.failures.saturating_add(1), retry_after, &mut self.rng);
        let clock = self.chat.plan.engine.clock;
        let until = clock.now().plus(wait);
        let mut stop = self.chat.mode.subscribe();
        tokio::select! {
            biased;
            _ = stop.wait_for(|mode| *mode == Mode::Stop) => false,
            () = self.faults.restarted() => true,
            () = clock.sleep_until(until) => false,
        }
    }

    /// Updates the count of devices that are up to date and fully acknowledged.
    fn update_settled(&mut self) {
        let unacknowledged = self.device.has_unacknowledged();
        let settled = self.connected && self.device.is_current() && !unacknowledged;
        if settled != self.settled {
            self.settled = settled;
            if settled {
                self.chat.settled.fetch_add(1, Ordering::Relaxed);
                self.chat.changed.notify_waiters();
            } else {
                self.chat.settled.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn record(&self, change: SessionChange) {
        self.actor.record_session(&self.chat, change);
    }
}

/// Runs `wait` until it ends or the listeners must stop.
async fn unless_stopped(chat: &ChatState, wait: impl Future<Output = ()>) {
    let mut mode = chat.mode.subscribe();
    tokio::select! {
        biased;
        () = wait => {}
        _ = mode.wait_for(|mode| *mode == Mode::Stop) => {}
    }
}

/// Waits for the acknowledgement in flight, or forever if there is none.
async fn pending(in_flight: &mut Option<AckFuture>) -> AttemptResult<u64> {
    match in_flight {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
