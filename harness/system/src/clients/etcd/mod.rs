//! Client for etcd 3.4 or later, using its gRPC API.
//!
//! A put is a transaction that creates the key only if neither it nor the run's fence key exists. A retried put
//! therefore takes effect once, its position is the key's create revision, and no delayed put can take effect after the
//! fence.
//!
//! - `api`: the protobuf messages.
//! - `status`: node status queries.

mod api;
#[cfg(test)]
pub(super) mod fake;
mod status;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::history::{ReadItem, RegisterCall, RegisterReply};
use firedrill_workload::{
    Balancer, ReadMode, Route,
    client::{AttemptResult, CallFailure, OpClient, Put, RegisterRequest},
    payload,
};
use tonic::{Code, Status, client::Grpc, codegen::http::uri::PathAndQuery};
use tonic_prost::ProstCodec;

use self::api::{
    Compare, KeyValue, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TARGET_CREATE, TARGET_VALUE,
    TxnRequest, TxnResponse,
};
use super::{
    ClientNode, ClientOptions, balancer,
    channels::{Channels, resending, traced, transport_failure},
    fence_key, register_value,
};

pub(super) use status::status;

/// The name of etcd's single replica group.
pub const GROUP: &str = "etcd";
/// Keys per page of a read.
const PAGE: i64 = 500;
/// Maximum keys read from one log. A longer log fails to read.
const KEYS_MAX: usize = 2_000_000;
/// Maximum response size: one page of the largest bodies.
const RESPONSE_MAX: usize = 64 << 20;
/// Maximum length of an etcd error message recorded in the history, in characters.
const REASON_MAX: usize = 80;

/// A client of one cluster.
pub(super) struct Etcd {
    nodes: Vec<ClientNode>,
    balancer: Balancer,
    channels: Channels,
    fence: Bytes,
}

impl Etcd {
    pub(super) fn new(nodes: Vec<ClientNode>, options: &ClientOptions) -> Self {
        Self {
            fence: fence_key(options),
            channels: Channels::new(&nodes),
            balancer: balancer(&nodes),
            nodes,
        }
    }

    /// Makes one attempt on the node that the balancer picks.
    async fn call<Q, A>(&self, route: &Route, method: &'static str, request_body: Q) -> AttemptResult<A>
    where
        Q: prost::Message + Clone + 'static,
        A: prost::Message + Default + 'static,
    {
        let Some(attempt) = self.balancer.pick(route) else {
            return AttemptResult::failed(CallFailure::refused("no nodes"));
        };
        let node = &self.nodes[attempt.index];
        let channel = match self.channels.channel_to(attempt.index, node) {
            Ok(channel) => channel,
            Err(failure) => return AttemptResult::failed(failure),
        };
        let send = || async {
            let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(RESPONSE_MAX);
            grpc.ready()
                .await
                .map_err(|error| Status::from_error(Box::new(error)))?;
            let codec: ProstCodec<Q, A> = ProstCodec::default();
            let path = PathAndQuery::from_static(method);
            grpc.unary(traced(request_body.clone()), path, codec).await
        };
        let result = resending(send)
            .await
            .map(tonic::Response::into_inner)
            .map_err(|status| classify(&status));
        let answered_by = result.is_ok().then(|| node.name.clone());
        // A non-retryable error is caused by the request, so it does not count against the node.
        if result.as_ref().map_or_else(|failure| !failure.retryable, |_| true) {
            attempt.succeeded();
        }
        AttemptResult { result, answered_by }
    }

    async fn read_all(&self, log: &str, route: &Route) -> AttemptResult<Vec<ReadItem>> {
        let prefix = prefix(log);
        let (mut key, range_end) = (Bytes::from(prefix.clone()), after_prefix(&prefix));
        let mut revision = 0;
        let mut items = Vec::new();
        loop {
            // Read all pages at the first page's revision to get a consistent snapshot.
            let request_body = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                serializable: false,
            };
            let page: AttemptResult<RangeResponse> = self.call(route, "/etcdserverpb.KV/Range", request_body).await;
            let (page, answered_by) = match page.result {
                Ok(response) => (response, page.answered_by),
                Err(failure) => return AttemptResult::failed(failure),
            };
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            items.extend(page.kvs.iter().map(item));
            match last {
                _ if !page.more => {
                    items.sort_unstable_by_key(|item| item.position);
                    return AttemptResult::ok(items, answered_by);
                }
                Some(last) if revision != 0 && items.len() < KEYS_MAX => {
                    key = [&last[..], &[0]].concat().into();
                }
                _ => return AttemptResult::failed(CallFailure::refused("log not read to its end")),
            }
        }
    }
}

#[async_trait]
impl OpClient for Etcd {
    fn close_connections(&self) {
        self.channels.close();
    }

    fn shards(&self) -> Vec<String> {
        vec![GROUP.to_owned()]
    }

    fn shard_of(&self, _log: &str) -> String {
        GROUP.to_owned()
    }

    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }

    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let key = Bytes::from(format!("{}{:016x}", prefix(&put.log), put.item));
        let absent = |key: &Bytes| Compare {
            target: TARGET_CREATE,
            key: key.clone(),
            create_revision: Some(0),
            value: None,
        };
        let request_body = TxnRequest {
            compare: vec![absent(&key), absent(&self.fence)],
            success: vec![RequestOp {
                put: Some(PutRequest {
                    key: key.clone(),
                    value: put.body.clone(),
                }),
                range: None,
            }],
            failure: vec![RequestOp {
                range: Some(RangeRequest {
                    key,
                    ..RangeRequest::default()
                }),
                put: None,
            }],
        };
        let answered: AttemptResult<TxnResponse> = self.call(route, "/etcdserverpb.KV/Txn", request_body).await;
        let answered_by = answered.answered_by;
        match answered.result.map(|response| create_revision(&response)) {
            Ok(Some(position)) => AttemptResult::ok(Some(position), answered_by),
            Ok(None) => AttemptResult::failed(CallFailure::rejected("fenced")),
            Err(failure) => AttemptResult::failed(failure),
        }
    }

    fn enable_registers(&self, _: &[ReadMode]) -> Result<(), String> {
        Ok(())
    }

    async fn register(&self, request: &RegisterRequest, route: &Route) -> AttemptResult<RegisterReply> {
        let key = Bytes::from(format!("firedrill/{}", request.key));
        let put = |value: u64| PutRequest {
            key: key.clone(),
            value: value.to_string().into(),
        };
        match request.call {
            RegisterCall::Read => {
                let range = RangeRequest {
                    key,
                    serializable: request.mode == ReadMode::Local,
                    ..RangeRequest::default()
                };
                let answer = self.call(route, "/etcdserverpb.KV/Range", range).await;
                answer.map(|it: RangeResponse| RegisterReply::Value(it.kvs.first().map(|it| register_value(&it.value))))
            }
            RegisterCall::Write(value) => {
                let answer = self.call(route, "/etcdserverpb.KV/Put", put(value)).await;
                answer.map(|_: PutResponse| RegisterReply::Written)
            }
            RegisterCall::CompareAndSet(old, new) => {
                let transaction = TxnRequest {
                    success: vec![RequestOp {
                        put: Some(put(new)),
                        range: None,
                    }],
                    compare: vec![Compare {
                        target: TARGET_VALUE,
                        key,
                        create_revision: None,
                        value: Some(old.to_string().into()),
                    }],
                    failure: Vec::new(),
                };
                let answer = self.call(route, "/etcdserverpb.KV/Txn", transaction).await;
                answer.map(|it: TxnResponse| {
                    if it.succeeded {
                        RegisterReply::Written
                    } else {
                        RegisterReply::Mismatch
                    }
                })
            }
        }
    }

    /// The health check: a linearizable read, which only a member in contact with a quorum can answer.
    async fn request(&self, route: &Route) -> AttemptResult<()> {
        let request_body = RangeRequest {
            key: self.fence.clone(),
            ..RangeRequest::default()
        };
        let answered: AttemptResult<RangeResponse> = self.call(route, "/etcdserverpb.KV/Range", request_body).await;
        answered.map(drop)
    }

    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        let request_body = PutRequest {
            key: self.fence.clone(),
            value: Bytes::from_static(b"1"),
        };
        let answered: AttemptResult<PutResponse> =
            self.call(&Route::default(), "/etcdserverpb.KV/Put", request_body).await;
        answered.map(drop)
    }

    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        self.read_all(log, &Route::default()).await
    }

    fn reads_through_nodes(&self) -> bool {
        true
    }

    /// A member answers even a linearizable read from its own store.
    async fn read_through(&self, node: usize, log: &str) -> AttemptResult<Vec<ReadItem>> {
        self.read_all(log, &Route::pinned(node)).await
    }
}

/// Returns the key's create revision, or `None` if the fence prevented the put.
fn create_revision(answer: &TxnResponse) -> Option<u64> {
    let revision = if answer.succeeded {
        answer.header.as_ref()?.revision
    } else {
        let existing = answer.responses.iter().find_map(|response| response.range.as_ref())?;
        existing.kvs.first()?.create_revision
    };
    u64::try_from(revision).ok()
}

/// Classifies an error. A request that etcd rejects before proposing it definitely had no effect. After a timeout, a
/// leader change or a lost connection, the outcome is unknown.
fn classify(status: &Status) -> CallFailure {
    if let Some(failure) = transport_failure(status) {
        return failure;
    }
    let reason: String = status.message().chars().take(REASON_MAX).collect();
    let failure = match status.code() {
        Code::ResourceExhausted => CallFailure::refused(reason),
        Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => CallFailure::rejected(reason),
        _ => CallFailure::unknown(reason),
    };
    failure.with_detail(status.message())
}

fn item(kv: &KeyValue) -> ReadItem {
    ReadItem {
        position: u64::try_from(kv.create_revision).unwrap_or(0),
        author: 0,
        item: payload::decode(&kv.value),
        hash: payload::hash(&kv.value),
    }
}

fn prefix(log: &str) -> String {
    format!("firedrill/{log}/")
}

/// Returns the first key after all keys that start with `prefix`, which must end with a slash.
fn after_prefix(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_before_proposal_are_definite_failures() {
        for (status, definitely_failed, retryable) in [
            (Status::unavailable("etcdserver: leader changed"), false, true),
            (Status::deadline_exceeded("etcdserver: request timed out"), false, true),
            (Status::resource_exhausted("etcdserver: too many requests"), true, true),
            (Status::invalid_argument("etcdserver: key is not provided"), true, false),
            (Status::unknown("raft proposal dropped"), false, true),
        ] {
            let failure = classify(&status);
            assert_eq!(
                (failure.definitely_failed, failure.retryable),
                (definitely_failed, retryable),
                "{status}"
            );
            assert_eq!(failure.reason, status.message());
        }
    }

    #[test]
    fn prefix_range_excludes_other_logs() {
        let prefix = prefix("k:0-1");
        let end = after_prefix(&prefix);
        let is_in = |key: &str| key.as_bytes() >= prefix.as_bytes() && key.as_bytes() < &end[..];
        assert!(is_in(&format!("{prefix}ffff")) && is_in(&format!("{prefix}0")));
        assert!(!is_in("firedrill/k:0-10/0") && !is_in("firedrill/k:0-2/0"));
    }
}
