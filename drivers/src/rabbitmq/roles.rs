//! Finds the role of each member of the queue in its Prometheus metrics.

use std::{collections::BTreeMap, time::Duration};

use firedrill_proto::firedrill::v1::{ReplicaStatus, replica_status::Role};
use tokio::time::Instant;

use super::QUEUE;

/// A follower is in sync if it has applied what the leader had committed between one and two of these ago.
const SYNC_PERIOD: Duration = Duration::from_millis(500);

/// The Raft counters of one member of the queue.
#[derive(Clone, Copy)]
pub struct Counters {
    term: u64,
    /// The entries that it has appended as a leader since it started.
    commands: u64,
    applied: u64,
}

impl Counters {
    pub fn parse(metrics: &str) -> Option<Self> {
        let label = format!("queue=\"{QUEUE}\"");
        let counter = |name: &str| {
            let prefix = format!("rabbitmq_detailed_raft_{name}{{");
            let mut lines = metrics.lines();
            let line = lines.find(|line| line.starts_with(&prefix) && line.contains(&label))?;
            Some(line.rsplit(' ').next()?.parse::<f64>().ok()? as u64)
        };
        Some(Self {
            term: counter("term")?,
            commands: counter("commands")?,
            applied: counter("last_applied")?,
        })
    }
}

/// Derives roles from successive counters. The role that a node reports itself comes from the metadata store, which
/// still names the old leader on a node that was cut off or restarted.
#[derive(Default)]
pub struct Group {
    /// Each member's latest counters, and whether it led.
    members: BTreeMap<String, (Counters, bool)>,
    /// The leader's counters at the start of the previous and of the current `SYNC_PERIOD`, and when that began.
    progress: Option<(Counters, Counters, Instant)>,
}

impl Group {
    pub fn observe(&mut self, node: &str, counters: Counters, now: Instant) -> ReplicaStatus {
        let leads = match self.members.get(node) {
            Some((last, led)) if last.term == counters.term => {
                counters.commands > last.commands || (*led && counters.commands == last.commands)
            }
            // The commands may be from an earlier term, if there was one.
            _ => counters.term == 1 && counters.commands > 0,
        };
        self.members.insert(node.to_owned(), (counters, leads));
        if leads {
            self.progress = match self.progress {
                Some((_, current, since)) if current.term == counters.term && now - since >= SYNC_PERIOD => {
                    Some((current, counters, now))
                }
                Some((_, current, _)) if current.term >= counters.term => self.progress,
                _ => Some((counters, counters, now)),
            };
        }
        let close = |(leader, ..): (Counters, _, _)| counters.term == leader.term && counters.applied >= leader.applied;
        ReplicaStatus {
            role: if leads { Role::Leader } else { Role::Follower }.into(),
            term: counters.term,
            in_sync: (!leads).then(|| self.progress.is_some_and(close)),
            ..ReplicaStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_leads_only_the_term_in_which_it_appended() {
        let (mut group, start) = (Group::default(), Instant::now());
        for (second, (node, term, commands, applied, role, in_sync)) in (0..).zip([
            ("n1", 1, 2, 2, Role::Leader, None),
            ("n2", 1, 0, 2, Role::Follower, Some(true)),
            // Idle, and then deposed after appending more.
            ("n1", 1, 2, 2, Role::Leader, None),
            ("n1", 2, 9, 2, Role::Follower, Some(false)),
            ("n2", 2, 1, 10, Role::Follower, Some(false)),
            ("n2", 2, 50, 60, Role::Leader, None),
            ("n2", 2, 90, 100, Role::Leader, None),
            ("n1", 2, 9, 20, Role::Follower, Some(false)),
            ("n1", 2, 9, 80, Role::Follower, Some(true)),
            // Restarted before an election.
            ("n2", 2, 0, 0, Role::Follower, Some(false)),
        ]) {
            let metrics = format!(
                "rabbitmq_detailed_raft_term{{queue=\"other\",vhost=\"/\"}} 7.0\n\
                 rabbitmq_detailed_raft_term{{queue=\"firedrill\",vhost=\"/\"}} {term}.0\n\
                 rabbitmq_detailed_raft_commands{{queue=\"firedrill\",vhost=\"/\"}} {commands}.0\n\
                 rabbitmq_detailed_raft_last_applied{{queue=\"firedrill\",vhost=\"/\"}} {applied}.0\n"
            );
            let now = start + Duration::from_secs(second);
            let status = group.observe(node, Counters::parse(&metrics).unwrap(), now);
            let seen = (status.role(), status.term, status.in_sync);
            assert_eq!(seen, (role, term, in_sync), "at {second} s");
        }
    }
}
