//! Checks that the run did what its scenario describes.

pub(crate) mod assumptions;
pub(crate) mod coverage;
pub(crate) mod node_assertion;
pub(crate) mod node_exit;
