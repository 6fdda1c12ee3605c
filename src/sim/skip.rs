//! The one way in which a test says that it cannot run here.

use std::fmt::Display;
use std::io::Write as _;

/// Names the running test and the reason on standard error, where the gate collects them for its
/// summary. The test harness would hide a line of `eprintln!`, since the test passes.
pub fn not_checked(why: impl Display) {
    let thread = std::thread::current();
    let why = why.to_string().replace('\n', " ");
    let line = format!("\n!!! NOT CHECKED: {}: {why}\n", thread.name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error");
}
