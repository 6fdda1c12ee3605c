//! `version`, `options` and `completion`: what the program says of itself.

use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, commands, program};
use crate::config::{CLUSTER_VERSION, ETCD_VERSION};
use crate::console::shells::script;

pub(super) const COMMANDS: [CtlCommand; 3] = [
    CtlCommand {
        name: "version",
        words: "",
        about: "Prints the version of etcdctl that this program matches.",
        flags: &[],
        run: version,
    },
    CtlCommand {
        name: "options",
        words: "",
        about: "Lists the flags of all commands.",
        flags: &[],
        run: options,
    },
    CtlCommand {
        name: "completion",
        words: "bash|zsh|fish",
        about: "Prints a completion script for a shell, as in: source <(etcdctl completion bash)",
        flags: &[],
        run: completion,
    },
];

fn version(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let api = CLUSTER_VERSION.rsplit_once('.').map_or(CLUSTER_VERSION, |(api, _)| api);
    ctl.say(format!("etcdctl version: {ETCD_VERSION}\nAPI version: {api}\n"))
}

/// The flags, and how else they can be given.
fn options(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let text = "Each can also be given as an environment variable: --write-out as \
                ETCDCTL_WRITE_OUT.\n";
    ctl.say(text.to_owned() + &program(&commands()).options())
}

fn completion(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [shell] = ctl.args.expect_texts("completion takes the name of a shell")?;
    let script = script(&shell, "etcdctl").map_err(|why| CtlError::new(BAD_ARGS, why))?;
    ctl.say(script)
}
