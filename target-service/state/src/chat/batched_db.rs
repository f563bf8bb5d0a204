//! A database whose writes share one transaction until something reads. A commit costs more than most entries, and a
//! follower rarely reads.

use std::{
    fmt,
    sync::{Mutex, PoisonError},
};

use redb::{Database, Durability, StorageError, WriteTransaction};

use super::error::ChatError;

pub(super) struct BatchedDb {
    /// Dropped first, because closing the database waits for the transaction.
    batch: Mutex<Batch>,
    db: Database,
}

enum Batch {
    Empty,
    Open(Box<WriteTransaction>),
    /// A failure discarded writes that had succeeded, so the database must not be read or checkpointed.
    Lost,
}

impl Batch {
    /// Takes the open transaction. Its writes count as lost until the batch is set again.
    fn take(&mut self) -> Result<Option<Box<WriteTransaction>>, ChatError> {
        if matches!(self, Self::Empty) {
            return Ok(None);
        }
        match std::mem::replace(self, Self::Lost) {
            Self::Open(txn) => Ok(Some(txn)),
            _ => Err(StorageError::PreviousIo.into()),
        }
    }
}

impl BatchedDb {
    pub(super) const fn new(db: Database) -> Self {
        let batch = Mutex::new(Batch::Empty);
        Self { batch, db }
    }

    /// Runs `work` in the shared transaction, which is not durable.
    pub(super) fn write<T>(
        &mut self,
        work: impl FnOnce(&WriteTransaction) -> Result<T, ChatError>,
    ) -> Result<T, ChatError> {
        let batch = self.batch.get_mut().unwrap_or_else(PoisonError::into_inner);
        let mut txn = match batch.take()? {
            Some(txn) => txn,
            None => Box::new(self.db.begin_write()?),
        };
        txn.set_durability(Durability::None)?;
        let result = work(&txn)?;
        *batch = Batch::Open(txn);
        Ok(result)
    }

    /// Returns the database after committing all writes so far.
    pub(super) fn committed(&self) -> Result<&Database, ChatError> {
        let mut batch = self.batch.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(txn) = batch.take()? {
            txn.commit()?;
            *batch = Batch::Empty;
        }
        Ok(&self.db)
    }
}

impl fmt::Debug for BatchedDb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.db.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_that_discards_earlier_writes_ends_all_access() {
        let db = Database::builder().create_with_backend(redb::backends::InMemoryBackend::new());
        let mut db = BatchedDb::new(db.unwrap());
        let fail = |_: &WriteTransaction| Err::<(), _>(StorageError::ValueTooLarge(0).into());
        assert!(db.write(fail).is_err() && db.committed().is_ok());
        db.write(|_| Ok(())).unwrap();
        assert!(db.write(fail).is_err() && db.committed().is_err());
        assert!(db.write(|_| Ok(())).is_err());
    }
}
