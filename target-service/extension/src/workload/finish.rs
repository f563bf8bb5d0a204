//! The steps after the load: drain pending deliveries, fence sessions, and read everything back.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use firedrill_core::{
    base::{HumanDuration, Nanos},
    history::{Event, ReadBack, SessionChange},
};
use firedrill_workload::{
    ReadBackSummary, RetrySpec, WorkloadError, back_off,
    client::{AttemptResult, CallFailure},
    engine::AttemptPolicy,
};
use tokio::task::JoinSet;

use super::{
    ChatState, Mode,
    accounts::{SIGN_UP_CONCURRENCY, sign_up_one},
    contacts,
    generator::run_bounded,
    open_app,
    user_pool::Actor,
};
use crate::history::{Answer, Membership, QueryResult};

/// Sessions per fence call.
const FENCE_BATCH: usize = 4096;
/// Timeout for one shard to confirm the fence.
const FENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for reading one conversation.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Conversations read concurrently.
const READ_CONCURRENCY: usize = 8;
/// Base timeout for verifying all accounts.
const ACCOUNTS_BASE_TIMEOUT: Duration = Duration::from_secs(15);
/// Additional timeout per account. Thousands may have signed up on a service that handles a hundred per second.
const TIMEOUT_PER_ACCOUNT: Duration = Duration::from_millis(10);
/// Interval between rounds of retrying unanswered accounts.
const ACCOUNTS_RETRY_INTERVAL: Duration = Duration::from_millis(250);

const UNLIMITED_RETRIES: RetrySpec = RetrySpec {
    attempts: u32::MAX,
    base: Some(HumanDuration::from_millis(20)),
    cap: Some(HumanDuration::from_millis(500)),
    budget_percent: 0,
    budget_per_s: 0,
    back_off: true,
    budget: true,
};

/// Waits until no deliveries are pending and every device is connected, up to date and fully acknowledged. Then opens
/// the app once more for every user.
pub(super) async fn drain(chat: &Arc<ChatState>, timeout: Duration) -> bool {
    chat.mode.send_replace(Mode::Settle);
    let clock = chat.plan.engine.clock;
    let deadline = clock.now().plus(timeout);
    let total = chat.population.slots.len() as u64;
    let recipients_known = resolve_group_recipients(chat, deadline).await;
    loop {
        let changed = chat.changed.notified();
        let pending = chat.plan.traffic.pending();
        if recipients_known && pending == 0 && chat.settled.load(Ordering::Relaxed) == total {
            open_app::open_for_all_users(chat).await;
            return true;
        }
        tokio::select! {
            biased;
            () = changed => {}
            () = clock.sleep_until(deadline) => return false,
        }
    }
}

/// Reads every group's log to determine each message's recipients. Returns false if a log could not be read completely.
async fn resolve_group_recipients(chat: &ChatState, deadline: Nanos) -> bool {
    let people: BTreeMap<u64, usize> = (0..)
        .zip(&chat.population.users)
        .map(|(at, it)| (it.user, at))
        .collect();
    let mut all_complete = true;
    for group in chat.groups.all() {
        let read = read_log(chat, group, deadline).await;
        all_complete &= read.complete;
        let members = Membership::of(read.changes.iter().filter_map(|change| change.get()));
        for found in &read.items {
            let Some(item) = found.item else { continue };
            let pending = members.members_at(found.position).filter_map(|user| people.get(&user));
            let sessions = pending.flat_map(|person| chat.population.sessions_of(*person));
            chat.plan.traffic.deliveries().set_recipients(item, sessions);
        }
    }
    all_complete
}

impl ChatState {
    /// Retries `call` until it succeeds or `deadline` passes, and then returns the last failure.
    pub(super) async fn retry_until<T, C, F>(&self, name: &str, deadline: Nanos, call: C) -> Result<T, CallFailure>
    where
        C: Fn() -> F,
        F: Future<Output = AttemptResult<T>>,
    {
        let clock = self.plan.engine.clock;
        let mut rng = self.plan.engine.streams.stream(name);
        let mut attempt = 1;
        loop {
            let failure = match tokio::time::timeout(CALL_TIMEOUT, call()).await {
                Ok(answered) => match answered.result {
                    Ok(value) => return Ok(value),
                    Err(failure) => failure,
                },
                Err(_) => CallFailure::unknown("deadline"),
            };
            attempt += 1;
            let wait = back_off(&UNLIMITED_RETRIES, attempt, failure.retry_after, &mut rng);
            if clock.now().plus(wait) >= deadline {
                return Err(failure);
            }
            clock.sleep(wait).await;
        }
    }
}

/// Ends every session on every shard.
pub(super) async fn fence(chat: Arc<ChatState>) -> Result<(), WorkloadError> {
    contacts::list_all_contacts(&chat).await;
    chat.mode.send_replace(Mode::Fenced);
    let sessions: Arc<Vec<u64>> = Arc::new(chat.population.slots.iter().map(|slot| slot.session()).collect());
    let mut tasks = JoinSet::new();
    for shard in chat.plan.groups[0].client.shards() {
        let (chat, sessions) = (Arc::clone(&chat), Arc::clone(&sessions));
        tasks.spawn(async move {
            let deadline = chat.plan.engine.clock.now().plus(FENCE_TIMEOUT);
            let client = &chat.plan.groups[0].client;
            for batch in sessions.chunks(FENCE_BATCH) {
                let call = || client.fence(&shard, batch, CALL_TIMEOUT);
                let fenced = chat.retry_until(&format!("fence {shard}"), deadline, call).await;
                fenced.map_err(|e| {
                    WorkloadError::Incomplete(format!(
                        "{shard} did not confirm the fence within {} s: {}",
                        FENCE_TIMEOUT.as_secs(),
                        e.reason
                    ))
                })?;
            }
            Ok(())
        });
    }
    let mut outcome = Ok(());
    while let Some(ended) = tasks.join_next().await {
        let ended = ended.unwrap_or_else(|e| Err(WorkloadError::context("a fence task ended early", e)));
        outcome = outcome.and(ended);
    }
    outcome?;
    for slot in 0..chat.population.slots.len() {
        Actor::at_slot(&chat, slot).record_session(&chat, SessionChange::Fenced);
    }
    Ok(())
}

/// Reads every conversation completely, and signs every user up again.
pub(super) async fn read_back(chat: Arc<ChatState>) -> ReadBackSummary {
    let direct = chat.population.conversations.keys().copied();
    let read = |log| {
        let chat = Arc::clone(&chat);
        async move {
            let read = read_log(&chat, log, chat.plan.engine.clock.now().plus(READ_TIMEOUT)).await;
            let outcome = (read.items.len() as u64, read.complete);
            chat.plan.engine.recorder.record(Event::Read(read));
            outcome
        }
    };
    let tasks: Vec<_> = direct.chain(chat.groups.all()).map(read).collect();
    // A conversation whose task panics counts as incomplete.
    let mut summary = ReadBackSummary {
        incomplete: tasks.len() as u64,
        ..ReadBackSummary::default()
    };
    for (items, complete) in run_bounded(tasks, READ_CONCURRENCY).await {
        summary.items += items;
        summary.complete += u64::from(complete);
        summary.incomplete -= u64::from(complete);
    }
    verify_accounts(&chat).await;
    summary
}

/// Signs up every phone number again, which must return its existing account. Retries in rounds until all have answered
/// or the deadline passes. Every attempt is recorded.
async fn verify_accounts(chat: &Arc<ChatState>) {
    let clock = chat.plan.engine.clock;
    let once = AttemptPolicy {
        retry: RetrySpec {
            attempts: 1,
            ..UNLIMITED_RETRIES
        },
        timeout: CALL_TIMEOUT,
        budget: None,
    };
    let people = chat
        .population
        .users
        .iter()
        .map(|account| (account.group, account.phone.clone()));
    let mut waiting: Vec<(usize, String)> = people.chain(chat.newcomers.all()).collect();
    let each = TIMEOUT_PER_ACCOUNT.saturating_mul(u32::try_from(waiting.len()).unwrap_or(u32::MAX));
    let deadline = clock.now().plus(ACCOUNTS_BASE_TIMEOUT + each);
    loop {
        let mut round = std::mem::take(&mut waiting).into_iter();
        let mut tasks = JoinSet::new();
        loop {
            while tasks.len() < SIGN_UP_CONCURRENCY
                && clock.now() < deadline
                && let Some((group, phone)) = round.next()
            {
                let (chat, policy) = (Arc::clone(chat), once.clone());
                tasks.spawn(async move {
                    let answer = sign_up_one(&chat.plan, group, phone.clone(), &policy).await;
                    ((group, phone), answer)
                });
            }
            match tasks.join_next().await {
                Some(Ok((account, Err(failure)))) if failure.retryable => waiting.push(account),
                // A success, a non-retryable refusal, or a panic that has been printed.
                Some(_) => {}
                None => break,
            }
        }
        if waiting.is_empty() || clock.now().plus(ACCOUNTS_RETRY_INTERVAL) >= deadline {
            return;
        }
        clock.sleep(ACCOUNTS_RETRY_INTERVAL).await;
    }
}

/// Reads a conversation without a membership check, because all sessions may already be fenced.
async fn read_log(chat: &ChatState, id: u64, deadline: Nanos) -> ReadBack {
    let clock = chat.plan.engine.clock;
    let client = &chat.plan.groups[0].client;
    let began = clock.now();
    let (mut items, mut changes) = (Vec::new(), Vec::new());
    let (mut after, mut marks) = (0, None);
    let complete = loop {
        let call = || client.audit(id, after, CALL_TIMEOUT);
        let Ok(page) = chat.retry_until(&format!("read {id}"), deadline, call).await else {
            break false;
        };
        marks.clone_from(&page.marks);
        let Some(last) = page.end() else {
            // An empty page ends the log. The read is incomplete if the service reports a later position.
            break after >= page.last_position;
        };
        if last <= after {
            break false;
        }
        after = last;
        items.extend(page.items);
        changes.extend(page.changes.into_iter().map(Into::into));
        if after >= page.last_position {
            break true;
        }
    };
    // A group forgets the marks of a member who leaves.
    if let Some(members) = marks.filter(|_| changes.is_empty() && chat.delivered_positions.is_enabled()) {
        chat.plan.engine.recorder.record(Event::custom(QueryResult {
            began,
            ended: clock.now(),
            system: chat.plan.engine.system.clone(),
            session: 0,
            user: 0,
            device: 0,
            answer: Answer::StoredMarks {
                log: format!("c:{id}"),
                members,
            },
        }));
    }
    ReadBack {
        began,
        ended: clock.now(),
        system: chat.plan.engine.system.clone(),
        log: format!("c:{id}"),
        complete,
        after: None,
        items,
        changes,
    }
}
