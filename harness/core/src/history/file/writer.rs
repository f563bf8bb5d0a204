//! Writes events to disk as [records](super::codec) in one zstd frame, flushed at least once per second.
//!
//! Each flush ends a zstd block, so a truncated file can be read up to its last complete record. The closing record
//! reveals changes that zstd's checksum cannot, because the file was compressed again.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    path::Path,
};

use xxhash_rust::xxh3::Xxh3;

use super::codec;
use crate::history::{Event, Header};

/// The zstd compression level. Level 1 is fast enough not to disturb measurements.
const LEVEL: i32 = 1;
/// Records are hashed and compressed in batches of about this many bytes.
const BATCH_BYTES: usize = 64 << 10;

/// An open history file.
pub(crate) struct Writer {
    encoder: zstd::stream::write::Encoder<'static, BufWriter<File>>,
    batch: Vec<u8>,
    written: usize,
    digest: Box<Xxh3>,
}

impl Writer {
    /// Creates the file. Fails if it exists.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).create_new(true).open(path)?;
        let mut encoder = zstd::stream::write::Encoder::new(BufWriter::with_capacity(256 * 1024, file), LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(Self {
            encoder,
            batch: Vec::new(),
            written: 0,
            digest: Box::default(),
        })
    }

    /// Writes the first record.
    pub(crate) fn header(&mut self, header: &Header) -> io::Result<()> {
        codec::append_json(&mut self.batch, header)
    }

    /// Appends one event.
    pub(crate) fn append(&mut self, event: &Event) -> io::Result<()> {
        codec::append_event(&mut self.batch, event)?;
        self.written += 1;
        if self.batch.len() >= BATCH_BYTES {
            self.write_batch()?;
        }
        Ok(())
    }

    /// Returns the number of events appended.
    pub(crate) const fn written(&self) -> usize {
        self.written
    }

    fn write_batch(&mut self) -> io::Result<()> {
        self.digest.update(&self.batch);
        self.encoder.write_all(&self.batch)?;
        self.batch.clear();
        Ok(())
    }

    /// Makes all appended events visible to readers of the file.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.write_batch()?;
        self.encoder.flush()
    }

    /// Writes the closing record, ends the frame and makes the file durable.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.write_batch()?;
        let body = codec::closing_body(self.written as u64, self.digest.digest());
        codec::append_record(&mut self.batch, codec::CLOSING, |out| out.write_all(&body))?;
        self.write_batch()?;
        let mut buffer = self.encoder.finish()?;
        buffer.flush()?;
        buffer.get_ref().sync_all()
    }
}
