//! Writes events to disk as JSON lines in one zstd frame, flushed at least once per second.
//!
//! Each flush ends a zstd block, so a truncated file can be read up to its last complete record. The closing record
//! reveals changes that zstd's checksum cannot, because the file was compressed again.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    path::Path,
};

use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use super::event::{Event, Header};

/// The zstd compression level. Level 1 is fast enough not to disturb measurements.
const LEVEL: i32 = 1;

/// How the closing record begins.
pub(super) const CLOSING_PREFIX: &str = r#"{"type":"end","events":"#;

/// Returns the closing record of a history whose header and event lines were passed to `digest`.
pub(super) fn closing_record(events: u64, digest: &Xxh3) -> String {
    format!("{CLOSING_PREFIX}{events},\"xxh3\":\"{:016x}\"}}\n", digest.digest())
}

/// An open history file.
pub(super) struct Writer {
    encoder: zstd::stream::write::Encoder<'static, BufWriter<File>>,
    line: Vec<u8>,
    written: usize,
    digest: Box<Xxh3>,
}

impl Writer {
    /// Creates the file. Fails if it exists.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let file = File::options().write(true).create_new(true).open(path)?;
        let mut encoder = zstd::stream::write::Encoder::new(BufWriter::with_capacity(256 * 1024, file), LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(Self {
            encoder,
            line: Vec::with_capacity(1024),
            written: 0,
            digest: Box::default(),
        })
    }

    /// Writes the first record.
    pub(super) fn header(&mut self, header: &Header) -> io::Result<()> {
        self.line(header)
    }

    /// Appends one event.
    pub(super) fn append(&mut self, event: &Event) -> io::Result<()> {
        self.line(event)?;
        self.written += 1;
        Ok(())
    }

    /// Returns the number of events appended.
    pub(super) const fn written(&self) -> usize {
        self.written
    }

    fn line<T: Serialize>(&mut self, record: &T) -> io::Result<()> {
        self.line.clear();
        serde_json::to_writer(&mut self.line, record)?;
        self.line.push(b'\n');
        self.digest.update(&self.line);
        self.encoder.write_all(&self.line)
    }

    /// Makes all appended events visible to readers of the file.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.encoder.flush()
    }

    /// Writes the closing record, ends the frame and makes the file durable.
    pub(super) fn finish(mut self) -> io::Result<()> {
        let record = closing_record(self.written as u64, &self.digest);
        self.encoder.write_all(record.as_bytes())?;
        let mut buffer = self.encoder.finish()?;
        buffer.flush()?;
        buffer.get_ref().sync_all()
    }
}
