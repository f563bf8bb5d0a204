//! Copies a node's output to its log file and watches it for the readiness line.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

use firedrill_core::base::log_text::printable_lines;
use tokio::sync::oneshot;

/// Maximum line length. Longer lines are copied in pieces.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Bytes from the end of a log that are included in an error.
const TAIL_BYTES: u64 = 4096;
/// Bytes that one search reads.
const SEARCH_BYTES: u64 = 1 << 20;

/// A node's log file, shared across its restarts.
#[derive(Clone, Debug)]
pub(crate) struct NodeLog {
    path: PathBuf,
}

impl NodeLog {
    pub(crate) fn new(dir: &Path, node: &str) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self {
            path: dir.join(format!("{node}.log")),
        })
    }

    /// Opens the log for appending.
    pub(crate) fn append(&self) -> io::Result<File> {
        OpenOptions::new().append(true).create(true).open(&self.path)
    }

    pub(crate) fn len(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |meta| meta.len())
    }

    /// Returns the end of the log, starting no earlier than offset `from`.
    pub(crate) fn tail(&self, from: u64) -> String {
        let read = || -> io::Result<Vec<u8>> {
            let mut file = File::open(&self.path)?;
            let end = file.metadata()?.len();
            file.seek(SeekFrom::Start(from.max(end.saturating_sub(TAIL_BYTES))))?;
            let mut bytes = Vec::new();
            file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
            // The rest of a secret in a cut line could no longer be recognised.
            let cut_line = memchr::memchr(b'\n', &bytes).filter(|at| end > from + TAIL_BYTES && at + 1 < bytes.len());
            Ok(bytes.split_off(cut_line.map_or(0, |at| at + 1)))
        };
        match read() {
            Ok(bytes) if bytes.is_empty() => "(no output)".to_owned(),
            Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Err(error) => format!("(failed to read {}: {error})", self.path.display()),
        }
    }

    /// Returns the [`tail`](Self::tail) without secrets, for an error to quote.
    pub(crate) fn printable_tail(&self, from: u64) -> String {
        printable_lines(&self.tail(from))
    }

    /// Returns whether the log contains `text` after `offset`. Moves `offset` past the part that need not be read again.
    pub(crate) fn search(&self, text: &str, offset: &mut u64) -> bool {
        let mut bytes = Vec::new();
        let read = File::open(&self.path).and_then(|mut file| {
            file.seek(SeekFrom::Start(*offset))?;
            file.take(SEARCH_BYTES).read_to_end(&mut bytes)
        });
        *offset += read.unwrap_or(0).saturating_sub(text.len()) as u64;
        memchr::memmem::find(&bytes, text.as_bytes()).is_some()
    }

    /// Copies `output` to the log on a new thread. Sends the first line that starts with `prefix` to `ready`.
    pub(crate) fn copy(
        &self,
        output: impl Read + Send + 'static,
        prefix: Option<String>,
        ready: oneshot::Sender<String>,
    ) -> io::Result<()> {
        let mut log = BufWriter::with_capacity(LINE_BYTES_MAX as usize, self.append()?);
        let mut watch = prefix.map(|prefix| (prefix, ready));
        std::thread::Builder::new()
            .name("node-output".to_owned())
            .spawn(move || {
                let mut output = BufReader::with_capacity(LINE_BYTES_MAX as usize, output);
                let mut line = Vec::new();
                loop {
                    line.clear();
                    match output.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                        Ok(0) | Err(_) => return,
                        Ok(_) => {}
                    }
                    // Keep draining the output on write errors, so that a full disk does not block the node.
                    let _ = log.write_all(&line);
                    if memchr::memchr(b'\n', output.buffer()).is_none() {
                        let _ = log.flush();
                    }
                    if let Some((_, ready)) = watch.take_if(|(prefix, _)| line.starts_with(prefix.as_bytes())) {
                        let _ = ready.send(String::from_utf8_lossy(&line).trim_end().to_owned());
                    }
                }
            })?;
        Ok(())
    }
}
