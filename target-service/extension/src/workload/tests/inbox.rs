//! Tests of the `open`, `receipt` and `presence` loads, and of restarting devices.

use super::*;

fn reusing_load(class: Class) -> LoadSpec {
    LoadSpec {
        class,
        users: 0,
        probe: None,
        ..load()
    }
}

fn all_loads() -> Vec<LoadSpec> {
    let mut loads = vec![load()];
    loads.extend([class::OPEN, class::RECEIPT, class::PRESENCE].map(reusing_load));
    loads
}

#[tokio::test(start_paused = true)]
async fn open_receipt_and_presence_loads_pass_checks() {
    let (mut workload, recorder, service) = setup(Behaviour::default(), all_loads()).await;
    assert!(run(&mut workload, &service).await, "it drains");
    for class in [class::OPEN, class::RECEIPT, class::PRESENCE, class::READ] {
        assert!(ops(&recorder, class).len() > 20, "{class:?}");
    }
    let events = recorder.recorded().events;
    let claims = ops(&recorder, class::RECEIPT).into_iter().filter(|op| {
        matches!(op.subject.get(), Some(ChatSubject::Receipt { delivered, marks: Some(marks), .. }) if *delivered > marks.delivered)
    });
    assert!(claims.count() > 2, "too few receipts claimed a future position");
    let stopped = events.iter().filter_map(|event| match event {
        Event::Op(op) if op.class == class::OPEN => Some(op.done),
        _ => None,
    });
    let stopped = stopped.max().unwrap();
    let last: std::collections::BTreeSet<u64> = events
        .iter()
        .filter_map(|event| match event.get() {
            Some(QueryResult {
                user,
                began,
                answer: Answer::Threads { current: true, .. },
                ..
            }) if *began > stopped => Some(*user),
            _ => None,
        })
        .collect();
    assert_eq!(
        last.len(),
        usize::try_from(load().users).unwrap(),
        "every user opens the app after the load"
    );
    assert_passes(
        &recorder,
        &["unread-count", "early-receipt", "receipt-regress", "shrinking-history"],
    );
}

#[tokio::test(start_paused = true)]
async fn open_during_restart_succeeds_after_login() {
    let behaviour = Behaviour::with(|it| it.log_in_ms = 150);
    let mut opening = reusing_load(class::OPEN);
    opening.retry = RetrySpec {
        attempts: 10,
        budget: false,
        ..RetrySpec::default()
    };
    let (mut workload, recorder, service) = setup(behaviour, vec![load(), opening]).await;
    start(&mut workload).await;
    let control = workload.control();
    service.clock.sleep(Duration::from_secs(1)).await;
    control.restart(1.0, service.clock).await.expect("all devices restart");
    service.clock.sleep(Duration::from_secs(3)).await;
    workload.stop_sending().await;
    assert!(workload.drain(Duration::from_secs(10)).await, "it drains");
    workload.shut_down().await;
    let opens = ops(&recorder, class::OPEN);
    let refused = opens.iter().filter(|op| op.error.as_deref() == Some("SESSION_ENDED"));
    assert!(refused.count() > 5, "too few opens during the restart");
    let failed_opens: Vec<_> = opens.iter().filter(|op| op.last && op.outcome != Outcome::Ok).collect();
    assert!(failed_opens.is_empty(), "{failed_opens:?}");
}

#[tokio::test(start_paused = true)]
async fn probe_survives_its_own_devices_login() {
    let (mut workload, recorder, service) = setup(Behaviour::with(|it| it.slow_ms = 150), [load()]).await;
    start(&mut workload).await;
    let control = workload.control();
    service.clock.sleep(Duration::from_secs(1)).await;
    control.restart(1.0, service.clock).await.expect("all devices restart");
    service.clock.sleep(Duration::from_secs(2)).await;
    assert!(finish(&mut workload).await, "it drains");
    let mut failed = ops(&recorder, Class::Send);
    failed.retain(|op| op.outcome != Outcome::Ok);
    assert!(failed.len() > 5, "too few sends were under way at the restart");
    assert!(failed.iter().all(|op| !op.probe), "{failed:?}");
    assert_passes(&recorder, &[]);
}

#[tokio::test(start_paused = true)]
async fn restart_reaches_devices_in_reconnect_backoff() {
    let behaviour = Behaviour::with(|it| it.dead = Some((3000, 9000)));
    let (mut workload, recorder, service) = setup(behaviour, vec![load()]).await;
    start(&mut workload).await;
    service.clock.sleep_until(Nanos::from_millis(3000)).await;
    service.cut.send(()).expect("streams");
    service.clock.sleep_until(Nanos::from_millis(5000)).await;
    let before = ops(&recorder, Class::LogIn).len();
    let control = workload.control();
    let (_, evidence) = control.restart(1.0, service.clock).await.expect("the devices restart");
    let devices = usize::try_from(workload.progress().sessions_total).unwrap();
    assert!(
        evidence.starts_with(&format!("{devices} of {devices} devices")),
        "{evidence}"
    );
    service.clock.sleep(Duration::from_secs(1)).await;
    assert_eq!(ops(&recorder, Class::LogIn).len(), before + devices);
    service.clock.sleep_until(Nanos::from_millis(12_000)).await;
    workload.stop_sending().await;
    assert!(workload.drain(Duration::from_secs(10)).await, "it drains");
    workload.shut_down().await;
}
