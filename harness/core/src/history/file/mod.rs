//! Writes events to a history file during a run, and reads them back.

pub(super) mod codec;
mod reader;
mod recorder;
#[cfg(test)]
mod tests;
pub(super) mod writer;

pub use codec::RecordError;
pub use reader::{
    FormatError, HistoryError, ReadLimits, Reader, RecordedHistory, fuzz_read, read, read_each, read_from,
};
pub use recorder::{Recorder, RecorderLimits, Subscription};
