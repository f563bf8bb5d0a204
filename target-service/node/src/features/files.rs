//! Replicates the chunks of a shard's files outside its log.
//!
//! The manifest is committed first, so a chunk proves itself and needs no order. The leader passes each new chunk on. A
//! replica that has stored one asks its sender for the next, which is also the acknowledgement. One that has heard
//! nothing asks all members.

use std::{collections::BTreeMap, time::Duration};

use chat_state::{
    chat::{ChatError, Machine},
    consensus::Replica,
    env::Disk,
};
use firedrill_proto::chat::v1::{
    Caller, ConfState, DeleteFileRequest, FileSync, ReadFileRequest, ReadFileResponse, WriteFileRequest,
    WriteFileResponse, peer_message::Message,
};
use prost::bytes::Bytes;

use super::local_copy::{LocalCopy, remove_copies};
use crate::{
    InjectedBug,
    config::NodeConfig,
    replication::net::Net,
    serving::{
        answer::{Answer, RETRY_BUSY, Reason, Refusal},
        api::ReplyTo,
    },
};

const ASK_EVERY: Duration = Duration::from_millis(100);
/// Files asked about in one tick.
const ASKS_MAX: usize = 4;
const WRITES_MAX: usize = 256;

#[derive(Debug)]
struct File {
    copy: LocalCopy,
    /// What each other member last reported: its chunks, and whether its disk is full.
    peers: BTreeMap<u64, (u32, bool)>,
    next_ask: Duration,
    /// The chunks that were here when it was last time to ask.
    stored_before: u32,
}

impl File {
    fn message(&self, request: bool, chunk: u32, data: Bytes) -> Message {
        Message::File(FileSync {
            file: self.copy.manifest.number,
            stored_chunks: self.copy.stored,
            full: self.copy.failure.is_some(),
            request,
            chunk,
            data,
        })
    }

    /// Returns whether a quorum is known to have a number of chunks that `accepts`.
    fn has_quorum(&self, me: u64, members: &ConfState, accepts: impl Fn(u32) -> bool) -> bool {
        is_quorum(members, |node| match node == me {
            true => accepts(self.copy.stored),
            false => self.peers.get(&node).is_some_and(|it| accepts(it.0)),
        })
    }

    /// Returns whether no acknowledged chunk lies beyond the first `count`, as far as the members have reported.
    fn ends_by(&self, count: u32, me: u64, members: &ConfState) -> bool {
        self.has_quorum(me, members, |stored| stored <= count) && self.peers.values().all(|it| it.0 <= count)
    }
}

fn is_quorum(members: &ConfState, counts: impl Fn(u64) -> bool) -> bool {
    let has_majority = |voters: &[u64]| voters.iter().filter(|it| counts(**it)).count() > voters.len() / 2;
    has_majority(&members.voters) && (members.voters_outgoing.is_empty() || has_majority(&members.voters_outgoing))
}

/// A write that waits until a quorum has the chunks before `next`.
#[derive(Debug)]
struct Write {
    caller: Caller,
    file: u64,
    next: u32,
    to: ReplyTo,
}

/// The files of one replica.
#[derive(Debug)]
pub(crate) struct FileStore {
    shard: u32,
    me: u64,
    replicates: bool,
    /// The state's [`Machine::file_counts`] when `files` was read from it.
    counts: (u64, u64),
    /// The term in which the members' reports were collected.
    term: u64,
    files: BTreeMap<u64, File>,
    writes: Vec<Write>,
}

impl FileStore {
    pub(crate) fn new(shard: u32, config: &NodeConfig) -> Self {
        Self {
            shard,
            me: config.node,
            replicates: !config.inject_bug.has(InjectedBug::UnreplicatedFiles),
            counts: (0, 0),
            term: 0,
            files: BTreeMap::new(),
            writes: Vec::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Opens the copies of new files, and removes those of deleted ones.
    pub(crate) fn sync_with(&mut self, machine: &Machine, disk: &dyn Disk) -> Result<(), ChatError> {
        if self.counts == machine.file_counts() {
            return Ok(());
        }
        self.counts = machine.file_counts();
        let mut before = std::mem::take(&mut self.files);
        for manifest in machine.files()? {
            let file = before.remove(&manifest.number).unwrap_or_else(|| File {
                copy: LocalCopy::open(self.shard, manifest, disk),
                peers: BTreeMap::new(),
                next_ask: Duration::ZERO,
                stored_before: 0,
            });
            self.files.insert(file.copy.manifest.number, file);
        }
        // A higher number belongs to an entry that a restarted node has yet to replay.
        if let Err(error) = remove_copies(disk, self.shard, |it| {
            it <= self.counts.0 && !self.files.contains_key(&it)
        }) {
            tracing::warn!(%error, "failed to remove a deleted file");
        }
        Ok(())
    }

    /// Forgets the reports of former members, and those from before an election: members report only to whom they ask.
    pub(super) fn forget_stale_reports(&mut self, replica: &Replica) {
        let (members, is_current) = (
            replica.all_members(),
            std::mem::replace(&mut self.term, replica.term()) == replica.term(),
        );
        for file in self.files.values_mut() {
            file.peers.retain(|node, _| is_current && members.contains(node));
        }
    }

    /// Asks for missing chunks. A leader also asks the members that are not known to be complete.
    pub(super) fn ask(&mut self, replica: &Replica, net: &mut Net, now: Duration) {
        let mut others = replica.all_members();
        others.retain(|it| *it != self.me);
        let is_open = |file: &File, node: &u64| {
            let all = file.copy.chunks();
            file.copy.stored < all || (replica.is_leader() && file.peers.get(node).is_none_or(|it| it.0 < all))
        };
        let mut due = Vec::from_iter(
            self.files
                .values_mut()
                .filter(|file| file.next_ask <= now && others.iter().any(|it| is_open(file, it))),
        );
        due.sort_by_key(|file| file.next_ask);
        for file in due.into_iter().take(ASKS_MAX) {
            file.next_ask = now + ASK_EVERY;
            if std::mem::replace(&mut file.stored_before, file.copy.stored) == file.copy.stored || replica.is_leader() {
                for node in others.iter().filter(|it| is_open(file, it)) {
                    net.send(*node, self.shard, file.message(true, 0, Bytes::new()));
                }
            }
        }
    }

    pub(crate) fn on_sync(&mut self, from: u64, sync: &FileSync, disk: &dyn Disk, net: &mut Net) {
        let Some(file) = self.files.get_mut(&sync.file) else {
            return;
        };
        file.peers.insert(from, (sync.stored_chunks, sync.full));
        if sync.request {
            let data = file.copy.read(sync.stored_chunks, disk).unwrap_or_default();
            net.send(from, self.shard, file.message(false, sync.stored_chunks, data));
        } else if !sync.data.is_empty() {
            let is_stored = self.replicates && file.copy.append(sync.chunk, &sync.data, disk);
            net.send(from, self.shard, file.message(is_stored, 0, Bytes::new()));
        }
    }

    fn find(files: &mut BTreeMap<u64, File>, user: u64, id: u64) -> Answer<&mut File> {
        let found = files
            .values_mut()
            .find(|it| (it.copy.manifest.user, it.copy.manifest.id) == (user, id));
        found.ok_or_else(|| Refusal::new(Reason::NoSuchFile, format!("user {user} has no file {id}")))
    }

    pub(super) fn read(
        &mut self,
        request: &ReadFileRequest,
        members: &ConfState,
        disk: &dyn Disk,
    ) -> Answer<ReadFileResponse> {
        let file = Self::find(&mut self.files, request.user, request.id)?;
        let is_missing = |file: &File| file.ends_by(request.chunk, self.me, members).then(Bytes::new);
        let data = file.copy.read(request.chunk, disk).or_else(|| is_missing(file));
        let data = data.ok_or_else(|| busy("this replica is still fetching the file"))?;
        Ok(ReadFileResponse {
            data,
            size: file.copy.manifest.size,
        })
    }

    pub(super) fn write(
        &mut self,
        request: WriteFileRequest,
        to: ReplyTo,
        replica: &Replica,
        disk: &dyn Disk,
        net: &mut Net,
    ) {
        let (caller, chunk) = (request.caller.unwrap_or_default(), request.chunk);
        let file = match Self::find(&mut self.files, caller.user, request.id) {
            Ok(_) if self.writes.len() == WRITES_MAX => return to.refuse(busy("too many chunks await replication")),
            Ok(file) => file,
            Err(refusal) => return to.refuse(refusal),
        };
        if !request.data.is_empty() && !file.copy.is_valid(chunk, &request.data) {
            return to.refuse(Refusal::new(
                Reason::Invalid,
                format!("chunk {chunk} differs from the size or checksum that was announced"),
            ));
        }
        if chunk > file.copy.stored
            && file.copy.failure.is_none()
            && !file.ends_by(file.copy.stored, self.me, replica.members())
        {
            return to.refuse(busy("this replica is still fetching the file"));
        }
        if file.copy.append(chunk, &request.data, disk) {
            for (node, _) in file.peers.iter().filter(|it| it.1.0 == chunk) {
                net.send(*node, self.shard, file.message(false, chunk, request.data.clone()));
            }
        }
        self.writes.push(Write {
            caller,
            file: file.copy.manifest.number,
            next: file.copy.stored,
            to,
        });
    }

    /// Answers the writes that a quorum has stored or cannot store. Returns the deletions that the latter need.
    pub(super) fn answer_writes(&mut self, replica: &Replica) -> Vec<DeleteFileRequest> {
        let mut deletions = Vec::new();
        // While the members are about to change, a quorum of the old ones is not enough.
        if !replica.can_change() {
            return deletions;
        }
        for write in std::mem::take(&mut self.writes)
            .into_iter()
            .filter(|it| !it.to.is_closed())
        {
            let Some(file) = self.files.get(&write.file) else {
                write
                    .to
                    .refuse(Refusal::new(Reason::NoSuchFile, "the file was deleted"));
                continue;
            };
            let (members, all) = (replica.members(), file.copy.chunks());
            let has_space = is_quorum(members, |node| file.peers.get(&node).is_none_or(|it| !it.1));
            let failure = file
                .copy
                .failure
                .as_deref()
                .or((!has_space).then_some("the other replicas have no space"));
            match failure {
                _ if file.has_quorum(self.me, members, |it| it == all) => {
                    write.to.send(Ok(WriteFileResponse { next: all }))
                }
                // A file that may have been acknowledged is never deleted.
                Some(why)
                    if (file.copy.written < all || file.copy.failure.is_none())
                        && file.has_quorum(self.me, members, |it| it < all) =>
                {
                    let id = file.copy.manifest.id;
                    let message = format!(
                        "file {id} cannot be stored and is being deleted; free up space and send it again: {why}"
                    );
                    write.to.refuse(Refusal::new(Reason::DiskFull, message));
                    deletions.push(DeleteFileRequest {
                        caller: Some(write.caller),
                        epoch: 0,
                        id,
                    });
                }
                None if !self.replicates || file.has_quorum(self.me, members, |it| it >= write.next) => {
                    write.to.send(Ok(WriteFileResponse { next: write.next }));
                }
                _ => self.writes.push(write),
            }
        }
        deletions
    }

    pub(crate) fn refuse_writes(&mut self, refusal: &Refusal) {
        self.writes.drain(..).for_each(|it| it.to.refuse(refusal.clone()));
    }

    /// Returns why a move to `node` cannot finish, if it has no space.
    pub(crate) fn failure_at(&self, node: u64) -> Option<String> {
        let is_full = self
            .files
            .values()
            .any(|file| file.peers.get(&node).is_some_and(|it| it.1));
        is_full.then(|| format!("node {node} cannot store the shard's files: free up space on its disk"))
    }

    /// Returns whether `node` has every chunk that may have been acknowledged, so that it can replace a voter.
    pub(crate) fn are_copied_to(&self, node: u64, members: &ConfState) -> bool {
        self.files.values().all(|file| {
            file.peers
                .get(&node)
                .is_some_and(|theirs| file.has_quorum(self.me, members, |it| it <= theirs.0))
        })
    }
}

fn busy(why: &str) -> Refusal {
    Refusal::new(Reason::Overloaded, why).with_retry_after(RETRY_BUSY)
}
