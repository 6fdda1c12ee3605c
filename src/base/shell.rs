//! Commands that messages give the operator to run.

/// Moves the data of a member aside, in messages that do not know its directory.
pub const SET_ASIDE: &str = "`mv DATA_DIR/member DATA_DIR/member.aside`";

/// A text as one word of a shell.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.,:/=".contains(it);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
