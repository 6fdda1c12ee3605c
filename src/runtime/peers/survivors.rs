//! Asks the other members before a forced start, which may have been given to the wrong survivor.

use super::join::ask_at;
use crate::base::members::histories_differ;
use crate::config::{Config, Url};
use crate::log;
use crate::node::Boot;
use crate::orderer::LogPoint;
use crate::peers::Hello;
use crate::runtime::storage::datadir::{Identity, set_aside_command};

/// Time for the others to answer. Most of them are expected to be gone.
const ANSWERS_MS: u64 = 1_000;

/// Logs each member of the same history that has a newer log, or a leader. The start goes on, since
/// scripts rely on the flag.
pub(in crate::runtime) fn warn_of_survivors(config: &Config, identity: &Identity, boot: &Boot) {
    let own = &identity.member;
    let urls: Vec<&Vec<String>> = match &boot.marks.roster {
        Some(roster) => {
            let others = roster.members.iter().filter(|(id, _)| *id != own.member_id);
            others.map(|(_, member)| &member.peer_urls).collect()
        }
        None => {
            let others = own.founders.iter().filter(|founder| founder.id != own.member_id);
            others.map(|founder| &founder.peer_urls).collect()
        }
    };
    let urls = urls.into_iter().flatten().filter_map(|url| Url::parse(url).ok());
    let history = boot.marks.roster.as_ref().map_or(0, |roster| roster.history);
    let is_fellow = |theirs: &&Hello| {
        (theirs.cluster, theirs.birth) == (own.cluster_id, identity.birth)
            && !histories_differ(theirs.history, history)
    };
    let last = last_entry(boot);
    for theirs in ask_at(config, urls.collect(), ANSWERS_MS, |_, _| ()).iter().filter(is_fellow) {
        let their_last =
            theirs.standing.as_ref().and_then(|it| it.last).map(|it| LogPoint::decode(&it));
        let is_newer = match their_last {
            Some(theirs) => (theirs.term, theirs.index) > (last.term, last.index),
            // Release 0.2.0 tells only its revision.
            None => last.revision.is_some_and(|own| theirs.revision > own.0),
        };
        if is_newer {
            log!(Error, "--force-new-cluster was given to this member, but another survivor has a \
                         newer log, so acknowledged writes may be lost",
                 "survivor" => theirs.name.as_str(), "survivor-id" => format!("{:x}", theirs.from),
                 "survivor-last-entry" => their_last.map_or_else(String::new, shown),
                 "survivor-revision" => theirs.revision, "last-entry" => shown(last),
                 "remedy" => format!("keep the data of that survivor; to go on with it instead, \
                     stop this member, run `{}` here, and force that one",
                     set_aside_command(&config.data_dir)));
        } else if theirs.has_leader {
            log!(Error, "--force-new-cluster was given to this member, but another one still has \
                         a leader, so there may be two clusters now; run `ringbolt ctl doctor`",
                 "survivor" => theirs.name.as_str(), "survivor-id" => format!("{:x}", theirs.from));
        }
    }
}

fn last_entry(boot: &Boot) -> LogPoint {
    let state = boot.oldest().state;
    let base = LogPoint::unknown(state.applied.index, state.applied.term);
    boot.entries.iter().fold(LogPoint { revision: Some(state.revision), ..base }, LogPoint::then)
}

fn shown(last: LogPoint) -> String {
    format!("index {} of term {}", last.index, last.term.0)
}
