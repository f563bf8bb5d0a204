//! A gateway's registration loop: probes the store and updates the discovery service according to the health rule.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use chat_state::env::Clock;
use firedrill_proto::chat::v1::PublishRequest;

use super::lock;
use crate::{
    client::{Client, DiscoveryServiceClient},
    discovery::{Announcement, Publisher, Readmission},
};

/// A gateway's view of its registration.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RegistrationState {
    /// Whether the store is reachable. `None` until enough probes have completed.
    pub(super) store_reachable: Option<bool>,
    /// Whether the gateway is registered.
    pub(super) published: bool,
}

/// Probes the store every `interval` and updates the registration and user readmission. Never returns.
pub(super) async fn keep_published(
    store: Client,
    discovery: Option<DiscoveryServiceClient>,
    mut publisher: Publisher,
    publication: PublishRequest,
    interval: Duration,
    clock: Clock,
    (state, admission): (Arc<Mutex<RegistrationState>>, Arc<Mutex<Readmission>>),
) {
    let store = store.with_timeout(interval);
    let (mut lane, name) = (0_u64, publication.endpoint.clone().unwrap_or_default().name);
    loop {
        let started = clock.now();
        let answered = tokio::time::timeout(interval, store.on_lane(lane).refresh_routes()).await;
        let reached = matches!(answered, Ok(Ok(())));
        // A silent node uses up the whole probe, so the next probe starts at another one.
        lane += u64::from(!reached);
        publisher.record_probe(reached);
        lock(&state).store_reachable = publisher.store_reachable();
        lock(&admission).reaches(publisher.store_reachable(), clock.now());
        if let Some(discovery) = &discovery
            && let Some(announcement) = publisher.announcement(clock.now())
        {
            let result = match announcement {
                Announcement::Publish { healthy } => {
                    discovery
                        .publish(PublishRequest {
                            healthy,
                            ..publication.clone()
                        })
                        .await
                }
                Announcement::Withdraw => discovery.withdraw(&name, publication.generation).await,
            };
            match result {
                Ok(()) => {
                    tracing::debug!(?announcement, "updated the discovery registration");
                    publisher.record_accepted(announcement, clock.now());
                    lock(&state).published = announcement != Announcement::Withdraw;
                }
                Err(error) => tracing::warn!(?announcement, %error, "failed to update the discovery registration"),
            }
        }
        clock.sleep_until(started + interval).await;
    }
}
