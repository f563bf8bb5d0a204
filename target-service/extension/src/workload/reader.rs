//! Reads conversations during the load. Each read must contain everything acknowledged before it began.
//!
//! One conversation per shard is read at a constant, open-loop rate, each time from where the last successful read
//! ended. The reader has its own leader cache and stays with a node for as long as it responds, like a read-only
//! client.
//!
//! A stale reader, if configured, reads the same conversations with its first shard map.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use firedrill_core::{
    base::Nanos,
    history::{Event, ReadBack, Subject},
};
use firedrill_workload::{
    LoadSpec, RetrySpec,
    engine::{AttemptPolicy, Intent},
    messaging::session_number,
};

use super::{ChatState, class, probe::Probe, user_pool::Actor};

/// Reads per second of each watched conversation.
const PER_S: f64 = 2.0;
/// Maximum reads per second across all of them.
const PER_S_MAX: f64 = 20.0;

/// A conversation that is read repeatedly.
#[derive(Debug)]
pub(super) struct Watch {
    conversation: u64,
    /// The participant whose identity the reads use.
    reader: usize,
    session: u64,
    timeout: Duration,
    /// The highest position read so far.
    after: AtomicU64,
    /// Whether the stale reader does the reads.
    stale: bool,
}

/// Picks the most steadily written conversation of each shard: the probe's, or else the shard's first.
pub(super) fn watches(chat: &ChatState) -> Vec<Arc<Watch>> {
    let client = &chat.plan.groups[0].client;
    let mut by_shard: BTreeMap<&str, (u64, usize)> = BTreeMap::new();
    for Probe {
        pair: (a, b), shard, ..
    } in &chat.probes
    {
        let (conversation, _) = client.conversation(chat.population.users[*a].user, chat.population.users[*b].user);
        by_shard.insert(shard, (conversation, *a));
    }
    for (conversation, info) in &chat.population.conversations {
        by_shard.entry(&info.shard).or_insert((*conversation, info.reader));
    }
    let first = session_number(chat.population.slots.len());
    let timeout = |load: &LoadSpec| Duration::from_millis(load.op_timeout_ms);
    let timeout = chat.plan.loads.iter().map(timeout).max().unwrap_or_default();
    let stale = chat
        .plan
        .stale_reader
        .iter()
        .flat_map(|_| by_shard.iter().map(|it| (it, true)));
    (first..)
        .zip(by_shard.iter().map(|it| (it, false)).chain(stale))
        .map(|(session, ((_, (conversation, reader)), stale))| {
            Arc::new(Watch {
                conversation: *conversation,
                reader: *reader,
                session,
                timeout,
                after: AtomicU64::new(0),
                stale,
            })
        })
        .collect()
}

/// Returns the read rate per conversation when `watched` conversations are watched.
pub(super) fn per_s(watched: usize) -> f64 {
    let watched = u32::try_from(watched).unwrap_or(u32::MAX).max(1);
    PER_S.min(PER_S_MAX / f64::from(watched))
}

/// Performs one read, without retries.
pub(super) async fn read(chat: &ChatState, watch: &Watch, intended: Nanos) {
    let engine = &chat.plan.engine;
    let intent = Intent {
        id: engine.next_id(),
        session: watch.session,
        class: class::READ,
        // The conversation may have moved to another shard since it was picked.
        shard: chat.plan.reader.shard_of_conversation(watch.conversation),
        groups: chat.plan.groups[0].labels.clone(),
        probe: true,
        intended,
        subject: Subject::Nothing,
    };
    let policy = AttemptPolicy {
        retry: RetrySpec {
            attempts: 1,
            ..RetrySpec::default()
        },
        timeout: watch.timeout,
        budget: None,
    };
    let after = watch.after.load(Ordering::Relaxed);
    let began = engine.clock.now();
    let stale = chat.plan.stale_reader.as_ref().filter(|_| watch.stale);
    let reader = stale.unwrap_or(&chat.plan.reader);
    let history = |caller| reader.history(caller, watch.conversation, after, watch.timeout);
    let call = || Actor::at_first_device(chat, watch.reader).probe(chat, history);
    // The engine has recorded the outcome.
    let Ok(page) = engine.perform(&intent, &policy, call).await else {
        return;
    };
    let last = page.items.last().map_or(after, |item| item.position);
    watch.after.fetch_max(last, Ordering::Relaxed);
    engine.recorder.record(Event::Read(ReadBack {
        began,
        ended: engine.clock.now(),
        system: engine.system.clone(),
        log: format!("c:{}", watch.conversation),
        // If there is more than one page, the next read gets the rest.
        complete: last >= page.last_position,
        after: Some(after),
        items: page.items,
        changes: page.changes.into_iter().map(Into::into).collect(),
    }));
}
