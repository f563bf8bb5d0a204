//! Tests of group size limits, group fan-out and opening the app, under crashes and loss of quorum.

use std::{collections::BTreeSet, time::Duration};

use chat_state::chat::{ids, validate::GROUP_MEMBERS_MAX};
use firedrill_proto::chat::v1::{ChangeGroupRequest, GroupChangeKind, SendRequest};

use super::cluster::{Cluster, TestUser, assert_sequence, default_call, rpc};
use crate::{ClientApi as _, NodeHandle, Reason};

fn change(by: &TestUser, kind: GroupChangeKind, group: u64, users: Vec<u64>) -> ChangeGroupRequest {
    ChangeGroupRequest {
        caller: Some(by.caller(1)),
        client_id: 1,
        kind: kind.into(),
        group,
        users,
        open: true,
        epoch: 1,
    }
}

pub(super) async fn create_group(cluster: &Cluster, by: &TestUser, users: Vec<u64>) -> u64 {
    let request = change(by, GroupChangeKind::GroupCreate, 0, users);
    let made = rpc!(cluster, change_group, request);
    made.await.group
}

#[tokio::test(start_paused = true)]
async fn concurrent_joins_respect_limit_across_failover() {
    let mut cluster = Cluster::start(3, 1, |config| config.bounds.group_members = 4);
    let mut people = Vec::new();
    for n in 0..9 {
        people.push(cluster.new_user(&format!("1555000{n}")).await);
    }
    let group = create_group(&cluster, &people[0], Vec::new()).await;
    let mut joins = Vec::new();
    for person in &people[1..] {
        for node in cluster.nodes() {
            let (handle, request) = (
                cluster.handle(node),
                change(person, GroupChangeKind::GroupJoin, group, Vec::new()),
            );
            joins.push(tokio::spawn(async move {
                handle.change_group(request, default_call()).await
            }));
        }
    }
    tokio::task::yield_now().await;
    let leader = cluster.leader(0).await;
    cluster.crash(leader, true);
    for join in joins {
        drop(join.await.unwrap());
    }
    let (mut inside, mut outside) = (1, 0);
    for person in &people[1..] {
        let request = change(person, GroupChangeKind::GroupJoin, group, Vec::new());
        let join = async |node: NodeHandle| node.change_group(request.clone(), default_call()).await;
        let joined = cluster
            .decision(|it| it.reason != Reason::GroupFull, join)
            .await
            .is_ok();
        *(if joined { &mut inside } else { &mut outside }) += 1;
    }
    assert_eq!((inside, outside), (4, 5));
    let audited = cluster.history(group).await;
    assert_eq!(
        (audited.members.len(), audited.last_position),
        (4, 4),
        "each joined once"
    );
    cluster.start_node(leader);
    cluster.converge(0).await;
}

#[tokio::test(start_paused = true)]
async fn send_reaches_all_200_members_despite_crash() {
    let mut cluster = Cluster::start(3, 3, |_| {});
    let mut people = Vec::new();
    for n in 0..GROUP_MEMBERS_MAX {
        people.push(cluster.new_user(&format!("1555{n:05}")).await);
    }
    let others = people[1..].iter().map(|it| it.user).collect();
    let group = create_group(&cluster, &people[0], others).await;
    let group_message = |client_id| SendRequest {
        group,
        recipient: 0,
        ..people[0].message(&people[1], client_id)
    };
    let home = ids::owner(group, 3);
    let leader = cluster.leader(home).await;
    let sent = cluster
        .handle(leader)
        .send(group_message(2), default_call())
        .await
        .unwrap();
    assert_eq!(sent.position, 2);
    // The send is acknowledged but not yet forwarded.
    cluster.crash(leader, true);
    let again = group_message(3);
    rpc!(cluster, send, again).await;
    for person in &people {
        for device in 1..=2 {
            let delivered = cluster
                .until("delivery", async || {
                    let (delivered, _) = cluster.deliveries(person, device, 0).await;
                    (delivered.len() >= 2).then_some(delivered)
                })
                .await;
            assert_sequence(2..=3, delivered.iter().map(|delivery| delivery.position));
        }
    }
    cluster.start_node(leader);
    for shard in 0..3 {
        cluster.converge(shard).await;
    }
}

#[tokio::test(start_paused = true)]
async fn app_opens_without_quorum() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=3).await;
    let request = b.open(1);
    let unread = cluster
        .until("page with three unread messages", async || {
            let leader = cluster.handle(cluster.leader(0).await);
            let page = leader.open(request, default_call()).await.ok()?;
            (page.threads.first()?.unread == 3).then_some(page)
        })
        .await;
    assert!(unread.current);
    cluster.converge(0).await;
    for node in 1..=3 {
        cluster.cut_off(node);
    }
    for when in [Duration::ZERO, Duration::from_secs(5)] {
        cluster.clock.sleep(when).await;
        for node in cluster.nodes() {
            let handle = cluster.handle(node);
            let started = cluster.clock.now();
            let page = handle.open(request, default_call()).await.unwrap();
            let took = cluster.clock.now() - started;
            assert!(took <= Duration::from_millis(300), "{took:?}");
            assert_eq!((page.current, page.threads[0].unread), (false, 3));
            assert!(handle.send(a.message(&b, 4), default_call()).await.is_err());
        }
    }
    cluster.heal();
    cluster
        .until("current page", async || {
            let leader = cluster.handle(cluster.leader(0).await);
            leader.open(request, default_call()).await.ok()?.current.then_some(())
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn resync_is_rate_limited() {
    let cluster = Cluster::start(1, 1, |config| {
        config.bounds.syncs_per_second = 1;
        config.bounds.sync_burst = 1;
    });
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=5).await;
    cluster.deliveries(&b, 1, 4).await;
    let mut foreign = b.subscribe(1, 3);
    foreign.incarnation = 9;
    let refused = cluster.handle(1).subscribe(foreign, default_call()).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Resync);
    // A caller without a valid session uses no token.
    for _ in 0..5 {
        let mut forged = b.open(1);
        if let Some(caller) = &mut forged.caller {
            caller.session ^= 1 << 48;
        }
        let refused = cluster.handle(1).sync(forged, default_call()).await.unwrap_err();
        assert_eq!(refused.reason, Reason::NoSuchSession);
    }
    let page = cluster.handle(1).sync(b.open(1), default_call()).await.unwrap();
    assert_eq!((page.current, page.last_sequence, page.threads[0].unread), (true, 5, 5));
    let refused = cluster.handle(1).sync(b.open(1), default_call()).await.unwrap_err();
    assert_eq!(refused.reason, Reason::Overloaded);
    cluster.clock.sleep(refused.retry_after.unwrap()).await;
    assert!(cluster.handle(1).sync(b.open(1), default_call()).await.is_ok());
    cluster.send(&a, &b, 6).await;
    let (delivered, _) = cluster
        .until("next delivery", async || {
            let delivered = cluster.deliveries(&b, 1, page.last_sequence).await;
            (!delivered.0.is_empty()).then_some(delivered)
        })
        .await;
    let ids: BTreeSet<u64> = delivered.iter().map(|delivery| delivery.client_id).collect();
    assert_eq!(ids, BTreeSet::from([6]));
}
