//! Commands that messages give the operator to run.

/// Moves the data of a member aside, in messages that do not know its directory.
pub const SET_ASIDE: &str = "`ringbolt utl set-aside --data-dir DATA_DIR`";

/// A text as one word of a shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.,:/=".contains(it);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
