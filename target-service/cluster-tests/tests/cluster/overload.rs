//! Tests of the overload protections in a whole node.

use firedrill_proto::chat::v1::command;
use prost::Message as _;

use super::{groups::create_group, *};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Limits the node to ten sends per second.
fn slow(config: &mut chat_node::NodeConfig) {
    config.capacity.per_second = 10;
}

#[tokio::test(start_paused = true)]
async fn bodies_over_outbox_limit_are_delivered_in_order() {
    let cluster = Cluster::start(3, 4, |config| config.bounds.outbox_bytes = 700);
    let (a, b) = cluster.two_users().await;
    for id in 1..=40 {
        let mut request = a.message(&b, id);
        request.body = vec![b'x'; 300].into();
        cluster.rpc(request).await;
    }
    let (delivered, _) = cluster.deliveries(&b, 1, 0).await;
    assert_sequence(1..=40, delivered.iter().map(|delivery| delivery.position));
}

/// Records, for each applied `AcceptOutbox` entry, the number of bodies and the bytes written for them.
#[derive(Default)]
struct AcceptedBatches(Mutex<Vec<(usize, usize)>>);

impl Observer for AcceptedBatches {
    fn applied(&self, _: u32, _: u64, _: u64, data: &[u8]) {
        if let Ok(Command {
            command: Some(command::Command::AcceptOutbox(batch)),
            ..
        }) = Command::decode(data)
        {
            let bodies = batch.items.iter().filter(|item| !item.body.is_empty());
            let written = bodies.map(|item| item.body.len() * item.recipients.len().max(1));
            let written: Vec<_> = written.collect();
            self.0.lock().unwrap().push((written.len(), written.iter().sum()));
        }
    }
}

/// The outbox byte limit used in these tests.
const BYTES_MAX: usize = 10_000;

/// Sends 30 concurrent messages to a group of 12, with the fan-out limit on or off. Returns the body count and bytes of
/// each multi-body entry that exceeded the limit.
async fn batches_over_limit(bounded: bool) -> Vec<(usize, usize)> {
    let mut config = config(1, 1, 2);
    config.bounds.outbox_bytes = BYTES_MAX;
    config.protections.fanout = bounded;
    let mut cluster = Cluster::of([(1, config)].into(), [(1, SimDisk::new())].into());
    let accepted = Arc::new(AcceptedBatches::default());
    cluster.observer = Some(accepted.clone());
    cluster.start_node(1);
    let mut users = Vec::new();
    for n in 0..12 {
        users.push(cluster.new_user(&format!("155500{n:02}")).await);
    }
    let group = create_group(&cluster, &users[0], users[1..].iter().map(|it| it.user).collect()).await;
    let sends = (2..=31).map(|id| {
        let mut request = users[0].message(&users[1], id);
        (request.recipient, request.group, request.body) = (0, group, vec![b'x'; 500].into());
        cluster.handle(1).spawn(request)
    });
    for send in sends.collect::<Vec<_>>() {
        send.await.unwrap().unwrap();
    }
    for member in &users {
        let all = async || (cluster.deliveries(member, 1, 0).await.0.len() == 30).then_some(());
        cluster.until("delivery of all messages to each member", all).await;
    }
    let mut accepted = accepted.0.lock().unwrap().clone();
    assert_eq!(accepted.iter().map(|it| it.1).sum::<usize>(), 30 * 500 * users.len());
    accepted.retain(|(bodies, bytes)| *bodies > 1 && *bytes > BYTES_MAX);
    accepted
}

#[tokio::test(start_paused = true)]
async fn group_fanout_is_written_in_bounded_batches() {
    let too_much = batches_over_limit(true).await;
    assert!(too_much.is_empty(), "(bodies, bytes): {too_much:?}");
    assert!(
        !batches_over_limit(false).await.is_empty(),
        "unbounded without the protection"
    );
}

#[tokio::test(start_paused = true)]
async fn call_that_expires_in_queue_is_not_proposed() {
    for deadlines_on in [true, false] {
        let cluster = Cluster::start(1, 1, |config| {
            slow(config);
            config.protections = Protections {
                admission: false,
                deadlines: deadlines_on,
                ..Protections::default()
            };
        });
        let (a, b) = cluster.two_users().await;
        let handle = cluster.handle(1);
        // Twenty sends take two seconds, and each has a 500 ms timeout.
        let sends = (1..=20).map(|id| {
            let (handle, request) = (handle.clone(), a.message(&b, id));
            tokio::spawn(async move { handle.ask_with(request, within(ms(500))).await })
        });
        let sends: Vec<_> = sends.collect();
        let mut good = 0;
        for send in sends {
            good += u64::from(send.await.unwrap().is_ok());
        }
        cluster.sleep_ms(3000).await;
        let status = handle.ask(StatusRequest {}).await.unwrap();
        let stored = status.shards[0].messages;
        let expired: u64 = status
            .admission
            .unwrap()
            .classes
            .iter()
            .map(|class| class.expired)
            .sum();
        assert!((3..=6).contains(&good), "{good} in time");
        if deadlines_on {
            assert_eq!((stored, stored + expired), (good, 20), "expired sends are not stored");
        } else {
            assert_eq!((stored, expired), (20, 0), "expired sends are stored anyway");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overloaded_node_sheds_sends_but_serves_open_and_status() {
    let cluster = Cluster::start(1, 1, slow);
    let (a, b) = cluster.two_users().await;
    let handle = cluster.handle(1);
    for id in 1..=4 {
        handle.spawn(a.message(&b, id));
    }
    tokio::task::yield_now().await;
    let started = cluster.clock.now();
    let refused = handle.refusal(a.message(&b, 9)).await;
    assert_eq!(
        (refused.reason, cluster.clock.now()),
        (Reason::Overloaded, started),
        "{refused}"
    );
    assert!(refused.retry_after.is_some_and(|wait| wait >= ms(100)), "{refused:?}");
    let opened = [(); 3].map(|()| handle.spawn(a.open(1)));
    let status = handle.ask(StatusRequest {}).await.unwrap();
    assert_eq!(cluster.clock.now(), started, "operator calls bypass the queue");
    let admission = status.admission.unwrap();
    let send = admission.classes.iter().find(|class| class.class == "send").unwrap();
    assert!(send.shed >= 1 && send.waiting >= 1, "{admission:?}");
    for open in opened {
        open.await.unwrap().expect("the app opens under overload");
    }
}

#[tokio::test(start_paused = true)]
async fn operator_ramp_applies_until_reverted() {
    let cluster = Cluster::start(1, 1, |config| config.bounds.logins_per_second = 40);
    let handle = cluster.handle(1);
    let limit = async || {
        let status = handle.ask(StatusRequest {}).await.unwrap();
        status.admission.unwrap().login_limit.unwrap()
    };
    let ramp = RampLoginsRequest {
        from_per_second: 2,
        to_per_second: 12,
        over_ms: 10_000,
        configured: false,
    };
    let answer = handle.ask(ramp).await.unwrap();
    assert_eq!((answer.per_second, answer.current), (40.0, Some(limit().await)));
    cluster.sleep_ms(5000).await;
    let current = limit().await;
    assert_eq!(
        (current.per_second, current.elapsed_ms, current.overridden),
        (7.0, 5000, true)
    );
    let back = RampLoginsRequest {
        configured: true,
        ..RampLoginsRequest::default()
    };
    handle.ask(back).await.unwrap();
    let current = limit().await;
    assert_eq!(
        (current.per_second, current.configured_per_second, current.overridden),
        (40.0, 40, false)
    );
}

#[tokio::test(start_paused = true)]
async fn ramp_is_refused_when_login_limit_is_off() {
    let cluster = Cluster::start(1, 1, |config| config.protections.login_limit = false);
    let refused = cluster.handle(1).ask(RampLoginsRequest::default()).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.reason, Reason::Invalid);
    assert!(refused.message.contains("protections.login_limit"), "{refused}");
    let status = cluster.status(1).await.unwrap();
    assert_eq!(status.admission.unwrap().login_limit, None);
}

/// Capacity of a flooded node, in sends per second.
const CAPACITY: u32 = 60;

/// Sends at a constant rate for each (percent of the capacity, seconds, attempts per send) in turn. Returns each phase's
/// goodput in percent of the capacity, without the sends of its first two seconds. A send is retried immediately.
async fn goodput<const N: usize>(protections: Protections, phases: [(u32, u32, u32); N]) -> [u32; N] {
    let cluster = Cluster::start(1, 1, |config| {
        // A full queue takes five times the clients' timeout to drain.
        (config.capacity.per_second, config.capacity.queue_calls) = (CAPACITY, CAPACITY as usize * 5);
        config.protections = protections.clone();
    });
    let (a, b) = cluster.two_users().await;
    let (mut ids, mut sends) = (1.., Vec::new());
    for (phase, (percent, seconds, attempts)) in phases.into_iter().enumerate() {
        let (rate, start) = (CAPACITY * percent / 100, cluster.clock.now());
        for (n, id) in (0..rate * seconds).zip(&mut ids) {
            cluster.clock.sleep_until(start + ms(1000) * n / rate).await;
            let (handle, request) = (cluster.handle(1), a.message(&b, id));
            let send = tokio::spawn(async move {
                for _ in 0..attempts {
                    if handle.ask_with(request.clone(), within(ms(1000))).await.is_ok() {
                        return true;
                    }
                }
                false
            });
            sends.extend((n >= 2 * rate).then_some((phase, send)));
        }
    }
    let mut good = [0; N];
    for (phase, send) in sends {
        good[phase] += u32::from(send.await.unwrap());
    }
    std::array::from_fn(|phase| good[phase] * 100 / (CAPACITY * (phases[phase].1 - 2)))
}

#[tokio::test(start_paused = true)]
async fn protections_keep_goodput_through_a_retry_storm() {
    let [before, during, after] = goodput(Protections::default(), [(65, 3, 5), (300, 10, 5), (65, 5, 5)]).await;
    assert_eq!((before, after), (65, 65));
    assert!(during >= 80, "{during}");
}

#[tokio::test(start_paused = true)]
async fn unprotected_collapse_lasts_until_retries_stop() {
    let off = Protections {
        deadlines: false,
        priorities: false,
        admission: false,
        ..Protections::default()
    };
    let phases = [(65, 3, 5), (300, 8, 5), (65, 20, 5), (65, 25, 1), (65, 4, 1)];
    let [before, during, after, _, calm] = goodput(off, phases).await;
    assert_eq!((before, calm), (65, 65));
    assert!(during < 5 && after < 5, "{during} {after}");
}
