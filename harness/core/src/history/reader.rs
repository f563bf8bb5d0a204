//! Reads a history file with bounded memory, and detects a torn tail.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
    num::NonZero,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
};

use xxhash_rust::xxh3::Xxh3;

use super::{
    Event, FORMAT, Header,
    writer::{CLOSING_PREFIX, closing_record},
};

type Interner = ();

/// Records are parsed in blocks of about this many bytes.
const BLOCK_BYTES: usize = 128 << 10;
/// More threads than this would wait for the one that decompresses.
const PARSERS_MAX: usize = 4;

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
            total_bytes: 64 << 30,
            events: 100_000_000,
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
pub fn read_each(path: &Path, each: &mut dyn FnMut(Event)) -> Result<(Header, Option<String>), HistoryError> {
    read_file(path, |file| stream(file, ReadLimits::default(), |_, event| event, each))
}

/// A history file whose header has been read. Nothing in it is verified until it has been read to its end.
pub struct Reader {
    path: PathBuf,
    header: Header,
    lines: Lines<Decoded<File>>,
}

impl Reader {
    /// Opens the history at `path`.
    ///
    /// # Errors
    /// Same as [`read`], for the header only.
    pub fn open(path: &Path) -> Result<Self, HistoryError> {
        read_file(path, |file| {
            let mut lines = Lines::open(file, ReadLimits::default())?;
            let (path, header) = (path.to_owned(), lines.header()?);
            Ok(Self { path, header, lines })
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
            if let Some(end) = self.lines.fill(&mut Block::default()) {
                let path = self.path;
                let torn = end.map_err(|problem| HistoryError::Malformed { path, problem })?;
                return Ok((self.header, torn));
            }
        }
    }

    /// Passes each event to `each`, in order, until it breaks. Otherwise returns where the file was truncated, if it
    /// was.
    ///
    /// # Errors
    /// Same as [`read`]. The events before the error have been passed on.
    pub fn try_for_each<B>(
        self,
        each: &mut dyn FnMut(Event) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, Option<String>>, HistoryError> {
        let path = self.path;
        try_stream(self.lines, |_, event| event, each).map_err(|problem| HistoryError::Malformed { path, problem })
    }
}

fn read_file<T>(path: &Path, parse: impl FnOnce(File) -> Result<T, FormatError>) -> Result<T, HistoryError> {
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
    let mut events = Vec::new();
    let (header, torn) = stream(compressed, limits, |_, event| event, &mut |event| events.push(event))?;
    Ok(RecordedHistory { header, events, torn })
}

/// Consecutive records, each with its newline.
#[derive(Default)]
struct Block {
    /// The number of the first record.
    first: u64,
    text: Vec<u8>,
    /// The end of each record in `text`.
    ends: Vec<usize>,
    /// Whether the reading thread spills, so that the parser must too.
    spills: bool,
}

impl Block {
    /// Returns the events up to the first invalid record, and that record's error.
    fn parse<T>(&self, mut convert: impl FnMut(Event) -> T) -> (Vec<T>, Option<FormatError>) {
        let (mut events, mut start) = (Vec::with_capacity(self.ends.len()), 0);
        // Validating the block at once is faster than validating each string in it.
        let text = std::str::from_utf8(&self.text);
        for (number, &end) in (self.first..).zip(&self.ends) {
            let event = match text {
                Ok(text) => serde_json::from_str(&text[start..end]),
                Err(_) => serde_json::from_slice(&self.text[start..end]),
            };
            match event {
                Ok(event) => events.push(convert(event)),
                Err(error) => return (events, Some(FormatError::Event(number, error))),
            }
            start = end;
        }
        (events, None)
    }
}

fn stream<T: Send>(
    compressed: impl Read,
    limits: ReadLimits,
    convert: fn(&mut Interner, Event) -> T,
    each: &mut dyn FnMut(T),
) -> Result<(Header, Option<String>), FormatError> {
    let mut lines = Lines::open(compressed, limits)?;
    let header = lines.header()?;
    let ControlFlow::Continue(torn) = try_stream(lines, convert, &mut |event| {
        each(event);
        ControlFlow::<Infallible>::Continue(())
    })?;
    Ok((header, torn))
}

/// Decompresses on this thread, and deals the blocks out to parser threads in turn. They also `convert` the events,
/// because memory is freed fastest by the thread that allocated it.
fn try_stream<T: Send, B>(
    mut lines: Lines<impl Read>,
    convert: fn(&mut Interner, Event) -> T,
    each: &mut dyn FnMut(T) -> ControlFlow<B>,
) -> Result<ControlFlow<B, Option<String>>, FormatError> {
    let parsers = thread::available_parallelism().map_or(1, NonZero::get).min(PARSERS_MAX);
    let interner = Interner::default();
    thread::scope(|scope| {
        let spawn = |_| {
            let ((blocks, inbox), (outbox, parsed)) = (mpsc::channel::<Block>(), mpsc::channel());
            let mut interner = interner.clone();
            let parse = move |block: Block| block.parse(|event| convert(&mut interner, event));
            scope.spawn(move || inbox.iter().map(parse).try_for_each(|events| outbox.send(events).ok()));
            (blocks, parsed)
        };
        let channels: Vec<_> = (0..parsers).map(spawn).collect();
        let (mut sent, mut received, mut end) = (0, 0, None);
        loop {
            while end.is_none() && sent < received + 2 * parsers {
                let mut block = Block {
                    spills: false,
                    ..Block::default()
                };
                end = lines.fill(&mut block);
                let _ = channels[sent % parsers].0.send(block);
                sent += 1;
            }
            if let Some(end) = end.take_if(|_| received == sent) {
                return end.map(ControlFlow::Continue);
            }
            let (events, error) = channels[received % parsers].1.recv().expect("a parser panicked");
            received += 1;
            if let ControlFlow::Break(reason) = events.into_iter().try_for_each(&mut *each) {
                return Ok(ControlFlow::Break(reason));
            }
            error.map_or(Ok(()), Err)?;
        }
    })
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
    /// The hash of the header and the events so far.
    digest: Box<Xxh3>,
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
            digest: Box::default(),
        })
    }
}

impl<R: io::Read> Lines<R> {
    fn header(&mut self) -> Result<Header, FormatError> {
        match self.next()? {
            Line::Complete => {
                self.digest.update(&self.line);
                parse_header(&self.line)
            }
            Line::End => Err(FormatError::Empty),
            Line::Torn(reason) => Err(FormatError::TornHeader(reason)),
        }
    }

    /// Reads the next block. At the end of the history, returns where it was truncated, or the error.
    fn fill(&mut self, block: &mut Block) -> Option<Result<Option<String>, FormatError>> {
        (block.first, block.text) = (self.number + 1, Vec::with_capacity(BLOCK_BYTES + 1024));
        while block.text.len() < BLOCK_BYTES {
            let events = self.number - 1;
            match self.next_event() {
                Ok(Line::Complete) if events >= self.limits.events as u64 => {
                    return Some(Err(FormatError::TooManyEvents(self.limits.events)));
                }
                Ok(Line::Complete) => {
                    block.text.extend_from_slice(&self.line);
                    block.ends.push(block.text.len());
                }
                Ok(Line::End) => return Some(Ok(None)),
                Ok(Line::Torn(reason)) => {
                    let number = self.number;
                    let text =
                        format!("truncated after record {number} ({reason}); the {events} events before it are intact");
                    return Some(Ok(Some(text)));
                }
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }

    /// Like [`Lines::next`], but verifies the closing record instead of returning it.
    fn next_event(&mut self) -> Result<Line, FormatError> {
        let line = self.next()?;
        match line {
            Line::Complete if self.line.starts_with(CLOSING_PREFIX.as_bytes()) => {
                let (number, expected) = (self.number, closing_record(self.number - 2, &self.digest));
                if self.line != expected.as_bytes() {
                    return Err(FormatError::Changed(number));
                }
                let end = self.next()?;
                if !self.line.is_empty() {
                    return Err(FormatError::Extended(number));
                }
                Ok(end)
            }
            Line::Complete => {
                self.digest.update(&self.line);
                Ok(line)
            }
            Line::End => Ok(Line::Torn("the closing record is missing".to_owned())),
            Line::Torn(_) => Ok(line),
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
    assert_eq!(again.events.len(), recorded.events.len());
}
