//! A shard's table: its database behind a write buffer, like the memtable of a log-structured store.
//!
//! A transaction costs more than most entries, and most records are overwritten or removed within a second. With the
//! buffer, those never reach the database.

use std::{cmp::Ordering, collections::BTreeMap, fmt, ops::Bound, sync::Arc};

use bytes::Bytes;
use redb::{
    AccessGuard, Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction,
};

use super::error::ChatError;

/// The table that holds all of the shard's state.
pub(super) const TABLE: TableDefinition<'static, Raw, Raw> = TableDefinition::new("chat");

/// The buffer is full at this many keys or written bytes. Writing it back blocks the node for a few milliseconds.
const BUFFER_KEYS: usize = 2048;
const BUFFER_BYTES: usize = 1 << 20;

type Raw = &'static [u8];

/// A key and its value.
pub(super) type Record<'a> = (Slice<'a>, Slice<'a>);

/// Bytes that are borrowed from the buffer or from the database.
pub(super) enum Slice<'a> {
    Buffered(&'a [u8]),
    Stored(AccessGuard<'a, Raw>),
}

impl Slice<'_> {
    pub(super) fn value(&self) -> &[u8] {
        match self {
            Self::Buffered(bytes) => bytes,
            Self::Stored(guard) => guard.value(),
        }
    }
}

/// A clone is a read view that later writes do not affect.
#[derive(Clone)]
pub(super) struct Table {
    /// The database as of the last write-back.
    stored: Arc<ReadOnlyTable<Raw, Raw>>,
    /// The writes since then. `None` removes the key.
    buffer: BTreeMap<Vec<u8>, Option<Bytes>>,
    written_bytes: usize,
}

impl Table {
    pub(super) fn open(db: &Database) -> Result<Self, ChatError> {
        Ok(Self {
            stored: Arc::new(db.begin_read()?.open_table(TABLE)?),
            buffer: BTreeMap::new(),
            written_bytes: 0,
        })
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Slice<'_>>, ChatError> {
        match self.buffer.get(key) {
            Some(value) => Ok(value.as_deref().map(Slice::Buffered)),
            None => Ok(self.stored.get(key)?.map(Slice::Stored)),
        }
    }

    /// Returns the records in `range`, in key order. Its start must not be after its end.
    pub(super) fn range(
        &self,
        range: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<impl Iterator<Item = Result<Record<'_>, ChatError>> + use<'_>, ChatError> {
        let mut stored = self.stored.range(range)?.peekable();
        let mut buffered = self.buffer.range::<[u8], _>(range).peekable();
        Ok(std::iter::from_fn(move || {
            loop {
                let order = match (stored.peek(), buffered.peek()) {
                    (Some(Ok((old, _))), Some((new, _))) => old.value().cmp(new.as_slice()),
                    (Some(_), _) => Ordering::Less,
                    (None, _) => Ordering::Greater,
                };
                if order.is_lt() {
                    let record = stored.next()?.map_err(ChatError::from);
                    return Some(record.map(|(key, value)| (Slice::Stored(key), Slice::Stored(value))));
                }
                if order.is_eq() {
                    stored.next();
                }
                if let (key, Some(value)) = buffered.next()? {
                    return Some(Ok((Slice::Buffered(key), Slice::Buffered(value))));
                }
            }
        }))
    }

    /// Sets the value of `key`, or removes the key.
    pub(super) fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        self.written_bytes += value.as_ref().map_or(0, Vec::len);
        self.buffer.insert(key.to_vec(), value.map(Bytes::from));
    }

    pub(super) fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_KEYS || self.written_bytes >= BUFFER_BYTES
    }

    /// Commits the buffer to `db` in `txn`. After an error, the table still has all its records.
    pub(super) fn write_back(&mut self, db: &Database, txn: WriteTransaction) -> Result<(), ChatError> {
        let mut table = txn.open_table(TABLE)?;
        for (key, value) in &self.buffer {
            match value {
                Some(value) => table.insert(key.as_slice(), &**value)?,
                None => table.remove(key.as_slice())?,
            };
        }
        drop(table);
        txn.commit()?;
        *self = Self::open(db)?;
        Ok(())
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = f.debug_struct("Table");
        table.field("buffered", &self.buffer.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn records(table: &Table, from: u8, to: u8) -> Vec<(u8, u8)> {
        let records = table.range((Bound::Included(&[from]), Bound::Included(&[to])));
        let records = records.unwrap().map(Result::unwrap);
        records.map(|(key, value)| (key.value()[0], value.value()[0])).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn reads_like_one_map_whenever_the_buffer_is_written_back(
            steps in proptest::collection::vec((0u8..12, any::<Option<u8>>(), 0u8..6), 1..80),
        ) {
            let db = Database::builder().create_with_backend(redb::backends::InMemoryBackend::new()).unwrap();
            let txn = db.begin_write().unwrap();
            txn.open_table(TABLE).unwrap();
            txn.commit().unwrap();
            let (mut table, mut model) = (Table::open(&db).unwrap(), BTreeMap::new());
            for (key, value, dice) in steps {
                let (view, before) = (table.clone(), Vec::from_iter(model.clone()));
                table.set(&[key], value.map(|value| vec![value]));
                match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
                if dice == 0 {
                    table.write_back(&db, db.begin_write().unwrap()).unwrap();
                }
                prop_assert_eq!(table.get(&[key]).unwrap().map(|it| it.value()[0]), value);
                let expected: Vec<_> = model.range(dice..=10).map(|(key, value)| (*key, *value)).collect();
                prop_assert_eq!(records(&table, dice, 10), expected);
                prop_assert_eq!(records(&view, 0, u8::MAX), before);
            }
        }
    }
}
