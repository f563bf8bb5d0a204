//! Tests of group size limits, group fan-out and opening the app, under crashes and loss of quorum.

use super::*;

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
    let made = cluster.rpc(change(by, GroupChangeKind::GroupCreate, 0, users));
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
        let request = change(person, GroupChangeKind::GroupJoin, group, Vec::new());
        joins.extend(
            cluster
                .nodes()
                .into_iter()
                .map(|node| cluster.handle(node).spawn(request.clone())),
        );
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
        let joined = cluster
            .decision(|it| it.reason != Reason::GroupFull, request)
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
async fn app_opens_without_quorum() {
    let cluster = Cluster::start(3, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.send_all(&a, &b, 1..=3).await;
    let request = b.open(1);
    let unread = cluster
        .until("page with three unread messages", async || {
            let leader = cluster.handle(cluster.leader(0).await);
            let page = leader.ask(request).await.ok()?;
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
            let page = handle.ask(request).await.unwrap();
            let took = cluster.clock.now() - started;
            assert!(took <= Duration::from_millis(300), "{took:?}");
            assert_eq!((page.current, page.threads[0].unread), (false, 3));
            assert!(handle.ask(a.message(&b, 4)).await.is_err());
        }
    }
    cluster.heal();
    cluster
        .until("current page", async || {
            let leader = cluster.handle(cluster.leader(0).await);
            leader.ask(request).await.ok()?.current.then_some(())
        })
        .await;
}
