//! Tests what only the gRPC server can refuse: unknown methods, undecodable bodies and protocol headers.

use std::{net::SocketAddr, time::Duration};

use firedrill_proto::chat::v1::{
    OpenSessionRequest, SendRequest, SignUpRequest, StatusRequest, SubscribeRequest, admin_client::AdminClient,
    messaging_client::MessagingClient,
};
use target_service::{
    grpc::{RawCodec, from_status},
    node::{PROTOCOL_HEADER, Reason},
};
use tonic::{Code, Status, transport::Channel};

use crate::program::single_node;

/// Generous timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(120);

struct SingleNode {
    messaging: MessagingClient<Channel>,
    admin: AdminClient<Channel>,
    address: SocketAddr,
}

/// A user with an open session.
#[derive(Clone, Copy)]
struct TestUser {
    user: u64,
    session: u64,
}

impl TestUser {
    fn subscribe(self, after: u64) -> SubscribeRequest {
        SubscribeRequest {
            user: self.user,
            device: 1,
            session: self.session,
            after,
            ..SubscribeRequest::default()
        }
    }

    fn message(self, to: u64, client_id: u64) -> SendRequest {
        SendRequest {
            sender: self.user,
            device: 1,
            session: self.session,
            recipient: to,
            client_id,
            body: "x".into(),
            ..SendRequest::default()
        }
    }
}

impl SingleNode {
    async fn of(address: SocketAddr) -> Self {
        let channel = connect(address).await;
        let mut node = Self {
            messaging: MessagingClient::new(channel.clone()),
            admin: AdminClient::new(channel),
            address,
        };
        // The node leads both shards once it has elected itself.
        while node.messaging.sign_up(sign_up("10000001")).await.is_err()
            || node.messaging.sign_up(sign_up("10000002")).await.is_err()
            || !node.leads().await
        {
            tokio::task::yield_now().await;
        }
        node
    }

    async fn leads(&mut self) -> bool {
        let status = self.admin.status(StatusRequest {}).await.unwrap().into_inner();
        status.shards.iter().all(|shard| shard.leader == 1)
    }

    async fn test_user(&mut self, phone: &str) -> TestUser {
        let user = self.messaging.sign_up(sign_up(phone)).await.unwrap().into_inner().user;
        let open = log_in(user, 1);
        let session = self.messaging.open_session(open).await.unwrap().into_inner().session;
        TestUser { user, session }
    }
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

fn log_in(user: u64, client_nonce: u64) -> OpenSessionRequest {
    OpenSessionRequest {
        user,
        device: 1,
        client_nonce,
        ..OpenSessionRequest::default()
    }
}

fn sign_up(phone: &str) -> SignUpRequest {
    SignUpRequest {
        phone: phone.to_owned(),
        ..SignUpRequest::default()
    }
}

/// Returns the reason of a refusal, which must be one that the API defines.
fn reason<T: std::fmt::Debug>(answer: Result<T, Status>) -> Reason {
    let status = answer.unwrap_err();
    let refusal = from_status(&status).unwrap_or_else(|| panic!("not a refusal defined by the API: {status:?}"));
    assert!(!refusal.message.is_empty());
    refusal.reason
}

/// Runs `work` against a new single-node cluster, with a timeout.
fn with_node(work: impl AsyncFnOnce(SingleNode)) {
    // Dropped at the end of this function, outside the runtime.
    let node = single_node(2, "");
    let address = node.client_address();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let work = async { work(SingleNode::of(address).await).await };
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, work).await })
        .expect("test timed out");
}

#[test]
fn unknown_methods_and_malformed_bodies_are_rejected() {
    with_node(async |it| {
        let mut raw = tonic::client::Grpc::new(connect(it.address).await);
        for (path, body, code, expected) in [
            ("/chat.v2.Messaging/Send", &b""[..], Code::Unimplemented, None),
            ("/chat.v1.Messaging/Teleport", b"", Code::Unimplemented, None),
            (
                "/chat.v1.Messaging/Send",
                b"\xff\xff\xff\xff",
                Code::InvalidArgument,
                Some(Reason::Invalid),
            ),
            (
                "/chat.v1.Messaging/Subscribe",
                b"\xff",
                Code::InvalidArgument,
                Some(Reason::Invalid),
            ),
        ] {
            raw.ready().await.unwrap();
            let request = tonic::Request::new(bytes::Bytes::copy_from_slice(body));
            let path = path.parse().unwrap();
            let answer = raw.unary(request, path, RawCodec).await;
            let status = answer.unwrap_err();
            let actual = from_status(&status).map(|refusal| refusal.reason);
            assert_eq!((status.code(), actual), (code, expected), "{body:?}");
        }
    });
}

#[test]
fn unsupported_version_is_refused_on_every_call() {
    with_node(async |mut it| {
        let ann = it.test_user("20000001").await;
        let bob = it.test_user("20000002").await;
        for (id, header, expected) in [
            (1, "3-4", Some(Reason::UnsupportedVersion)),
            (2, "x", Some(Reason::Invalid)),
            (3, "", Some(Reason::Invalid)),
            (4, "2-1", Some(Reason::Invalid)),
            (5, "1", None),
            (6, "2-9", None),
        ] {
            let mut send = tonic::Request::new(ann.message(bob.user, id));
            let mut status = tonic::Request::new(StatusRequest {});
            let mut subscribe = tonic::Request::new(ann.subscribe(0));
            for metadata in [send.metadata_mut(), status.metadata_mut(), subscribe.metadata_mut()] {
                metadata.insert(PROTOCOL_HEADER, header.parse().unwrap());
            }
            let sent = it.messaging.send(send).await.map(|answer| negotiated_version(&answer));
            let status_result = it.admin.status(status).await.map(|answer| negotiated_version(&answer));
            let subscribed = it
                .messaging
                .subscribe(subscribe)
                .await
                .map(|answer| negotiated_version(&answer));
            for answer in [sent, status_result, subscribed] {
                match expected {
                    Some(expected) => assert_eq!(reason(answer), expected, "{header:?}"),
                    None => assert_eq!(answer.unwrap(), header[..1], "expected the highest common version"),
                }
            }
        }
    });
}

/// Returns the protocol version negotiated in a response.
fn negotiated_version<T>(answer: &tonic::Response<T>) -> String {
    let negotiated_version = answer.metadata().get(PROTOCOL_HEADER).unwrap();
    negotiated_version.to_str().unwrap().to_owned()
}
