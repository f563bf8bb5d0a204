//! Setup before the load: signs users up, and logs devices in below the service's rate limit.

use std::{sync::Arc, time::Duration};

use firedrill_core::history::Class;
use firedrill_workload::{Schedule, ScheduleSpec, WorkloadError};
use rand::Rng as _;
use tokio::{sync::Notify, task::JoinSet};

use super::{
    ChatPlan, ChatState, Mode,
    accounts::{SIGN_UP_CONCURRENCY, log_in, setup_policy, sign_up_one},
    affinity,
    population::{ConversationInfo, Population, pairs},
    probe::{Probe, probing},
};

/// Fraction of the service's login limit to use.
const LOG_IN_SHARE: f64 = 0.85;
/// Logins per second if the service has no limit.
const LOG_INS_PER_S: f64 = 500.0;
/// Maximum number of probe accounts. Their pairs are enough to cover hundreds of shards.
const PROBERS_MAX: usize = 64;
const PROBERS_PER_ROUND: usize = 4;

pub(super) async fn sign_up_and_log_in(plan: Arc<ChatPlan>) -> Result<ChatState, WorkloadError> {
    let mut population = Population::default();
    let mut ranges = Vec::new();
    for load in &plan.loads {
        let first = population.users.len();
        for _ in 0..load.users {
            add(&plan, &mut population, load.devices);
        }
        ranges.push((first, load));
    }
    sign_up(&plan, &mut population, 0).await?;
    let mut all_pairs = Vec::new();
    let mut people = Vec::new();
    for (number, (first, load)) in ranges.into_iter().enumerate() {
        let mut rng = plan.engine.streams.stream(&format!("pairs {number}"));
        let count = usize::try_from(load.users).unwrap_or(usize::MAX);
        people.push(first..first + count);
        // Only `send` loads have direct conversations.
        let writing = if load.class == Class::Send { count } else { 0 };
        let local = affinity::pairs(&plan.groups, &population, first..first + writing, &mut rng);
        all_pairs.push(if local.is_empty() {
            pairs(first, writing, &mut rng)
        } else {
            local
        });
    }
    let probes = probes(&plan, &mut population).await?;
    for (a, b) in all_pairs.iter().flatten().copied() {
        register_conversation(&plan, &mut population, a, b);
    }
    let chat = ChatState {
        salt: plan.engine.streams.stream("nonces").next_u64(),
        delivered_positions: super::receipts::DeliveredPositions::of_loads(&plan.loads),
        plan,
        population,
        ranges: people,
        groups: super::groups::GroupRegistry::default(),
        newcomers: super::sign_up::Newcomers::default(),
        pairs: all_pairs,
        probes,
        mode: tokio::sync::watch::Sender::new(Mode::Listen),
        changed: Notify::new(),
        settled: 0.into(),
    };
    let chat = Arc::new(chat);
    log_in_all(&chat).await?;
    Arc::into_inner(chat)
        .ok_or_else(|| WorkloadError::Incomplete("a login task is still running after setup".to_owned()))
}

/// Adds a user with a phone number that is unique within the run.
fn add(plan: &ChatPlan, population: &mut Population, devices: u32) -> usize {
    let number = population.users.len();
    let group = number % plan.groups.len();
    let phone = format!("+999{:03}{number:07}{}", plan.number, plan.phone_suffix);
    let phone = affinity::phone(&plan.groups[group], phone);
    population.add(phone, group, devices)
}

/// Registers the conversation of two users and returns its shard.
fn register_conversation(plan: &ChatPlan, population: &mut Population, a: usize, b: usize) -> String {
    let client = &plan.groups[0].client;
    let (conversation, shard) = client.conversation(population.users[a].user, population.users[b].user);
    let info = ConversationInfo {
        shard: shard.clone(),
        reader: a,
    };
    population.conversations.insert(conversation, info);
    shard
}

/// Signs up all users from index `from` on.
async fn sign_up(plan: &Arc<ChatPlan>, population: &mut Population, from: usize) -> Result<(), WorkloadError> {
    let mut tasks = JoinSet::new();
    let mut waiting = (from..population.users.len()).collect::<Vec<_>>().into_iter();
    loop {
        while tasks.len() < SIGN_UP_CONCURRENCY
            && let Some(person) = waiting.next()
        {
            let (plan, phone) = (Arc::clone(plan), population.users[person].phone.clone());
            let group = population.users[person].group;
            let policy = setup_policy(Duration::from_secs(3));
            tasks.spawn(async move { (person, sign_up_one(&plan, group, phone, &policy).await) });
        }
        let Some(ended) = tasks.join_next().await else {
            return Ok(());
        };
        let (person, account) = ended.map_err(|e| WorkloadError::context("a sign-up task ended early", e))?;
        let phone = &population.users[person].phone;
        let account = account.map_err(|e| {
            WorkloadError::Incomplete(format!(
                "failed to sign up {phone}: {}; check that the service is up",
                e.reason
            ))
        })?;
        population.users[person].user = account.user;
    }
}

/// Signs up probe accounts until every shard holds the conversation of some pair of them.
async fn probes(plan: &Arc<ChatPlan>, population: &mut Population) -> Result<Vec<Probe>, WorkloadError> {
    let Some((load, _)) = probing(&plan.loads) else {
        return Ok(Vec::new());
    };
    let shards = plan.groups[0].client.shards();
    let first = population.users.len();
    let mut found: Vec<Probe> = Vec::new();
    while found.len() < shards.len() && population.users.len() - first < PROBERS_MAX {
        let from = population.users.len();
        for _ in 0..PROBERS_PER_ROUND {
            add(plan, population, 1);
        }
        sign_up(plan, population, from).await?;
        for b in from..population.users.len() {
            for a in first..b {
                let (_, shard) = plan.groups[0]
                    .client
                    .conversation(population.users[a].user, population.users[b].user);
                let local = affinity::is_local(&plan.groups, &population.users[a], &population.users[b], &shard);
                if local && shards.contains(&shard) && found.iter().all(|probe| probe.shard != shard) {
                    register_conversation(plan, population, a, b);
                    let pair = (a, b);
                    found.push(Probe { load, pair, shard });
                }
            }
        }
    }
    if let Some(shard) = shards
        .iter()
        .find(|shard| found.iter().all(|probe| probe.shard != **shard))
    {
        return Err(WorkloadError::Incomplete(format!(
            "cannot probe {shard}: it holds no conversation among {PROBERS_MAX} probe accounts"
        )));
    }
    found.sort_by(|a, b| a.shard.cmp(&b.shard));
    Ok(found)
}

/// Logs in every device, at a constant rate below the limit.
async fn log_in_all(chat: &Arc<ChatState>) -> Result<(), WorkloadError> {
    let engine = &chat.plan.engine;
    let per_s = chat
        .plan
        .login_per_s
        .map_or(LOG_INS_PER_S, |limit| limit * LOG_IN_SHARE);
    let spec = ScheduleSpec::constant(per_s);
    let mut schedule = Schedule::new(&spec, engine.clock.now(), &engine.streams, "log-ins")
        .map_err(|e| WorkloadError::context("invalid login schedule", e))?;
    let mut tasks = JoinSet::new();
    for slot in 0..chat.population.slots.len() {
        let at = schedule.next_instant();
        engine.clock.sleep_until(at).await;
        let chat = Arc::clone(chat);
        tasks.spawn(async move { (slot, log_in(&chat, slot, at).await) });
    }
    while let Some(ended) = tasks.join_next().await {
        let (slot, opened) = ended.map_err(|e| WorkloadError::context("a login task ended early", e))?;
        let phone = &chat.population.users[chat.population.slots[slot].person].phone;
        opened.map_err(|e| {
            WorkloadError::Incomplete(format!(
                "failed to log in {phone}: {}; check that the service is up",
                e.reason
            ))
        })?;
    }
    Ok(())
}
