//! Tests the spans that nodes record for sampled calls.

use std::{assert_matches, sync::Once};

use firedrill_proto::chat::v1::peer_message::Message;
use opentelemetry::{
    Value,
    trace::{SpanId, Status},
};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};

use super::*;

/// The spans of all tests in this process. Each test uses its own trace id.
static SPANS: Mutex<Vec<SpanData>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Collect;

impl SpanExporter for Collect {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        SPANS.lock().unwrap().extend(batch);
        Ok(())
    }
}

/// Three nodes, and two users whose conversation is not on the recipient's shard.
struct Fixture {
    cluster: Cluster,
    sender: TestUser,
    recipient: TestUser,
    home: u32,
    trace: u128,
}

const SHARDS: u32 = 4;

impl Fixture {
    async fn start(trace: u128) -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            let provider = SdkTracerProvider::builder().with_simple_exporter(Collect);
            opentelemetry::global::set_tracer_provider(provider.build());
        });
        let cluster = Cluster::start(3, SHARDS, |_| {});
        let sender = cluster.new_user("15550000").await;
        for phone in 15_550_001..15_550_020 {
            let recipient = cluster.new_user(&phone.to_string()).await;
            let home = ids::owner(ids::conversation_id(sender.user, recipient.user), SHARDS);
            if home != ids::owner(recipient.user, SHARDS) {
                return Self {
                    cluster,
                    sender,
                    recipient,
                    home,
                    trace,
                };
            }
        }
        panic!("every conversation is on its recipient's shard");
    }

    /// Makes one attempt to send message 1 at `node`, under span `attempt` if that is given.
    async fn send(&self, node: u64, attempt: Option<u64>) -> Answer<SendResponse> {
        let (trace, remote) = (self.trace, true);
        let call = Call {
            trace: attempt.map(|span| TraceContext { trace, span, remote }),
            ..default_call()
        };
        let request = self.sender.message(&self.recipient, 1);
        self.cluster.handle(node).ask_with(request, call).await
    }

    /// Waits for the outboxes to drain, then connects the recipient's first device.
    async fn receive(&self) {
        self.cluster.sleep_ms(3000).await;
        assert_eq!(self.cluster.deliveries(&self.recipient, 1, 0).await.0.len(), 1);
    }

    /// Commits message 1 on the followers, kills the leader before it learns that, and returns the new leader.
    async fn lose_first_attempt(&mut self, attempt: Option<u64>) -> u64 {
        let leader = self.cluster.leader(self.home).await;
        *self.cluster.network.filter.lock().unwrap() = Some(Box::new(move |_, to, mut messages| {
            let acknowledges =
                |it: &Message| matches!(it, Message::Raft(raft) if raft.kind() == RaftMessageKind::AppendResponse);
            messages.retain(|it| to != leader || !it.message.as_ref().is_some_and(acknowledges));
            messages
        }));
        assert_eq!(self.send(leader, attempt).await.unwrap_err().reason, Reason::Maybe);
        self.cluster.crash(leader, true);
        self.cluster.sleep_ms(3000).await;
        self.cluster.leader(self.home).await
    }

    fn spans(&self) -> Vec<SpanData> {
        let mut spans = SPANS.lock().unwrap().clone();
        spans.retain(|span| span.span_context.trace_id() == self.trace.into());
        spans
    }

    fn children(&self, parent: SpanId, name: &str) -> Vec<SpanData> {
        let mut spans = self.spans();
        spans.retain(|span| span.parent_span_id == parent && span.name == name);
        spans
    }

    #[track_caller]
    fn child(&self, parent: SpanId, name: &str) -> SpanData {
        let mut children = self.children(parent, name);
        assert_eq!(children.len(), 1, "{name} in {:#?}", self.spans());
        children.remove(0)
    }

    /// Asserts that the leader and `followers` followers each synced the entry that was proposed under `parent`.
    #[track_caller]
    fn replication(&self, parent: SpanId, followers: usize) -> SpanData {
        let replicate = self.child(parent, "chat.replicate");
        self.child(id(&replicate), "chat.fsync");
        let appends = self.children(id(&replicate), "chat.append");
        assert_eq!(appends.len(), followers);
        for append in &appends {
            let fsync = self.child(id(append), "chat.fsync");
            assert!(append.parent_span_is_remote && !fsync.parent_span_is_remote);
            assert_eq!(
                attribute(&fsync, "chat.raft.index"),
                attribute(&replicate, "chat.raft.index")
            );
        }
        replicate
    }

    /// Returns the span that forwarded the message to the recipient's shard.
    fn forward(&self, replicate: &SpanData) -> SpanData {
        let shard = Value::from(ids::owner(self.recipient.user, SHARDS).to_string());
        let mut forwards = self.children(id(replicate), "chat.forward").into_iter();
        let to_recipient = forwards.find(|it| attribute(it, "messaging.destination.partition.id") == shard);
        to_recipient.expect("a forward span")
    }
}

fn id(span: &SpanData) -> SpanId {
    span.span_context.span_id()
}

#[track_caller]
fn attribute(span: &SpanData, key: &str) -> Value {
    let found = span.attributes.iter().find(|it| it.key.as_str() == key);
    found.unwrap_or_else(|| panic!("no {key} in {span:#?}")).value.clone()
}

#[tokio::test(start_paused = true)]
async fn message_is_traced_from_proposal_to_delivery() {
    let it = Fixture::start(u128::MAX - 1).await;
    let sent = it.send(it.cluster.leader(it.home).await, Some(1)).await.unwrap();
    it.receive().await;

    let commit = it.replication(1.into(), 2);
    assert_eq!(attribute(&commit, "chat.command"), "send".into());
    assert_matches!(attribute(&commit, "chat.raft.term"), Value::I64(1..));
    let forward = it.forward(&commit);
    assert_eq!(attribute(&forward, "chat.attempts"), Value::I64(1));
    let accept = it.replication(id(&forward), 2);
    let deliver = it.child(id(&accept), "chat.deliver");
    let message = format!("{}:{}", sent.conversation, sent.position);
    assert_eq!(attribute(&deliver, "messaging.message.id"), message.into());
    assert_eq!(attribute(&deliver, "chat.sequence"), Value::I64(1));
    assert!(it.spans().iter().all(|span| span.status == Status::Unset));

    let recorded = it.spans().len();
    it.cluster.send(&it.sender, &it.recipient, 2).await;
    it.cluster.deliveries(&it.recipient, 1, 1).await;
    assert_eq!(it.spans().len(), recorded, "an unsampled call joined the trace");
}

#[tokio::test(start_paused = true)]
async fn new_leader_continues_the_trace_of_a_killed_one() {
    let mut it = Fixture::start(2).await;
    it.lose_first_attempt(Some(1)).await;
    it.receive().await;

    let commit = it.replication(1.into(), 2);
    assert_matches!(commit.status, Status::Error { .. });
    let accept = it.replication(id(&it.forward(&commit)), 1);
    it.child(id(&accept), "chat.deliver");
}

#[tokio::test(start_paused = true)]
async fn duplicate_retry_shows_the_delivery_of_an_unsampled_first_attempt() {
    let mut it = Fixture::start(3).await;
    let leader = it.lose_first_attempt(None).await;
    assert!(it.send(leader, Some(2)).await.unwrap().repeated);
    it.receive().await;

    let retry = it.replication(2.into(), 1);
    it.child(id(&retry), "chat.deliver");
}

#[tokio::test(start_paused = true)]
async fn proposal_fails_when_leadership_is_lost() {
    let it = Fixture::start(4).await;
    let leader = it.cluster.leader(it.home).await;
    it.cluster.cut_off(leader);
    it.send(leader, Some(1)).await.unwrap_err();
    it.cluster.sleep_ms(3000).await;

    let proposal = it.replication(1.into(), 0);
    assert_matches!(proposal.status, Status::Error { .. });
    assert_eq!(attribute(&proposal, "error.type"), Reason::Maybe.as_str().into());
}
