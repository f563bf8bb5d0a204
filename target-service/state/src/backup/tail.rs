//! The tail file: batches of entries applied after a snapshot, each with the resulting outbox positions.
//!
//! A record is a length, a CRC-32C (both 32-bit little-endian) and a [`Batch`]. The first batch has no entries and
//! gives the position of the snapshot.

use firedrill_proto::chat::v1::LogEntry;
use prost::Message;

use crate::env::{DiskError, DiskFile};

const HEADER: usize = 8;

/// Entries that were applied together.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// The index of the last entry.
    #[prost(uint64, tag = "1")]
    pub end: u64,
    /// The term of the last entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Consecutive entries that follow the previous batch.
    #[prost(message, repeated, tag = "3")]
    pub entries: Vec<LogEntry>,
    /// The outbox positions that this batch changed.
    #[prost(message, repeated, tag = "4")]
    pub marks: Vec<OutboxPositions>,
}

/// A shard's outbox positions with respect to one other shard.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct OutboxPositions {
    /// The other shard.
    #[prost(uint32, tag = "1")]
    pub other: u32,
    /// The sequence number of the last item posted to the other shard.
    #[prost(uint64, tag = "2")]
    pub posted: u64,
    /// The sequence number up to which that outbox is trimmed.
    #[prost(uint64, tag = "3")]
    pub trimmed: u64,
    /// The sequence number up to which the other shard's outbox was accepted.
    #[prost(uint64, tag = "4")]
    pub accepted: u64,
}

impl Batch {
    /// Appends the batch to `out` as one record.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let payload = self.encode_to_vec();
        out.extend_from_slice(&u32::try_from(payload.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend_from_slice(&crc32c::crc32c(&payload).to_le_bytes());
        out.extend_from_slice(&payload);
    }
}

/// Why a tail file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TailError {
    /// It has no records.
    #[error("the tail is empty")]
    Empty,
    /// A record is invalid.
    #[error("byte {at}: {source}")]
    Record {
        /// The offset of the record.
        at: u64,
        /// What is wrong with it.
        source: RecordDefect,
    },
}

/// What is wrong with a record of a tail file.
#[derive(Debug, thiserror::Error)]
pub enum RecordDefect {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file ends within the header.
    #[error("truncated record header")]
    TruncatedHeader,
    /// The file ends within the payload.
    #[error("a record extends beyond the end of the file")]
    TruncatedPayload,
    /// The payload is corrupt.
    #[error("the checksum does not match")]
    Checksum,
    /// The payload is not a batch.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// The batch does not continue the log.
    #[error("the batch does not follow the previous one")]
    OutOfOrder,
}

/// Reads a tail file one batch at a time.
pub struct Reader<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    at: u64,
    crc: u32,
    last: Option<u64>,
}

impl<'a> Reader<'a> {
    /// Creates a reader for the first `len` bytes of `file`.
    pub const fn new(file: &'a dyn DiskFile, len: u64) -> Self {
        Self {
            file,
            len,
            at: 0,
            crc: 0,
            last: None,
        }
    }

    /// Returns the number of bytes read so far.
    pub const fn at(&self) -> u64 {
        self.at
    }

    /// Returns the CRC-32C of the bytes read so far.
    pub const fn crc(&self) -> u32 {
        self.crc
    }

    /// Returns the next batch, or `None` at the end.
    ///
    /// # Errors
    /// Returns the offset and a description of the problem.
    pub fn next_batch(&mut self) -> Result<Option<Batch>, TailError> {
        let at = self.at;
        let bad = |defect| TailError::Record { at, source: defect };
        if at == self.len {
            return match self.last {
                Some(_) => Ok(None),
                None => Err(TailError::Empty),
            };
        }
        let mut header = [0; HEADER];
        if self.len - at < HEADER as u64 {
            return Err(bad(RecordDefect::TruncatedHeader));
        }
        self.file.read_at(at, &mut header).map_err(|error| bad(error.into()))?;
        let [a, b, c, d, e, f, g, h] = header;
        let (len, checksum) = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, g, h]));
        let start = at + HEADER as u64;
        if u64::from(len) > self.len - start {
            return Err(bad(RecordDefect::TruncatedPayload));
        }
        let mut payload = vec![0; len as usize];
        self.file
            .read_at(start, &mut payload)
            .map_err(|error| bad(error.into()))?;
        if crc32c::crc32c(&payload) != checksum {
            return Err(bad(RecordDefect::Checksum));
        }
        let batch = Batch::decode(payload.as_slice()).map_err(|error| bad(error.into()))?;
        let follows = match (self.last, batch.entries.first(), batch.entries.last()) {
            (None, None, None) => true,
            (Some(last), Some(first), Some(end)) => {
                let indices = batch.entries.iter().map(|entry| entry.index);
                first.index == last + 1
                    && (end.index, end.term) == (batch.end, batch.term)
                    && indices.eq(first.index..=end.index)
            }
            _ => false,
        };
        if !follows {
            return Err(bad(RecordDefect::OutOfOrder));
        }
        self.last = Some(batch.end);
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, &header), &payload);
        self.at = start + u64::from(len);
        Ok(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::env::{Disk as _, SimDisk};

    fn read(bytes: &[u8]) -> Result<Vec<Batch>, TailError> {
        let disk = SimDisk::new();
        let file = disk.create("tail").unwrap();
        file.append(bytes).unwrap();
        let mut reader = Reader::new(&*file, bytes.len() as u64);
        let mut batches = Vec::new();
        while let Some(batch) = reader.next_batch()? {
            batches.push(batch);
        }
        Ok(batches)
    }

    fn batches(sizes: &[u64]) -> Vec<Batch> {
        let mut index = 10;
        let mut batches = vec![Batch {
            end: index,
            term: 3,
            ..Batch::default()
        }];
        for size in sizes {
            let entries: Vec<LogEntry> = (index + 1..=index + size)
                .map(|index| LogEntry {
                    index,
                    term: 3,
                    data: index.to_string().into(),
                    ..LogEntry::default()
                })
                .collect();
            index += size;
            batches.push(Batch {
                end: index,
                term: 3,
                entries,
                marks: vec![OutboxPositions {
                    other: 1,
                    posted: index,
                    ..OutboxPositions::default()
                }],
            });
        }
        batches
    }

    fn written(batches: &[Batch]) -> Vec<u8> {
        let mut out = Vec::new();
        batches.iter().for_each(|batch| batch.write(&mut out));
        out
    }

    proptest! {
        #[test]
        fn tail_round_trips_and_detects_bit_flips(
            sizes in proptest::collection::vec(1u64..5, 0..6),
            flip: proptest::sample::Index,
            bit in 0u8..8,
        ) {
            let all = batches(&sizes);
            let mut bytes = written(&all);
            prop_assert_eq!(read(&bytes).unwrap(), all);
            let at = flip.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(read(&bytes).is_err());
        }
    }

    #[test]
    fn gaps_and_torn_end_are_rejected() {
        let all = batches(&[2, 2]);
        let bytes = written(&all);
        let error = read(&bytes[..bytes.len() - 1]).unwrap_err();
        assert!(error.to_string().contains("beyond the end"), "{error}");
        let gap = written(&[all[0].clone(), all[2].clone()]);
        assert!(read(&gap).unwrap_err().to_string().contains("does not follow"));
        assert!(read(&[]).is_err());
    }
}
