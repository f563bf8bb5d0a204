//! Segment file names, headers and scanning.

use super::{
    frame::{self, Frame},
    record::RecordError,
};
use crate::storage::StorageError;

/// Bytes of a segment before its prelude.
pub(super) const HEADER: usize = 32;

const MAGIC: [u8; 8] = *b"chat-wal";
const VERSION: u32 = 1;
const SUFFIX: &str = ".wal";

/// The suffix of a segment being created.
pub(super) const TEMP_SUFFIX: &str = ".tmp";

/// Returns the path of segment `sequence` in `dir`.
pub(super) fn path(dir: &str, sequence: u64) -> String {
    format!("{dir}/{sequence:012}{SUFFIX}")
}

/// Parses the sequence number from a segment's file name.
pub(super) fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    digits
        .bytes()
        .all(|b| b.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

/// A segment's header.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) sequence: u64,
    /// The final length of the segment before this one; 0 for the first.
    pub(super) previous_len: u32,
    /// The size of the frames that were synced before the segment was renamed into place.
    pub(super) prelude_len: u32,
}

/// Why a segment header is invalid.
#[derive(Debug, thiserror::Error)]
enum HeaderError {
    #[error("truncated header")]
    Truncated,
    #[error("not a log segment")]
    Magic,
    #[error("the header's checksum is wrong")]
    Checksum,
    #[error("format version {0}, but this program reads version {VERSION}")]
    Version(u32),
}

impl Header {
    pub(super) fn to_bytes(&self) -> [u8; HEADER] {
        let mut out = [0; HEADER];
        out[..8].copy_from_slice(&MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[12..20].copy_from_slice(&self.sequence.to_le_bytes());
        out[20..24].copy_from_slice(&self.previous_len.to_le_bytes());
        out[24..28].copy_from_slice(&self.prelude_len.to_le_bytes());
        let crc = crc32c::crc32c(&out[..28]);
        out[28..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, HeaderError> {
        let header: &[u8; HEADER] = bytes.first_chunk().ok_or(HeaderError::Truncated)?;
        let word = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        if header[..8] != MAGIC {
            return Err(HeaderError::Magic);
        }
        if crc32c::crc32c(&header[..28]) != word(28) {
            return Err(HeaderError::Checksum);
        }
        if word(8) != VERSION {
            return Err(HeaderError::Version(word(8)));
        }
        Ok(Self {
            sequence: u64::from(word(12)) | u64::from(word(16)) << 32,
            previous_len: word(20),
            prelude_len: word(24),
        })
    }
}

/// The result of scanning a segment.
#[derive(Debug)]
pub(super) struct Scanned {
    pub(super) header: Header,
    /// The length of the valid prefix; less than the file's length if the tail is torn.
    pub(super) valid_len: usize,
}

/// Reads a segment and passes each frame to `each`.
///
/// A torn tail is tolerated only in the `last` segment. Any other damage is an error with the file and offset.
pub(super) fn scan(
    file: &str,
    bytes: &[u8],
    last: bool,
    mut each: impl FnMut(&Frame<'_>) -> Result<(), RecordError>,
) -> Result<Scanned, StorageError> {
    let corrupt = |offset: usize, what: String| StorageError::Corrupt {
        file: file.to_owned(),
        offset: offset as u64,
        what,
    };
    let header = Header::from_bytes(bytes).map_err(|error| corrupt(0, error.to_string()))?;
    let prelude_end = HEADER + header.prelude_len as usize;
    let mut at = HEADER;
    while at < bytes.len() {
        match frame::read(&bytes[at..]) {
            Ok(frame) => {
                each(&frame).map_err(|error| corrupt(at, error.to_string()))?;
                at += frame.len;
            }
            Err(what) if !last || at < prelude_end => return Err(corrupt(at, what.to_owned())),
            Err(what) => match sync_proof(bytes, at) {
                Some(sync_proof) => {
                    let what = format!("{what}, and the frame at byte {sync_proof} shows that it had been synced");
                    return Err(corrupt(at, what));
                }
                None => break,
            },
        }
    }
    if at < prelude_end {
        return Err(corrupt(
            at,
            format!("the segment ends within its prelude of {prelude_end} bytes"),
        ));
    }
    Ok(Scanned { header, valid_len: at })
}

/// Returns the offset of a later valid frame that proves the bytes at `damage` had been synced.
fn sync_proof(bytes: &[u8], damage: usize) -> Option<usize> {
    (damage + 1..bytes.len().saturating_sub(frame::HEADER - 1)).find(|at| {
        // Check the cheap conditions first, so that most offsets need no checksum.
        let durable = u32::from_le_bytes([bytes[at + 8], bytes[at + 9], bytes[at + 10], bytes[at + 11]]) as usize;
        durable > damage && durable <= *at && frame::read(&bytes[*at..]).is_ok()
    })
}
