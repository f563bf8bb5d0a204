//! Tests with wrong wall clocks.

use super::*;

/// Returns the log time of a user's shard.
async fn log_time_ms(cluster: &Cluster, of: &TestUser) -> u64 {
    cluster.rpc(of.open(1)).await.as_of_ms
}

#[tokio::test(start_paused = true)]
async fn clock_days_ahead_does_not_expire_client_ids() {
    let cluster = Cluster::start(1, 1, |_| {});
    let (a, b) = cluster.two_users().await;
    cluster.upgraded().await;
    cluster.send(&a, &b, 1).await;
    let before = log_time_ms(&cluster, &a).await;
    cluster.wall_ms.fetch_add(3 * 24 * 60 * 60 * 1000, Ordering::Relaxed);
    for id in 2..=400 {
        cluster.send(&a, &b, id).await;
        cluster.sleep_ms(10).await;
    }
    let elapsed = log_time_ms(&cluster, &a).await - before;
    assert!(elapsed < 20 * 60 * 1000, "{elapsed} ms in a few seconds");
    assert!(
        cluster.send(&a, &b, 1).await.repeated,
        "the repeated send is still deduplicated"
    );
}

/// Log time catches up with a clock that is days ahead at 60 times real time, but a code still ages at the real rate.
#[tokio::test(start_paused = true)]
async fn clock_jump_does_not_shorten_code_lifetime() {
    let cluster = Cluster::start(1, 1, |config| {
        config.verification.required = true;
        config.state.code_ms = 30_000;
    });
    cluster.upgraded().await;
    let (node, phone) = (cluster.handle(1), "15550001".to_owned());
    let request = RequestCodeRequest {
        phone: phone.clone(),
        epoch: 1,
    };
    let code = node.ask(request).await.unwrap().code;
    cluster.wall_ms.fetch_add(3 * 24 * 60 * 60 * 1000, Ordering::Relaxed);
    let request = SignUpRequest { phone, epoch: 1, code };
    for _ in 0..20 {
        cluster.sleep_ms(1000).await;
        let signed_up = node.ask(request.clone()).await;
        assert!(signed_up.is_ok(), "{signed_up:?}");
    }
    cluster.sleep_ms(11_000).await;
    let refused = node.refusal(request).await;
    assert_eq!(refused.reason, Reason::WrongCode, "{refused}");
}
