//! Protocol version negotiation, and the upgrade of a shard's log to a newer version.
//!
//! Two versions coexist. Version 2 differs as follows:
//! - Snapshots are sent in chunks. Version 1 sends them in one message, limited to one frame.
//! - One log entry trims all of a shard's outboxes (`TrimOutboxes`), where version 1 needs one each. New state machine
//!   rules also apply: a full user log drops its oldest entries instead of blocking senders, a replaced session ends
//!   sooner, slots can be handed off, and another cluster can take over.
//! - Client calls are the same but take a different code path, which is broken in one build (`Build::SecondBad`).
//!
//! Callers and nodes announce their versions in the `chat-protocol` header as `1`, `2` or `1-2`. Nodes also announce
//! them in peer messages and in their status. Both sides use the highest common version, and a caller with none is
//! rejected. The default is 1.
//!
//! A log must not contain entries that some member cannot apply, or the replicas would diverge. Once every member has
//! announced version 2, the leader appends an entry that upgrades the shard, and version 2 entries follow only after
//! it. Until then any node can be downgraded. Afterwards, a version 1 node exits with an error. `finalize = false`
//! withholds that entry for as long as a downgrade must remain possible.

use firedrill_proto::chat::v1::{Hello, SetVersionCommand, command, peer_message::Message};

use crate::{
    error::NodeError,
    protocol::Protocols,
    replication::{peer_state::Peers, replicas::Replicas},
    serving::{proposer::Proposer, waiters::Waiter},
};

impl Peers {
    /// Announces this node's versions to all peers.
    pub(crate) fn announce_versions(&mut self) {
        let speaks = self.config.versions.speaks();
        for peer in self.config.others() {
            let hello = Hello {
                min_version: speaks.least,
                max_version: speaks.most,
                build: self.config.versions.build.as_str().to_owned(),
            };
            self.net.send(peer, 0, Message::Hello(hello));
        }
    }

    pub(crate) fn on_hello(&mut self, from: u64, hello: &Hello) {
        let Some(announced) = Protocols::new(hello.min_version, hello.max_version) else {
            let value = format!("{} to {}", hello.min_version, hello.max_version);
            let what = "peer's protocol version range";
            return self.on_malformed(from, &chat_state::consensus::Malformed { what, value });
        };
        let now = self.clock.now();
        let before = self.versions.announced.insert(from, (announced, now));
        if before.is_none_or(|(before, _)| before != announced) {
            tracing::info!(from, %announced, build = hello.build, "peer announced its protocol versions");
        }
    }

    /// Returns whether snapshots to `peer` are sent in chunks.
    pub(crate) fn supports_chunks(&self, peer: u64) -> bool {
        let own = self.config.versions.protocol;
        let theirs = self.versions.most(peer, self.clock.now()).unwrap_or(own);
        own.min(theirs) >= 2
    }
}

impl Replicas {
    /// Upgrades the shards that this node leads to the highest version that all their members support.
    pub(crate) fn upgrade_shards(&mut self, peers: &Peers, proposer: &mut Proposer) {
        let (own, now) = (self.config.versions.protocol, self.clock.now());
        if !self.config.versions.finalize {
            return;
        }
        for shard in self.shards.values_mut() {
            if shard.leader_term.is_none() || shard.replica.is_transferring() || shard.machine.retired() != 0 {
                continue;
            }
            let members = shard.replica.all_members();
            let supported = members.iter().map(|member| match *member == self.config.node {
                true => own,
                false => peers.versions.most(*member, now).unwrap_or(Protocols::FIRST.most),
            });
            let version = supported.min().unwrap_or(own);
            let pending = shard.pending.values().any(|it| matches!(it.waiting, Waiter::Version));
            if version <= shard.machine.version() || pending {
                continue;
            }
            tracing::info!(
                shard = shard.id,
                version,
                ?members,
                "all members support a newer version: upgrading shard"
            );
            let command = command::Command::SetVersion(SetVersionCommand { version });
            let command = proposer.command(command);
            shard.propose(command, Waiter::Version);
        }
    }

    /// Fails if the shard uses a newer version than this node supports.
    pub(crate) fn check_version(&self, id: u32) -> Result<(), NodeError> {
        let speaks = self.config.versions.protocol;
        match self.shards.get(&id).map(|shard| shard.machine.version()) {
            Some(needs) if needs > speaks => Err(NodeError::Version {
                shard: id,
                needs,
                speaks,
            }),
            _ => Ok(()),
        }
    }
}
