//! Validation rules for a parsed scenario: value ranges and constraints between fields.
//!
//! Each finding has the path of the offending value, which the reader converts to a line and column.

mod admin;
mod command;
mod driver;
mod expected;
mod incident;
mod loads;
mod profiles;
mod selectors;
mod steps;
mod systems;
mod top_level;

pub use top_level::{Context, Driver};
