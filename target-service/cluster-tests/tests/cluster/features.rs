//! Tests of expiry over a month, and of files on full, damaged and replaced disks.

use chat_state::chat::validate::{CHUNK_BYTES, FILE_BYTES_MAX, STORY_MS};
use prost::bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

const CHUNKS: u32 = 12;

async fn call<Q: Rpc>(cluster: &Cluster, request: Q) -> Answer<Q::Response> {
    cluster
        .decision(
            |it| {
                matches!(
                    it.reason,
                    Reason::NotLeader | Reason::NoQuorum | Reason::Maybe | Reason::Overloaded
                )
            },
            request,
        )
        .await
}

/// Stops all nodes, and starts them at `ms` on the cluster's clock.
async fn rest_until(cluster: &mut Cluster, ms: u64) {
    (1..=3).for_each(|node| cluster.crash(node, false));
    cluster.clock.sleep_until(Duration::from_millis(ms)).await;
    (1..=3).for_each(|node| cluster.start_node(node));
}

#[tokio::test(start_paused = true)]
async fn message_lasts_a_month_and_story_a_day_under_wrong_clocks() {
    let configs = (1..=3).map(|node| (node, config(node, 3, 1))).collect();
    let mut cluster = Cluster::of(configs, (1..=3).map(|node| (node, SimDisk::new())).collect());
    cluster.running_clocks = (1..=3).map(|node| (node, 0)).collect();
    (1..=3).for_each(|node| cluster.start_node(node));
    let (a, b) = cluster.two_users().await;
    let month_ms = 31 * STORY_MS;
    for ttl_ms in [999, month_ms + 1] {
        assert_eq!(
            call(
                &cluster,
                SendRequest {
                    ttl_ms,
                    ..a.message(&b, 1)
                }
            )
            .await
            .unwrap_err()
            .reason,
            Reason::Invalid
        );
    }
    call(
        &cluster,
        SendRequest {
            ttl_ms: month_ms,
            ..a.message(&b, 1)
        },
    )
    .await
    .unwrap();
    let caller = Some(a.caller(1));
    call(
        &cluster,
        PostStoryRequest {
            caller,
            epoch: 1,
            id: 1,
            body: "story".into(),
        },
    )
    .await
    .unwrap();
    let sent_ms = cluster.clock.now().as_millis() as u64;
    cluster.sleep_ms(500).await;
    assert!(
        cluster.deliveries(&b, 1, 0).await.0[0].body.is_empty()
            && cluster.rpc(b.open(1)).await.threads[0].head.is_empty()
    );

    for day in 1..=34 {
        // Each day, another node is two months off in the harmful direction.
        let skew_ms = if day <= 31 { 2 } else { -2 } * month_ms as i64;
        cluster.running_clocks = (1..=3)
            .map(|node| (node, if node == day % 3 + 1 { skew_ms } else { 0 }))
            .collect();
        rest_until(&mut cluster, sent_ms + day * STORY_MS - 3000).await;
        for age_ms in [day * STORY_MS - 200, day * STORY_MS + 1] {
            cluster.clock.sleep_until(Duration::from_millis(sent_ms + age_ms)).await;
            let message = call(&cluster, b.read(&a)).await.unwrap().messages.remove(0);
            let stories = call(
                &cluster,
                StoriesRequest {
                    caller,
                    epoch: 1,
                    user: a.user,
                },
            )
            .await
            .unwrap()
            .stories;
            assert_eq!(
                (message.body.is_empty(), stories.is_empty()),
                (age_ms > month_ms, age_ms > STORY_MS),
                "at {age_ms} ms"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_exchange_nothing_for_features_until_they_are_used() {
    let cluster = Cluster::start(3, 1, |_| {});
    let seen = Arc::new(Mutex::new((false, false)));
    let shared = Arc::clone(&seen);
    *cluster.network.filter.lock().unwrap() = Some(Box::new(move |_, _, messages| {
        let (clocks, files) = &mut *shared.lock().unwrap();
        *clocks |= messages.iter().any(|it| matches!(it.message, Some(Message::Clock(_))));
        *files |= messages.iter().any(|it| matches!(it.message, Some(Message::File(_))));
        messages
    }));
    let (a, b) = cluster.two_users().await;
    call(&cluster, a.message(&b, 1)).await.unwrap();
    call(&cluster, b.read(&a)).await.unwrap();
    cluster.sleep_ms(5000).await;
    assert_eq!(*seen.lock().unwrap(), (false, false));

    upload(&cluster, &a, 0..1).await;
    assert_eq!(*seen.lock().unwrap(), (false, true));
    let ttl_ms = 1000;
    let expiring = SendRequest {
        ttl_ms,
        ..a.message(&b, 2)
    };
    call(&cluster, expiring).await.unwrap();
    assert_eq!(*seen.lock().unwrap(), (true, true));
}

fn data(chunk: u32) -> Bytes {
    vec![chunk as u8; CHUNK_BYTES as usize].into()
}

fn announcement(user: &TestUser) -> CreateFileRequest {
    let checksums = (0..CHUNKS).map(|it| xxh3_64(&data(it))).collect();
    CreateFileRequest {
        caller: Some(user.caller(1)),
        epoch: 0,
        id: 1,
        size: u64::from(CHUNKS) * CHUNK_BYTES,
        checksums,
    }
}

async fn write(cluster: &Cluster, user: &TestUser, chunk: u32, data: Bytes) -> Answer<u32> {
    Ok(call(
        cluster,
        WriteFileRequest {
            caller: Some(user.caller(1)),
            epoch: 0,
            id: 1,
            chunk,
            data,
        },
    )
    .await?
    .next)
}

async fn upload(cluster: &Cluster, user: &TestUser, chunks: std::ops::Range<u32>) {
    call(cluster, announcement(user)).await.unwrap();
    for chunk in chunks {
        assert_eq!(write(cluster, user, chunk, data(chunk)).await, Ok(chunk + 1));
    }
}

async fn assert_complete(cluster: &Cluster, user: &TestUser) {
    for chunk in 0..CHUNKS {
        let request = ReadFileRequest {
            caller: Some(user.caller(1)),
            epoch: 0,
            user: user.user,
            id: 1,
            chunk,
        };
        assert!(
            call(cluster, request).await.unwrap().data == data(chunk),
            "chunk {chunk}"
        );
    }
}

fn holders(cluster: &Cluster) -> Vec<u64> {
    let has_file = |node: &u64| {
        cluster.disks[node]
            .attach()
            .list("state")
            .unwrap()
            .iter()
            .any(|it| it.starts_with("file-"))
    };
    cluster.nodes().into_iter().filter(has_file).collect()
}

#[tokio::test(start_paused = true)]
async fn upload_resumes_after_power_loss_and_damage_is_fetched_again() {
    let mut cluster = Cluster::start(3, 1, |_| {});
    let user = cluster.new_user("15550001").await;
    upload(&cluster, &user, 0..5).await;
    for node in 1..=3 {
        cluster.crash(node, false);
        cluster.disks[&node].power_loss(&mut Streams::new(node).stream("power"));
        cluster.start_node(node);
    }
    assert_eq!(write(&cluster, &user, CHUNKS, Bytes::new()).await, Ok(5));
    assert_eq!(
        write(&cluster, &user, 5, data(6)).await.unwrap_err().reason,
        Reason::Invalid
    );
    upload(&cluster, &user, 5..CHUNKS).await;
    let leader = cluster.leader(0).await;
    cluster.sleep_ms(500).await;
    // No copy is whole.
    for (node, disk) in &cluster.disks {
        let chunk = if *node == leader { 1 } else { 3 };
        disk.attach().flip("state/file-0-1", chunk * CHUNK_BYTES, 1).unwrap();
    }
    assert_complete(&cluster, &user).await;
    assert!(
        cluster.shard(leader, 0).await.unwrap().log_bytes < CHUNK_BYTES,
        "the chunks are not in the log"
    );
}

#[tokio::test(start_paused = true)]
async fn replica_move_waits_for_the_files() {
    let cluster = Cluster::start(4, 1, replica_moves::spread);
    let user = cluster.new_user("15550001").await;
    upload(&cluster, &user, 0..CHUNKS).await;
    *cluster.network.filter.lock().unwrap() = Some(Box::new(|_, _, mut messages| {
        messages.retain(|it| !matches!(&it.message, Some(Message::File(file)) if file.chunk == CHUNKS - 1));
        messages
    }));
    let operation = replica_moves::begin(&cluster, 1, 4).await;
    cluster.sleep_ms(5000).await;
    assert_eq!(holders(&cluster), [1, 2, 3, 4]);
    *cluster.network.filter.lock().unwrap() = None;
    assert_eq!(replica_moves::ended(&cluster, operation).await, OperationPhase::Done);
    cluster
        .wait("the old copy is removed", async || holders(&cluster) == [2, 3, 4])
        .await;
}

#[tokio::test(start_paused = true)]
async fn oversized_file_and_full_disk_leave_nothing() {
    let cluster = Cluster::start(3, 1, |_| {});
    let user = cluster.new_user("15550001").await;
    let refusal = call(
        &cluster,
        CreateFileRequest {
            size: FILE_BYTES_MAX + 1,
            ..announcement(&user)
        },
    )
    .await
    .unwrap_err();
    assert!(refusal.message.contains("1073741825 bytes is too large"), "{refusal}");
    let leader = cluster.leader(0).await;
    for is_leader_full in [true, false] {
        assert_eq!(
            write(&cluster, &user, 0, data(0)).await.unwrap_err().reason,
            Reason::NoSuchFile
        );
        upload(&cluster, &user, 0..2).await;
        cluster.sleep_ms(500).await;
        for node in (1..=3).filter(|it| (*it == leader) == is_leader_full) {
            cluster.disks[&node].fail_next_write("state/file-");
        }
        assert_eq!(
            write(&cluster, &user, 2, data(2)).await.unwrap_err().reason,
            Reason::DiskFull
        );
        cluster
            .wait("all copies are removed", async || holders(&cluster).is_empty())
            .await;
    }
}
