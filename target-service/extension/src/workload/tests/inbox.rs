//! The fake service's conversation lists, receipts and presence, and tests of their loads.

use firedrill_check::Verdict;
use firedrill_core::history::History;

use super::{group_chat::refusal, *};
use crate::history::{Answer, ChatSubject, Marks, Membership, Notice, OnlineStatus, QueryResult, Thread};
use crate::workload::client::{Caller, ConversationList, InboxClient};

impl State {
    /// Returns the conversations that `user` belongs or belonged to, limited to what the user may see.
    fn threads(&self, user: u64) -> Vec<Thread> {
        let all = self.conversations.iter();
        all.filter_map(|(id, items)| {
            let last = self.next_position(*id) - 1;
            let (joined, left) = match self.groups.get(id) {
                Some(group) => {
                    let stay = Membership::of(&group.changes).spans(user).last().copied()?;
                    (stay.joined, stay.left.unwrap_or(0))
                }
                None if *id >> 32 == user || *id & u64::from(u32::MAX) == user => (0, 0),
                None => return None,
            };
            let last_position = if left > 0 { left } else { last };
            let (delivered, read) = self.marks.get(&(user, *id)).copied().unwrap_or_default();
            let after = read.max(joined).max(left);
            let unread = items.iter().filter(|it| it.author != user && it.position > after);
            let unread = unread.filter(|it| it.position <= last_position).count() as u64;
            Some(Thread {
                log: format!("c:{id}"),
                group: self.groups.contains_key(id),
                last_position,
                marks: Marks {
                    delivered,
                    read,
                    unread,
                },
                joined,
                left,
            })
        })
        .collect()
    }
}

#[async_trait]
impl InboxClient for Client {
    async fn open(&self, caller: Caller, _timeout: Duration) -> AttemptResult<ConversationList> {
        let dead = self.service.refused().is_some();
        let state = lock(&self.service.state);
        let inbox = state.devices.get(&(caller.user, caller.device));
        if inbox.is_none_or(|inbox| inbox.session != caller.session) {
            return AttemptResult::failed(refusal("SESSION_ENDED"));
        }
        let list = ConversationList {
            current: !dead,
            more: false,
            threads: state.threads(caller.user),
        };
        AttemptResult::ok(list, None)
    }

    async fn send_receipt(
        &self,
        caller: Caller,
        conversation: u64,
        delivered: u64,
        read: u64,
        _timeout: Duration,
    ) -> AttemptResult<Marks> {
        if let Some(failure) = self.service.refused() {
            return AttemptResult::failed(failure);
        }
        let mut state = lock(&self.service.state);
        let log = format!("c:{conversation}");
        let Some(thread) = state.threads(caller.user).into_iter().find(|it| it.log == log) else {
            return AttemptResult::failed(refusal("NO_SUCH_CONVERSATION"));
        };
        let end = if self.service.behaviour.early_receipts {
            u64::MAX
        } else {
            thread.last_position
        };
        let before = thread.marks;
        let read = read.min(end).max(before.read);
        let delivered = delivered.min(end).max(before.delivered).max(read);
        state.marks.insert((caller.user, conversation), (delivered, read));
        let receipt = Notice::Receipt {
            log,
            user: caller.user,
            delivered,
            read,
            unread: 0,
        };
        state.push(&[caller.user], |sequence| StreamEvent::Notice {
            sequence,
            notice: receipt.clone(),
        });
        let left = state.threads(caller.user).into_iter().find(|it| it.log == thread.log);
        let marks = left.map_or(before, |it| it.marks);
        AttemptResult::ok(marks, None)
    }

    async fn presence(&self, _caller: Caller, user: u64, _timeout: Duration) -> AttemptResult<Vec<OnlineStatus>> {
        let state = lock(&self.service.state);
        let own = state.devices.range((user, 0)..=(user, u32::MAX));
        let ghosts_enabled = self.service.behaviour.ghosts;
        let devices = own.map(|((_, device), inbox)| OnlineStatus {
            device: *device,
            online: ghosts_enabled && inbox.wake.is_some(),
            pending: inbox.items.len() as u64 - inbox.acknowledged,
        });
        AttemptResult::ok(devices.collect(), None)
    }
}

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

fn run_checks(recorder: &Recorder) -> BTreeMap<&'static str, firedrill_check::Finding> {
    let history = History::new(recorder.recorded().header, recorder.recorded().events);
    let found = firedrill_check::evaluate(&history, firedrill_check::all());
    found.into_iter().map(|finding| (finding.name, finding)).collect()
}

#[tokio::test(start_paused = true)]
async fn open_receipt_and_presence_loads_pass_checks() {
    let (mut workload, recorder, service) = setup_all(Behaviour::default(), all_loads());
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
    let found = run_checks(&recorder);
    for name in ["unread-count", "early-receipt", "receipt-regress", "shrinking-history"] {
        assert_eq!(found[name].verdict, Verdict::Pass, "{:?}", found[name]);
    }
}

#[tokio::test(start_paused = true)]
async fn detects_early_receipt() {
    let behaviour = Behaviour::with(|it| it.early_receipts = true);
    let (mut workload, recorder, service) = setup_all(behaviour, all_loads());
    run(&mut workload, &service).await;
    let found = run_checks(&recorder);
    assert_eq!(found["early-receipt"].verdict, Verdict::Fail);
}

#[tokio::test(start_paused = true)]
async fn detects_paused_device_reported_online() {
    for ghosts in [false, true] {
        let behaviour = Behaviour::with(|it| it.ghosts = ghosts);
        let (mut workload, recorder, service) = setup_all(behaviour, all_loads());
        start(&mut workload).await;
        let control = workload.control();
        control
            .pause()
            .hold("1-doze", 0.5, service.clock)
            .await
            .expect("some devices pause");
        service.clock.sleep(Duration::from_secs(16)).await;
        let (_, evidence) = control.pause().release("1-doze", service.clock).await;
        assert!(evidence.starts_with("0 of"), "{evidence}");
        service.clock.sleep(Duration::from_secs(1)).await;
        workload.stop_sending().await;
        assert!(
            workload.drain(Duration::from_secs(20)).await,
            "messages missed during the pause are delivered"
        );
        workload.fence().await.expect("it fences");
        workload.read_back().await;
        workload.shut_down().await;
        let found = &run_checks(&recorder)["ghost-online"];
        let expected = if ghosts { Verdict::Fail } else { Verdict::Pass };
        assert_eq!(found.verdict, expected, "{found:?}");
    }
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
    let (mut workload, recorder, service) = setup_all(behaviour, vec![load(), opening]);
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
async fn restart_reaches_devices_in_reconnect_backoff() {
    let behaviour = Behaviour::with(|it| it.dead = Some((3000, 9000)));
    let (mut workload, recorder, service) = setup_all(behaviour, vec![load()]);
    start(&mut workload).await;
    service.clock.sleep_until(Nanos::from_millis(3000)).await;
    service.cut.send(()).expect("streams");
    service.clock.sleep_until(Nanos::from_millis(5000)).await;
    let before = ops(&recorder, Class::LogIn).len();
    let control = workload.control();
    let (_, evidence) = control.restart(1.0, service.clock).await.expect("the devices restart");
    // Two devices for each of 20 users, plus 4 probe accounts with one device each.
    assert!(evidence.starts_with("44 of 44 devices"), "{evidence}");
    service.clock.sleep(Duration::from_secs(1)).await;
    assert_eq!(ops(&recorder, Class::LogIn).len(), before + 44);
    service.clock.sleep_until(Nanos::from_millis(12_000)).await;
    workload.stop_sending().await;
    assert!(workload.drain(Duration::from_secs(10)).await, "it drains");
    workload.shut_down().await;
}

#[test]
fn open_load_cannot_have_its_own_users() {
    assert!(check(&reusing_load(class::OPEN)).is_ok());
    let with_users = LoadSpec {
        users: 5,
        ..reusing_load(class::OPEN)
    };
    assert!(check(&with_users).is_err());
}
