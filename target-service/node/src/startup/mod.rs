//! Opens and verifies the data directory when a node starts.

pub(crate) mod data_dir;
pub(crate) mod identity;
pub(crate) mod quarantine;
pub(crate) mod quarantine_marker;
pub(crate) mod recover;
pub(crate) mod startup_check;
