//! `backup run`: its flags.

use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, length_ms, open_storage,
};
use crate::backup::daemon::DaemonSettings;
use crate::backup::jobs::MergePolicy;
use crate::backup::shell::{self, ClusterAccess};
use crate::cli::ctl::connect::endpoints;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::ClientError;
use crate::console::flag::flag;
use crate::runtime::process::signals::random_seed;

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "backup run",
    words: "",
    about: "Follows a cluster, and keeps each of its changes in the archive. Name all members in \
            --endpoints. With access control on, it needs root.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        flag(
            "keep",
            "7d",
            "time for which every moment can be restored; forever: nothing is deleted",
        ),
        flag("base-every", "6h", "longest time between two snapshots"),
        flag("listen-metrics", "", "address for /metrics, such as 127.0.0.1:2382"),
        flag("new-cluster", "false", "go on although the archive is that of another cluster"),
        flag(
            "merge",
            "false",
            "merge old segments in an archive that an earlier release has begun",
        ),
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run,
};

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("backup run accepts no arguments")?;
    let args = ctl.args.clone();
    let keep_ms = (args.text("keep") != "forever").then(|| length_ms(&args, "keep")).transpose()?;
    let base_every_ms = length_ms(&args, "base-every")?;
    if base_every_ms < 1_000 {
        return Err(CtlError::new(BAD_ARGS, "--base-every has to be at least 1s"));
    }
    let settings = DaemonSettings {
        keep_ms,
        base_every_ms,
        merging: match (args.is_on("merge"), keep_ms) {
            (true, _) => MergePolicy::Always,
            (false, Some(_)) => MergePolicy::IfAllowed,
            (false, None) => MergePolicy::Never,
        },
        accepts_new_cluster: args.is_on("new-cluster"),
        mark_every_ms: 1_000,
        audit_every_ms: 10_000,
        seed: random_seed(),
    };
    shell::run(settings, ctl.args.text("listen-metrics"), || {
        let storage = open_storage(&args, true)?;
        let read = move || args.api_settings(&endpoints(&args)?);
        // Wrong flags end the command with their own exit code.
        if let Some(why) = read().err().filter(|why| !why.failure.is_transient()) {
            return Err(why);
        }
        let read = move || read().map_err(|why| ClientError::new(why.failure, why.text));
        Ok((storage, ClusterAccess::new(Box::new(read))))
    })
}
