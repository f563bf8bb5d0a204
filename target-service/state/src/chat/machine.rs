//! The state machine: opens a shard's database and applies batches of log entries to it.

use redb::{Database, Durability, ReadableDatabase as _};

use super::{
    apply::Applier,
    error::ChatError,
    ids::SHARDS_MAX,
    keys::Key,
    records::{FORMAT, Meta},
    reply::{Applied, Committed},
    settings::Settings,
    store,
    table::{TABLE, Table},
};

/// The state of one shard on one node.
///
/// Applied entries are not durable until [`Machine::checkpoint`]. After a crash the machine opens at its last
/// checkpoint and the log is replayed from there, so the log may only be compacted up to the index that `checkpoint`
/// returned.
#[derive(Debug)]
pub struct Machine {
    pub(super) table: Table,
    pub(super) db: Database,
    /// Whether an error left a batch half applied, so that the table must not be read or checkpointed.
    pub(super) is_torn: bool,
    pub(super) meta: Meta,
    settings: Settings,
    pub(super) bugs: super::InjectedBugs,
}

impl Machine {
    /// Opens the state of `shard` (of `shards`) in `db`. An empty database becomes an empty shard.
    ///
    /// # Errors
    /// Fails if the database fails or has a different shard number, shard count or format.
    pub fn open(db: Database, shard: u32, shards: u32) -> Result<Self, ChatError> {
        Self::open_with(db, shard, shards, Settings::default())
    }

    /// Like [`Machine::open`], with custom settings.
    ///
    /// # Errors
    /// As [`Machine::open`].
    pub fn open_with(db: Database, shard: u32, shards: u32, settings: Settings) -> Result<Self, ChatError> {
        if !(1..=SHARDS_MAX).contains(&shards) || shard >= shards {
            return Err(ChatError::Mismatch {
                what: "the shard's number",
                found: u64::from(shard),
                wanted: u64::from(shards.min(SHARDS_MAX)).saturating_sub(1),
            });
        }
        if let Err(redb::TableError::TableDoesNotExist(_)) = db.begin_read()?.open_table(TABLE) {
            create(&db, shard, shards)?;
        }
        let table = Table::open(&db)?;
        let meta = store::get(&table, &Key::meta())?;
        let meta = meta.ok_or_else(|| store::corrupt(Key::meta().bytes(), "the shard's counters are missing"))?;
        check_identity(&meta, shard, shards)?;
        Ok(Self {
            table,
            db,
            is_torn: false,
            meta,
            settings,
            bugs: super::InjectedBugs::default(),
        })
    }

    /// Returns the last applied index and its term, or (0, 0) if nothing was applied.
    #[must_use]
    pub const fn applied(&self) -> (u64, u64) {
        (self.meta.applied_index, self.meta.applied_term)
    }

    /// Returns the protocol version that the log has activated.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.meta.version.max(1)
    }

    /// Returns whether the state was restored from a backup and no leader has assigned its generation yet. It serves no
    /// requests until then.
    #[must_use]
    pub const fn awaits_generation(&self) -> bool {
        self.meta.awaits_generation
    }

    /// Durably marks the state as restored from a backup.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn mark_restored(&mut self) -> Result<(), ChatError> {
        self.persist_meta(Meta {
            awaits_generation: true,
            // Move operation ids belong to the old cluster.
            retired: 0,
            served_on: 0,
            ..self.meta
        })
    }

    fn persist_meta(&mut self, meta: Meta) -> Result<(), ChatError> {
        store::put(&mut self.table, &Key::meta(), &meta)?;
        self.meta = meta;
        self.checkpoint().map(drop)
    }

    /// Returns the table, unless an error has left it inconsistent.
    pub(super) fn read(&self) -> Result<&Table, ChatError> {
        match self.is_torn {
            true => Err(redb::StorageError::PreviousIo.into()),
            false => Ok(&self.table),
        }
    }

    /// Returns the id of the cluster move for which the shard has stopped accepting commands, or 0.
    #[must_use]
    pub const fn retired(&self) -> u64 {
        self.meta.retired
    }

    /// Returns the id of the last aborted cluster move.
    #[must_use]
    pub const fn last_aborted_move(&self) -> u64 {
        self.meta.served_on
    }

    /// Durably clears the cluster move state, so that the shard can serve in the new cluster.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn clear_move_state(&mut self) -> Result<(), ChatError> {
        self.persist_meta(Meta {
            retired: 0,
            served_on: 0,
            ..self.meta
        })
    }

    /// Returns the shard number.
    #[must_use]
    pub const fn shard(&self) -> u32 {
        self.meta.shard
    }

    /// Returns the number of shards.
    #[must_use]
    pub const fn shards(&self) -> u32 {
        self.meta.shards
    }

    /// Sets the injected bugs. All replicas of a shard must get the same bugs at the same index, or they diverge.
    pub fn set_injected_bugs(&mut self, bugs: impl Into<super::InjectedBugs>) {
        self.bugs = bugs.into();
    }

    /// Applies committed entries atomically, but not yet durably. They must follow the applied
    /// index without gaps.
    ///
    /// # Errors
    /// Fails if the entries are out of order, or the database fails or is corrupt. After a database failure the machine
    /// must not be used again.
    pub fn apply(&mut self, entries: &[Committed]) -> Result<Applied, ChatError> {
        if entries.is_empty() {
            return Ok(Applied::default());
        }
        check_order(self.applied(), entries)?;
        self.read()?;
        self.is_torn = true;
        let mut applier = Applier {
            table: &mut self.table,
            meta: self.meta,
            settings: self.settings,
            applied: Applied::default(),
            bugs: self.bugs,
        };
        for entry in entries {
            applier.entry(entry)?;
        }
        let Applier { meta, applied, .. } = applier;
        store::put(&mut self.table, &Key::meta(), &meta)?;
        (self.meta, self.is_torn) = (meta, false);
        if self.table.is_full() {
            let mut txn = self.db.begin_write()?;
            txn.set_durability(Durability::None)?;
            self.table.write_back(&self.db, txn)?;
        }
        Ok(applied)
    }

    /// Makes everything applied durable and returns the applied index, up to which the machine no longer needs the log.
    /// Call it regularly: freed pages are reused only after a checkpoint.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn checkpoint(&mut self) -> Result<u64, ChatError> {
        self.read()?;
        self.table.write_back(&self.db, begin_durable(&self.db)?)?;
        Ok(self.meta.applied_index)
    }
}

/// Rejects entries that do not follow the applied index and term.
fn check_order((mut applied, mut applied_term): (u64, u64), entries: &[Committed]) -> Result<(), ChatError> {
    for &Committed { index, term, .. } in entries {
        if index != applied + 1 || term < applied_term {
            return Err(ChatError::OutOfOrder {
                index,
                term,
                applied,
                applied_term,
            });
        }
        (applied, applied_term) = (index, term);
    }
    Ok(())
}

/// Begins a transaction whose commit makes it and all earlier ones durable, with quick repair enabled for fast
/// reopening.
pub(super) fn begin_durable(db: &Database) -> Result<redb::WriteTransaction, ChatError> {
    let mut txn = db.begin_write()?;
    txn.set_durability(Durability::Immediate)?;
    txn.set_quick_repair(true);
    Ok(txn)
}

/// Rejects a state with a different format, shard number or shard count.
pub(super) fn check_identity(meta: &Meta, shard: u32, shards: u32) -> Result<(), ChatError> {
    for (what, found, expected) in [
        ("the format", meta.format, FORMAT),
        ("the shard's number", meta.shard, shard),
        ("the number of shards", meta.shards, shards),
    ] {
        if found != expected {
            return Err(ChatError::Mismatch {
                what,
                found: u64::from(found),
                wanted: u64::from(expected),
            });
        }
    }
    Ok(())
}

fn create(db: &Database, shard: u32, shards: u32) -> Result<(), ChatError> {
    let meta = Meta {
        format: FORMAT,
        shard,
        shards,
        ..Meta::default()
    };
    let txn = begin_durable(db)?;
    let (key, value) = (Key::meta(), store::encode_with_checksum(&Key::meta(), &meta));
    txn.open_table(TABLE)?.insert(key.bytes(), value.as_slice())?;
    Ok(txn.commit()?)
}
