//! Queries an etcd node's role and Raft progress through its JSON API.

use std::{collections::BTreeMap, net::SocketAddr};

use firedrill_core::history::{GroupStatus, MEMBERS_GAUGE, NodeStatus};
use serde::{Deserialize, Deserializer, de};

use super::{super::http1::Http1, GROUP};

#[derive(Debug, Deserialize)]
struct Header {
    #[serde(default, deserialize_with = "number")]
    member_id: u64,
}

/// Omitted numbers default to 0.
#[derive(Debug, Deserialize)]
struct StatusResponse {
    header: Header,
    #[serde(default, deserialize_with = "number")]
    leader: u64,
    #[serde(default, rename = "raftTerm", deserialize_with = "number")]
    raft_term: u64,
    #[serde(default, rename = "raftIndex", deserialize_with = "number")]
    raft_index: u64,
    #[serde(default, rename = "raftAppliedIndex", deserialize_with = "number")]
    raft_applied_index: u64,
    #[serde(default, rename = "dbSize", deserialize_with = "number")]
    db_size: u64,
    #[serde(default)]
    version: String,
}

/// Parses a 64-bit number, which etcd encodes as a JSON string.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        Text(String),
        Number(u64),
    }
    match Either::deserialize(deserializer)? {
        Either::Number(number) => Ok(number),
        Either::Text(text) => text
            .parse()
            .map_err(|_| de::Error::custom(format!("`{text}` is not a number"))),
    }
}

/// The Raft status in a node's `/debug/vars`.
#[derive(Debug, Deserialize)]
struct Variables {
    #[serde(rename = "raft.status")]
    raft: RaftStatus,
}

#[derive(Debug, Deserialize)]
struct RaftStatus {
    term: u64,
    #[serde(rename = "raftState")]
    state: String,
    /// One entry for each member. Only a leader has them.
    #[serde(default)]
    progress: BTreeMap<String, de::IgnoredAny>,
}

/// Returns the status of the node at `address`, or `None` if there is no valid response.
///
/// The status API reports the term of the last applied entry, so a new leader reports the previous term until it
/// applies its first entry. A node that claims leadership is therefore also asked for its Raft status, in which role
/// and term are consistent.
pub(crate) async fn status(http: &Http1, address: SocketAddr) -> Option<NodeStatus> {
    let body = http.fetch(address, "POST", "/v3/maintenance/status", "{}").await?;
    let mut status = translate(&serde_json::from_slice(&body).ok()?);
    if status.groups.iter().any(|group| group.leader) {
        apply_raft_status(&mut status, &http.fetch(address, "GET", "/debug/vars", "").await?)?;
    }
    Some(status)
}

/// Corrects role and term from the Raft status. Returns `None` if `variables` cannot be parsed.
fn apply_raft_status(status: &mut NodeStatus, variables: &[u8]) -> Option<()> {
    let raft = serde_json::from_slice::<Variables>(variables).ok()?.raft;
    for group in &mut status.groups {
        group.leader = raft.state == "StateLeader";
        group.term = raft.term;
    }
    if let Ok(members @ 1..) = u32::try_from(raft.progress.len()) {
        status.gauges.insert(MEMBERS_GAUGE.to_owned(), members.into());
    }
    Some(())
}

fn translate(answer: &StatusResponse) -> NodeStatus {
    let group = GroupStatus {
        group: GROUP.to_owned(),
        leader: answer.leader != 0 && answer.leader == answer.header.member_id,
        term: answer.raft_term,
        commit: answer.raft_index,
        // Versions before 3.4 do not report the applied index separately.
        applied: if answer.raft_applied_index == 0 {
            answer.raft_index
        } else {
            answer.raft_applied_index
        },
        digest: 0,
        in_sync: None,
        term_inferred: false,
    };
    #[expect(clippy::cast_precision_loss, reason = "a size in bytes far below 2^53")]
    let gauges = [("db_bytes".to_owned(), answer.db_size as f64)];
    NodeStatus {
        groups: vec![group],
        gauges: gauges.into(),
        release: answer.version.clone(),
        ..NodeStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> GroupStatus {
        let answer = serde_json::from_str(text).expect("readable");
        translate(&answer).groups.remove(0)
    }

    #[test]
    fn node_is_leader_when_it_reports_its_own_id() {
        let json = |leader: &str| {
            format!(
                r#"{{"header":{{"member_id":"7"}},{leader}"raftTerm":"3","raftIndex":"20","raftAppliedIndex":"19","dbSize":"4096"}}"#
            )
        };
        let leading = read(&json(r#""leader":"7","#));
        assert_eq!(
            (leading.leader, leading.term, leading.commit, leading.applied),
            (true, 3, 20, 19)
        );
        assert!(!read(&json(r#""leader":"8","#)).leader, "another node leads");
        assert!(!read(&json("")).leader, "no leader: zero fields are omitted");
        let json =
            |state: &str| format!(r#"{{"memstats":{{}},"raft.status":{{"id":"7","term":4,"raftState":"{state}"}}}}"#);
        let mut status = NodeStatus {
            groups: vec![leading],
            ..NodeStatus::default()
        };
        assert_eq!(apply_raft_status(&mut status, json("StateLeader").as_bytes()), Some(()));
        assert_eq!(
            (status.groups[0].leader, status.groups[0].term),
            (true, 4),
            "the term comes from the Raft status"
        );
        assert_eq!(
            apply_raft_status(&mut status, json("StateFollower").as_bytes()),
            Some(())
        );
        assert!(!status.groups[0].leader, "it is no longer the leader");
        assert_eq!(apply_raft_status(&mut status, b"{}"), None);
        assert!(serde_json::from_str::<StatusResponse>(r#"{"header":{},"leader":"x"}"#).is_err());
    }
}
