//! `doctor`: says what is wrong with a cluster, and what to type next.

use std::path::PathBuf;

use super::args::CtlArgs;
use super::connect::endpoints;
use super::insight::wants_json;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::client::{ApiSettings, CallFailure, ClientError};
use crate::console::flag::flag;
use crate::doctor::shell::{DoctorSources, PortKind, examine, save_report};
use crate::doctor::{diagnose, show};
use crate::runtime::net::tls::client::Files;

const PEER_FILES: [&str; 3] = ["peer-cacert", "peer-cert", "peer-key"];

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "doctor",
    words: "",
    about: "Examines all members, and says what is wrong and what to type next. It changes \
            nothing, and needs neither a quorum nor a login. --endpoints may also name metrics \
            URLs. The exit code is 0 only if all is well.",
    flags: &[
        flag("data-dir", "", "the directory of a stopped member, or a copy of it; may be repeated"),
        flag(
            "gone",
            "",
            "names or IDs of the members whose data is gone for good, separated by commas; without \
             a quorum, the command then names the survivor to recover from",
        ),
        flag("backup", "", "the metrics URL of `ringbolt backup run`, which is then examined too"),
        flag("report", "", "a file to write for a bug report; it has no keys, values or secrets"),
        flag(PEER_FILES[0], "", "the CAs of the peer ports, if they are not those of --cacert"),
        flag(PEER_FILES[1], "", "a certificate for the peer ports, if they refuse that of --cert"),
        flag(PEER_FILES[2], "", "the file of that certificate's key"),
    ],
    run,
};

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("doctor accepts no arguments")?;
    let (is_json, args) = (wants_json(ctl)?, &ctl.args);
    let data_dirs: Vec<PathBuf> = args.flags.all("data-dir").iter().map(PathBuf::from).collect();
    if data_dirs.iter().any(|dir| dir.as_os_str().is_empty()) {
        return Err(CtlError::new(BAD_ARGS, "empty string is passed to --data-dir option"));
    }
    // The default endpoint may be a member of another cluster than the directory's.
    let has_endpoints =
        data_dirs.is_empty() || ["endpoints", "discovery-srv"].iter().any(|it| args.is_given(it));
    let endpoints = if has_endpoints { endpoints(args)? } else { Vec::new() };
    if endpoints.iter().any(|url| url.contains('@') && !url.starts_with("unix")) {
        return Err(CtlError::new(BAD_ARGS, "--endpoints takes no login: use --user"));
    }
    // A wrong flag is an error of the command, and no finding about a member.
    args.api_settings(&endpoints)?;
    if PEER_FILES.iter().any(|name| args.is_given(name)) {
        settings(args, "https://peer:2380", PortKind::Peer)?;
    }
    let settings = |url: &str, kind| {
        settings(args, url, kind).map_err(|why| ClientError::new(CallFailure::Other, why.text))
    };
    let mut examination = examine(&DoctorSources {
        endpoints,
        data_dirs,
        backup: Some(args.text("backup")).filter(|url| !url.is_empty()),
        certificate_files: ["cacert", "cert", "peer-cacert", "peer-cert"]
            .map(|name| (name, args.text(name)))
            .into(),
        settings: &settings,
    });
    let gone = args.flags.all("gone").iter().flat_map(|words| words.split(',')).map(str::trim);
    examination.gone = gone.filter(|word| !word.is_empty()).map(str::to_owned).collect();
    let found = diagnose(&examination);
    let file = args.text("report").to_owned();
    ctl.say(match is_json {
        true => format!("{}\n", show::json(&examination, &found)),
        false => show::text(&examination, &found),
    })?;
    if !file.is_empty() {
        let saved = save_report(&file, &format!("{:#}\n", show::report(&examination, &found)));
        saved.map_err(|why| {
            CtlError::new(ERROR, format!("cannot write {file}, the file of --report: {why}"))
        })?;
        ctl.warn(&format!("The report is in {file}"));
    }
    if show::is_well(&found) { Ok(()) } else { Err(CtlError::new(ERROR, "")) }
}

fn settings(args: &CtlArgs, url: &str, kind: PortKind) -> Result<ApiSettings, CtlError> {
    let mut settings = args.api_settings(&[url.to_owned()])?;
    let [cacert, cert, key] = PEER_FILES.map(|name| args.text(name));
    let has_peer_files = [cacert, cert, key].iter().any(|file| !file.is_empty());
    if let (_, Some(tls)) = &mut settings.endpoints[0]
        && kind == PortKind::Peer
        && has_peer_files
    {
        let cacert = if cacert.is_empty() { args.text("cacert") } else { cacert };
        let files =
            Files { cacert, cert, key, is_unverified: args.is_on("insecure-skip-tls-verify") };
        *tls = files.load_for("peer-", None).map_err(|why| CtlError::new(BAD_ARGS, why))?;
    }
    Ok(settings)
}
