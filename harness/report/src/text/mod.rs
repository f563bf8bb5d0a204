//! Puts results into the words and table cells that several reports share, such as `kill of n1` or `0 of 3000 (exact)`.

pub(crate) mod columns;
pub(crate) mod dependencies;
pub(crate) mod errors;
pub(crate) mod fault_names;
pub(crate) mod headline;
pub(crate) mod nodes;
pub(crate) mod outages;
pub(crate) mod pod_restarts;
