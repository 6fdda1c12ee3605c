//! Shows an examination and its diagnoses: to a person, to a program, and in a bug report.

use serde_json::{Value, json};

use super::alerts::age;
use super::diagnosis::{Diagnosis, Urgency};
use super::facts::{Examination, MemberFacts, Presence};
use super::roll::Roll;
use super::upkeep::release;
use crate::base::effect::MOVE_BACK_ALARM;
use crate::base::{COMMIT, VERSION};
use crate::console::flag::HELP_COLUMNS;
use crate::console::{table, units};

const HEAD: [&str; 10] = [
    "MEMBER",
    "ID",
    "ROLE",
    "TERM",
    "LAST ENTRY",
    "LAG",
    "SPACE",
    "ALARMS",
    "VERSION",
    "LAST AUDIT",
];
const INDENT: &str = "          ";

/// One line of the table. `None` is not known.
#[derive(Debug, Default, serde::Serialize)]
struct MemberRow {
    name: String,
    id: String,
    role: &'static str,
    term: Option<u64>,
    last_index: Option<u64>,
    last_term: Option<u64>,
    lag_entries: Option<u64>,
    bytes_in_use: Option<u64>,
    quota_bytes: Option<u64>,
    alarms: Vec<&'static str>,
    version: Option<String>,
    last_audit_timestamp_seconds: Option<u64>,
}

pub(crate) fn is_well(found: &[Diagnosis]) -> bool {
    found.iter().all(|diagnosis| diagnosis.urgency == Urgency::Note)
}

pub(crate) fn text(examination: &Examination, found: &[Diagnosis]) -> String {
    let rows = rows(examination).into_iter().map(|row| cells(row, examination.now_s));
    let rows: Vec<_> = [HEAD.map(str::to_owned).to_vec()].into_iter().chain(rows).collect();
    let mut blocks = Vec::from_iter(
        (rows.len() > 1).then(|| table::columns(&rows, &|_| true).join("\n") + "\n"),
    );
    for diagnosis in found {
        let label = match diagnosis.urgency {
            Urgency::Critical => "CRITICAL",
            Urgency::Warning => "WARNING",
            Urgency::Note => "note",
        };
        let parts = [
            (label, &diagnosis.evidence[..]),
            ("  next", &diagnosis.next),
            ("  see", diagnosis.see),
        ];
        blocks.push(parts.map(|(label, text)| paragraph(label, &printable(text))).concat());
    }
    blocks.extend(is_well(found).then(|| "All is well.\n".to_owned()));
    blocks.join("\n")
}

pub(crate) fn json(examination: &Examination, found: &[Diagnosis]) -> Value {
    json!({ "healthy": is_well(found), "members": rows(examination), "findings": found })
}

/// The same with all facts.
pub(crate) fn report(examination: &Examination, found: &[Diagnosis]) -> Value {
    let mut report = json(examination, found);
    report["doctor"] = json!({ "version": VERSION, "commit": COMMIT });
    report["facts"] = json!(examination);
    report
}

/// Names come from the members, and the operator's terminal shows them.
fn printable(text: &str) -> String {
    text.chars().map(|letter| if letter.is_control() { '?' } else { letter }).collect()
}

/// Breaks lines between words, but not within a command, so that it can be copied.
fn paragraph(label: &str, text: &str) -> String {
    let (mut out, mut is_command) = (format!("{label:0$}", INDENT.len()), false);
    let mut column = INDENT.len();
    let words = text.split(|letter| {
        is_command ^= letter == '`';
        letter == ' ' && !is_command
    });
    for word in words {
        let width = word.chars().count();
        if column > INDENT.len() {
            let is_full = column + 1 + width > HELP_COLUMNS;
            out += &if is_full { format!("\n{INDENT}") } else { " ".to_owned() };
            column = if is_full { INDENT.len() } else { column + 1 };
        }
        out += word;
        column += width;
    }
    out + "\n"
}

fn rows(examination: &Examination) -> Vec<MemberRow> {
    let roll = Roll::of(examination);
    let unseen = roll.seats.iter().filter(|seat| seat.seen.is_none()).map(|seat| MemberRow {
        name: seat.name.clone(),
        id: format!("{:x}", seat.listed.id),
        role: if seat.is_gone { "gone" } else { "no answer" },
        ..MemberRow::default()
    });
    let seen = examination.members.iter().map(|member| row(&roll, member));
    let mut rows: Vec<MemberRow> = seen.chain(unseen).collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    rows
}

fn row(roll: &Roll<'_>, member: &MemberFacts) -> MemberRow {
    let is_learner = roll.seats.iter().any(|it| it.listed.id == member.id && it.listed.is_learner);
    let newest = roll.examination.members.iter().filter_map(|it| it.applied_index).max();
    let alarms = member.alarms.iter().filter_map(|alarm| match alarm.member {
        id if id == MOVE_BACK_ALARM.0.0 => Some("MOVE-BACK"),
        id if ![0, member.id].contains(&id) => None,
        _ => Some(if alarm.is_corrupt { "CORRUPT" } else { "NOSPACE" }),
    });
    let has_twin = roll.examination.members.iter().filter(|it| it.id == member.id).count() > 1;
    let audit_s =
        member.page().and_then(|it| it.count("ringbolt_audit_last_agreed_timestamp_seconds"));
    MemberRow {
        name: if has_twin { roll.label(member) } else { roll.name(member) },
        id: format!("{:x}", member.id),
        role: match member.presence {
            Presence::Stopped => "stopped",
            Presence::TakingOver => "taking over",
            _ if is_learner => "learner",
            _ if !member.is_led() => "no leader",
            _ if member.is_leader == Some(true) => "leader",
            _ => "follower",
        },
        term: member.term,
        last_index: member.last_entry.map(|last| last.index).or(member.applied_index),
        last_term: member.last_entry.map(|last| last.term),
        lag_entries: newest.zip(member.applied_index).map(|(newest, own)| newest - own),
        bytes_in_use: member.bytes_in_use,
        quota_bytes: member.quota_bytes,
        alarms: alarms.collect(),
        version: release(member),
        last_audit_timestamp_seconds: audit_s.filter(|at_s| *at_s > 0),
    }
}

fn cells(row: MemberRow, now_s: u64) -> Vec<String> {
    let bytes = |bytes: u64| units::bytes(bytes as f64);
    let of_term = row.last_term.map(|term| format!(" of term {term}")).unwrap_or_default();
    let of_quota = row.quota_bytes.map(|quota| format!(" of {}", bytes(quota))).unwrap_or_default();
    let cells = [
        Some(row.name),
        Some(row.id),
        Some(row.role.to_owned()),
        row.term.map(|term| term.to_string()),
        row.last_index.map(|index| format!("{index}{of_term}")),
        row.lag_entries.map(|lag| lag.to_string()),
        row.bytes_in_use.map(|used| bytes(used) + &of_quota),
        Some(row.alarms.join(",")).filter(|alarms| !alarms.is_empty()),
        row.version,
        row.last_audit_timestamp_seconds
            .map(|at_s| age(now_s.saturating_sub(at_s) as f64) + " ago"),
    ];
    cells.map(|cell| cell.map_or_else(|| "-".to_owned(), |text| printable(&text))).to_vec()
}
