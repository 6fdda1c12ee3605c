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

/// At a forced start, logs each member of the same history that may have a newer log, or has a
/// leader. The start goes on, since scripts rely on the flag.
pub(in crate::runtime) fn warn_of_survivors(config: &Config, identity: &Identity, boot: &Boot) {
    if !config.membership.is_forced {
        return;
    }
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
    let last = boot.point_at(boot.recovered.last().index);
    for theirs in ask_at(config, urls.collect(), ANSWERS_MS, |_, _| ()).iter().filter(is_fellow) {
        let their_last =
            theirs.standing.as_ref().and_then(|it| it.last).map(|it| LogPoint::decode(&it));
        let text = match their_last {
            _ if theirs.has_leader => {
                "another member still has a leader, so the cluster had a quorum and needed no \
                 recovery; this member now stops the others"
            }
            Some(theirs) if (theirs.term, theirs.index) <= (last.term, last.index) => continue,
            Some(_) => "another survivor has a newer log, so acknowledged writes may be lost",
            None => {
                "another survivor may have a newer log: its release does not tell its last entry, \
                 and `ringbolt ctl doctor --data-dir` reads that from its directory"
            }
        };
        let others = if theirs.has_leader { "start the others as usual" } else { "force that one" };
        log!(Error, &format!("--force-new-cluster was given to this member, but {text}"),
             "survivor" => theirs.name.as_str(), "survivor-id" => format!("{:x}", theirs.from),
             "survivor-last-entry" => their_last.map_or_else(String::new, shown),
             "survivor-revision" => theirs.revision, "last-entry" => shown(last),
             "remedy" => format!("keep the data of that survivor; to go on with it instead, stop \
                 this member, run `{}` here, and {others}", set_aside_command(&config.data_dir)));
    }
}

fn shown(last: LogPoint) -> String {
    format!("index {} of term {}", last.index, last.term.0)
}
