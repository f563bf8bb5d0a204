//! A shard's state database: redb on top of the disk abstraction.
//!
//! The state machine commits without syncing and checkpoints periodically. After a crash or power loss the database is
//! at the last checkpoint, and the log has everything since. Checkpoints save the allocator state (redb's quick
//! repair), so opening after a crash does not scan the file.

use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use redb::{BackendError, Database, Durability, StorageBackend, WriteTransaction};

use super::StorageError;
use crate::env::{Disk, DiskError, DiskFile, parent};

/// Size of redb's page cache per shard.
const CACHE_BYTES: usize = 16 << 20;

/// The database of one shard.
pub struct StateDb {
    db: Database,
    name: String,
}

impl fmt::Debug for StateDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateDb")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl StateDb {
    /// Opens the database in the file `name`, or creates an empty one.
    ///
    /// # Errors
    /// Fails if the disk fails or the file is not a valid database.
    pub fn open(disk: Arc<dyn Disk>, name: &str) -> Result<Self, StorageError> {
        if !parent(name).is_empty() {
            disk.create_dir(parent(name))?;
        }
        if disk.exists(name)? {
            if disk.exists(&temp_name(name))? {
                // Left over from a replacement interrupted by a crash.
                disk.remove(&temp_name(name))?;
            }
        } else {
            // Create it under a temporary name; a half-created database would be rejected as corrupt forever.
            drop(open_file(&*disk, name, &temp_name(name), OpenMode::Empty)?);
            publish(&*disk, name)?;
        }
        Ok(Self {
            db: catch_corruption(name, || open_file(&*disk, name, name, OpenMode::Existing))?,
            name: name.to_owned(),
        })
    }

    /// Returns the database.
    #[must_use]
    pub fn database(&self) -> &Database {
        &self.db
    }

    /// Returns the database to an owner that commits and checkpoints itself.
    #[must_use]
    pub fn into_database(self) -> Database {
        self.db
    }

    /// Reads the whole database and verifies all page checksums.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a checksum is wrong; [`StorageError::Database`] if the disk fails.
    pub fn verify(&mut self) -> Result<(), StorageError> {
        let (name, db) = (&self.name, &mut self.db);
        catch_corruption(name, || match db.check_integrity() {
            Ok(true) => Ok(()),
            Ok(false) => Err(StorageError::Damaged {
                file: name.clone(),
                what: "page checksums do not match".to_owned(),
            }),
            Err(error) => Err(db_error(name, &error.into())),
        })
    }

    /// Returns the file name, relative to the node's data directory.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Starts a transaction whose commit is cheap but not durable until the next [`checkpoint`](Self::checkpoint).
    ///
    /// # Errors
    /// Fails if the database fails.
    pub fn begin(&self) -> Result<WriteTransaction, StorageError> {
        let db_error = |e: redb::Error| db_error(&self.name, &e);
        let mut transaction = self.db.begin_write().map_err(|e| db_error(e.into()))?;
        transaction
            .set_durability(Durability::None)
            .map_err(|e| db_error(e.into()))?;
        Ok(transaction)
    }

    /// Makes everything committed so far durable.
    ///
    /// # Errors
    /// Fails if the database or disk fails. What is durable is then unknown, and the node must stop.
    pub fn checkpoint(&self) -> Result<(), StorageError> {
        checkpoint(&self.db, &self.name)
    }
}

/// A database being built under a temporary name to replace another. It is removed if dropped unfinished.
#[derive(Debug)]
pub struct Replacement {
    disk: Arc<dyn Disk>,
    name: String,
}

impl Replacement {
    /// Starts an empty replacement for the database in the file `name`. Only one may exist per database.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn begin(disk: Arc<dyn Disk>, name: &str) -> Result<(Self, Database), StorageError> {
        let db = open_file(&*disk, name, &temp_name(name), OpenMode::Empty)?;
        let name = name.to_owned();
        Ok((Self { disk, name }, db))
    }

    /// Returns the temporary file name, relative to the node's data directory.
    #[must_use]
    pub fn file(&self) -> String {
        temp_name(&self.name)
    }

    /// Atomically renames the replacement, which must be durable, over the old database. The old one can be closed
    /// later, since its writes go to an unlinked file.
    ///
    /// # Errors
    /// Fails if the disk fails. It is then unknown which database has the name.
    pub fn install(self) -> Result<(), StorageError> {
        self.disk.rename(&temp_name(&self.name), &self.name)?;
        self.disk.sync_dir(parent(&self.name))?;
        Ok(())
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        let temp_name = temp_name(&self.name);
        if let Ok(true) = self.disk.exists(&temp_name)
            && let Err(error) = self.disk.remove(&temp_name)
        {
            tracing::warn!(%error, "failed to remove an unfinished snapshot; it will be removed at the next start");
        }
    }
}

/// Removes the database in the file `name` and any leftover temporary file. Returns whether the database existed.
///
/// # Errors
/// Fails if the disk fails.
pub fn remove(disk: &dyn Disk, name: &str) -> Result<bool, StorageError> {
    let mut removed = [false; 2];
    for (file, removed) in [name, &temp_name(name)].into_iter().zip(&mut removed) {
        *removed = disk.exists(file)?;
        if *removed {
            disk.remove(file)?;
        }
    }
    if removed.contains(&true) {
        disk.sync_dir(parent(name))?;
    }
    Ok(removed[0])
}

/// Converts a panic in `open` to a corruption error, because redb panics on some corrupt files. The state it was
/// working on is not used again.
pub fn catch_corruption<T>(name: &str, open: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
        Err(StorageError::Damaged {
            file: name.to_owned(),
            what: format!("the database cannot read it: {}", message.unwrap_or_default()),
        })
    })
}

fn temp_name(name: &str) -> String {
    format!("{name}.new")
}

fn publish(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    // Closing the database wrote to the file again.
    disk.open(&temp_name(name))?.sync()?;
    disk.rename(&temp_name(name), name)?;
    disk.sync_dir(parent(name))?;
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenMode {
    Empty,
    Existing,
}

fn open_file(disk: &dyn Disk, name: &str, file: &str, mode: OpenMode) -> Result<Database, StorageError> {
    let file = match mode {
        OpenMode::Empty => disk.create(file)?,
        OpenMode::Existing => disk.open(file)?,
    };
    let db = Database::builder()
        .set_cache_size(CACHE_BYTES)
        .create_with_backend(Backend { file })
        .map_err(|e| db_error(name, &e.into()))?;
    if mode == OpenMode::Empty {
        checkpoint(&db, name)?;
    }
    Ok(db)
}

fn checkpoint(db: &Database, name: &str) -> Result<(), StorageError> {
    let db_error = |e: redb::Error| db_error(name, &e);
    let mut transaction = db.begin_write().map_err(|e| db_error(e.into()))?;
    transaction
        .set_durability(Durability::Immediate)
        .map_err(|e| db_error(e.into()))?;
    transaction.set_quick_repair(true);
    transaction.commit().map_err(|e| db_error(e.into()))
}

fn db_error(file: &str, error: &redb::Error) -> StorageError {
    let (file, cause) = (file.to_owned(), error.to_string());
    if is_corruption(error) {
        StorageError::Damaged { file, what: cause }
    } else {
        StorageError::Database { file, cause }
    }
}

/// Returns whether a redb error indicates corruption rather than a disk failure.
pub fn is_corruption(error: &redb::Error) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    match error {
        redb::Error::Corrupted(_) => true,
        redb::Error::Io(error) => matches!(error.kind(), InvalidData | UnexpectedEof),
        _ => false,
    }
}

#[derive(Debug)]
struct Backend {
    file: Box<dyn DiskFile>,
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.len().map_err(DiskError::into_io)?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_at(offset, out).map_err(DiskError::into_io)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.file.truncate(len).map_err(DiskError::into_io)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.file.sync().map_err(DiskError::into_io)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.file.write_at(offset, data).map_err(DiskError::into_io)?)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;
    use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};

    use super::*;
    use crate::env::{RealDisk, SimDisk, Streams};

    const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("t");

    fn put(db: &StateDb, key: u64, value: &[u8]) {
        let transaction = db.begin().unwrap();
        transaction.open_table(TABLE).unwrap().insert(key, value).unwrap();
        transaction.commit().unwrap();
    }

    fn keys(db: &StateDb) -> Vec<u64> {
        let transaction = db.database().begin_read().unwrap();
        match transaction.open_table(TABLE) {
            Ok(table) => table.iter().unwrap().map(|row| row.unwrap().0.value()).collect(),
            Err(_) => Vec::new(),
        }
    }

    fn sim(disk: &SimDisk) -> Arc<dyn Disk> {
        Arc::new(disk.attach())
    }

    #[test]
    fn clean_close_keeps_all_commits() {
        let dir = tempfile::tempdir().unwrap();
        let disks: [Arc<dyn Disk>; 2] = [Arc::new(RealDisk::open(dir.path()).unwrap()), Arc::new(SimDisk::new())];
        for disk in disks {
            let db = StateDb::open(Arc::clone(&disk), "shards/0.redb").unwrap();
            put(&db, 1, b"one");
            drop(db);
            let db = StateDb::open(disk, "shards/0.redb").unwrap();
            assert_eq!(keys(&db), [1]);
        }
    }

    #[test]
    fn replacement_is_atomic() {
        let disk = SimDisk::new();
        let fill = |db: &Database| {
            let transaction = db.begin_write().unwrap();
            transaction.open_table(TABLE).unwrap().insert(2, &b"new"[..]).unwrap();
            transaction.commit().unwrap();
        };
        let old = StateDb::open(sim(&disk), "s").unwrap();
        put(&old, 1, b"old");
        old.checkpoint().unwrap();
        let (abandoned, db) = Replacement::begin(sim(&disk), "s").unwrap();
        fill(&db);
        drop(abandoned);
        assert!(!disk.exists("s.new").unwrap());
        let (left, db) = Replacement::begin(sim(&disk), "s").unwrap();
        fill(&db);
        disk.power_loss(&mut Streams::new(4).stream("power"));
        drop((left, db, old));
        let old = StateDb::open(sim(&disk), "s").unwrap();
        assert_eq!(keys(&old), [1]);
        assert!(!disk.exists("s.new").unwrap(), "the crash's leftover is removed");
        let (complete, db) = Replacement::begin(sim(&disk), "s").unwrap();
        fill(&db);
        complete.install().unwrap();
        // Late writes to the old database do not affect the new one.
        put(&old, 3, b"late");
        drop(old);
        disk.power_loss(&mut Streams::new(5).stream("power"));
        drop(db);
        assert_eq!(keys(&StateDb::open(sim(&disk), "s").unwrap()), [2]);
    }

    #[test]
    fn failed_sync_is_an_error() {
        let disk = SimDisk::new();
        let db = StateDb::open(sim(&disk), "s").unwrap();
        put(&db, 1, b"one");
        disk.fail_next_sync("s");
        let error = db.checkpoint().unwrap_err();
        assert_matches!(&error, StorageError::Database { file, .. } if file == "s");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// After a power loss at any point, the database is at the last checkpoint, despite partial writes.
        #[test]
        fn power_loss_reverts_to_checkpoint(
            steps in proptest::collection::vec((0u64..400, 0usize..3000, 0u8..8), 1..60),
            seed: u64,
        ) {
            let disk = SimDisk::new();
            let mut rng = Streams::new(seed).stream("power");
            let mut db = StateDb::open(sim(&disk), "s").unwrap();
            let (mut durable, mut live) = (std::collections::BTreeSet::new(), std::collections::BTreeSet::new());
            for (key, size, action) in steps {
                put(&db, key, &vec![7; size]);
                live.insert(key);
                match action {
                    0 | 1 => {
                        db.checkpoint().unwrap();
                        durable.clone_from(&live);
                    }
                    2 => {
                        disk.power_loss(&mut rng);
                        drop(db);
                        db = StateDb::open(sim(&disk), "s").unwrap();
                        prop_assert_eq!(keys(&db), durable.iter().copied().collect::<Vec<_>>());
                        live.clone_from(&durable);
                    }
                    _ => {}
                }
            }
        }
    }
}
