//! Handles operator requests: verification settings, leader transfer, routes and status.

use std::time::Duration;

use chat_state::consensus::TransferError;
use firedrill_proto::chat::v1::{
    QueueStatus, Route, RoutesResponse, SetVerificationRequest, SetVerificationResponse, StatusResponse, StorageStatus,
    TransferLeaderRequest, TransferLeaderResponse,
};

use crate::{
    config::STREAMS_MAX,
    replication::{replicas::Replicas, shard::Shard},
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        calls::CallTarget,
        inbox::Inbox,
        ingress_state::Ingress,
        shard_map::ShardMap,
    },
    startup::quarantine_marker::Quarantined,
    state::Node,
};

impl Ingress {
    pub(crate) fn set_verification(&mut self, request: &SetVerificationRequest) -> SetVerificationResponse {
        let (delay, failing) = self
            .sms_provider
            .set(Duration::from_millis(request.delay_ms), request.failing);
        tracing::info!(request.delay_ms, request.failing, "verification settings changed");
        SetVerificationResponse {
            delay_ms: u64::try_from(delay.as_millis()).unwrap_or(u64::MAX),
            failing,
        }
    }
}

impl Node {
    pub(crate) fn transfer(
        &mut self,
        request: &TransferLeaderRequest,
        target: CallTarget,
    ) -> Answer<TransferLeaderResponse> {
        self.admit(target, false)?;
        let stopping = self.peers.stopping();
        let Some(shard) = self.replicas.shards.get_mut(&request.shard) else {
            return Err(Refusal::new(Reason::NotLeader, "this node does not hold the shard"));
        };
        if request.to == self.config.node {
            return Ok(TransferLeaderResponse { to: request.to });
        }
        match shard.replica.transfer(request.to, &stopping) {
            Ok(to) => Ok(TransferLeaderResponse { to }),
            Err(why) => {
                let voters = shard.replica.voters();
                let message = format!("cannot transfer leadership to node {} of {voters:?}: {why}", request.to);
                Err(match why {
                    TransferError::NoVoter => shard.refusal(Reason::Invalid, message),
                    TransferError::NotLeader => shard.refusal(Reason::NotLeader, message),
                    TransferError::Stopping | TransferError::Unresponsive | TransferError::Behind { .. } => {
                        shard.refusal(Reason::Overloaded, message).with_retry_after(RETRY_BUSY)
                    }
                })
            }
        }
    }

    pub(crate) fn status(&self, inbox: &Inbox) -> StatusResponse {
        let log = self.replicas.log.stats();
        let proposals: usize = self.replicas.shards.values().map(|shard| shard.pending.len()).sum();
        let streams: usize = self.replicas.shards.values().map(|shard| shard.streams.len()).sum();
        let refused_early = inbox.refused.load(std::sync::atomic::Ordering::Relaxed);
        StatusResponse {
            node: self.config.node,
            cluster: self.config.cluster.clone(),
            shards_total: self.config.shards,
            zone: self.config.zone.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            injected_bugs: self.config.inject_bug.to_string(),
            map_epoch: self.shard_map.routes.epoch(),
            placement: Some(self.replicas.placement_status(&self.shard_map)),
            shards: self.replicas.shards.values().map(Shard::status).collect(),
            uptime_ms: u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX),
            queues: Some(QueueStatus {
                inbox: inbox.calls.len() as u64,
                inbox_max: inbox.calls_max as u64,
                proposals: proposals as u64,
                proposals_max: (self.config.bounds.proposals_per_shard * self.replicas.shards.len()) as u64,
                streams: streams as u64,
                streams_max: STREAMS_MAX as u64,
                refused: self.ingress.refused + refused_early,
            }),
            storage: Some(StorageStatus {
                log_bytes: log.bytes,
                log_segments: log.segments,
                syncs: log.syncs,
                sync_us_p50: self.instruments.sync_times.quantile_us(0.5),
                sync_us_p99: self.instruments.sync_times.quantile_us(0.99),
                snapshot_bytes: self.snapshots.outgoing.bytes(),
                snapshots_out: self.snapshots.outgoing.len() as u64,
                snapshots_in: self.snapshots.incoming.len() as u64,
            }),
            admission: Some(self.ingress.status()),
            protocol_min: self.config.versions.speaks().least(),
            protocol_max: self.config.versions.speaks().most(),
            build: self.config.versions.build.as_str().to_owned(),
            backup: self.backups.status(),
            backup_refused: self
                .backups
                .disk
                .as_ref()
                .err()
                .map(ToString::to_string)
                .unwrap_or_default(),
            quarantined: self.replicas.quarantined.values().map(Quarantined::status).collect(),
        }
    }
}

impl Replicas {
    pub(crate) fn routes_response(&self, shard_map: &ShardMap) -> RoutesResponse {
        if let Some(moved) = shard_map.moved() {
            return shard_map.successor_routes(moved);
        }
        let leaders = self.leaders();
        let routes = (0..shard_map.routes.shards()).map(|shard| Route {
            shard,
            nodes: shard_map.routes.members(shard).to_vec(),
            leader: leaders.get(&shard).copied().unwrap_or_default(),
        });
        RoutesResponse {
            epoch: shard_map.routes.epoch(),
            shards: shard_map.routes.shards(),
            routes: routes.collect(),
            slots: shard_map.map.slots.clone(),
            successor: Vec::new(),
        }
    }
}
