//! Tests a full user log: a device that received the dropped entries is unaffected, and one that did not must resync.

use super::*;

#[tokio::test(start_paused = true)]
async fn device_that_missed_dropped_entries_resyncs() {
    let cluster = Cluster::start(1, 1, |config| config.state.stream_max = 8);
    let (a, b) = cluster.two_users().await;
    cluster.upgraded().await;
    // The first device receives but never acknowledges. The second is offline.
    let mut stream = cluster.subscribe(b.subscribe(1, 0)).await;
    for id in 1..=12 {
        cluster.send(&a, &b, id).await;
        loop {
            let event = stream.recv().await.expect("the stream stays open");
            if let Event::Delivery(delivery) = event.expect("the device missed nothing").event.unwrap() {
                assert_eq!(delivery.sequence, id);
                break;
            }
        }
    }
    let node = cluster.handle(1);
    let refused = node.refusal(b.subscribe(2, 0)).await;
    assert_eq!(refused.reason, Reason::Resync, "{refused}");
    let fetch = b.open(2);
    let state = node.ask(fetch).await.unwrap();
    assert_eq!((state.last_sequence, state.threads[0].last_position), (12, 12));
    cluster.send(&a, &b, 13).await;
    let next = cluster.until("next delivery", async || {
        let (delivered, _) = cluster.deliveries(&b, 2, state.last_sequence).await;
        delivered.first().map(|it| (it.sequence, it.client_id))
    });
    assert_eq!(next.await, (13, 13));
}
