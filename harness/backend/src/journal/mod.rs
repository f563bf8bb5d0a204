//! The undo journal: a write-ahead log of the changes that a run makes to the host.
//!
//! Each run keeps `undo.journal` in its run directory and a pointer to it in a per-user state directory. The next run
//! can therefore clean up after an earlier one, even if that one was killed.

mod error;
mod file;
mod pointer;
mod record;
pub use error::JournalError;
pub use file::{Journal, Replay, read, unique_run};
pub use pointer::{Pointer, StateDir};
pub use record::{JournalAction, Record, Undo};
