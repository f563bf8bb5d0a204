//! Tests of forged and replaced sessions.

use super::*;

#[tokio::test(start_paused = true)]
async fn guessed_sessions_are_rejected_everywhere() {
    let cluster = Cluster::start(3, 2, |_| {});
    let (a, b) = cluster.two_users().await;
    let account = ids::owner(a.user, 2);
    let real = a.sessions[&1];
    // Try plain counters, neighbours of a real id, and other devices' sessions.
    let mut guesses: Vec<u64> = (1..50).map(|counter| ids::session_id(account, counter)).collect();
    guesses.extend((1..50).flat_map(|step| [real + step, real - step]));
    guesses.extend([0, u64::MAX, a.sessions[&2], b.sessions[&1]]);
    let home = ids::owner(ids::conversation_id(a.user, b.user), 2);
    let (home, account) = (cluster.leader(home).await, cluster.leader(account).await);
    for guess in guesses {
        let caller = Some(Caller {
            session: guess,
            ..a.caller(1)
        });
        let send = SendRequest {
            session: guess,
            ..a.message(&b, 1)
        };
        let subscribe = SubscribeRequest {
            session: guess,
            ..a.subscribe(1, 0)
        };
        let acknowledge = AcknowledgeRequest {
            session: guess,
            ..a.acknowledge(1, 1)
        };
        let open = OpenRequest {
            caller,
            ..OpenRequest::default()
        };
        let contacts = ContactsRequest {
            caller,
            ..ContactsRequest::default()
        };
        let history = HistoryRequest { caller, ..a.read(&b) };
        let (home, account) = (cluster.handle(home), cluster.handle(account));
        let refused = [
            home.refusal(send).await,
            home.refusal(history).await,
            account.refusal(subscribe).await,
            account.refusal(acknowledge).await,
            account.refusal(open).await,
            account.refusal(contacts).await,
        ];
        assert!(
            refused.iter().all(|it| it.reason == Reason::NoSuchSession),
            "{guess:x}: {refused:?}"
        );
    }
    // The real session still works.
    assert_eq!(cluster.send(&a, &b, 1).await.position, 1);
}

#[tokio::test(start_paused = true)]
async fn changing_session_key_invalidates_sessions() {
    let mut cluster = Cluster::start(1, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send(&a, &b, 1).await;
    cluster.crash(1, false);
    let key = "000102030405060708090a0b0c0d0e0f".to_owned();
    cluster.configs.get_mut(&1).unwrap().session_key = key;
    cluster.start_node(1);
    let leader = cluster.leader(0).await;
    let refused = cluster.send_at(leader, &a, &b, 2).await.unwrap_err();
    assert_eq!(refused.reason, Reason::NoSuchSession);
    let again = cluster.new_user("15550001").await;
    assert_eq!(again.user, a.user);
    assert_ne!(again.sessions, a.sessions);
    assert_eq!(cluster.send(&again, &b, 2).await.position, 2);
}

/// Covers conversations on the account's own shard and on other shards.
#[tokio::test(start_paused = true)]
async fn replaced_session_cannot_send_or_read_on_any_shard() {
    let cluster = Cluster::start(3, 4, |_| {});
    let a = cluster.new_user("15550001").await;
    cluster.upgraded().await;
    let mut others = BTreeMap::new();
    for number in 15_560_000..15_560_100 {
        let other = cluster.new_user(&number.to_string()).await;
        others
            .entry(ids::owner(ids::conversation_id(a.user, other.user), 4))
            .or_insert(other);
        if others.len() == 4 {
            break;
        }
    }
    for (home, other) in &others {
        cluster.send(&a, other, u64::from(*home) + 1).await;
    }
    let session = cluster.rpc(login(a.user, 1, 1, 99)).await.session;
    let mut new = a.clone();
    new.sessions.insert(1, session);
    for shard in 0..4 {
        cluster.converge(shard).await;
    }
    for (home, other) in &others {
        let leader = cluster.handle(cluster.leader(*home).await);
        let refused = [
            leader.refusal(a.message(other, 1 << 40)).await,
            leader.refusal(a.read(other)).await,
        ];
        assert!(
            refused.iter().all(|it| it.reason == Reason::SessionEnded),
            "shard {home}: {refused:?}"
        );
        let first = leader.ask(a.message(other, u64::from(*home) + 1)).await;
        assert!(
            first.unwrap().repeated,
            "a repeated send still returns its first result"
        );
        assert!(leader.ask(new.read(other)).await.is_ok());
    }
}
