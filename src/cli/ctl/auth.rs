//! The commands `auth`, `user` and `role`.

use std::io::BufRead as _;

use bytes::Bytes;

use super::args::CtlArgs;
use super::kv::prefix_end;
use super::print::simple::line;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::CallFailure;
use crate::console::flag::{ToolFlag, flag};
use crate::console::terminal;
use crate::wire::authpb::{Permission, UserAddOptions, permission};
use crate::wire::etcdserverpb as pb;

const INTERACTIVE: ToolFlag = flag(
    "interactive",
    "true",
    "ask for the password at the terminal; false: read a line of input",
);
const PREFIX: ToolFlag = flag("prefix", "false", "all keys that begin with KEY");
const FROM_KEY: ToolFlag = flag("from-key", "false", "all keys from KEY on");

pub(super) const COMMANDS: [CtlCommand; 16] = [
    command("auth enable", "", "Enables access control.", &[], enable),
    command("auth disable", "", "Disables access control.", &[], disable),
    command("auth status", "", "Shows whether access control is enabled.", &[], status),
    command(
        "user add",
        "NAME[:PASSWORD]",
        "Creates a user.",
        &[
            INTERACTIVE,
            flag("new-user-password", "", "the password"),
            flag("no-password", "false", "no password: the user needs a certificate"),
        ],
        user_add,
    ),
    command("user delete", "NAME", "Deletes a user.", &[], user_delete),
    command(
        "user get",
        "NAME",
        "Shows a user's roles.",
        &[flag("detail", "false", "also show the permissions of each role")],
        user_get,
    ),
    command("user list", "", "Lists all users.", &[], user_list),
    command(
        "user passwd",
        "NAME",
        "Changes the password of a user.",
        &[INTERACTIVE],
        user_password,
    ),
    command("user grant-role", "USER ROLE", "Grants a role to a user.", &[], user_grant),
    command("user revoke-role", "USER ROLE", "Revokes a role of a user.", &[], user_revoke),
    command("role add", "NAME", "Creates a role.", &[], role_add),
    command("role delete", "NAME", "Deletes a role.", &[], role_delete),
    command("role get", "NAME", "Shows the permissions of a role.", &[], role_get),
    command("role list", "", "Lists all roles.", &[], role_list),
    command(
        "role grant-permission",
        "ROLE read|write|readwrite KEY [END]",
        "Permits a role to read or write a key, or the keys from KEY up to but not including END.",
        &[PREFIX, FROM_KEY],
        role_grant,
    ),
    command(
        "role revoke-permission",
        "ROLE KEY [END]",
        "Revokes a permission of a role.",
        &[PREFIX, FROM_KEY],
        role_revoke,
    ),
];

const fn command(
    name: &'static str,
    words: &'static str,
    about: &'static str,
    flags: &'static [ToolFlag],
    run: fn(&mut Ctl<'_>) -> Result<(), CtlError>,
) -> CtlCommand {
    CtlCommand { name, words, about, flags, run }
}

/// A path of the service.
macro_rules! auth {
    ($method:literal) => {
        concat!("/etcdserverpb.Auth/", $method)
    };
}

/// The words, if they are as many as the command's own.
fn words<const N: usize>(args: &CtlArgs) -> Result<[String; N], CtlError> {
    let name = args.command.name;
    let what = match args.command.words {
        "" => format!("{name} command does not accept any arguments"),
        words => format!("{name} command requires as its arguments: {words}"),
    };
    args.expect_texts(&what)
}

// --- auth -------------------------------------------------------------------------------------

fn enable(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = words(&ctl.args)?;
    let api = ctl.connect()?;
    let enable =
        || api.ask::<pb::AuthEnableResponse>(auth!("AuthEnable"), &pb::AuthEnableRequest {});
    match enable() {
        // An operator who made a user root meant it to have that role.
        Err(why) if why.failure == CallFailure::RootWithoutRole => {
            let (name, role) = ("root".to_owned(), "root".to_owned());
            let request = pb::AuthRoleAddRequest { name: name.clone() };
            api.ask::<pb::AuthRoleAddResponse>(auth!("RoleAdd"), &request)?;
            let request = pb::AuthUserGrantRoleRequest { user: name, role };
            api.ask::<pb::AuthUserGrantRoleResponse>(auth!("UserGrantRole"), &request)?;
            enable()?
        }
        done => done?,
    };
    ctl.say("Authentication Enabled\n")
}

fn disable(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = words(&ctl.args)?;
    let request = pb::AuthDisableRequest {};
    ctl.connect()?.ask::<pb::AuthDisableResponse>(auth!("AuthDisable"), &request)?;
    ctl.say("Authentication Disabled\n")
}

fn status(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = words(&ctl.args)?;
    let request = pb::AuthStatusRequest {};
    let answer: pb::AuthStatusResponse = ctl.connect()?.ask(auth!("AuthStatus"), &request)?;
    ctl.show(&answer, |out| {
        line!(out, "Authentication Status: {}", answer.enabled);
        line!(out, "AuthRevision: {}", answer.auth_revision);
    })
}

// --- user -------------------------------------------------------------------------------------

/// A password from the terminal, typed twice, or from a line of input.
fn ask_password(args: &CtlArgs, name: &str) -> Result<String, CtlError> {
    let bad = |text: String| CtlError::new(BAD_ARGS, text);
    let failed = |error| bad(format!("failed to ask password: {error}"));
    if !args.is_on("interactive") {
        let mut line = String::new();
        std::io::stdin().lock().read_line(&mut line).map_err(failed)?;
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let password = terminal::ask_secret(&format!("Password of {name}: ")).map_err(failed)?;
    if password.is_empty() {
        return Err(bad("empty password".to_owned()));
    }
    let again = format!("Type password of {name} again for confirmation: ");
    if terminal::ask_secret(&again).map_err(failed)? != password {
        return Err(bad("given passwords are different".to_owned()));
    }
    Ok(password)
}

fn user_add(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let args = &ctl.args;
    let [name] = words(args)?;
    let no_password = args.is_on("no-password");
    let (name, password) = match (args.text("new-user-password"), name.split_once(':')) {
        _ if no_password => (name, String::new()),
        ("", Some(("", _))) => {
            return Err(CtlError::new(BAD_ARGS, "empty user name is not allowed"));
        }
        ("", Some((name, password))) => (name.to_owned(), password.to_owned()),
        ("", None) => {
            let password = ask_password(args, &name)?;
            (name, password)
        }
        (password, _) => (name, password.to_owned()),
    };
    let options = Some(UserAddOptions { no_password });
    let request =
        pb::AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    let answer: pb::AuthUserAddResponse = ctl.connect()?.ask(auth!("UserAdd"), &request)?;
    ctl.show(&answer, |out| line!(out, "User {name} created"))
}

fn user_delete(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [name] = words(&ctl.args)?;
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let answer: pb::AuthUserDeleteResponse = ctl.connect()?.ask(auth!("UserDelete"), &request)?;
    ctl.show(&answer, |out| line!(out, "User {name} deleted"))
}

fn user_get(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [name] = words(&ctl.args)?;
    let api = ctl.connect()?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let answer: pb::AuthUserGetResponse = api.ask(auth!("UserGet"), &request)?;
    if !ctl.args.is_on("detail") {
        return ctl.show(&answer, |out| {
            let roles: String = answer.roles.iter().map(|role| format!(" {role}")).collect();
            line!(out, "User: {name}\nRoles:{roles}");
        });
    }
    ctl.say(format!("User: {name}\n"))?;
    for role in answer.roles {
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let answer: pb::AuthRoleGetResponse = api.ask(auth!("RoleGet"), &request)?;
        ctl.say("\n")?;
        ctl.show(&answer, |out| show_role(out, &role, &answer.perm))?;
    }
    Ok(())
}

fn user_list(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = words(&ctl.args)?;
    let request = pb::AuthUserListRequest {};
    let answer: pb::AuthUserListResponse = ctl.connect()?.ask(auth!("UserList"), &request)?;
    ctl.show(&answer, |out| answer.users.iter().for_each(|user| line!(out, "{user}")))
}

fn user_password(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [name] = words(&ctl.args)?;
    let password = ask_password(&ctl.args, &name)?;
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let answer: pb::AuthUserChangePasswordResponse =
        ctl.connect()?.ask(auth!("UserChangePassword"), &request)?;
    ctl.show(&answer, |out| line!(out, "Password updated"))
}

fn user_grant(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [user, role] = words(&ctl.args)?;
    let request = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let answer: pb::AuthUserGrantRoleResponse =
        ctl.connect()?.ask(auth!("UserGrantRole"), &request)?;
    ctl.show(&answer, |out| line!(out, "Role {role} is granted to user {user}"))
}

fn user_revoke(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [user, role] = words(&ctl.args)?;
    let request = pb::AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() };
    let answer: pb::AuthUserRevokeRoleResponse =
        ctl.connect()?.ask(auth!("UserRevokeRole"), &request)?;
    ctl.show(&answer, |out| line!(out, "Role {role} is revoked from user {user}"))
}

// --- role -------------------------------------------------------------------------------------

fn role_add(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [name] = words(&ctl.args)?;
    let request = pb::AuthRoleAddRequest { name: name.clone() };
    let answer: pb::AuthRoleAddResponse = ctl.connect()?.ask(auth!("RoleAdd"), &request)?;
    ctl.show(&answer, |out| line!(out, "Role {name} created"))
}

fn role_delete(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [role] = words(&ctl.args)?;
    let request = pb::AuthRoleDeleteRequest { role: role.clone() };
    let answer: pb::AuthRoleDeleteResponse = ctl.connect()?.ask(auth!("RoleDelete"), &request)?;
    ctl.show(&answer, |out| line!(out, "Role {role} deleted"))
}

fn role_get(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [role] = words(&ctl.args)?;
    let request = pb::AuthRoleGetRequest { role: role.clone() };
    let answer: pb::AuthRoleGetResponse = ctl.connect()?.ask(auth!("RoleGet"), &request)?;
    ctl.show(&answer, |out| show_role(out, &role, &answer.perm))
}

fn role_list(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = words(&ctl.args)?;
    let request = pb::AuthRoleListRequest {};
    let answer: pb::AuthRoleListResponse = ctl.connect()?.ask(auth!("RoleList"), &request)?;
    ctl.show(&answer, |out| answer.roles.iter().for_each(|role| line!(out, "{role}")))
}

fn show_role(out: &mut Vec<u8>, role: &str, permissions: &[Permission]) {
    use permission::Type;
    line!(out, "Role {role}");
    for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        line!(out, "{title}");
        // It may do everything, without being told.
        if role == "root" && permissions.is_empty() {
            line!(out, "\t[, <open ended>");
        }
        let is_meant = |one: &&Permission| [kind, Type::Readwrite].contains(&one.perm_type());
        for permission in permissions.iter().filter(is_meant) {
            let Permission { key, range_end, .. } = permission;
            let is_prefix = !key.is_empty() && prefix_end(key) == *range_end;
            out.extend([b"\t", &span(key, range_end)[..]].concat());
            if is_prefix {
                out.extend([b" (prefix ", &key[..], b")"].concat());
            }
            out.push(b'\n');
        }
    }
}

/// `a`, `[a, b)` or `[a, <open ended>`.
fn span(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        [] => key.to_vec(),
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        end => [b"[", key, b", ", end, b")"].concat(),
    }
}

/// The keys that the words and flags after a role name.
fn permitted(args: &CtlArgs, words: &[Vec<u8>]) -> Result<(Bytes, Bytes), CtlError> {
    let bad = |text: &str| Err(CtlError::new(BAD_ARGS, text));
    let open = Bytes::from_static(b"\0");
    match (words, args.is_on("prefix"), args.is_on("from-key")) {
        (_, true, true) => bad("--from-key and --prefix flags are mutually exclusive"),
        ([key], true, _) if key.is_empty() => Ok((open.clone(), open)),
        ([key], true, _) => Ok((key.clone().into(), prefix_end(key))),
        ([key], _, true) if key.is_empty() => Ok((open.clone(), open)),
        ([key], _, true) => Ok((key.clone().into(), open)),
        ([key], ..) if key.is_empty() => Ok((open, Bytes::new())),
        ([key], ..) => Ok((key.clone().into(), Bytes::new())),
        ([key, end], false, false) => Ok((key.clone().into(), end.clone().into())),
        ([_, _], true, _) => bad("unexpected endkey argument with --prefix flag"),
        ([_, _], ..) => bad("unexpected endkey argument with --from-key flag"),
        _ => bad(&format!("{} takes: {}", args.command.name, args.command.words)),
    }
}

fn role_grant(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let args = &ctl.args;
    let [role, kind, keys @ ..] = &args.words[..] else {
        let text = "role grant command requires role name, permission type, and key [endkey] as \
                    its argument";
        return Err(CtlError::new(BAD_ARGS, text));
    };
    let role = String::from_utf8_lossy(role).into_owned();
    let kind = String::from_utf8_lossy(kind).to_uppercase();
    let wrong = || CtlError::new(BAD_ARGS, format!("invalid permission type: {kind}"));
    let kind = permission::Type::from_str_name(&kind).ok_or_else(wrong)?;
    let (key, range_end) = permitted(args, keys)?;
    let perm = Some(Permission { perm_type: kind.into(), key, range_end });
    let request = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm };
    let answer: pb::AuthRoleGrantPermissionResponse =
        ctl.connect()?.ask(auth!("RoleGrantPermission"), &request)?;
    ctl.show(&answer, |out| line!(out, "Role {role} updated"))
}

fn role_revoke(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let Some((role, keys)) = ctl.args.words.split_first() else {
        let text = "role revoke-permission command requires role name and key [endkey] as its \
                    argument";
        return Err(CtlError::new(BAD_ARGS, text));
    };
    let role = String::from_utf8_lossy(role).into_owned();
    let (key, range_end) = permitted(&ctl.args, keys)?;
    let named = span(&keys[0], &range_end);
    let request = pb::AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end };
    let is_range = !request.range_end.is_empty();
    let answer: pb::AuthRoleRevokePermissionResponse =
        ctl.connect()?.ask(auth!("RoleRevokePermission"), &request)?;
    ctl.show(&answer, |out| {
        let what: &[u8] = if is_range { b"Permission of range " } else { b"Permission of key " };
        out.extend([what, &named[..]].concat());
        line!(out, " is revoked from role {role}");
    })
}
