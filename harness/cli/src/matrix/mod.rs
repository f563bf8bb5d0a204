//! `firedrill matrix`: interrupts every admin operation in each of its phases with each applicable fault.
//!
//! A cell is a scenario of a few seconds: a small cluster under load, one operation and one interrupt. It passes if the
//! operation completes, or aborts with the source still serving, and no check is violated.
//!
//! - `operations`: each operation with its cluster and phases;
//! - `cells`: enumerates and samples the cells;
//! - `scenario`: generates a cell's scenario file;
//! - `outcome`: the result of a cell;
//! - `table`: formats the results;
//! - `command`: arguments, and the jobs for the scheduler.

mod cells;
mod command;
mod operations;
mod outcome;
mod scenario;
mod table;

pub(crate) use command::{Args, main};
