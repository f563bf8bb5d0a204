//! Tests user spillover between two services.

use firedrill_workload::{
    Route,
    client::{AttemptResult, CallFailure, OpClient},
    items::{ItemConfig, ItemWorkload},
};

use super::{accounts::sign_up_load, *};
use crate::workload::spillover_routes::route_into;

const DEAD: (u64, u64) = (4000, 10_000);
const AFTER_MS: u64 = 1000;

#[tokio::test(start_paused = true)]
async fn unserved_users_spill_over_once_and_some_return() {
    let at_w = LoadSpec {
        system: "w".to_owned(),
        users: 40,
        ..load()
    };
    let at_t = LoadSpec {
        system: "t".to_owned(),
        schedule: ScheduleSpec::constant(5.0),
        settings: settings(json!({"spillover": {"of": "w", "after": format!("{AFTER_MS}ms"), "return_percent": 50}})),
        ..sign_up_load()
    };
    let (node_w, node_t) = tokio::join!(start_node(Behaviour::default()), start_node(Behaviour::default()));
    let (clock, streams) = (RunClock::start_virtual(), RngStreams::new(7));
    let recorder = Recorder::in_memory(Header::default());
    let trackers = UserTrackers::from_iter(route_into(&at_t, streams));
    let dead = Behaviour::with(|it| it.dead = Some(DEAD));
    let (mut w, _) = setup_system(0, node_w, clock, &recorder, dead, vec![at_w]);
    let (mut t, _) = setup_system(1, node_t, clock, &recorder, Behaviour::default(), vec![at_t]);
    let all: [&mut MessagingWorkload; 2] = [&mut w, &mut t];
    for workload in all {
        workload.track_users(&trackers);
        start(workload).await;
    }
    assert!(
        clock.now() < Nanos::from_millis(DEAD.0),
        "prepared at {:?}",
        clock.now()
    );
    clock.sleep_until(Nanos::from_millis(DEAD.1 + 4000)).await;
    for workload in [&mut t, &mut w] {
        assert!(finish(workload).await, "drained");
    }

    // Each user signs up once, with the same phone number, at the moment of giving up.
    let mut arrivals: BTreeMap<String, Nanos> = BTreeMap::new();
    let mut scheduled = 0;
    for op in ops(&recorder, class::SIGN_UP) {
        let Some(ChatSubject::Account { phone, .. }) = op.subject.get() else {
            continue;
        };
        if op.system != "t" || op.session == 0 {
            continue;
        }
        if !phone.starts_with("+999000") {
            scheduled += 1;
            continue;
        }
        assert_eq!(
            arrivals.insert(phone.clone(), op.intended),
            None,
            "{phone} arrived twice"
        );
        let late = op.sent.since(op.intended);
        assert!(
            op.outcome == Outcome::Ok && late < Duration::from_millis(5),
            "{phone}: {late:?}"
        );
    }
    assert_eq!(arrivals.len(), 40, "every user gave up");
    assert!(scheduled >= 45, "scheduled sign-ups are unaffected: {scheduled}");
    let first = Nanos::from_millis(DEAD.0 + AFTER_MS);
    assert!(
        arrivals
            .values()
            .all(|at| *at >= first && *at < Nanos::from_millis(DEAD.1))
    );

    // Users who left permanently send nothing more on `w`; the others resume.
    let accounts = ops(&recorder, class::SIGN_UP).into_iter().filter(|op| op.system == "w");
    let phones: BTreeMap<u64, String> = accounts
        .filter_map(|op| match op.subject.get() {
            Some(ChatSubject::Account { phone, user, .. }) => Some(((*user)?, phone.clone())),
            _ => None,
        })
        .collect();
    let mut back = BTreeSet::new();
    for op in ops(&recorder, Class::Send).iter().filter(|op| !op.probe) {
        let Subject::Item { author, .. } = op.subject else {
            continue;
        };
        if op.intended > Nanos::from_millis(DEAD.1) {
            back.insert(phones[&author].clone());
        }
    }
    assert!((10..=30).contains(&back.len()), "{} came back", back.len());
    assert_eq!(
        [trackers["w"].summary()],
        [format!(
            "of 40 users of w, 40 gave up and signed up at t; {} of them came back",
            back.len()
        )]
    );
    assert_passes(&recorder, &["account"]);
}

/// A server that refuses every request for a time.
struct RefusesDuring(std::ops::Range<Nanos>, RunClock);

#[async_trait]
impl OpClient for RefusesDuring {
    async fn request(&self, _: &Route) -> AttemptResult<()> {
        match self.0.contains(&self.1.now()) {
            true => AttemptResult::failed(CallFailure::refused("down")),
            false => AttemptResult::ok((), None),
        }
    }

    async fn fence(&self, _: Duration) -> AttemptResult<()> {
        AttemptResult::ok((), None)
    }
}

#[tokio::test(start_paused = true)]
async fn unserved_users_of_another_kind_of_system_leave_after_timeout_and_stop_sending() {
    let clock = RunClock::start_virtual();
    let recorder = Recorder::in_memory(Header::default());
    let (from, to) = (Nanos::from_millis(2000), Nanos::from_millis(7000));
    // Each of 50 users sends one request per second.
    let requests = LoadSpec {
        system: "w".to_owned(),
        class: Class::Request,
        users: 50,
        schedule: ScheduleSpec::constant(50.0),
        probe: None,
        retry: RetrySpec {
            attempts: 1,
            ..RetrySpec::default()
        },
        op_timeout_ms: 250,
        in_flight_max: 10_000,
        ..load()
    };
    let signing_up = LoadSpec {
        system: "t".to_owned(),
        class: class::SIGN_UP,
        settings: settings(json!({"spillover": {"of": "w", "after": "1500ms"}})),
        ..requests.clone()
    };
    let trackers = UserTrackers::from_iter(route_into(&signing_up, RngStreams::new(5)));
    let gave_up = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&gave_up);
    let spillover = SpilloverRoutes::among(&trackers)
        .from("w")
        .expect("it has a spillover route");
    spillover.start_accepting(Box::new(move |arrival| sink.lock().unwrap().push(arrival.left_at)));
    let mut workload = ItemWorkload::new(ItemConfig {
        system: "w".to_owned(),
        number: 0,
        loads: vec![requests],
        client: Arc::new(RefusesDuring(from..to, clock)),
        labels: Default::default(),
        recorder: recorder.clone(),
        clock,
        streams: RngStreams::new(5),
    })
    .unwrap();
    workload.track_users(&trackers);
    workload.prepare().await.unwrap();
    workload.start().await.unwrap();
    clock.sleep_until(to.plus(Duration::from_secs(3))).await;
    workload.stop_sending().await;
    workload.shut_down().await;
    let gave_up = gave_up.lock().unwrap().clone();
    assert_eq!(gave_up.len(), 50, "every user leaves exactly once");
    let patience = Duration::from_millis(1500);
    let (first, last) = (from.plus(patience), from.plus(patience + Duration::from_secs(1)));
    assert!(gave_up.iter().all(|at| *at >= first && *at <= last), "{gave_up:?}");
    let events = recorder.recorded().events;
    let sent_after = |after: Nanos| {
        events
            .iter()
            .filter(|it| matches!(it, Event::Op(op) if op.sent > after))
            .count()
    };
    assert!(sent_after(Nanos(0)) > 150 && sent_after(last) == 0);
}
