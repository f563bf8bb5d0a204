//! Record access for the single table of a shard's database.
//!
//! Each stored value ends with a CRC-32C of its key and record. Every read verifies it, so bit rot causes an error
//! instead of a wrong answer.

use std::ops::{Bound, RangeInclusive};

use prost::Message;

use super::{error::ChatError, keys::Key, table::Table};

/// Returns the record under `key`.
pub(super) fn get<M: Message + Default>(table: &Table, key: &Key) -> Result<Option<M>, ChatError> {
    let Some(value) = table.get(key.bytes())? else {
        return Ok(None);
    };
    decode(key.bytes(), value.value()).map(Some)
}

/// Returns whether a record exists under `key`.
pub(super) fn has(table: &Table, key: &Key) -> Result<bool, ChatError> {
    Ok(table.get(key.bytes())?.is_some())
}

/// Returns the keys and records in `range`, in order, up to `limit` records and `bytes_max` bytes. The byte limit does
/// not apply to the first record.
pub(super) fn scan<M: Message + Default>(
    table: &Table,
    range: &RangeInclusive<Key>,
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<(Vec<u8>, M)>, ChatError> {
    let mut found = Vec::new();
    let mut bytes = 0;
    if limit == 0 || range.start() > range.end() {
        return Ok(found);
    }
    for item in table.range((
        Bound::Included(range.start().bytes()),
        Bound::Included(range.end().bytes()),
    ))? {
        let (key, value) = item?;
        bytes += value.value().len();
        if bytes > bytes_max && !found.is_empty() {
            break;
        }
        found.push((key.value().to_vec(), decode(key.value(), value.value())?));
        if found.len() >= limit {
            break;
        }
    }
    Ok(found)
}

/// Writes a record.
pub(super) fn put<M: Message>(table: &mut Table, key: &Key, record: &M) -> Result<(), ChatError> {
    table.set(key.bytes(), Some(encode_with_checksum(key, record)));
    Ok(())
}

/// Encodes a record and appends its checksum, as stored under `key`.
pub(super) fn encode_with_checksum<M: Message>(key: &Key, record: &M) -> Vec<u8> {
    let mut value = Vec::with_capacity(record.encoded_len() + size_of::<u32>());
    // A vector cannot run out of space.
    let _ = record.encode(&mut value);
    value.extend_from_slice(&checksum(key.bytes(), &value).to_le_bytes());
    value
}

/// Returns the bytes of the record under `key`, without the checksum.
pub(super) fn raw(table: &Table, key: &Key) -> Result<Option<Vec<u8>>, ChatError> {
    let Some(value) = table.get(key.bytes())? else {
        return Ok(None);
    };
    Ok(Some(verify_checksum(key.bytes(), value.value())?.to_vec()))
}

/// Writes an already encoded record.
pub(super) fn put_raw(table: &mut Table, key: &Key, record: &[u8]) -> Result<(), ChatError> {
    let mut value = record.to_vec();
    value.extend_from_slice(&checksum(key.bytes(), record).to_le_bytes());
    table.set(key.bytes(), Some(value));
    Ok(())
}

/// Removes a record and returns whether it existed.
pub(super) fn remove(table: &mut Table, key: &Key) -> Result<bool, ChatError> {
    let existed = has(table, key)?;
    if existed {
        table.set(key.bytes(), None);
    }
    Ok(existed)
}

/// Removes a record and returns it, if it existed.
pub(super) fn take<M: Message + Default>(table: &mut Table, key: &Key) -> Result<Option<M>, ChatError> {
    Ok(get(table, key)?.inspect(|_| table.set(key.bytes(), None)))
}

/// Verifies and decodes a value stored under `key`.
pub(super) fn decode<M: Message + Default>(key: &[u8], bytes: &[u8]) -> Result<M, ChatError> {
    M::decode(verify_checksum(key, bytes)?).map_err(|error| corrupt(key, &error.to_string()))
}

fn checksum(key: &[u8], record: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), record)
}

/// Verifies a stored value's checksum and returns the record bytes.
pub(super) fn verify_checksum<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], ChatError> {
    match value.split_last_chunk() {
        Some((record, written)) if u32::from_le_bytes(*written) == checksum(key, record) => Ok(record),
        Some(_) => Err(corrupt(key, "its checksum is wrong")),
        None => Err(corrupt(key, "it is too short for a checksum")),
    }
}

/// Builds the error for a corrupt record.
pub(super) fn corrupt(key: &[u8], reason: &str) -> ChatError {
    ChatError::Corrupt {
        key: key.iter().map(|byte| format!("{byte:02x}")).collect(),
        reason: reason.to_owned(),
    }
}
