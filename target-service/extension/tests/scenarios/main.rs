//! Tests parsing and planning with all built-in and chat keys registered.

mod parsing;
mod planning;

use firedrill_chat as _;
