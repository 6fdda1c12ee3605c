//! Bad days of a cluster, each driven by hand: stalled, full and damaged disks, copies that go
//! wrong, and second histories.

use ringbolt::base::canary::Canary;
use ringbolt::base::reject::Reject;
use ringbolt::peers::Channel::Load;
use ringbolt::sim::group::Script;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::wire::auth::Caller;
use ringbolt::wire::call::{MemberRequest, Request};

use super::interleavings::{
    expect_kept, get, group_with_real_segments, is_answered, is_found, needs, put, write,
    write_many,
};

/// Memory holds few entries, and checkpoints are frequent.
pub fn short_memory(plan: &mut MachinePlan) {
    (plan.node.memtable_bytes, plan.node.checkpoint_behind.0) = (60_000, 20);
}

fn short_log(plan: &mut MachinePlan) {
    short_memory(plan);
    plan.node.log_retention_bytes = 0;
}

/// Writes more than `short_memory` keeps, and more than two segments.
pub fn fill(group: &mut Script, at: usize, name: &str) {
    (0..150).for_each(|number| write(group, at, &format!("{name}{number}")));
}

fn checkpoint(group: &mut Script, at: usize) {
    group.ask(at, Request::Defragment).expect("a checkpoint");
    group.run(300);
}

/// Member 2 copies the store of member 0, and that copy does not end by itself.
fn with_copy_under_way() -> Script {
    let mut group = Script::planned(3, short_log);
    group.kill(2);
    fill(&mut group, 0, "a");
    group.hold_copy(2, true);
    group.start(2);
    group.run(2_000);
    assert_eq!(group.awaited(2), Some("a copy of another member's store"));
    group
}

/// Milliseconds from now until a write at a member succeeds, in steps of 100.
fn ms_without_writes(group: &mut Script, at: usize) -> u64 {
    let mut tries = (0..100).map(|number| {
        let call = group.call(at, Caller::Anonymous, put(&format!("try{number}")));
        group.run(100);
        is_answered(group.reply(call, 0))
    });
    100 * tries.position(|is_written| is_written).expect("no write for 10 s") as u64
}

// --- health means progress ----------------------------------------------------------------------

#[test]
fn a_leader_whose_disk_stalls_hands_over_within_two_timeouts() {
    needs(Canary::StalledLeaderStays, "no write", || {
        // The write that stalls is an entry, or the stamp that follows one.
        for stalls_stamp in [false, true] {
            let mut group = Script::new(3);
            write(&mut group, 0, "k");
            group.run(if stalls_stamp { 50 } else { 500 });
            group.stall_log(0);
            group.run(if stalls_stamp { 300 } else { 0 });
            assert!(ms_without_writes(&mut group, 1) <= 2_000);
            expect_kept(&mut group, "k");
        }
    });
}

#[test]
fn a_leader_whose_page_files_stall_hands_over_within_two_timeouts() {
    let mut group = Script::new(3);
    write(&mut group, 0, "k");
    group.stall_pages(0);
    group.ask(0, Request::Defragment).expect("a checkpoint begins");
    group.run(2_000);
    assert_ne!(group.leader_among(&[0, 1, 2]), Some(0));
}

#[test]
fn a_follower_whose_page_files_stall_takes_only_as_many_entries_as_its_memory_holds() {
    let mut group = Script::planned(3, short_memory);
    group.stall_pages(2);
    ["a", "b", "c"].into_iter().for_each(|name| fill(&mut group, 0, name));
    let taken = group.last_index(2);
    fill(&mut group, 0, "d");
    assert_eq!(group.last_index(2), taken);
    group.resume(2);
    group.run(5_000);
    assert_eq!(group.revision(2), group.revision(0));
}

#[test]
fn a_leader_that_passes_only_heartbeats_steps_down_within_two_timeouts() {
    needs(Canary::StalledLeaderStays, "no write", || {
        let mut group = Script::new(3);
        (1..3).for_each(|follower| group.hold(0, follower, Load));
        assert!(ms_without_writes(&mut group, 1) <= 2_000);
    });
}

#[test]
fn the_lead_stays_when_all_disks_are_slow() {
    for disks_ms in [[700, 700, 700], [1_500, 1_200, 1_300], [4_000, 3_500, 3_800]] {
        let mut group = Script::planned(3, short_memory);
        let terms = group.report().terms;
        (0..3).for_each(|at| group.slow_disk(at, disks_ms[at]));
        for number in 0..25 {
            write(&mut group, 0, &format!("k{number}"));
        }
        assert_eq!(group.report().terms, terms, "disks of {disks_ms:?} ms");
    }
}

#[test]
fn a_full_follower_refuses_calls_before_it_forwards_them() {
    let mut group = group_with_real_segments();
    group.fill_disk(2);
    assert_eq!(write_many(&mut group, 0, "a"), None);
    group.run(6_000);
    assert!(group.lags(2));
    assert_eq!(group.ask(2, put("refused")).err(), Some(Reject::NoLeader));
    assert!(!is_found(&group.ask(0, get("refused"))));
    group.settle();
    group.run(1_000);
    assert!(!group.lags(2) && is_found(&group.ask(2, get("a79"))));
}

#[test]
fn a_removal_just_after_a_disk_has_space_again_raises_no_alarm() {
    let mut group = group_with_real_segments();
    group.fill_disk(2);
    assert_eq!(write_many(&mut group, 0, "a"), None);
    group.run(6_000);
    group.free_disk(2);
    let removal = Request::ChangeMembers(MemberRequest::Remove(group.id(1)));
    group.ask(0, removal).expect("a removal");
    group.run(6_000);
    write(&mut group, 0, "k");
}

#[test]
fn one_full_follower_and_a_restart_of_the_other_raise_no_alarm() {
    let mut group = group_with_real_segments();
    group.fill_disk(2);
    assert_eq!(write_many(&mut group, 0, "a"), None);
    group.kill(1);
    group.run(1_000);
    group.start(1);
    group.run(3_000);
    write(&mut group, 0, "k");
}

#[test]
fn a_restarted_member_serves_only_after_it_has_caught_up() {
    let mut group = Script::new(3);
    group.kill(2);
    write(&mut group, 0, "k");
    group.hold(0, 2, Load);
    group.start(2);
    group.run(3_000);
    assert_eq!(group.awaited(2), Some("the entries that it has missed"));
    group.release(0, 2, Load);
    group.run(500);
    assert_eq!((group.awaited(2), group.revision(2)), (None, group.revision(0)));
}

// --- the held log -------------------------------------------------------------------------------

#[test]
fn a_member_that_was_away_needs_no_copy_after_the_others_have_restarted() {
    let mut group = Script::planned(3, short_memory);
    group.kill(2);
    fill(&mut group, 0, "a");
    for at in [0, 1] {
        group.kill(at);
        group.start(at);
        group.run(3_000);
        assert!(group.held_log_bytes(at) > 0);
    }
    expect_kept(&mut group, "a0");
    assert_eq!(group.report().copies, 0);
    group.run(500);
    assert_eq!([0, 1].map(|at| group.held_log_bytes(at)), [0, 0], "no member needs it any more");
}

#[test]
fn writes_do_not_outrun_a_copy() {
    let mut group = Script::planned(3, short_memory);
    fill(&mut group, 0, "a");
    group.wipe(2);
    group.hold_copy(2, true);
    group.start(2);
    group.run(2_000);
    fill(&mut group, 0, "b");
    expect_kept(&mut group, "b0");
    assert_eq!(group.report().copies, 1);
    assert!(group.report().entries_from_files > 100);
}

#[test]
fn the_log_after_a_copy_is_held_beyond_the_limit() {
    let mut group = with_copy_under_way();
    fill(&mut group, 0, "b");
    assert!(group.held_log_bytes(0) > 0);
    expect_kept(&mut group, "b0");
    assert_eq!(group.report().copies, 1);
    group.run(500);
    assert_eq!(group.held_log_bytes(0), 0);
}

#[test]
fn a_full_disk_releases_the_held_log_and_does_not_count_as_full() {
    let mut group = Script::planned(3, short_memory);
    group.kill(2);
    fill(&mut group, 0, "a");
    group.fill_log_disk(0);
    (0..70).for_each(|number| write(&mut group, 0, &format!("b{number}")));
    group.run(200);
    assert_eq!((group.held_log_bytes(0), group.report().full), (0, 0));
}

// --- copies -------------------------------------------------------------------------------------

#[test]
fn a_member_votes_and_finds_another_source_when_its_source_dies() {
    needs(Canary::CopyingMemberDoesNotVote, "no leader", || {
        let mut group = with_copy_under_way();
        group.silence(0);
        group.freeze(0);
        group.leader_among(&[1]).expect("no leader");
        group.hold_copy(2, false);
        group.expect_writes();
    });
}

#[test]
fn a_leader_does_not_give_way_to_a_lost_member_while_the_third_copies() {
    let mut group = with_copy_under_way();
    group.wipe(1);
    group.start(1);
    group.run(5_000);
    let terms = group.report().terms;
    group.run(20_000);
    assert_eq!(group.report().terms, terms);
    group.hold_copy(2, false);
    group.expect_writes();
}

#[test]
fn a_follower_whose_disk_stalls_is_not_the_source() {
    let mut group = Script::planned(3, short_log);
    group.move_leader(1);
    group.kill(2);
    fill(&mut group, 1, "a");
    group.stall_disk(0);
    group.start(2);
    group.run(100);
    group.expect_writes();
}

#[test]
fn a_copy_tries_every_source() {
    for willing in 0..4 {
        let mut group = Script::new(5);
        write(&mut group, 0, "k");
        (0..4).filter(|at| *at != willing).for_each(|at| group.refuse_copies(at));
        group.damage(4);
        group.run(10_000);
        assert_eq!(group.awaited(4), None, "only member {willing} lends its store");
    }
}

#[test]
fn a_learner_lends_its_store_when_no_voter_has_one() {
    let mut group = Script::new(3);
    write(&mut group, 0, "k");
    let add = MemberRequest::Add { peer_urls: vec!["http://new:1".to_owned()], is_learner: true };
    group.ask(0, Request::ChangeMembers(add)).expect("a learner");
    group.run(5_000);
    (0..3).for_each(|at| group.damage(at));
    group.run(20_000);
    assert_eq!(group.report().copies, 4);
    assert!(is_found(&group.ask(0, get("k"))));
}

#[test]
fn a_member_copies_from_an_address_that_it_has_never_heard_of() {
    let mut group = Script::planned(3, short_log);
    group.move_leader(1);
    group.kill(2);
    let update = MemberRequest::Update { id: group.id(0), peer_urls: vec![group.move_away(0)] };
    group.ask(1, Request::ChangeMembers(update)).expect("a new address");
    group.kill(0);
    group.start(0);
    fill(&mut group, 1, "a");
    group.run(300);
    group.kill(1);
    group.start(2);
    group.run(1_100);
    group.expect_writes();
}

#[test]
fn a_member_without_room_for_two_stores_gives_up_its_older_one() {
    let mut group = Script::planned(3, short_log);
    fill(&mut group, 0, "a");
    group.kill(2);
    group.narrow_disk(2);
    // The missing pages are no damage, so they do not keep it from starting.
    group.use_up_repairs(2);
    fill(&mut group, 0, "b");
    expect_kept(&mut group, "a0");
    assert_eq!((group.report().cut, group.report().copies), (1, 1));
}

// --- damage -------------------------------------------------------------------------------------

#[test]
fn two_members_with_damaged_pages_bring_the_third_up_to_date() {
    let mut group = Script::new(3);
    group.kill(2);
    write(&mut group, 0, "k");
    for at in [0, 1] {
        checkpoint(&mut group, at);
    }
    for at in [0, 1] {
        group.kill(at);
        group.spoil_meta(at);
    }
    (0..3).for_each(|at| group.start(at));
    group.expect_writes();
    expect_kept(&mut group, "k");
    assert_eq!(group.report().copies, 2);
}

/// The first members have a damaged page that they do not know of. The last one needs a copy.
fn with_damaged_sources(damaged: usize) -> Script {
    let mut group = Script::new(3);
    write(&mut group, 0, "k");
    for at in 0..damaged {
        checkpoint(&mut group, at);
        group.kill(at);
        group.spoil_keys(at);
        group.start(at);
        group.run(3_000);
    }
    group.move_leader(0);
    group.damage(2);
    group
}

#[test]
fn a_source_that_learns_of_its_damage_repairs_itself() {
    let mut group = with_damaged_sources(1);
    group.run(10_000);
    assert_eq!((group.report().damaged_sources, group.report().copies), (1, 2));
    assert_eq!(group.report().salvage_advised, 0);
    expect_kept(&mut group, "k");
}

#[test]
fn the_last_member_with_a_store_keeps_it_in_spite_of_damage() {
    let mut group = with_damaged_sources(2);
    group.run(20_000);
    let has_store = [0, 1, 2].map(|at| group.replica(at).has_store());
    assert_eq!(has_store, [false, true, false]);
    assert!(group.report().salvage_advised > 0);
    assert_eq!(group.report().copies, 0);
    assert_eq!(group.replica(1).awaited(), None, "it serves what does not need the damaged page");
}

#[test]
fn members_that_are_all_damaged_keep_their_pages_and_advise_a_salvage() {
    let mut group = Script::new(3);
    write(&mut group, 0, "k");
    (0..3).for_each(|at| group.narrow_disk(at));
    (0..3).for_each(|at| group.damage(at));
    group.run(5_000);
    assert_eq!(group.report().salvage_advised, 0);
    group.run(10_000);
    assert_eq!((group.report().salvage_advised, group.report().cut), (3, 0));
}

#[test]
fn members_with_damaged_logs_keep_their_newer_stores() {
    let mut group = Script::new(3);
    group.kill(2);
    write(&mut group, 0, "k");
    let newest = group.last_index(0);
    [0, 1].into_iter().for_each(|at| checkpoint(&mut group, at));
    (0..5).for_each(|number| write(&mut group, 0, &format!("later{number}")));
    for at in [0, 1] {
        group.kill(at);
        group.spoil_log(at, 3);
    }
    (0..3).for_each(|at| group.start(at));
    assert_eq!(group.leader_among(&[0, 1, 2]), None);
    for at in [0, 1] {
        group.kill(at);
        assert!(group.covered(at) >= newest);
    }
    // The operator goes on with one of them, which has the intact part of its log too.
    group.change_plan(0, |plan| plan.node.membership.is_forced = true);
    group.forget_history();
    group.start(0);
    group.run(500);
    assert!(is_found(&group.ask(0, get("k"))) && is_found(&group.ask(0, get("later0"))));
}

#[test]
fn a_damaged_log_beside_intact_pages_needs_no_copy() {
    let mut group = Script::new(3);
    (0..5).for_each(|number| write(&mut group, 0, &format!("k{number}")));
    group.kill(2);
    group.spoil_log(2, 3);
    expect_kept(&mut group, "k4");
    assert_eq!(group.report().copies, 0);
}

// --- new and lost members -----------------------------------------------------------------------

#[test]
fn a_newcomer_keeps_the_quorum_when_a_member_dies_during_its_copy() {
    needs(Canary::AdmittedMemberDoesNotVote, "do not resume", || {
        for victim in [1, 0] {
            let mut group = Script::planned(2, short_log);
            fill(&mut group, 0, "a");
            let add = MemberRequest::Add {
                peer_urls: vec!["http://new:1".to_owned()],
                is_learner: false,
            };
            group.ask(0, Request::ChangeMembers(add)).expect("a new member");
            group.hold_copy(2, true);
            group.run(2_000);
            assert_eq!(group.awaited(2), Some("a copy of another member's store"));
            group.kill(victim);
            // Its admission outlasts a restart.
            group.kill(2);
            group.start(2);
            group.hold_copy(2, false);
            group.expect_writes();
        }
    });
}

#[test]
fn an_admitted_member_votes_for_no_candidate_that_lacks_its_barrier() {
    needs(Canary::AdmittedMemberVotesForAny, "lacks a write", || {
        let mut group = Script::new(3);
        group.kill(1);
        let stale = group.last_index(1);
        write(&mut group, 0, "k");
        group.wipe(2);
        group.hold(0, 2, Load);
        group.start(1);
        group.start(2);
        group.run(1_000);
        assert_eq!(group.awaited(2), Some("the entries that it has missed"), "it is admitted");
        assert!(!group.grants_vote(2, 1, stale), "it votes for a member that lacks a write");
    });
}

#[test]
fn a_late_founder_waits_for_a_quorum_or_for_the_flag() {
    let mut group = Script::unstarted(3, |_| ());
    [0, 1].into_iter().for_each(|at| group.start(at));
    write(&mut group, 0, "k");
    group.run(300);
    group.kill(1);
    group.start(2);
    group.run(3_000);
    assert_eq!(group.leader_among(&[0, 2]), None);
    assert!(group.awaited(2).is_some_and(|what| what.contains("--first-start")));
    group.kill(2);
    group.change_plan(2, |plan| plan.node.membership.is_first_start = true);
    group.start(2);
    group.expect_writes();
    assert!(is_found(&group.ask(2, get("k"))));

    // The flag stays by mistake. Now the others know that the member has run.
    group.settle();
    group.kill(1);
    group.wipe(2);
    group.start(2);
    group.run(3_000);
    assert_eq!(group.leader_among(&[0, 2]), None);
}

// --- two histories ------------------------------------------------------------------------------

#[test]
fn a_directory_of_an_earlier_cluster_is_refused() {
    needs(Canary::HistoriesMix, "stops without a fault: Suspect", || {
        let mut group = Script::new(3);
        group.kill(2);
        group.restore_earlier_cluster(2);
        group.start(2);
        group.run(5_000);
        assert!(group.awaited(2).is_some() && group.report().refused_peers > 0);
        write(&mut group, 0, "k");
        expect_kept(&mut group, "k");
    });
}

#[test]
fn a_wiped_founder_that_serves_alone_rejoins_when_the_others_have_a_leader() {
    let mut group = Script::new(3);
    write(&mut group, 0, "k");
    (0..3).for_each(|at| group.kill(at));
    group.found_alone(0);
    group.start(0);
    group.run(4_000);
    assert_eq!(group.awaited(0), None);
    group.start(1);
    group.run(4_000);
    assert_eq!(group.report().rejoined, 0, "one old member turns no store");
    group.start(2);
    group.run(4_000);
    assert_eq!(group.report().rejoined, 1);
    assert!(is_found(&group.ask(0, get("k"))));
}

// --- failover -----------------------------------------------------------------------------------

#[test]
fn reads_that_wait_do_not_delay_the_election_after_a_kill() {
    let mut group = Script::new(3);
    write(&mut group, 0, "a");
    group.kill(0);
    let reads = [1, 2].map(|at| group.call(at, Caller::Anonymous, get("a")));
    group.run(300);
    for read in reads {
        assert!(is_found(&group.reply(read, 1).expect("the read waits for an election timeout")));
    }
}
