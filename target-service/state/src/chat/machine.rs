//! The state machine: opens a shard's database and applies batches of log entries to it.

use redb::{Database, Durability, ReadableDatabase as _};

use super::{
    apply::Applier,
    batched_db::BatchedDb,
    error::ChatError,
    ids::SHARDS_MAX,
    keys::Key,
    records::{FORMAT, Meta},
    reply::{Applied, Committed},
    settings::Settings,
    store::{self, TABLE},
};

/// The state of one shard on one node.
///
/// Applied entries are not durable until [`Machine::checkpoint`]. After a crash the machine opens at its last
/// checkpoint and the log is replayed from there, so the log may only be compacted up to the index that `checkpoint`
/// returned.
#[derive(Debug)]
pub struct Machine {
    pub(super) db: BatchedDb,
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
        let meta = match stored_meta(&db)? {
            Some(meta) => meta,
            None => create(&db, shard, shards)?,
        };
        check_identity(&meta, shard, shards)?;
        Ok(Self {
            db: BatchedDb::new(db),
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
        let txn = begin_durable(self.db.committed()?)?;
        store::put(&mut txn.open_table(TABLE)?, &Key::meta(), &meta)?;
        txn.commit()?;
        self.meta = meta;
        Ok(())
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

    /// Applies committed entries atomically, in one transaction that is not yet durable. They must follow the applied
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
        let (meta, applied) = self.db.write(|txn| {
            let mut applier = Applier {
                table: txn.open_table(TABLE)?,
                meta: self.meta,
                settings: self.settings,
                applied: Applied::default(),
                bugs: self.bugs,
            };
            for entry in entries {
                applier.entry(entry)?;
            }
            store::put(&mut applier.table, &Key::meta(), &applier.meta)?;
            Ok((applier.meta, applier.applied))
        })?;
        self.meta = meta;
        Ok(applied)
    }

    /// Makes everything applied durable and returns the applied index, up to which the machine no longer needs the log.
    /// Call it regularly: freed pages are reused only after a checkpoint.
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn checkpoint(&mut self) -> Result<u64, ChatError> {
        begin_durable(self.db.committed()?)?.commit()?;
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

fn stored_meta(db: &Database) -> Result<Option<Meta>, ChatError> {
    let txn = db.begin_read()?;
    match txn.open_table(TABLE) {
        Ok(table) => match store::get(&table, &Key::meta())? {
            Some(meta) => Ok(Some(meta)),
            None => Err(store::corrupt(Key::meta().bytes(), "the shard's counters are missing")),
        },
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn create(db: &Database, shard: u32, shards: u32) -> Result<Meta, ChatError> {
    let meta = Meta {
        format: FORMAT,
        shard,
        shards,
        ..Meta::default()
    };
    let txn = begin_durable(db)?;
    store::put(&mut txn.open_table(TABLE)?, &Key::meta(), &meta)?;
    txn.commit()?;
    Ok(meta)
}
