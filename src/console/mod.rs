//! What the command-line tools share: flags, help, progress, tables, units and the terminal.
//!
//! Invariants:
//! - The server uses none of it.
//!
//! Tests: in its files.

pub(crate) mod args;
pub(crate) mod child;
pub(crate) mod flag;
pub(crate) mod help;
pub(crate) mod login;
pub(crate) mod program;
pub(crate) mod progress;
pub(crate) mod screen;
pub(crate) mod shells;
pub(crate) mod table;
pub(crate) mod terminal;
pub(crate) mod units;
