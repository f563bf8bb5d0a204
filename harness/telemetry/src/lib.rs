//! Exports a run as traces and metrics.
