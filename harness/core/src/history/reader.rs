//! Reads a history file with bounded memory, and detects a torn tail.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
    path::{Path, PathBuf},
};

use super::event::{Event, FORMAT, Header};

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
            record_bytes: 64 << 20,
            total_bytes: 8 << 30,
            events: 20_000_000,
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
    #[error("the format is `{0}`, but this build reads `{FORMAT}`: use the version of firedrill that wrote it")]
    Version(String),
    #[error("record {0}: not an event: {1}")]
    Event(u64, #[source] serde_json::Error),
    #[error("more than {0} events")]
    TooManyEvents(usize),
    #[error("record {}: exceeds the limit of {} bytes per record or {} bytes in total", .0, .1.record_bytes, .1.total_bytes)]
    TooLarge(u64, ReadLimits),
    #[error("after record {0}: corrupt: {1}")]
    Corrupt(u64, #[source] io::Error),
}

/// Reads the history at `path`.
///
/// # Errors
/// Fails if the file is unreadable, is not a history, has an unsupported version, is corrupt before its tail, or
/// exceeds the default [`ReadLimits`].
pub fn read(path: &Path) -> Result<RecordedHistory, HistoryError> {
    read_file(path, |file| read_from(file, ReadLimits::default()))
}

/// Reads only the header of the history at `path`.
///
/// # Errors
/// Same as [`read`], for the header only.
pub fn read_header(path: &Path) -> Result<Header, HistoryError> {
    read_file(path, |file| Lines::open(file, ReadLimits::default())?.header())
}

fn read_file<T>(path: &Path, parse: fn(File) -> Result<T, FormatError>) -> Result<T, HistoryError> {
    let path = path.to_owned();
    match File::open(&path) {
        Ok(file) => parse(file).map_err(|problem| HistoryError::Malformed { path, problem }),
        Err(source) => Err(HistoryError::Io { path, source }),
    }
}

/// Reads a history from compressed bytes.
///
/// # Errors
/// Fails in the same cases as [`read`].
pub fn read_from(compressed: impl Read, limits: ReadLimits) -> Result<RecordedHistory, FormatError> {
    let mut lines = Lines::open(compressed, limits)?;
    let header = lines.header()?;
    let mut events = Vec::new();
    let torn = loop {
        match lines.next()? {
            Line::Complete if events.len() >= limits.events => {
                return Err(FormatError::TooManyEvents(limits.events));
            }
            Line::Complete => {
                events.push(serde_json::from_slice(&lines.line).map_err(|e| FormatError::Event(lines.number, e))?)
            }
            Line::End => break None,
            Line::Torn(reason) => {
                break Some(format!(
                    "truncated after record {} ({reason}); the {} events before it are intact",
                    lines.number,
                    events.len()
                ));
            }
        }
    };
    Ok(RecordedHistory { header, events, torn })
}

fn parse_header(line: &[u8]) -> Result<Header, FormatError> {
    #[derive(serde::Deserialize)]
    struct Version {
        format: String,
    }
    let version: Version = serde_json::from_slice(line).map_err(FormatError::Header)?;
    if version.format != FORMAT {
        return Err(FormatError::Version(version.format));
    }
    serde_json::from_slice(line).map_err(FormatError::Header)
}

enum Line {
    Complete,
    End,
    Torn(String),
}

struct Lines<R: io::Read> {
    input: BufReader<R>,
    limits: ReadLimits,
    bytes_read: u64,
    /// The number of complete records read.
    number: u64,
    line: Vec<u8>,
}

type Decoded<R> = zstd::stream::read::Decoder<'static, BufReader<R>>;

impl<R: io::Read> Lines<Decoded<R>> {
    fn open(compressed: R, limits: ReadLimits) -> Result<Self, FormatError> {
        let decoder = zstd::stream::read::Decoder::new(compressed).map_err(FormatError::NotCompressed)?;
        Ok(Self {
            input: BufReader::with_capacity(256 * 1024, decoder),
            limits,
            bytes_read: 0,
            number: 0,
            line: Vec::new(),
        })
    }
}

impl<R: io::Read> Lines<R> {
    fn header(&mut self) -> Result<Header, FormatError> {
        match self.next()? {
            Line::Complete => parse_header(&self.line),
            Line::End => Err(FormatError::Empty),
            Line::Torn(reason) => Err(FormatError::TornHeader(reason)),
        }
    }

    /// Reads the next line into `self.line`.
    fn next(&mut self) -> Result<Line, FormatError> {
        self.line.clear();
        let bound = self.limits.record_bytes.min(self.limits.total_bytes - self.bytes_read);
        let outcome = (&mut self.input)
            .take(bound.saturating_add(1))
            .read_until(b'\n', &mut self.line);
        let length = u64::try_from(self.line.len()).unwrap_or(u64::MAX);
        match outcome {
            Ok(_) if length > bound => Err(FormatError::TooLarge(self.number + 1, self.limits)),
            Ok(0) => Ok(Line::End),
            Ok(_) if self.line.last() == Some(&b'\n') => {
                self.bytes_read += length;
                self.number += 1;
                Ok(Line::Complete)
            }
            Ok(_) => Ok(Line::Torn("the last record is incomplete".to_owned())),
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(Line::Torn("the compressed stream ends early".to_owned()))
            }
            Err(e) => Err(FormatError::Corrupt(self.number, e)),
        }
    }
}

/// Fuzz target. Reads `bytes` as a compressed history, or as uncompressed lines if they lack the zstd magic number.
/// Reading must not panic or exceed its limits, and the result must survive a round trip.
#[doc(hidden)]
pub fn fuzz_read(bytes: &[u8]) {
    const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
    let limits = ReadLimits {
        record_bytes: 1 << 16,
        total_bytes: 1 << 20,
        events: 1000,
    };
    let compress = |lines: &[u8]| zstd::stream::encode_all(lines, 1).expect("compressing to memory cannot fail");
    let read = if bytes.starts_with(&MAGIC) {
        read_from(bytes, limits)
    } else {
        read_from(compress(bytes).as_slice(), limits)
    };
    let recorded = match read {
        Ok(recorded) => recorded,
        Err(problem) => {
            assert!(!problem.to_string().is_empty(), "empty error message");
            return;
        }
    };
    assert!(recorded.events.len() <= limits.events, "event limit exceeded");
    let mut lines = serde_json::to_vec(&recorded.header).expect("a parsed header is serializable");
    for event in &recorded.events {
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, event).expect("a parsed event is serializable");
    }
    lines.push(b'\n');
    // The output can be longer than the input, so use the default limits.
    let again =
        read_from(compress(&lines).as_slice(), ReadLimits::default()).expect("a serialized history is readable");
    assert_eq!((again.events.len(), again.torn), (recorded.events.len(), None));
}
