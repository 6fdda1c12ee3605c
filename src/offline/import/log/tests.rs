use super::*;

const FIRST: &str = "0000000000000000-0000000000000000.wal";

type Numbers = (i64, [u64; 3]);

/// The frames of these records. Each entry has a request of 600 bytes.
fn frames(records: &[Numbers]) -> Vec<u8> {
    let (mut bytes, mut checksum) = (Vec::new(), 0);
    for &(kind, [first, second, third]) in records {
        let request = Bytes::from(vec![7; if kind == ENTRY { 600 } else { 0 }]);
        let data = Bytes::from(WalNumbers { first, second, third, request }.encode_to_vec());
        checksum = crc32c::crc32c_append(checksum, &data);
        let record = WalRecord { kind, checksum, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding > 0 { 0x80 | padding as u64 } else { 0 };
        bytes.extend((record.len() as u64 | flags << LENGTH_BITS).to_le_bytes());
        bytes.extend(record.into_iter().chain(vec![0; padding]));
    }
    bytes
}

fn read(held: u64, bytes: &[u8]) -> Result<EtcdLog, String> {
    let mut log = EtcdLog::new(held);
    log.read(FIRST, (&bytes, bytes.len() as u64), true).map(|()| log)
}

fn entry(index: u64, term: u64) -> Numbers {
    (ENTRY, [0, term, index])
}

/// What follows a store that ends at entry 5 of term 2: indexes and terms, and the hard state.
fn tail(records: &[Numbers]) -> Result<(Vec<[u64; 2]>, [u64; 3]), &'static str> {
    let tail = read(5, &frames(records)).expect("a log").tail(Term(2))?;
    let HardState { term, vote, commit } = tail.hard_state;
    let entries = tail.entries.iter().map(|entry| [entry.index.0, entry.term.0]);
    Ok((entries.collect(), [term.0, vote, commit.0]))
}

#[test]
fn uncommitted_entries_and_the_vote_stay_and_replaced_entries_go() {
    let log = [entry(5, 2), entry(6, 2), entry(7, 2), entry(8, 2), entry(7, 3), (STATE, [4, 9, 4])];
    assert_eq!(tail(&log), Ok((vec![[6, 2], [7, 3]], [4, 9, 5])));
}

#[test]
fn a_store_that_is_ahead_of_its_log_drops_only_what_can_never_commit() {
    let voted = (STATE, [1, 9, 3]);
    assert_eq!(tail(&[entry(4, 1), voted]), Ok((vec![], [2, 0, 5])));
    assert_eq!(tail(&[entry(5, 1), entry(6, 1), voted]), Ok((vec![], [2, 0, 5])));
    let caught_up = [entry(5, 1), entry(6, 1), entry(7, 1), (SNAPSHOT, [5, 2, 0]), entry(6, 2)];
    assert_eq!(tail(&caught_up), Ok((vec![[6, 2]], [2, 0, 5])));
}

#[test]
fn a_gap_and_a_commit_index_beyond_the_log_are_refused() {
    assert!(tail(&[entry(5, 2), entry(7, 2), entry(8, 2)]).is_err());
    assert!(tail(&[entry(5, 2), entry(6, 2), (STATE, [2, 0, 7])]).is_err());
    assert!(tail(&[entry(6, 3), entry(7, 2)]).is_err());
}

#[test]
fn only_a_committed_snapshot_replaces_the_store() {
    let newer = |commit| read(5, &frames(&[(SNAPSHOT, [9, 2, 0]), (STATE, [2, 0, commit])]));
    assert_eq!(newer(9).expect("a log").newer_snapshot(), Some(9));
    assert_eq!(newer(8).expect("a log").newer_snapshot(), None);
}

#[test]
fn a_torn_last_record_is_dropped_and_other_damage_is_refused() {
    let (log, start) = (frames(&[entry(1, 1), entry(2, 1)]), frames(&[entry(1, 1)]).len());
    let last = |bytes: &[u8]| read(0, bytes).map(|log| log.last);
    let padded = |bytes: &[u8]| [bytes, &[0; 70_000]].concat();
    assert_eq!(last(&padded(&log)), Ok(2));
    assert_eq!(last(&padded(&log[..1_024])), Ok(1), "its last sector was not written");
    assert_eq!(last(&log[..start + 100]), Ok(1), "the file did not grow");
    assert!(EtcdLog::new(0).read(FIRST, (&&log[..1_024], 1_024), false).is_err());
    // The lengths of both records, and their data.
    for at in [1, 6, 19, start + 1, start + 99] {
        let mut log = padded(&log);
        log[at] ^= 0x10;
        assert!(last(&log).is_err(), "{at}");
    }
    let mut holed = padded(&log);
    holed[..512].fill(0);
    assert!(last(&holed).is_err() && last(&frames(&[(6, [1; 3])])).is_err());
}

#[test]
fn files_are_read_from_the_one_with_the_last_entry_of_the_store() {
    let names = ["0-0.wal", "1-10.wal", "2-20.wal"];
    let unneeded = |held, names: &[&str]| EtcdLog::new(held).unneeded(names);
    assert_eq!([15, 16, 99].map(|held| unneeded(held, &names)), [Ok(0), Ok(1), Ok(2)]);
    assert!(unneeded(5, &["0-0.wal", "2-20.wal"]).is_err() && unneeded(5, &["0.wal"]).is_err());
}

#[test]
fn only_a_log_that_ends_with_its_first_snapshot_is_restored() {
    let restored =
        [(METADATA, [7, 8, 0]), (ENTRY, [1, 1, 1]), (STATE, [1, 7, 1]), (SNAPSHOT, [1, 1, 0])];
    let log = read(1, &frames(&restored)).expect("a log");
    assert_eq!((log.member, log.cluster), (MemberId(7), 8));
    assert!(log.is_restored(1) && !log.is_restored(2));
    let founded = &restored[..3];
    let elected = [&restored[..], &[(STATE, [2, 7, 1])]].concat();
    let written = [&restored[..], &[entry(2, 1)]].concat();
    for records in [founded, &elected, &written] {
        assert!(!read(1, &frames(records)).expect("a log").is_restored(1));
    }
}

#[test]
fn a_growing_file_gives_each_committed_entry_once_wherever_a_read_ends() {
    let (commit_6, commit_8) = ((STATE, [2, 0, 6]), (STATE, [3, 0, 8]));
    let replaced = [entry(5, 2), entry(6, 2), entry(7, 2), commit_6, (SNAPSHOT, [6, 2, 0])];
    let bytes =
        frames(&[&replaced[..], &[entry(7, 3), entry(8, 3), entry(9, 3), commit_8]].concat());
    let (mut log, mut at, mut taken) = (EtcdLog::new(5), 0, Vec::new());
    log.follow(Term(2)).expect("a snapshot");
    for written in 0..=bytes.len() {
        let file = [&bytes[..written], &vec![0; bytes.len() - written]].concat();
        let file = (&&file[..] as &dyn BoltSource, file.len() as u64);
        at = log.read_on(file, at..at + 700, LogFileState::Growing).expect("no damage");
        let (entries, _) = log.take_committed().expect("no gap");
        taken.extend(entries.iter().map(|entry| [entry.index.0, entry.term.0]));
    }
    assert_eq!(taken, [[6, 2], [7, 3], [8, 3]]);
    assert!(log.clone().rest(10).is_err(), "the store has an entry that the log lacks");
    let rest = log.rest(9).expect("a tail");
    assert_eq!((rest.base, rest.entries.len()), ((RaftIndex(8), Term(3)), 1));
}

#[test]
fn entries_that_a_snapshot_from_the_leader_has_replaced_are_never_taken() {
    let stale = [entry(5, 2), entry(6, 2), (SNAPSHOT, [9, 3, 0]), (STATE, [3, 0, 9])];
    let forked = [entry(5, 1), entry(6, 1), (STATE, [1, 0, 6])];
    for records in [&stale[..], &forked, &[entry(7, 2), (STATE, [2, 0, 7])]] {
        let mut log = read(5, &frames(records)).expect("a log");
        log.follow(Term(2)).expect("a snapshot");
        assert!(log.take_committed().is_err(), "{records:?}");
    }
}
