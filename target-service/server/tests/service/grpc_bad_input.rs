//! Tests what only the gRPC server can refuse: unknown methods, undecodable bodies and protocol headers.

use firedrill_proto::chat::v1::{
    SendRequest, StatusRequest, SubscribeRequest, admin_client::AdminClient, messaging_client::MessagingClient,
};
use target_service::{
    grpc::{RawCodec, from_status},
    node::{PROTOCOL_HEADER, Reason},
};
use tonic::{Code, Request, Response, Status, transport::Channel};

use crate::program::{client_of, sign_up, single_node};

async fn connect(address: std::net::SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

#[tokio::test]
async fn unknown_methods_and_malformed_bodies_are_rejected() {
    let node = tokio::task::spawn_blocking(|| single_node(1, "")).await.unwrap();
    let mut raw = tonic::client::Grpc::new(connect(node.client_address()).await);
    let (unknown, invalid) = (
        (Code::Unimplemented, None),
        (Code::InvalidArgument, Some(Reason::Invalid)),
    );
    for (path, body, expected) in [
        ("/chat.v2.Messaging/Send", &b""[..], unknown),
        ("/chat.v1.Messaging/Teleport", b"", unknown),
        ("/chat.v1.Messaging/Send", b"\xff\xff\xff\xff", invalid),
        ("/chat.v1.Messaging/Subscribe", b"\xff", invalid),
    ] {
        raw.ready().await.unwrap();
        let request = Request::new(bytes::Bytes::from_static(body));
        let status = raw.unary(request, path.parse().unwrap(), RawCodec).await.unwrap_err();
        let reason = from_status(&status).map(|refusal| refusal.reason);
        assert_eq!((status.code(), reason), expected, "{body:?}");
    }
}

fn with_versions<T>(message: T, header: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(PROTOCOL_HEADER, header.parse().unwrap());
    request
}

/// Returns the negotiated protocol version, or the reason of a refusal, which must be one that the API defines.
fn negotiated<T>(answer: Result<Response<T>, Status>) -> Result<String, Reason> {
    let answer = answer.map_err(|status| from_status(&status).expect("a refusal").reason)?;
    let version = answer.metadata().get(PROTOCOL_HEADER).unwrap();
    Ok(version.to_str().unwrap().to_owned())
}

#[tokio::test]
async fn unsupported_version_is_refused_on_every_call() {
    let node = tokio::task::spawn_blocking(|| single_node(1, "")).await.unwrap();
    let (client, channel) = (client_of(node.client_address()), connect(node.client_address()).await);
    let (mut messaging, mut admin) = (MessagingClient::new(channel.clone()), AdminClient::new(channel));
    let user = sign_up(&client, "20000001").await.user;
    let recipient = sign_up(&client, "20000002").await.user;
    let session = client.open_session(user, 1, 1).await.outcome.unwrap().session;
    for (client_id, header, expected) in [
        (1, "3-4", Err(Reason::UnsupportedVersion)),
        (2, "x", Err(Reason::Invalid)),
        (3, "", Err(Reason::Invalid)),
        (4, "2-1", Err(Reason::Invalid)),
        // The highest common version.
        (5, "1", Ok("1")),
        (6, "2-9", Ok("2")),
    ] {
        let send = SendRequest {
            sender: user,
            device: 1,
            session,
            recipient,
            client_id,
            body: "x".into(),
            ..SendRequest::default()
        };
        let subscribe = SubscribeRequest {
            user,
            device: 1,
            session,
            ..SubscribeRequest::default()
        };
        for answer in [
            negotiated(messaging.send(with_versions(send, header)).await),
            negotiated(admin.status(with_versions(StatusRequest {}, header)).await),
            negotiated(messaging.subscribe(with_versions(subscribe, header)).await),
        ] {
            assert_eq!(answer, expected.map(str::to_owned), "{header:?}");
        }
    }
}
