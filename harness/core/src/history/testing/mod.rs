//! Made-up events, histories and files, for tests.

pub mod build;
pub mod fixture;
pub mod raw;
pub mod synthetic;
