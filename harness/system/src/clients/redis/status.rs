//! Reads a node's role, replication state and version from `INFO`, which reports them all at one instant.

use std::net::SocketAddr;

use firedrill_core::history::{GroupStatus, NodeStatus};

use super::{pool::Pool, text};
use crate::clients::StatusProbe;

#[derive(Default)]
pub(in crate::clients) struct RedisProbe(Pool);

#[async_trait::async_trait]
impl StatusProbe for RedisProbe {
    async fn status(&self, address: SocketAddr) -> Option<NodeStatus> {
        let info = self.0.call(address, &[b"INFO"]).await.ok()?;
        Some(translate(text(&info)?))
    }
}

fn translate(info: &str) -> NodeStatus {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    // A sentinel has no role, and holds no replica.
    let group = field("role").map(|role| {
        let leader = role == "master";
        let replicas = info.lines().filter(|line| line.contains(",state="));
        let is_linked = if leader {
            replicas.into_iter().all(|replica| replica.contains(",state=online"))
        } else {
            field("master_link_status") == Some("up")
        };
        GroupStatus {
            group: "redis".to_owned(),
            leader,
            in_sync: Some(is_linked && field("loading") == Some("0")),
            ..GroupStatus::default()
        }
    });
    NodeStatus {
        groups: group.into_iter().collect(),
        // Valkey reports a fixed `redis_version` for compatibility.
        release: field("valkey_version")
            .or_else(|| field("redis_version"))
            .unwrap_or_default()
            .to_owned(),
        ..NodeStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_in_sync_only_while_linked() {
        for (replication, expected) in [
            (
                "role:master\r\nslave0:ip=h,port=1,state=online,lag=0",
                Some((true, true)),
            ),
            (
                "role:master\r\nslave0:ip=h,port=1,state=wait_bgsave",
                Some((true, false)),
            ),
            ("role:slave\r\nmaster_link_status:up", Some((false, true))),
            ("role:slave\r\nmaster_link_status:down", Some((false, false))),
            ("sentinel_masters:1", None),
        ] {
            let info = format!("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\nloading:0\r\n{replication}\r\n");
            let status = translate(&info);
            let group = status.groups.first();
            let found = group.map(|group| (group.leader, group.in_sync == Some(true)));
            assert_eq!((found, status.release.as_str()), (expected, "9.1.0"), "{replication}");
        }
    }
}
