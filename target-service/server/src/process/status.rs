//! `target-service status --addr ADDR`.

use firedrill_proto::chat::v1::{QuarantinedReplica, StatusResponse};

use super::{Failure, UNAVAILABLE};
use crate::client::{ChannelOptions, Channels, Client};

/// Print the status of one node.
#[derive(Debug, clap::Args)]
pub(super) struct Status {
    /// Client address of the node, as HOST:PORT
    #[arg(long, value_name = "ADDR")]
    addr: String,
}

impl Status {
    pub(super) async fn run(&self) -> Result<String, Failure> {
        let channels = Channels::new([(0, self.addr.clone())].into(), ChannelOptions::default());
        let failed = |error| {
            (
                UNAVAILABLE,
                format!("failed to get the status of {}: {error}", self.addr),
            )
        };
        Ok(page(&Client::new(channels).status(0).await.map_err(failed)?))
    }
}

/// Formats a status for display.
fn page(status: &StatusResponse) -> String {
    let StatusResponse {
        node,
        zone,
        version,
        build,
        protocol_min,
        protocol_max,
        map_epoch,
        ..
    } = status;
    let mut lines = vec![format!(
        "node {node} zone {zone:?} version {version} build {build} protocol {protocol_min}-{protocol_max} \
     map epoch {map_epoch} up {} s",
        status.uptime_ms / 1000
    )];
    lines.extend((!status.injected_bugs.is_empty()).then(|| format!("INJECTED BUG {}", status.injected_bugs)));
    if let (Some(queues), Some(storage)) = (status.queues, status.storage) {
        let (calls, proposals, streams, refused) = (queues.inbox, queues.proposals, queues.streams, queues.refused);
        lines.push(format!(
            "queues  calls {calls} proposals {proposals} streams {streams} refused {refused}"
        ));
        let (bytes, syncs, p50, p99) = (
            storage.log_bytes,
            storage.syncs,
            storage.sync_us_p50,
            storage.sync_us_p99,
        );
        lines.push(format!(
            "storage log {bytes} bytes, {syncs} syncs, p50 {p50} us, p99 {p99} us"
        ));
    }
    if !status.backup_refused.is_empty() {
        lines.push(format!("backup  unavailable: {}", status.backup_refused));
    }
    if let Some(it) = &status.backup {
        let (id, phase, done, error) = (
            &it.id,
            it.phase().as_str_name().to_lowercase(),
            it.shards_done,
            &it.error,
        );
        lines.push(format!(
            "backup  {id} {phase}, {done} of {} shards copied, {} bytes {error}",
            it.shards, it.bytes
        ));
    }
    if let Some(placement) = &status.placement {
        let moves = placement.operations.iter().filter_map(|it| it.operation.as_ref());
        let migrations = placement.migrations.iter().filter_map(|it| it.migration.as_ref());
        let operations = moves
            .map(|it| (it.id, "replica move", it.phase()))
            .chain(migrations.map(|it| (it.id, "migration", it.phase())))
            .chain(placement.handoffs.iter().map(|it| (it.id, "slot handoff", it.phase())))
            .chain(
                placement
                    .cluster_move
                    .iter()
                    .map(|it| (it.id, "cluster move", it.phase())),
            );
        for (id, kind, phase) in operations {
            lines.push(format!(
                "operation {id}: {kind}, {}",
                phase.as_str_name().to_lowercase()
            ));
        }
    }
    for QuarantinedReplica { shard, file, at, what } in &status.quarantined {
        let separator = if at.is_empty() { "" } else { " at " };
        lines.push(format!("QUARANTINED shard {shard}: {file}{separator}{at}: {what}"));
    }
    let row = |shard: &str, role: &str, cells: [String; 8]| {
        format!(
            "{shard:>6} {role:<13}{}",
            cells.map(|cell| format!(" {cell:>9}")).concat()
        )
    };
    let titles = [
        "term", "leader", "commit", "applied", "durable", "version", "outbox", "unseen",
    ];
    lines.push(row("shard", "role", titles.map(str::to_owned)));
    for it in &status.shards {
        let (version, outbox, unseen) = (it.version.into(), it.outbox_backlog, it.delivery_backlog);
        let cells = [
            it.term,
            it.leader,
            it.commit,
            it.applied,
            it.checkpoint,
            version,
            outbox,
            unseen,
        ];
        let role = it.role().as_str_name().to_lowercase();
        lines.push(row(&it.shard.to_string(), &role, cells.map(|cell| cell.to_string())));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use firedrill_proto::chat::v1::{Role, ShardStatus};

    use super::*;

    #[test]
    fn status_shows_build_role_and_quarantine() {
        let shard = ShardStatus {
            shard: 3,
            role: Role::Leader.into(),
            term: 7,
            leader: 2,
            applied: 41,
            ..ShardStatus::default()
        };
        let found = QuarantinedReplica {
            shard: 1,
            file: "state/shard-0001.redb".to_owned(),
            at: "record 0a07".to_owned(),
            what: "its checksum is wrong".to_owned(),
        };
        let page = page(&StatusResponse {
            node: 2,
            build: "2-bad".to_owned(),
            shards: vec![shard],
            quarantined: vec![found],
            ..StatusResponse::default()
        });
        for expected in [
            "node 2",
            "build 2-bad",
            "leader",
            "QUARANTINED shard 1: state/shard-0001.redb at record 0a07: its checksum is wrong",
        ] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert!(
            page.lines()
                .any(|line| line.contains(" 3 leader") && line.contains(" 41 ")),
            "{page}"
        );
    }
}
