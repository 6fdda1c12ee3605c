//! The user that the flags of a tool name.

use super::args::Flags;
use crate::client::UserCredentials;
use crate::console::terminal;

/// Flags whose values are secret.
pub(crate) const SECRET: [&str; 3] = ["user", "password", "auth-jwt-token"];

/// Reads `--auth-jwt-token`, or `--user` and `--password`.
pub(crate) fn credentials(flags: &Flags) -> UserCredentials {
    let [user, password, token] = SECRET.map(|name| flags.text(name));
    UserCredentials::new(user, password, token)
}

/// Prompts for the password if the flags name a user without one.
pub(crate) fn ask_password(flags: &mut Flags) -> Result<(), String> {
    let [user, password, token] = SECRET.map(|name| flags.text(name));
    let is_known = user.is_empty() || user.contains(':') || !password.is_empty();
    if is_known || !token.is_empty() {
        return Ok(());
    }
    let failed = |error| {
        format!(
            "cannot ask for the password: {error}; give it as --password, or as --user \
                 NAME:PASSWORD"
        )
    };
    let password = terminal::ask_secret("Password: ").map_err(failed)?;
    flags.set("password", password);
    Ok(())
}
