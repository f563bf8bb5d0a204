//! A listening device: opens its stream, records and acknowledges deliveries, and logs in again when it must.

use std::{
    future::Future,
    ops::ControlFlow,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{Delivered, Event, Notification, SessionChange, Subject},
};
use firedrill_workload::{
    client::{AttemptResult, CallFailure},
    engine::Intent,
    messaging::{self, Ended, session_number},
    payload,
};
use tokio::sync::watch;

use super::{
    ChatState, Mode,
    accounts::log_in,
    class,
    client::{DeviceStream, StreamCursor, StreamEvent},
    device::{Device, Reaction},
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

type AckFuture = Pin<Box<dyn Future<Output = AttemptResult<u64>> + Send>>;

pub(super) fn needs_new_session(failure: &CallFailure) -> bool {
    [SESSION_ENDED, NO_SUCH_SESSION].contains(&failure.reason.as_str())
}

/// Makes a failure caused by an ended session retryable, because the device's listener is about to log in again.
pub(super) fn retry_if_session_ended<T>(mut attempt_result: AttemptResult<T>) -> AttemptResult<T> {
    if let Err(failure) = &mut attempt_result.result {
        failure.retryable |= needs_new_session(failure);
    }
    attempt_result
}

pub(super) struct Listener {
    chat: Arc<ChatState>,
    actor: Actor,
    device: Device,
    /// The resume in progress, from losing the stream until being up to date again.
    sync: Option<ResumeOperation>,
    stream: Option<Box<dyn DeviceStream>>,
    settled: bool,
    /// Whether the server rejected the cursor, so that the device must adopt the server's.
    needs_resync: bool,
    /// Whether the stream has had an event.
    has_worked: bool,
    acknowledging: Option<AckFuture>,
    mode: watch::Receiver<Mode>,
}

struct ResumeOperation {
    intent: Intent,
    attempt: u32,
    sent: Nanos,
    /// Whether the attempt has no outcome yet.
    open: bool,
}

impl Listener {
    pub(super) fn new(chat: &Arc<ChatState>, slot: usize) -> Self {
        Self {
            chat: Arc::clone(chat),
            actor: Actor::at_slot(chat, slot),
            device: Device::new(0, 0),
            sync: None,
            stream: None,
            settled: false,
            needs_resync: false,
            has_worked: false,
            acknowledging: None,
            mode: chat.mode.subscribe(),
        }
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

    /// Processes the open stream, and returns why it ended. Can be cancelled.
    async fn follow(&mut self) -> CallFailure {
        loop {
            self.update_settled();
            self.acknowledge_if_due();
            let clock = self.chat.plan.engine.clock;
            let deadline = self.device.next_deadline(self.acknowledging.is_some());
            tokio::select! {
                biased;
                _ = self.mode.changed() => {}
                attempt_result = or_never(self.acknowledging.as_mut()) => {
                    self.acknowledging = None;
                    let now = self.now();
                    match attempt_result.result {
                        Ok(through) => self.device.acknowledged(through, now),
                        Err(failure) if needs_new_session(&failure) => return failure,
                        Err(_) => self.device.acknowledge_failed(now),
                    }
                }
                event = or_never(self.stream.as_mut().map(|it| it.next())) => match event {
                    Ok(event) => if let Some(failure) = self.on_event(&event) { return failure },
                    Err(failure) => return failure,
                },
                () = clock.sleep_until(deadline) => {
                    if self.device.is_silent(self.now()) {
                        return CallFailure::unknown("silent");
                    }
                }
            }
        }
    }

    fn on_event(&mut self, event: &StreamEvent) -> Option<CallFailure> {
        let now = self.now();
        self.has_worked = true;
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
            session: session_number(self.actor.slot),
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
        let session = session_number(self.actor.slot);
        let event = Delivered {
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
        };
        self.chat.plan.traffic.record_delivery(session, event);
        if !repeated_on_wire {
            let person = self.actor.person;
            self.chat.delivered_positions.record(person, *conversation, *position);
            self.chat.changed.notify_waiters();
        }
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

    /// Updates the count of devices that are up to date and fully acknowledged.
    fn update_settled(&mut self) {
        let unacknowledged = self.device.has_unacknowledged();
        let settled = self.stream.is_some() && self.device.is_current() && !unacknowledged;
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

#[async_trait::async_trait]
impl messaging::Device for Listener {
    fn identity(&self) -> Option<(u64, u32)> {
        let caller = self.actor.caller(&self.chat);
        Some((caller.user, caller.device))
    }

    async fn connect(&mut self) -> Result<SessionChange, CallFailure> {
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
        self.stream = Some(stream);
        Ok(SessionChange::Connected {
            connection: self.device.connection(),
            after: resume.after,
        })
    }

    async fn receive(&mut self) -> Ended {
        match self.follow().await {
            failure if self.mode() == Mode::Fenced && failure.reason == SESSION_ENDED => Ended::Fenced,
            failure => Ended::Failed(failure),
        }
    }

    async fn set_paused(&mut self, is_paused: bool) {
        match is_paused {
            true => self.acknowledging = None,
            false => self.device.resumed(self.now()),
        }
    }

    async fn close(&mut self, ended: &Ended) -> bool {
        (self.stream, self.acknowledging) = (None, None);
        self.update_settled();
        let failure = match ended {
            Ended::Failed(failure) => failure,
            other => &CallFailure::unknown(other.reason()),
        };
        self.finish_resume_attempt(Err(failure), false);
        self.needs_resync |= failure.reason == RESYNC;
        std::mem::take(&mut self.has_worked)
    }

    async fn renew(&mut self, ended: &Ended) -> ControlFlow<()> {
        let must_log_in = match ended {
            Ended::Failed(failure) => self.needs_resync || needs_new_session(failure),
            other => *other == Ended::Restarted,
        };
        if !must_log_in {
            return ControlFlow::Continue(());
        }
        let now = self.now();
        let opened = tokio::select! {
            biased;
            _ = self.mode.wait_for(|mode| *mode == Mode::Fenced) => return ControlFlow::Break(()),
            opened = log_in(&self.chat, self.actor.slot, now) => opened,
        };
        // If the login failed, the next connection is refused and the device retries it.
        if let (true, Ok(opened)) = (self.needs_resync, opened) {
            self.needs_resync = false;
            self.device.resync(opened.acknowledged, opened.incarnation);
        }
        ControlFlow::Continue(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.finish_resume_attempt(Err(&CallFailure::unknown("the run ended")), true);
    }
}

/// Waits for `work`, or forever if there is none.
async fn or_never<T>(work: Option<impl Future<Output = T>>) -> T {
    match work {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
