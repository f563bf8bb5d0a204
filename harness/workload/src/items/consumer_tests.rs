//! Load on a simulated publish/subscribe broker with three nodes, in virtual time.

use std::sync::{Mutex, OnceLock};

use async_trait::async_trait;
use firedrill_core::history::{Phase, PhaseEvent};

use super::{
    tests::{load, workload},
    *,
};
use crate::{
    Route,
    client::{AttemptResult, CallFailure, Consumer, MessageSink, Put, SUBSCRIBE_TIMEOUT},
    payload, steady,
};

/// Returns when a message for a log, sent through a node at a time, is delivered, if ever. Times are in ms.
type Arrival = fn(&str, usize, f64) -> Option<f64>;

/// Stores every message. Its fourth node is a standby.
#[derive(Clone)]
struct Broker {
    balancer: Arc<Balancer>,
    clock: RunClock,
    arrival: Arrival,
    sink: Arc<OnceLock<MessageSink>>,
    stored: Arc<Mutex<Vec<Put>>>,
}

#[async_trait]
impl Consumer for Broker {
    fn subscribe(&self, sink: MessageSink) {
        self.sink.get_or_init(|| sink);
    }
    async fn is_drained(&self) -> bool {
        true
    }
}

#[async_trait]
impl OpClient for Broker {
    fn balancer(&self) -> Option<&Balancer> {
        Some(&self.balancer)
    }
    fn consumer(&self) -> Option<Arc<dyn Consumer>> {
        Some(Arc::new(self.clone()))
    }
    async fn put(&self, put: &Put, route: &Route) -> AttemptResult<Option<u64>> {
        let (pick, now) = (self.balancer.pick(route).unwrap(), self.clock.now().as_millis_f64());
        if pick.index == 3 {
            return AttemptResult::failed(CallFailure::refused("standby"));
        }
        lock(&self.stored).push(put.clone());
        if let Some(at) = (self.arrival)(&put.log, pick.index, now) {
            let (broker, put) = (self.clone(), put.clone());
            tokio::spawn(async move {
                broker.clock.sleep(Duration::from_secs_f64((at - now) / 1e3)).await;
                broker.sink.get().unwrap()(put.log, &put.body, None);
            });
        }
        pick.succeeded();
        AttemptResult::ok(None, None)
    }
    async fn fence(&self, _timeout: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
    async fn read(&self, log: &str, _timeout: Duration) -> AttemptResult<Vec<ReadItem>> {
        let to_item = |put: &Put| ReadItem {
            position: put.item,
            author: 0,
            item: Some(put.item),
            hash: payload::hash(&put.body),
        };
        let stored = lock(&self.stored);
        AttemptResult::ok(stored.iter().filter(|it| it.log == log).map(to_item).collect(), None)
    }
}

async fn start(keys: u32, arrival: Arrival) -> (ItemWorkload, Recorder, RunClock) {
    let clock = RunClock::start_virtual();
    let broker = Broker {
        balancer: Arc::new(Balancer::new(["n1", "n2", "n3", "n4"].map(str::to_owned))),
        clock,
        arrival,
        sink: Arc::default(),
        stored: Arc::default(),
    };
    let (mut workload, recorder) = workload(vec![load(Class::Put, keys, false)], Arc::new(broker), clock);
    workload.prepare().await.unwrap();
    workload.start().await.unwrap();
    (workload, recorder, clock)
}

#[tokio::test(start_paused = true)]
async fn load_waits_for_the_subscription_to_every_key_and_node() {
    let cases: [(u32, Arrival); 3] = [
        (3, |_, _, ms| (ms > 3000.0).then_some(ms)),
        (50, |log, _, ms| (log != "l:0-41" || ms > 3000.0).then_some(ms)),
        (1, |_, node, ms| (node != 2 || ms > 3000.0).then_some(ms)),
    ];
    for (keys, arrival) in cases {
        let (mut workload, recorder, clock) = start(keys, arrival).await;
        assert!((3000.0..4100.0).contains(&clock.now().as_millis_f64()), "{keys} keys");
        clock.sleep(Duration::from_secs(1)).await;
        workload.stop_sending().await;
        clock.sleep(Duration::from_secs(1)).await;
        assert_eq!(workload.pending(), 0);
        workload.stats().analyze(&recorder);
        let puts = workload.progress().classes[&Class::Put].ok;
        let events = recorder.recorded().events;
        let delivered = events.iter().filter(|it| matches!(it, Event::Delivered(_))).count() as u64;
        assert_eq!(
            (delivered, workload.read_back().await.items),
            (puts, puts),
            "canaries are left out"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn broker_that_never_delivers_gets_the_load_after_a_warning() {
    let (mut workload, recorder, clock) = start(3, |_, _, _| None).await;
    assert_eq!(clock.now().as_millis_f64(), SUBSCRIBE_TIMEOUT.as_secs_f64() * 1e3);
    clock.sleep(Duration::from_millis(1015)).await;
    workload.stop_sending().await;
    assert_eq!(workload.pending(), 100);
    let is_warning = |it: &Event| matches!(it, Event::Harness(it) if it.text.contains("no message from 3 of 3 keys"));
    assert!(recorder.recorded().events.iter().any(is_warning));
}

/// Takes a baseline until 8 s. Returns the whole seconds of the run at which the load has not settled.
async fn unsettled_seconds(arrival: Arrival) -> Vec<u64> {
    let conditions = ["deliver.success >= 50%".parse().unwrap()];
    let (workload, recorder, clock) = start(200, arrival).await;
    let second = |second: u64| clock.sleep_until(firedrill_core::base::Nanos::from_millis(second * 1000));
    let progress = || {
        workload.stats().analyze(&recorder);
        [("main".to_owned(), workload.progress())]
    };
    recorder.record(Event::Phase(PhaseEvent::new(clock.now(), Phase::Steady)));
    second(8).await;
    let before = progress();
    workload.stats().end_baseline(&before[0].1, &conditions);
    let mut unsettled = Vec::new();
    for at in 9..40 {
        second(at).await;
        let now = progress();
        if !steady::unsettled(&before, &now, &conditions, true).is_empty() {
            assert!(now[0].1.pending > 0 || at == 20, "the backlog shows what is overdue");
            unsettled.push(at);
        }
    }
    unsettled
}

#[tokio::test(start_paused = true)]
async fn one_stalled_key_of_many_prevents_settling() {
    let stalls: Arrival = |log, _, ms| {
        Some(if log == "l:0-0" && ms > 10_000.0 {
            ms.max(19_500.0)
        } else {
            ms
        })
    };
    assert_eq!(unsettled_seconds(stalls).await, Vec::from_iter(12..=20));
}

#[tokio::test(start_paused = true)]
async fn delivery_that_is_always_slow_is_not_overdue() {
    assert!(unsettled_seconds(|_, _, ms| Some(ms + 2000.0)).await.is_empty());
}
