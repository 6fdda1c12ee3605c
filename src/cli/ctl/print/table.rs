//! Answers that are rows: in boxes for a person, or with commas between the cells.

use crate::console::table::framed;
use crate::wire::etcdserverpb as pb;

/// Rows with commas.
pub(in crate::cli::ctl) fn plain(rows: &[Vec<String>]) -> String {
    rows.iter().map(|row| format!("{}\n", row.join(", "))).collect()
}

/// Rows under a head, every cell to the right.
pub(in crate::cli::ctl) fn boxed(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
    framed(&head, rows)
}

/// Members as rows, and their head.
pub(in crate::cli::ctl) fn member_rows(
    answer: &pb::MemberListResponse,
) -> ([&'static str; 6], Vec<Vec<String>>) {
    let row = |member: &pb::Member| {
        let state = if member.name.is_empty() { "unstarted" } else { "started" };
        vec![
            format!("{:x}", member.id),
            state.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    let head = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
    (head, answer.members.iter().map(row).collect())
}

pub(in crate::cli::ctl) const STATUS_HEAD: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

/// A server's status as a row below [`STATUS_HEAD`].
pub(in crate::cli::ctl) fn status_row(endpoint: &str, status: &pb::StatusResponse) -> Vec<String> {
    let id = status.header.map_or(0, |header| header.member_id);
    let in_use = (100 * status.db_size_in_use).checked_div(status.db_size).unwrap_or(100);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        endpoint.to_owned(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{}%", 100 - in_use),
        size(status.db_size_quota),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// A size in units of a thousand: `999 B`, `2.1 GB`, `20 kB`.
fn size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = bytes.max(0).unsigned_abs();
    let power = bytes.checked_ilog(1_000).unwrap_or(0);
    let unit = UNITS[power as usize];
    let scale = 1_000_u64.pow(power);
    // Rounded to a tenth first, and then maybe to a whole.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if bytes < 10 || tenths >= 100 {
        let whole = (tenths as f64 / 10.0).round_ties_even();
        return format!("{whole} {unit}");
    }
    format!("{}.{} {unit}", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (9_949, "9.9 kB"),
            (9_950, "10 kB"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (i64::MAX, "9.2 EB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn boxes_fit_their_longest_cell() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        let rows = [row(["a", "12345"]), row(["b\u{e9}c", ""])];
        let expect = "\
┌─────┬───────┐
│ ID  │ A B C │
├─────┼───────┤
│   a │ 12345 │
│ b\u{e9}c │       │
└─────┴───────┘
";
        assert_eq!(boxed(&["ID", "a_b c"], &rows), expect);
        assert_eq!(plain(&rows), "a, 12345\nb\u{e9}c, \n");
    }
}
