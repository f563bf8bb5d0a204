//! Tests of sign-up with a slow or failing SMS provider, delivery to the sender's own devices, and presence.

use super::*;

const PHONE: &str = "15550007";

fn request_code() -> RequestCodeRequest {
    RequestCodeRequest {
        phone: PHONE.to_owned(),
        epoch: 1,
    }
}

fn sign_up(code: &str) -> SignUpRequest {
    SignUpRequest {
        phone: PHONE.to_owned(),
        epoch: 1,
        code: code.to_owned(),
    }
}

#[tokio::test(start_paused = true)]
async fn sms_outage_affects_only_sign_ups() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    for node in cluster.nodes() {
        cluster
            .restart(node, |config| config.verification.required = true)
            .await;
    }
    let leader = cluster.handle(cluster.leader(0).await);
    let refused = leader.refusal(sign_up("")).await;
    assert_eq!(refused.reason, Reason::WrongCode);

    let down = SetVerificationRequest {
        delay_ms: 500,
        failing: true,
    };
    leader.ask(down).await.unwrap();
    let started = cluster.clock.now();
    let (refused, sent) = tokio::join!(leader.ask(request_code()), leader.ask(a.message(&b, 1)));
    let refused = refused.unwrap_err();
    assert_eq!(refused.reason, Reason::VerificationDown);
    assert!(refused.retry_after.is_some());
    assert!(cluster.clock.now() - started >= Duration::from_millis(500));
    assert_eq!(sent.unwrap().position, 1);

    let slow = SetVerificationRequest {
        delay_ms: 700,
        failing: false,
    };
    let before = leader.ask(slow).await.unwrap();
    assert_eq!((before.delay_ms, before.failing), (500, true));
    let started = cluster.clock.now();
    let issued = leader.ask(request_code()).await.unwrap();
    assert!(cluster.clock.now() - started >= Duration::from_millis(700));
    let first = leader.ask(sign_up(&issued.code)).await.unwrap();
    let again = leader.ask(sign_up(&issued.code)).await.unwrap();
    assert_eq!((first.created, again.created, again.user), (true, false, first.user));
}

#[tokio::test(start_paused = true)]
async fn login_requires_credential_when_verification_is_on() {
    let cluster = Cluster::start(3, 1, |config| config.verification.required = true);
    let leader = cluster.handle(cluster.leader(0).await);
    let code = leader.ask(request_code()).await.unwrap().code;
    let signed_up = leader.ask(sign_up(&code)).await.unwrap();
    let log_in = |credential| OpenSessionRequest {
        user: signed_up.user,
        device: 1,
        epoch: 1,
        client_nonce: 1,
        credential,
    };
    let opened = leader.ask(log_in(signed_up.credential)).await;
    let session = opened.unwrap().session;
    for guess in [0, signed_up.user, signed_up.credential + 1, session] {
        let refused = leader.refusal(log_in(guess)).await;
        assert_eq!(refused.reason, Reason::WrongCode, "{refused}");
    }
    let again = leader.ask(sign_up(&code)).await.unwrap();
    assert_eq!(
        again.credential, signed_up.credential,
        "the user's second phone gets the same credential"
    );
}

#[tokio::test(start_paused = true)]
async fn concurrent_sign_ups_create_one_account() {
    let cluster = Cluster::start(3, 1, |_| {});
    cluster.leader(0).await;
    let mut tasks = Vec::new();
    for _ in 0..5 {
        for node in cluster.nodes() {
            tasks.push(cluster.handle(node).spawn(sign_up("")));
        }
    }
    let mut users = Vec::new();
    let mut created = 0;
    for task in tasks {
        if let Ok(answer) = task.await.unwrap() {
            let answer: firedrill_proto::chat::v1::SignUpResponse = answer.decode().unwrap();
            users.push(answer.user);
            created += u32::from(answer.created);
        }
    }
    assert!(users.len() >= 5, "the leader answered");
    users.dedup();
    assert_eq!((users.len(), created), (1, 1));
}

async fn presence(cluster: &Cluster, of: &TestUser) -> Vec<(u32, bool, u64)> {
    let request = PresenceRequest {
        user: of.user,
        epoch: 1,
        caller: Some(of.caller(1)),
    };
    let answer = cluster.rpc(request).await;
    let devices = answer.devices.into_iter();
    devices.map(|it| (it.device, it.online, it.unacknowledged)).collect()
}

#[tokio::test(start_paused = true)]
async fn dead_connection_loses_no_messages() {
    let cluster = Cluster::start(3, 2, |config| config.timing.presence_ms = 2000);
    let (a, b) = cluster.two_users().await;
    let request = b.subscribe(1, 0);
    // This stream is never read, as if its connection were dead.
    let dead = cluster.subscribe(request).await;
    assert_eq!(presence(&cluster, &b).await, [(1, true, 0), (2, false, 0)]);
    cluster.send_all(&a, &b, 1..=100).await;
    cluster
        .wait("delivery", async || presence(&cluster, &b).await[0].2 == 100)
        .await;
    assert!(
        !presence(&cluster, &b).await[0].1,
        "a device with a full stream is offline"
    );
    drop(dead);
    let (shown, _) = cluster.deliveries(&b, 1, 0).await;
    assert_sequence(1..=100, shown.iter().map(|delivery| delivery.client_id));
    let (own, _) = cluster.deliveries(&a, 2, 0).await;
    assert_sequence(1..=100, own.iter().map(|delivery| delivery.client_id));
}

#[tokio::test(start_paused = true)]
async fn repeated_ack_keeps_device_online() {
    let cluster = Cluster::start(3, 1, |config| config.timing.presence_ms = 2000);
    let a = cluster.new_user("15550001").await;
    let mut stream = cluster.subscribe(a.subscribe(1, 0)).await;
    let reader = tokio::spawn(async move { while stream.recv().await.is_some() {} });
    for _ in 0..4 {
        cluster.sleep_ms(1500).await;
        cluster.rpc(a.acknowledge(1, 0)).await;
        assert!(presence(&cluster, &a).await[0].1);
    }
    cluster.sleep_ms(2500).await;
    assert!(!presence(&cluster, &a).await[0].1, "silent for too long");
    reader.abort();
    let unknown_user = PresenceRequest {
        user: 77,
        epoch: 1,
        caller: Some(a.caller(1)),
    };
    let leader = cluster.handle(cluster.leader(0).await);
    let refused = leader.refusal(unknown_user).await;
    assert_eq!(refused.reason, Reason::NoSuchUser);
}

#[tokio::test(start_paused = true)]
async fn presence_requires_a_valid_session() {
    let cluster = Cluster::start(3, 4, |_| {});
    let a = cluster.new_user("15550001").await;
    let shard_of = |user| chat_state::chat::ids::owner(user, 4);
    let mut b = cluster.new_user("15550002").await;
    for n in 3.. {
        if shard_of(b.user) != shard_of(a.user) {
            break;
        }
        b = cluster.new_user(&format!("1555{n:04}")).await;
    }
    // Query the caller's own shard, and a shard that does not know the caller.
    for of in [&a, &b] {
        let ask = async |caller: Option<Caller>| {
            let request = PresenceRequest {
                user: of.user,
                epoch: 1,
                caller,
            };
            let leader = cluster.leader(shard_of(of.user)).await;
            cluster.handle(leader).ask(request).await
        };
        let guessed = Caller {
            session: a.sessions[&1] ^ (1 << 48),
            ..a.caller(1)
        };
        let other_users = Caller {
            session: b.sessions[&1],
            ..a.caller(1)
        };
        for (caller, reason) in [
            (None, Reason::NoSuchDevice),
            (Some(Caller::default()), Reason::NoSuchDevice),
            (Some(guessed), Reason::NoSuchSession),
            (Some(other_users), Reason::NoSuchSession),
        ] {
            assert_eq!(ask(caller).await.unwrap_err().reason, reason, "{caller:?}");
        }
        assert_eq!(ask(Some(a.caller(1))).await.unwrap().devices.len(), 2);
    }
}
