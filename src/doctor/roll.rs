//! The members that a cluster should have, each with what was seen of it.

use super::facts::{Examination, ListedMember, MemberFacts, Presence, Unanswered};
use crate::base::shell::shell_word;

/// The member list that counts, and who has answered.
pub(super) struct Roll<'a> {
    pub(super) examination: &'a Examination,
    /// Whether any member is part of a quorum.
    pub(super) has_quorum: bool,
    pub(super) seats: Vec<Seat<'a>>,
}

/// One listed member.
pub(super) struct Seat<'a> {
    pub(super) listed: &'a ListedMember,
    pub(super) name: String,
    /// The running member, or else its directory.
    pub(super) seen: Option<&'a MemberFacts>,
    /// The operator has declared it gone for good.
    pub(super) is_gone: bool,
}

impl<'a> Roll<'a> {
    /// The list is that of a quorum, or else that of the newest log.
    pub(super) fn of(examination: &'a Examination) -> Roll<'a> {
        let members = &examination.members;
        let rank = |member: &&MemberFacts| {
            let is_leader = member.is_led() && member.is_leader == Some(true);
            (member.is_led(), is_leader, !member.differs, member.forced_ms(), member.last_entry)
        };
        let source = members.iter().filter(|member| !member.listed.is_empty()).max_by_key(rank);
        let seat = |listed: &'a ListedMember| {
            let (id, name) = (listed.id, examination.name_of(listed.id));
            let seen = members.iter().filter(|member| member.id == id);
            // Metrics show no URLs, but another member may have told them.
            let mut entries = members.iter().flat_map(|member| &member.listed);
            let told = entries
                .find(|it| listed.peer_urls.is_empty() && it.id == id && !it.peer_urls.is_empty());
            Seat {
                listed: told.filter(|it| it.is_learner == listed.is_learner).unwrap_or(listed),
                seen: seen.max_by_key(|member| (member.presence, member.last_entry)),
                is_gone: examination.gone.iter().any(|word| names(word, &name, id)),
                name,
            }
        };
        let mut seats = Vec::from_iter(source.iter().flat_map(|member| &member.listed).map(seat));
        seats.sort_by(|one, other| one.name.cmp(&other.name));
        Roll { examination, has_quorum: members.iter().any(MemberFacts::is_led), seats }
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &Seat<'a>> {
        self.seats.iter().filter(|seat| !seat.listed.is_learner)
    }

    /// How many voters are a majority.
    pub(super) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    pub(super) fn lists(&self, member: &MemberFacts) -> bool {
        self.seats.iter().any(|seat| seat.listed.id == member.id)
    }

    /// The words of `--gone` that name no member.
    pub(super) fn unknown_gone(&self) -> impl Iterator<Item = &String> {
        let is_known = |word: &str| self.seats.iter().any(|it| names(word, &it.name, it.listed.id));
        self.examination.gone.iter().filter(move |word| !is_known(word))
    }

    pub(super) fn name(&self, member: &MemberFacts) -> String {
        self.examination.name_of(member.id)
    }

    /// Its name, and its directory if it is stopped. That may be one of several copies.
    pub(super) fn label(&self, member: &MemberFacts) -> String {
        let directory = member.directory.as_ref().filter(|_| member.presence == Presence::Stopped);
        self.name(member) + &directory.map(|it| format!(" (in {})", it.path)).unwrap_or_default()
    }

    /// The failures at a member's URLs.
    pub(super) fn failures_of(&self, seat: &Seat<'a>) -> impl Iterator<Item = &Unanswered> {
        let ListedMember { client_urls, peer_urls, .. } = seat.listed;
        let unanswered = self.examination.unanswered.iter();
        unanswered.filter(|it| client_urls.contains(&it.url) || peer_urls.contains(&it.url))
    }

    /// Why nothing has answered at a member's URLs.
    pub(super) fn silence_of(&self, seat: &Seat<'a>) -> String {
        let failure = self.failures_of(seat).min_by_key(|it| !it.is_tls_refused);
        failure.map_or_else(|| "its address is not known".to_owned(), |it| it.why.clone())
    }
}

fn names(word: &str, name: &str, id: u64) -> bool {
    word == name || u64::from_str_radix(word, 16) == Ok(id)
}

impl Seat<'_> {
    pub(super) fn runs(&self) -> bool {
        self.seen.is_some_and(|member| member.presence != Presence::Stopped)
    }

    /// Whether it was added or named at the bootstrap, and the log has not heard of its start.
    pub(super) fn is_unstarted(&self) -> bool {
        self.listed.client_urls.is_empty()
            && !self.listed.peer_urls.is_empty()
            && self.seen.is_none()
    }

    /// Whether it was seen with a log that counts, even if that is damaged.
    pub(super) fn is_accounted_for(&self) -> bool {
        self.seen.is_some_and(|it| !it.is_refused() && (!it.is_lost || it.has_data()))
    }

    /// Whether it was seen with all that it has acknowledged, so that it votes if it runs.
    pub(super) fn has_its_log(&self) -> bool {
        self.is_accounted_for() && self.seen.is_some_and(|member| !member.is_lost)
    }
}

/// The command that moves a member's data aside.
pub(super) fn set_aside(member: &MemberFacts) -> String {
    format!("`ringbolt utl set-aside --data-dir {}`", data_dir(member))
}

/// A member's directory as a word of a command.
pub(super) fn data_dir(member: &MemberFacts) -> String {
    let unknown = || "\"${DATA_DIR:?}\"".to_owned();
    member.directory.as_ref().map_or_else(unknown, |directory| shell_word(&directory.path))
}

/// "revision 5 with 3 keys", as far as that is known.
pub(super) fn contents(member: &MemberFacts) -> String {
    match (member.revision, member.keys) {
        (Some(revision), Some(keys)) => format!("revision {revision} with {keys} keys"),
        (Some(revision), None) => match member.last_revision.filter(|last| *last > revision) {
            Some(last) => format!(
                "revision {revision}, and writes up to {last} that may or may not have succeeded"
            ),
            None => format!("revision {revision}"),
        },
        (None, _) => "no known revision".to_owned(),
    }
}
