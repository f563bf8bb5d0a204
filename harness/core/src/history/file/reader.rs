//! Reads a history file with bounded memory, and detects a torn tail.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    ops::{ControlFlow, Range},
    path::{Path, PathBuf},
};

use xxhash_rust::xxh3::Xxh3;

use super::codec::{self, Decoder, PREFIX_BYTES, RecordError};
use crate::history::{Event, FILE_NAME, FORMAT, Header, OLD_FILE_NAME};

/// The initial size of the buffer for decompressed records.
const BUFFER_BYTES: usize = 128 << 10;

/// Size limits that keep a file from exhausting memory.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// Maximum size of a record, in bytes.
    pub record_bytes: u64,
    /// Maximum uncompressed size of the history, in bytes.
    pub total_bytes: u64,
    /// Maximum number of events.
    pub events: usize,
}

impl Default for ReadLimits {
    fn default() -> Self {
        Self {
            record_bytes: 1 << 30,
            total_bytes: 1 << 40,
            events: 2_000_000_000,
        }
    }
}

/// A history loaded into memory, without indexes.
#[derive(Clone, Debug, PartialEq)]
pub struct RecordedHistory {
    /// The header, including the plan.
    pub header: Header,
    /// The events in the order recorded.
    pub events: Vec<Event>,
    /// Where the file was truncated, or `None` if it is complete.
    pub torn: Option<String>,
}

/// An error in reading or writing a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file could not be opened, written or read.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The content is not a history in a supported format.
    #[error("{path}: {problem}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The problem, its location and the remedy.
        #[source]
        problem: FormatError,
    },
}

/// Why bytes are not a readable history. Records are numbered from 1.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FormatError {
    #[error("not a zstd stream: {0}")]
    NotCompressed(#[source] io::Error),
    #[error("empty: expected a history header")]
    Empty,
    #[error("truncated inside the header ({0}): nothing can be analyzed")]
    TornHeader(String),
    #[error("record 1: not a history header: {0}")]
    Header(#[source] serde_json::Error),
    #[error("record 1: not a history header: its kind is {0}")]
    HeaderKind(u8),
    #[error("the format is `{0}`, but this build reads `{FORMAT}`: use the version of firedrill that wrote it")]
    Version(String),
    #[error(
        "the history is in an older format, JSON Lines, but this build reads `{FORMAT}`: use the version of firedrill that wrote it"
    )]
    JsonLines,
    #[error("record {0}: not an event: {1}")]
    Event(u64, #[source] RecordError),
    #[error("more than {0} events")]
    TooManyEvents(usize),
    #[error("record {}: exceeds the limit of {} bytes per record or {} bytes in total", .0, .1.record_bytes, .1.total_bytes)]
    TooLarge(u64, ReadLimits),
    #[error("after record {0}: corrupt: {1}")]
    Corrupt(u64, #[source] io::Error),
    #[error(
        "record {0}: the closing record does not match the header and events, so the file was changed after the run"
    )]
    Changed(u64),
    #[error("record {0}: data follows the closing record, so the file was changed after the run")]
    Extended(u64),
}

/// Reads the history at `path`.
///
/// # Errors
/// Fails if the file is unreadable, is not a history, has an unsupported version, is corrupt before its tail, or
/// exceeds the default [`ReadLimits`].
pub fn read(path: &Path) -> Result<RecordedHistory, HistoryError> {
    read_file(path, |file| read_from(file, ReadLimits::default()))
}

/// Passes each event of the history at `path` to `each`, in order. Returns the header, and where the file was
/// truncated if it was.
///
/// # Errors
/// Same as [`read`]. The events before the error have been passed on.
pub fn read_each(path: &Path, each: &mut dyn FnMut(&Event)) -> Result<(Header, Option<String>), HistoryError> {
    read_file(path, |file| stream(file, ReadLimits::default(), each))
}

/// A history file whose header has been read. Nothing in it is verified until it has been read to its end.
pub struct Reader {
    path: PathBuf,
    header: Header,
    records: Records<File>,
}

impl Reader {
    /// Opens the history at `path`.
    ///
    /// # Errors
    /// Same as [`read`], for the header only.
    pub fn open(path: &Path) -> Result<Self, HistoryError> {
        read_file(path, |file| {
            let (header, records) = Records::open(file, ReadLimits::default())?;
            let path = path.to_owned();
            Ok(Self { path, header, records })
        })
    }

    /// Returns the header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// Checks the file against its closing record, without parsing the events. Returns the header, and where the file
    /// was truncated if it was.
    ///
    /// # Errors
    /// Fails if the file is corrupt, was changed, or exceeds the default size limits.
    pub fn verify(mut self) -> Result<(Header, Option<String>), HistoryError> {
        loop {
            match self.records.next_event_record() {
                Ok(Next::Item(_)) => {}
                Ok(Next::End(torn)) => return Ok((self.header, torn)),
                Err(problem) => return Err(malformed(&self.path, problem)),
            }
        }
    }

    /// Passes each event to `each`, in order, until it breaks. Otherwise returns where the file was truncated, if it
    /// was.
    ///
    /// # Errors
    /// Same as [`read`]. The events before the error have been passed on.
    pub fn try_for_each<B>(
        mut self,
        each: &mut dyn FnMut(&Event) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, Option<String>>, HistoryError> {
        loop {
            match self.next_event()? {
                Next::Item(event) => {
                    if let ControlFlow::Break(reason) = each(event) {
                        return Ok(ControlFlow::Break(reason));
                    }
                }
                Next::End(torn) => return Ok(ControlFlow::Continue(torn)),
            }
        }
    }

    /// Not generic, so that it is compiled at this crate's optimization level instead of the caller's.
    fn next_event(&mut self) -> Result<Next<&Event>, HistoryError> {
        self.records
            .next_event()
            .map_err(|problem| malformed(&self.path, problem))
    }
}

fn malformed(path: &Path, problem: FormatError) -> HistoryError {
    let path = path.to_owned();
    HistoryError::Malformed { path, problem }
}

fn read_file<T>(path: &Path, parse: impl FnOnce(File) -> Result<T, FormatError>) -> Result<T, HistoryError> {
    let old = path.with_file_name(OLD_FILE_NAME);
    match File::open(path) {
        Ok(file) => parse(file).map_err(|problem| malformed(path, problem)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.ends_with(FILE_NAME) && old.exists() => {
            Err(malformed(&old, FormatError::JsonLines))
        }
        Err(source) => {
            let path = path.to_owned();
            Err(HistoryError::Io { path, source })
        }
    }
}

/// Reads a history from compressed bytes.
///
/// # Errors
/// Fails in the same cases as [`read`].
pub fn read_from(compressed: impl Read, limits: ReadLimits) -> Result<RecordedHistory, FormatError> {
    let mut events = Vec::new();
    let (header, torn) = stream(compressed, limits, &mut |event| events.push(event.clone()))?;
    Ok(RecordedHistory { header, events, torn })
}

fn stream(
    compressed: impl Read,
    limits: ReadLimits,
    each: &mut dyn FnMut(&Event),
) -> Result<(Header, Option<String>), FormatError> {
    let (header, mut records) = Records::open(compressed, limits)?;
    loop {
        match records.next_event()? {
            Next::Item(event) => each(event),
            Next::End(torn) => return Ok((header, torn)),
        }
    }
}

fn parse_header(json: &[u8]) -> Result<Header, FormatError> {
    #[derive(serde::Deserialize)]
    struct Version {
        format: String,
    }
    let version: Version = serde_json::from_slice(json).map_err(FormatError::Header)?;
    if version.format != FORMAT {
        return Err(FormatError::Version(version.format));
    }
    serde_json::from_slice(json).map_err(FormatError::Header)
}

enum Next<T> {
    Item(T),
    /// The input ends. Has a description if it is truncated.
    End(Option<String>),
}

/// The kind of a record, and where its body is in the buffer.
type Record = (u8, Range<usize>);

struct Records<R: Read> {
    input: zstd::stream::read::Decoder<'static, BufReader<R>>,
    limits: ReadLimits,
    buffer: Vec<u8>,
    /// The part of `buffer` that follows the records read so far.
    unread: Range<usize>,
    bytes_read: u64,
    /// The number of complete records read.
    number: u64,
    /// The hash of the records that have left `buffer`.
    digest: Box<Xxh3>,
    decoder: Box<Decoder>,
}

impl<R: Read> Records<R> {
    fn open(compressed: R, limits: ReadLimits) -> Result<(Header, Self), FormatError> {
        let mut records = Self {
            input: zstd::stream::read::Decoder::new(compressed).map_err(FormatError::NotCompressed)?,
            limits,
            buffer: vec![0; BUFFER_BYTES],
            unread: 0..0,
            bytes_read: 0,
            number: 0,
            digest: Box::default(),
            decoder: Box::default(),
        };
        let header = match records.next_record() {
            _ if records.buffer[0] == b'{' => Err(FormatError::JsonLines),
            Ok(Next::Item((codec::JSON, body))) => parse_header(&records.buffer[body]),
            Ok(Next::Item((kind, _))) => Err(FormatError::HeaderKind(kind)),
            Ok(Next::End(None)) => Err(FormatError::Empty),
            Ok(Next::End(Some(reason))) => Err(FormatError::TornHeader(reason)),
            Err(error) => Err(error),
        };
        Ok((header?, records))
    }

    fn next_event(&mut self) -> Result<Next<&Event>, FormatError> {
        match self.next_event_record()? {
            Next::Item((kind, body)) => match self.decoder.decode(kind, &self.buffer[body]) {
                Ok(event) => Ok(Next::Item(event)),
                Err(error) => Err(FormatError::Event(self.number, error)),
            },
            Next::End(torn) => Ok(Next::End(torn)),
        }
    }

    /// Like [`Records::next_record`], but verifies the closing record instead of returning it.
    #[inline]
    fn next_event_record(&mut self) -> Result<Next<Record>, FormatError> {
        let events = self.number - 1;
        let reason = match self.next_record()? {
            Next::Item((codec::CLOSING, body)) => self.close(events, body)?,
            Next::Item(_) if events >= self.limits.events as u64 => {
                return Err(FormatError::TooManyEvents(self.limits.events));
            }
            Next::Item(record) => return Ok(Next::Item(record)),
            Next::End(reason) => reason.or_else(|| Some("the closing record is missing".to_owned())),
        };
        let number = self.number;
        Ok(Next::End(reason.map(|reason| {
            format!("truncated after record {number} ({reason}); the {events} events before it are intact")
        })))
    }

    /// Verifies the closing record and that nothing follows it. Returns why the stream is truncated, if it is.
    fn close(&mut self, events: u64, body: Range<usize>) -> Result<Option<String>, FormatError> {
        self.digest.update(&self.buffer[..body.start - PREFIX_BYTES]);
        if self.buffer[body] != codec::closing_body(events, self.digest.digest()) {
            return Err(FormatError::Changed(self.number));
        }
        match self.fill(1)? {
            Next::Item(()) => Err(FormatError::Extended(self.number)),
            Next::End(reason) => Ok(reason),
        }
    }

    #[inline]
    fn next_record(&mut self) -> Result<Next<Record>, FormatError> {
        loop {
            let mut size = PREFIX_BYTES;
            if let Some((kind, length)) = codec::parse_prefix(&self.buffer[self.unread.clone()]) {
                size = size.saturating_add(length);
                if size as u64 > self.limits.record_bytes.min(self.limits.total_bytes - self.bytes_read) {
                    return Err(FormatError::TooLarge(self.number + 1, self.limits));
                }
                if size <= self.unread.len() {
                    let body = self.unread.start + PREFIX_BYTES..self.unread.start + size;
                    self.unread.start = body.end;
                    self.bytes_read += size as u64;
                    self.number += 1;
                    return Ok(Next::Item((kind, body)));
                }
            }
            if let Next::End(reason) = self.fill(size)? {
                return Ok(Next::End(reason));
            }
        }
    }

    /// Decompresses until `size` bytes are unread. The buffer grows only as data arrives, because `size` is untrusted.
    #[cold]
    fn fill(&mut self, size: usize) -> Result<Next<()>, FormatError> {
        self.digest.update(&self.buffer[..self.unread.start]);
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        while self.unread.end < size {
            if self.unread.end == self.buffer.len() {
                self.buffer.resize(size.min(2 * self.buffer.len()), 0);
            }
            let torn = |reason: &str| Ok(Next::End(Some(reason.to_owned())));
            match self.input.read(&mut self.buffer[self.unread.end..]) {
                Ok(0) if self.unread.is_empty() => return Ok(Next::End(None)),
                Ok(0) => return torn("the last record is incomplete"),
                Ok(count) => self.unread.end += count,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return torn("the compressed stream ends early"),
                Err(e) => return Err(FormatError::Corrupt(self.number, e)),
            }
        }
        Ok(Next::Item(()))
    }
}

/// Fuzz target. Reads `bytes` as a compressed history if they start with the zstd magic number, as one JSON record per
/// line if they start with `{`, and otherwise as uncompressed records. Reading must not panic or exceed its limits, and
/// the result must survive a round trip.
#[doc(hidden)]
pub fn fuzz_read(bytes: &[u8]) {
    let limits = ReadLimits {
        record_bytes: 1 << 16,
        total_bytes: 1 << 20,
        events: 1000,
    };
    let compress = |records: &[u8]| zstd::stream::encode_all(records, 1).expect("compressing to memory cannot fail");
    let compressed = match bytes {
        [0x28, 0xb5, 0x2f, 0xfd, ..] => bytes.to_vec(),
        [b'{', ..] => {
            let lines = bytes.split_inclusive(|byte| *byte == b'\n');
            compress(&lines.flat_map(codec::json_record).collect::<Vec<_>>())
        }
        _ => compress(bytes),
    };
    let recorded = match read_from(&compressed[..], limits) {
        Ok(recorded) => recorded,
        Err(problem) => {
            assert!(!problem.to_string().is_empty(), "empty error message");
            return;
        }
    };
    assert!(recorded.events.len() <= limits.events, "event limit exceeded");
    let mut records = Vec::new();
    codec::append_json(&mut records, &recorded.header).expect("a parsed header is serializable");
    for event in &recorded.events {
        codec::append_event(&mut records, event).expect("a parsed event is serializable");
    }
    // The output can be longer than the input, so use the default limits.
    let again = read_from(&compress(&records)[..], ReadLimits::default()).expect("a serialized history is readable");
    assert_eq!(again.events.len(), recorded.events.len());
}
