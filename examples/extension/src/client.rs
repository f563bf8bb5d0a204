//! The `redis_streams` client. Each log is a stream on the first node, and an item's position is its entry ID.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use firedrill::{
    history::ReadItem,
    system::clients::{ClientInfo, ClientNode},
    workload::{
        Route,
        client::{AttemptResult, CallFailure, OpClient, Put},
        payload,
    },
};

use crate::resp::{self, Error};

firedrill::system::register_client!(ClientInfo {
    name: "redis_streams",
    description: "appends items to streams on one node of Redis 7 or later, and reads the streams back",
    stores_items: true,
    open: |nodes, _| Arc::new(RedisStreams(nodes[0].clone())),
    status_probe: None,
});

/// Once this key exists, puts are rejected.
const FENCE: &[u8] = b"firedrill:fence";
/// Checks the fence and appends atomically, so that a put that is still in transit cannot land after the final read.
/// `0-*` numbers the entries 0-1, 0-2 and so on.
const PUT: &[u8] = b"
if redis.call('EXISTS', KEYS[2]) == 1 then return redis.error_reply('FENCED the run has ended') end
return redis.call('XADD', KEYS[1], '0-*', 'body', ARGV[1])";
/// Errors that Redis returns before it writes anything.
const REFUSALS: &[&str] = &["FENCED", "LOADING", "MISCONF", "NOREPLICAS", "OOM", "READONLY"];

struct RedisStreams(ClientNode);

impl RedisStreams {
    /// Makes one attempt. `parse` returns `None` for an unexpected reply.
    async fn call<T>(&self, command: &[&[u8]], parse: fn(&[Vec<u8>]) -> Option<T>) -> AttemptResult<T> {
        // `refused` promises that the command had no effect and never will. In any doubt, the outcome is unknown.
        let failure = match resp::call(self.0.address, command).await.map(|reply| parse(&reply)) {
            Ok(Some(value)) => return AttemptResult::ok(value, Some(self.0.name.clone())),
            Ok(None) => CallFailure::unknown("unexpected reply"),
            Err(Error::NotSent(_)) => CallFailure::refused("not connected"),
            Err(Error::NoReply(_)) => CallFailure::unknown("connection lost"),
            Err(Error::Reply(code)) if REFUSALS.contains(&code.as_str()) => CallFailure::refused(code),
            Err(Error::Reply(code)) => CallFailure::unknown(code),
        };
        AttemptResult::failed(failure)
    }
}

#[async_trait]
impl OpClient for RedisStreams {
    // Repeating an XADD that may have succeeded could store the item twice.
    fn idempotent(&self) -> bool {
        false
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        // Attributes the attempt to the node even if it never replies.
        route.set_node(&self.0.name);
        let command = [b"EVAL", PUT, b"2", put.log.as_bytes(), FENCE, &put.body];
        self.call(&command, |reply| position(reply.first()?).map(Some)).await
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        self.call(&[b"SET", FENCE, b"1"], |_| Some(())).await
    }

    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        let command = [b"XRANGE", log.as_bytes(), b"-", b"+"];
        self.call(&command, |reply| reply.chunks(3).map(item).collect()).await
    }
}

fn position(id: &[u8]) -> Option<u64> {
    str::from_utf8(id).ok()?.strip_prefix("0-")?.parse().ok()
}

fn item(entry: &[Vec<u8>]) -> Option<ReadItem> {
    let [id, _field, body] = entry else { return None };
    Some(ReadItem {
        position: position(id)?,
        author: 0,
        item: payload::decode(body),
        hash: payload::hash(body),
    })
}
