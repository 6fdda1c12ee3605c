//! `top`, `du` and `slow`: who loads a cluster, what fills it, and which calls were slow.
//!
//! Invariants:
//! - What a client has named reaches the terminal only escaped.
//!
//! Tests: in its files, and tests/go/insight_test.go.

mod du;
mod sampler;
mod slow;
mod top;

use super::args::CtlArgs;
use super::connect::endpoints;
use super::member::all_members;
use super::print::OutputFormat;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::CallFailure;

pub(super) const COMMANDS: [CtlCommand; 3] = [top::COMMAND, du::COMMAND, slow::COMMAND];

/// Users' bytes as printable ASCII.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b'"' | b'\'' => char::from(*byte).to_string(),
        _ => byte.escape_ascii().to_string(),
    };
    bytes.iter().map(escape).collect()
}

/// The endpoints that are asked. The list of members is needed most when there is no quorum.
fn asked(args: &CtlArgs) -> Result<Vec<String>, CtlError> {
    if !args.is_on("cluster") {
        return endpoints(args);
    }
    // A learner refuses these calls.
    let voters = all_members(args, false)?.filter(|member| !member.is_learner);
    Ok(voters.flat_map(|member| member.client_ur_ls).collect())
}

/// Whether the server is one without the service, such as etcd.
fn is_unimplemented(failure: CallFailure) -> bool {
    failure == CallFailure::Unimplemented
}

/// Whether the output is JSON. Otherwise it is text.
pub(super) fn wants_json(ctl: &Ctl<'_>) -> Result<bool, CtlError> {
    match ctl.format.kind {
        OutputFormat::Simple | OutputFormat::Table => Ok(false),
        OutputFormat::Json => Ok(true),
        _ => Err(ctl.format.unsupported()),
    }
}

/// The value of a flag that counts something.
fn positive(ctl: &Ctl<'_>, name: &str) -> Result<usize, CtlError> {
    let number = usize::try_from(ctl.args.number(name)?).ok().filter(|number| *number > 0);
    number.ok_or_else(|| CtlError::new(BAD_ARGS, format!("--{name} has to be at least 1")))
}

/// Keeps the end of a name, which tells more than its start.
fn shorten(name: &mut String, width: usize) {
    if name.len() > width {
        let dots = width.min(2);
        name.replace_range(..name.len() + dots - width, &".".repeat(dots));
    }
}
