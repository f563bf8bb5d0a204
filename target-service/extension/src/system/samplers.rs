//! Polls the status page, each gateway and the discovery service throughout a run, and records the samples.

use std::{sync::Arc, time::Duration};

use firedrill_core::{
    base::{Nanos, RunClock},
    history::{Event, Recorder},
};
use firedrill_system::System;
use tokio::{sync::watch, task::JoinSet};

use super::Messaging;
use crate::history::{DiscoverySample, GatewaySample, StatusPageSample};

/// The edge is polled at most this often.
const INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Spawns one polling task per gateway, and one each for the status page and the discovery service if they
/// exist. They run until `stop` is set.
pub(super) fn spawn(
    system: &Arc<Messaging>,
    recorder: &Recorder,
    (clock, interval): (RunClock, Duration),
    stop: &watch::Receiver<bool>,
    tasks: &mut JoinSet<()>,
) {
    let interval = interval.max(INTERVAL_MIN);
    if system.status_page.is_some() {
        tasks.spawn(poll_status_page(
            system.clone(),
            recorder.clone(),
            (clock, interval),
            stop.clone(),
        ));
    }
    for gateway in &system.topology().gateways {
        let (system, recorder, mut stop) = (Arc::clone(system), recorder.clone(), stop.clone());
        let gateway = gateway.name.clone();
        tasks.spawn(async move {
            loop {
                let requested = clock.now();
                // The call has its own timeout.
                let status = system.gateway_status.status(&gateway).await;
                recorder.record(Event::custom(GatewaySample {
                    requested,
                    at: clock.now(),
                    system: system.name().to_owned(),
                    gateway: gateway.clone(),
                    stats: status,
                }));
                if !wait_for_next_poll(clock, requested.plus(interval), &mut stop).await {
                    return;
                }
            }
        });
    }
    if system.discovery.is_some() {
        tasks.spawn(poll_discovery(
            system.clone(),
            recorder.clone(),
            (clock, interval),
            stop.clone(),
        ));
    }
}

/// Starts a poll at each interval, even if the previous one has not finished.
async fn poll_status_page(
    system: Arc<Messaging>,
    recorder: Recorder,
    (clock, interval): (RunClock, Duration),
    mut stop: watch::Receiver<bool>,
) {
    let mut due = clock.now();
    // Each poll has its own timeout, so only a few are in flight.
    let mut polls = JoinSet::new();
    loop {
        let (system, recorder) = (Arc::clone(&system), recorder.clone());
        polls.spawn(async move {
            let Some(page) = &system.status_page else { return };
            let requested = clock.now();
            let report = super::status_page::poll(page).await;
            recorder.record(Event::custom(StatusPageSample {
                requested,
                at: clock.now(),
                system: system.name().to_owned(),
                report,
            }));
        });
        while polls.try_join_next().is_some() {}
        due = due.plus(interval);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = clock.sleep_until(due) => {}
        }
    }
}

async fn poll_discovery(
    system: Arc<Messaging>,
    recorder: Recorder,
    (clock, interval): (RunClock, Duration),
    mut stop: watch::Receiver<bool>,
) {
    let Some(discovery) = &system.discovery else { return };
    loop {
        let requested = clock.now();
        // The call has its own timeout.
        if let Ok(status) = discovery.status().await {
            recorder.record(Event::custom(DiscoverySample {
                at: clock.now(),
                system: system.name().to_owned(),
                answers: status.queries,
            }));
        }
        if !wait_for_next_poll(clock, requested.plus(interval), &mut stop).await {
            return;
        }
    }
}

/// Sleeps until the next poll is `due`. Returns `false` if polling should stop.
async fn wait_for_next_poll(clock: RunClock, due: Nanos, stop: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => false,
        () = clock.sleep_until(due) => true,
    }
}
