//! Client for Valkey and Redis 5 or later, with Sentinel support.
//!
//! As the Sentinel protocol requires, the client asks the sentinels for the primary after every failed attempt. It also
//! asks periodically, because a partitioned primary keeps acknowledging writes. Sentinels identify a node by its peer
//! address, which the client cannot use, so that address is mapped back to the node.
//!
//! A put is an atomic script that appends the item to its log unless the item or the run's fence key exists. Its
//! position is the resulting length of the log. Redis replicates after acknowledging, so positions can be assigned
//! twice and acknowledged writes can be lost; this client exists to detect that.

mod discovery;
mod pool;
mod status;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use firedrill_core::{
    base::{Nanos, RunClock, lock},
    history::{ReadItem, RegisterCall, RegisterReply},
};
use firedrill_workload::{
    ReadMode, Route,
    client::{AttemptResult, CallFailure, OpClient, Put, RegisterRequest},
    payload,
};
use redis::Value;

use self::discovery::text;

pub(super) use self::status::RedisProbe;
use self::{discovery::Discovery, pool::Pool};
use super::{ClientNode, ClientOptions, fence_key, register_value};

/// The put script. Keys: the log, the hash of item positions, the fence. Arguments: the item's ID and body.
const PUT: &str = "
if redis.call('EXISTS', KEYS[3]) == 1 then return redis.error_reply('FENCED') end
local place = redis.call('HGET', KEYS[2], ARGV[1])
if not place then
  place = redis.call('RPUSH', KEYS[1], ARGV[2])
  redis.call('HSET', KEYS[2], ARGV[1], place)
end
return tonumber(place)";
/// Sets the key to the second argument if it holds the first. Otherwise it returns nil.
const COMPARE_AND_SET: &str =
    "if redis.call('GETEX', KEYS[1]) == ARGV[1] then return redis.call('SET', KEYS[1], ARGV[2]) end";
/// How long the primary's identity is cached.
const PRIMARY_TTL: Duration = Duration::from_millis(500);
/// Items per page of a read.
const PAGE: usize = 1000;
const ITEMS_MAX: usize = 2_000_000;
/// Errors that a node returns before executing a command.
const REFUSALS: &[&str] = &[
    "READONLY",
    "LOADING",
    "MASTERDOWN",
    "NOREPLICAS",
    "OOM",
    "MISCONF",
    "BUSY",
];

/// A client of one primary and its replicas.
pub(super) struct Redis {
    nodes: Vec<ClientNode>,
    fence: bytes::Bytes,
    clock: RunClock,
    /// The index of the current primary and when it was last looked up. Cleared by a failed attempt.
    primary: Mutex<Option<(usize, Nanos)>>,
    pool: Arc<Pool>,
    discovery: Discovery,
    /// Held during a lookup. The value is when the last one ended.
    lookup: tokio::sync::Mutex<Nanos>,
}

/// An attempt on the primary. Dropping it before it succeeds, for example on timeout, clears the cached primary.
struct Attempt<'a> {
    redis: &'a Redis,
    place: usize,
    succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut primary = lock(&self.redis.primary);
        // Keep the cache if another attempt has found a new primary meanwhile.
        if !self.succeeded && primary.is_some_and(|(place, _)| place == self.place) {
            *primary = None;
        }
    }
}

impl Redis {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            nodes,
            fence: fence_key(options),
            clock: RunClock::start(),
            primary: Mutex::default(),
            pool: Arc::default(),
            discovery: Discovery::default(),
            lookup: tokio::sync::Mutex::default(),
        }
    }

    /// Sends one command to the primary and returns its reply.
    async fn call_primary(&self, route: &Route, args: &[&[u8]]) -> AttemptResult<Value> {
        let Some(place) = self.primary().await else {
            return AttemptResult::failed(CallFailure::refused("no primary found"));
        };
        let mut attempt = Attempt {
            redis: self,
            place,
            succeeded: false,
        };
        let node = &self.nodes[place];
        route.set_node(&node.name);
        let result = match self.pool.call_for(route, node.address, args).await {
            Ok(Value::ServerError(error)) => {
                Err(classify(error.code()).with_detail(error.details().unwrap_or_default()))
            }
            answered => answered,
        };
        // A non-retryable error is caused by the request, so it does not count against the primary.
        attempt.succeeded = result.as_ref().map_or_else(|failure| !failure.retryable, |_| true);
        let answered_by = result.is_ok().then(|| node.name.clone());
        AttemptResult { result, answered_by }
    }

    /// Returns the index of the primary, refreshing the cache if it has expired.
    async fn primary(&self) -> Option<usize> {
        let now = self.clock.now();
        {
            let mut primary = lock(&self.primary);
            if let Some((place, since)) = &mut *primary {
                if now < since.plus(PRIMARY_TTL) {
                    return Some(*place);
                }
                // Only this caller refreshes; the others keep using the cached value.
                *since = now;
            }
        }
        // Callers share one lookup. Otherwise slow sentinels would get several requests per put, and stay slow.
        let mut last_ended = self.lookup.lock().await;
        if *last_ended <= now {
            // Without an answer, a primary that still works is kept.
            if let Some(place) = self.discovery.find_primary(&self.nodes, &self.pool).await {
                *lock(&self.primary) = Some((place, now));
            }
            *last_ended = self.clock.now();
        }
        lock(&self.primary).map(|(place, _)| place)
    }
}

/// Classifies an error. One caused by the node's state definitely had no effect, because the script has written nothing
/// by then.
fn classify(error: &str) -> CallFailure {
    let reason = error.split([' ', ':']).next().unwrap_or_default();
    match reason {
        "FENCED" => CallFailure::rejected("fenced"),
        _ if REFUSALS.contains(&reason) => CallFailure::refused(reason),
        _ => CallFailure::unknown(reason),
    }
}

#[async_trait]
impl OpClient for Redis {
    fn close_connections(&self) {
        self.pool.close_idle();
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let positions = format!("{}/places", put.log);
        let item = put.item.to_string();
        let keys: [&[u8]; 3] = [put.log.as_bytes(), positions.as_bytes(), &self.fence];
        let args = [
            &[b"EVAL", PUT.as_bytes(), b"3"],
            &keys[..],
            &[item.as_bytes(), &put.body],
        ]
        .concat();
        self.call_primary(route, &args).await.map(|reply| match reply {
            Value::Int(place) => u64::try_from(place).ok(),
            _ => None,
        })
    }

    fn enable_registers(&self, modes: &[ReadMode]) -> Result<(), String> {
        match modes.contains(&ReadMode::Local) {
            true => Err("the client `redis` reads only from the primary; remove `reads: local`".to_owned()),
            false => Ok(()),
        }
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let (command, values): (&[&str], _) = match request.call {
            // The cached primary may have become a replica, which would answer GET but refuses GETEX.
            RegisterCall::Read => (&["GETEX"], Vec::new()),
            RegisterCall::Write(value) => (&["SET"], vec![value.to_string()]),
            RegisterCall::CompareAndSet(old, new) => {
                (&["EVAL", COMPARE_AND_SET, "1"], vec![old.to_string(), new.to_string()])
            }
        };
        let words = command
            .iter()
            .copied()
            .chain([&*request.key])
            .chain(values.iter().map(String::as_str));
        let words = Vec::from_iter(words.map(str::as_bytes));
        let AttemptResult { result, answered_by } = self.call_primary(route, &words).await;
        let result = result.and_then(|reply| match reply {
            Value::Okay => Ok(RegisterReply::Written),
            Value::BulkString(value) => Ok(RegisterReply::Value(Some(register_value(&value)))),
            Value::Nil if request.call == RegisterCall::Read => Ok(RegisterReply::Value(None)),
            Value::Nil => Ok(RegisterReply::Mismatch),
            _ => Err(CallFailure::unknown("unexpected reply")),
        });
        AttemptResult { result, answered_by }
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        let args: [&[u8]; 3] = [b"SET", &self.fence, b"1"];
        self.call_primary(&Route::default(), &args).await.map(drop)
    }

    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        let mut items: Vec<ReadItem> = Vec::new();
        loop {
            let (from, to) = (items.len().to_string(), (items.len() + PAGE - 1).to_string());
            let args: [&[u8]; 4] = [b"LRANGE", log.as_bytes(), from.as_bytes(), to.as_bytes()];
            let AttemptResult { result, answered_by } = self.call_primary(&Route::default(), &args).await;
            let page = match result {
                Ok(Value::Array(page)) => page,
                Ok(_) => return AttemptResult::failed(CallFailure::refused("unexpected reply to LRANGE")),
                Err(failure) => return AttemptResult::failed(failure),
            };
            let count = page.len();
            for (position, word) in (items.len() as u64 + 1..).zip(page) {
                let Value::BulkString(body) = word else {
                    return AttemptResult::failed(CallFailure::refused("unexpected reply to LRANGE"));
                };
                items.push(ReadItem {
                    position,
                    author: 0,
                    item: payload::decode(&body),
                    hash: payload::hash(&body),
                });
            }
            if count < PAGE {
                return AttemptResult::ok(items, answered_by);
            }
            if items.len() >= ITEMS_MAX {
                return AttemptResult::failed(CallFailure::refused("log not read to its end"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_node_state_errors_are_definite_failures() {
        for (error, definitely_failed, retryable) in [
            (
                "READONLY You can't write against a read only replica. script: x",
                true,
                true,
            ),
            ("LOADING Redis is loading the dataset in memory", true, true),
            ("FENCED", true, false),
            ("UNKILLABLE something", false, true),
        ] {
            let failure = classify(error);
            assert_eq!(
                (failure.definitely_failed, failure.retryable),
                (definitely_failed, retryable),
                "{error}"
            );
        }
    }
}
