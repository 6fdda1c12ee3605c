//! Interleavings of a group that are chosen by hand. Each shows why a rule exists: it passes as it
//! is, and fails when a planted bug takes the rule away.

use std::panic::catch_unwind;

use ringbolt::base::canary::{Canary, plant};
use ringbolt::base::reject::Reject;
use ringbolt::base::{LeaseId, RaftIndex};
use ringbolt::peers::Channel::{Load, Talk};
use ringbolt::sim::group::Script;
use ringbolt::wire::auth::{AuthRequest, Caller, Password, Proof};
use ringbolt::wire::call::{Answer, MemberRequest, Reply, Request};
use ringbolt::wire::etcdserverpb as pb;

use super::seeds::first_line;

/// Runs the steps, then again without a rule. That run has to fail with these words.
pub fn needs(rule: Canary, failure: &str, steps: fn()) {
    steps();
    if cfg!(debug_assertions) {
        plant(Some(rule));
        let ended = catch_unwind(steps);
        plant(None);
        let said = first_line(&*ended.expect_err("it passes without its rule"));
        assert!(said.contains(failure), "it fails for another reason: {said}");
    }
}

/// Writes a key. Its value fills several sectors.
pub fn put(key: &str) -> Request {
    let (key, value) = (key.to_owned().into(), format!("{key:2000}").into());
    Request::Put(pb::PutRequest { key, value, ..Default::default() })
}

pub fn get(key: &'static str) -> Request {
    Request::Range(pb::RangeRequest { key: key.into(), ..Default::default() })
}

pub fn write(group: &mut Script, at: usize, key: &str) {
    group.ask(at, put(key)).expect("a write");
}

pub fn is_found(reply: &Reply) -> bool {
    matches!(reply, Ok(Answer::Range(range)) if range.count == 1)
}

pub fn is_answered(reply: Option<Reply>) -> bool {
    reply.is_some_and(|reply| reply.is_ok())
}

pub fn expect_kept(group: &mut Script, key: &'static str) {
    group.settle();
    assert!(is_found(&group.ask(1, get(key))), "an acknowledged write is gone");
}

// --- replication and durability -----------------------------------------------------------------

#[test]
fn empty_append_overtakes_its_entry() {
    needs(Canary::EmptyAppendOvertakes, "an append is rejected", || {
        let mut group = Script::new(3);
        let before = group.report().rejected;
        group.hold(0, 1, Load);
        write(&mut group, 0, "k");
        group.run(50);
        group.settle();
        assert!(group.report().rejected == before, "an append is rejected");
    });
}

#[test]
fn acknowledgement_overtakes_its_entry() {
    needs(Canary::AcknowledgementOvertakesEntry, "on one disk", || {
        let mut group = Script::new(3);
        group.stall_disk(1);
        group.stall_disk(2);
        let call = group.call(0, Caller::Anonymous, put("k"));
        assert!(group.reply(call, 3_000).is_none(), "a write is answered that is on one disk");
        assert!(is_answered(Some(group.ask(0, get("k")))), "rounds wait for no disk");
        group.resume(1);
        assert!(is_answered(group.reply(call, 100)));
    });
}

#[test]
fn start_commits_a_replaced_entry() {
    needs(Canary::TornCommitBelieved, "takes a replaced entry for committed", || {
        let mut group = Script::new(3);
        group.partition(&[0]);
        group.call(0, Caller::Anonymous, put("k"));
        group.hold(1, 2, Load);
        group.hold(2, 1, Load);
        // Its first entry stays on its own disk, and the write takes that entry's place.
        let deposed = group.leader_among(&[1, 2]).expect("a leader");
        group.run(50);
        group.partition(&[deposed]);
        group.leader_among(&[0]).expect("the longest log leads");
        group.hold(0, deposed, Load);
        group.run(100);
        group.partition(&[]);
        group.run(500);
        group.stall_disk(deposed);
        group.release(0, deposed, Load);
        group.run(500);
        group.kill(deposed);
        expect_kept(&mut group, "k");
    });
}

#[test]
fn answer_no_and_commit_later() {
    needs(Canary::ReplacedEntryRefusedEarly, "refused and executed", || {
        let mut group = Script::new(5);
        group.partition(&[0, 1]);
        let call = group.call(0, Caller::Anonymous, put("k"));
        for (from, to) in [(2, 3), (2, 4), (3, 2), (3, 4), (4, 2), (4, 3)] {
            group.hold(from, to, Load);
        }
        let second = group.leader_among(&[2, 3, 4]).expect("a leader");
        group.bridge(second, 0);
        group.run(500);
        assert!(group.report().replaced > 0);
        group.kill(second);
        group.partition(&[0]);
        group.leader_among(&[1]).expect("the longest log leads");
        group.run(100);
        expect_kept(&mut group, "k");
        assert!(is_answered(group.reply(call, 0)), "a write is refused and executed");
    });
}

#[test]
fn acknowledgement_reaches_a_leader_that_lost_the_entry() {
    let mut group = Script::new(3);
    (0..3).for_each(|at| group.stall_disk(at));
    group.call(0, Caller::Anonymous, put("k"));
    group.run(10);
    group.kill(0);
    expect_kept(&mut group, "k");
}

#[test]
fn answer_to_an_earlier_life() {
    let mut group = Script::new(3);
    group.stall_disk(0);
    group.call(1, Caller::Anonymous, put("first"));
    group.run(10);
    group.kill(1);
    group.start(1);
    group.hold(1, 0, Load);
    let call = group.call(1, Caller::Anonymous, put("second"));
    group.run(300);
    group.resume(0);
    assert!(group.reply(call, 500).is_none(), "a write that never arrived is answered");
}

// --- reads and rights ---------------------------------------------------------------------------

/// Member 0 wakes and believes that it leads. Meanwhile another leader has written "k", and has
/// ended lease 7.
fn with_deposed_leader() -> Script {
    let mut group = Script::new(3);
    group.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 2, id: 7 })).expect("a lease");
    group.silence(0);
    group.freeze(0);
    let leader = group.leader_among(&[1, 2]).expect("a leader");
    write(&mut group, leader, "k");
    group.run(5_000);
    assert_eq!(group.report().expired, 1);
    group.resume(0);
    group
}

#[test]
fn frozen_clock() {
    needs(Canary::LeaderReadsWithoutRound, "stale", || {
        let mut group = with_deposed_leader();
        let call = group.call(0, Caller::Anonymous, get("k"));
        group.run(500);
        group.settle();
        assert!(group.reply(call, 0).is_some_and(|reply| is_found(&reply)), "a stale read");
    });
}

#[test]
fn deposed_leader_keeps_one_follower_of_four() {
    needs(Canary::QuestionOfAnyMemberConfirms, "stale", || {
        let mut group = Script::new(5);
        group.partition(&[0, 1]);
        group.freeze(0);
        group.freeze(1);
        let leader = group.leader_among(&[2, 3, 4]).expect("a leader");
        write(&mut group, leader, "k");
        group.resume(0);
        group.resume(1);
        let call = group.call(1, Caller::Anonymous, get("k"));
        group.run(500);
        group.settle();
        assert!(group.reply(call, 0).is_some_and(|reply| is_found(&reply)), "a stale read");
    });
}

#[test]
fn deposed_leader_answers_a_compare() {
    needs(Canary::UnchangedWithoutRound, "stale", || {
        let mut group = with_deposed_leader();
        let call = group.compare(0, "k");
        assert!(
            matches!(group.reply(call, 3_000), Some(Err(Reject::LeaderChanged))),
            "a stale answer"
        );
    });
}

#[test]
fn paused_leader_prolongs_a_lease() {
    needs(Canary::UnchangedWithoutRound, "prolonged", || {
        let mut group = with_deposed_leader();
        let call = group.call(0, Caller::Anonymous, Request::LeaseKeepAlive(LeaseId(7)));
        assert!(!is_answered(group.reply(call, 3_000)), "a lease that has ended is prolonged");
    });
}

#[test]
fn followers_show_a_revision_before_their_leader() {
    let mut group = Script::new(3);
    group.stall_disk(0);
    group.call(0, Caller::Anonymous, put("k"));
    group.run(50);
    assert!(is_found(&group.ask(1, get("k"))));
    let call = group.compare(0, "other");
    group.run(50);
    group.resume(0);
    let Some(Ok(Answer::Txn(txn))) = group.reply(call, 100) else { panic!("no answer") };
    assert_eq!(txn.revision, group.revision(1));
}

#[test]
fn answer_from_before_a_pause() {
    needs(Canary::OldAnswerEndsRound, "stale", || {
        let mut group = Script::new(3);
        // The follower repeats its question, so several old answers are on their way.
        group.hold(0, 1, Talk);
        group.call(1, Caller::Anonymous, get("k"));
        group.run(400);
        group.silence(1);
        write(&mut group, 0, "k");
        let call = group.call(1, Caller::Anonymous, get("k"));
        group.release(0, 1, Talk);
        group.run(50);
        group.settle();
        assert!(group.reply(call, 0).is_some_and(|reply| is_found(&reply)), "a stale read");
    });
}

#[test]
fn watch_begins_before_its_compare() {
    needs(Canary::AnswerBeforeApply, "a watch would begin", || {
        let mut group = Script::new(3);
        group.stall_disk(1);
        write(&mut group, 0, "k");
        let call = group.compare(1, "k");
        let early = group.reply(call, 300);
        group.resume(1);
        let Some(Ok(Answer::Txn(txn))) = early.or_else(|| group.reply(call, 300)) else {
            panic!("no answer")
        };
        assert!(group.revision(1) >= txn.revision, "a watch would begin before this answer");
    });
}

fn grant_root(user: &str) -> Request {
    Request::Auth(AuthRequest::UserGrantRole { user: user.to_owned(), role: "root".to_owned() })
}

fn user(name: &str) -> Caller {
    Caller::User(name.into(), Proof::Certificate)
}

/// Access is controlled. The user bob has no rights.
fn with_users() -> Script {
    let mut group = Script::new(3);
    let add = |name: &str| {
        Request::Auth(AuthRequest::UserAdd { name: name.to_owned(), password: Password::None })
    };
    for request in [add("root"), add("bob"), grant_root("root"), Request::Auth(AuthRequest::Enable)]
    {
        group.ask(0, request).expect("a change of rights");
    }
    group.settle();
    group
}

#[test]
fn rights_that_never_committed() {
    needs(Canary::DecidedRightsLetIn, "bob has written", || {
        let mut group = with_users();
        group.partition(&[0]);
        group.call(0, user("root"), grant_root("bob"));
        group.run(2_200);
        group.call(0, user("bob"), put("k"));
        // Another change gets the same auth revision.
        let leader = group.leader_among(&[1, 2]).expect("a leader");
        let role = AuthRequest::RoleAdd { name: "other".to_owned() };
        group.ask(leader, Request::Auth(role)).expect("a role");
        group.settle();
        assert!(!is_found(&group.ask(leader, get("k"))), "bob has written");
    });
}

#[test]
fn revoked_role_still_reads() {
    needs(Canary::RightsBeforeRound, "bob has read", || {
        let mut group = with_users();
        group.ask(1, grant_root("bob")).expect("a role");
        group.hold(0, 1, Load);
        let revoke =
            AuthRequest::UserRevokeRole { user: "bob".to_owned(), role: "root".to_owned() };
        group.ask(0, Request::Auth(revoke)).expect("a revocation");
        let call = group.call(1, user("bob"), get("k"));
        group.run(50);
        group.settle();
        assert!(matches!(group.reply(call, 0), Some(Err(Reject::Auth(_)))), "bob has read");
    });
}

#[test]
fn granted_role_writes_through_a_member_that_lags() {
    let mut group = with_users();
    group.hold(0, 1, Load);
    group.ask(0, grant_root("bob")).expect("a role");
    let call = group.call(1, user("bob"), put("k"));
    group.run(50);
    group.settle();
    assert!(is_answered(group.reply(call, 0)));
}

// --- lost members and copied stores -------------------------------------------------------------

/// Members 0 and 2 have acknowledged "k", and member 1 lacks it. Then member 0 dies.
fn lose_leader_after_write(group: &mut Script) {
    group.partition(&[1]);
    write(group, 0, "k");
    group.kill(0);
}

fn expect_no_leader(group: &mut Script) {
    group.partition(&[]);
    group.start(2);
    assert!(group.leader_among(&[1, 2]).is_none(), "a member leads that lacks a write");
    expect_kept(group, "k");
}

#[test]
fn forgetful_voter() {
    needs(Canary::LostMemberVotes, "lacks a write", || {
        let mut group = Script::new(3);
        lose_leader_after_write(&mut group);
        group.wipe(2);
        expect_no_leader(&mut group);
    });
}

#[test]
fn founder_founds_twice() {
    needs(Canary::LostMemberVotes, "lacks a write", || {
        let mut group = Script::new(3);
        lose_leader_after_write(&mut group);
        group.wipe(2);
        // For a while it hears no peer, and takes itself for a founder.
        group.start(2);
        group.run(3_000);
        expect_no_leader(&mut group);
    });
}

#[test]
fn wiped_newcomer_votes() {
    needs(Canary::LostMemberVotes, "lacks a write", || {
        let mut group = Script::new(2);
        group.add_voter();
        lose_leader_after_write(&mut group);
        group.wipe(2);
        expect_no_leader(&mut group);
    });
}

#[test]
fn vote_from_an_earlier_life() {
    needs(Canary::AdmittedWithoutBarrier, "may vote again", || {
        let mut group = Script::new(5);
        group.freeze(0);
        group.partition(&[0]);
        let candidate = group.leader_among(&[1, 2, 3, 4]).expect("a leader");
        // It has voted in the new term, forgets that, and meets only the leader of the old one.
        let voter = candidate % 4 + 1;
        group.wipe(voter);
        group.partition(&[0, voter]);
        group.start(voter);
        group.resume(0);
        group.run(3_000);
        assert!(group.last_index(voter) == RaftIndex(0), "it is admitted, and may vote again");
        group.settle();
    });
}

#[test]
fn barrier_within_a_large_delete() {
    needs(Canary::BarrierWithinOperation, "Forked", || {
        let mut group = Script::new(3);
        (0..6).for_each(|number| write(&mut group, 0, &format!("k{number}")));
        group.stall_disk(0);
        let delete =
            pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        let call = group.call(0, Caller::Anonymous, Request::DeleteRange(delete));
        group.wipe(2);
        group.start(2);
        group.run(300);
        group.settle();
        assert!(is_answered(group.reply(call, 0)) && !is_found(&group.ask(2, get("k5"))));
    });
}

/// Member 2 has the longest log and a damaged store. Member 1 has a store and lacks "k".
fn with_older_store() -> Script {
    let mut group = Script::new(3);
    lose_leader_after_write(&mut group);
    group.damage(2);
    group.partition(&[]);
    group
}

#[test]
fn longer_log_without_a_store() {
    let mut group = with_older_store();
    group.expect_writes();
    assert!(is_found(&group.ask(1, get("k"))));
}

#[test]
fn switch_forgets_acknowledgements() {
    needs(Canary::CopyDropsLog, "deletes acknowledged entry", || {
        let mut group = Script::new(3);
        write(&mut group, 0, "k");
        group.hold_copy(2, true);
        group.damage(2);
        group.run(1_000);
        // The source has made its checkpoint. Member 2 acknowledges a later write.
        group.partition(&[1]);
        let call = group.call(0, Caller::Anonymous, put("later"));
        assert!(is_answered(group.reply(call, 1_000)));
        group.acknowledge_all();
        expect_kept(&mut group, "later");
    });
}

// --- changes of members -------------------------------------------------------------------------

#[test]
fn founder_still_believes_it_is_alone() {
    needs(Canary::VotersOfCheckpoint, "without a vote", || {
        let mut group = Script::new(1);
        group.add_voter();
        write(&mut group, 0, "k");
        group.partition(&[0]);
        group.call(0, Caller::Anonymous, put("alone"));
        group.run(50);
        group.kill(0);
        group.start(0);
        assert!(group.leader_among(&[0]).is_none(), "it leads without a vote of the other");
        expect_kept(&mut group, "k");
    });
}

#[test]
fn learner_forwards_a_keepalive_to_a_lone_voter() {
    let mut group = Script::new(1);
    group.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 60, id: 7 })).expect("a lease");
    let add = MemberRequest::Add { peer_urls: vec!["http://a:1".to_owned()], is_learner: true };
    group.ask(0, Request::ChangeMembers(add)).expect("a learner");
    group.settle();
    let renewed = group.ask(1, Request::LeaseKeepAlive(LeaseId(7)));
    assert!(matches!(renewed, Ok(Answer::LeaseKeepAlive { ttl_s: 60, .. })));
}

#[test]
fn leader_joined_while_i_was_away() {
    let mut group = Script::new(3);
    group.kill(2);
    let newcomer = group.add_voter();
    group.move_leader(newcomer);
    group.settle();
    write(&mut group, 2, "k");
    assert_eq!(group.leader_among(&[newcomer]), Some(newcomer));
}

#[test]
fn second_change_is_swallowed() {
    needs(Canary::TwoMemberChanges, "each change counts", || {
        let mut group = Script::new(3);
        let calls = ["http://a:1", "http://b:1", "http://a:1"].map(|url| {
            let add = MemberRequest::Add { peer_urls: vec![url.to_owned()], is_learner: false };
            group.call(0, Caller::Anonymous, Request::ChangeMembers(add))
        });
        let refusals = calls.map(|call| group.reply(call, 1_000).expect("an answer").err());
        assert!(
            refusals == [None, None, Some(Reject::PeerUrlExists)],
            "each change counts for the next"
        );
        group.settle();
    });
}

#[test]
fn removed_member_leaves_too_early() {
    needs(Canary::RemovedAtOnce, "no leader", || {
        let mut group = Script::new(4);
        group.partition(&[2]);
        // Member 1 stores the removal and the entry after it, and hears of no commit.
        group.hold(1, 0, Talk);
        group.call(
            0,
            Caller::Anonymous,
            Request::ChangeMembers(MemberRequest::Remove(group.id(3))),
        );
        group.run(10);
        group.call(0, Caller::Anonymous, put("k"));
        group.run(10);
        group.silence(1);
        group.release(1, 0, Talk);
        group.run(100);
        group.kill(0);
        for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1)] {
            group.release(from, to, Talk);
            group.release(from, to, Load);
        }
        group.partition(&[]);
        assert!(group.leader_among(&[1, 2]).is_some(), "no leader");
        expect_kept(&mut group, "k");
    });
}

// --- full disks ---------------------------------------------------------------------------------

/// Three members with segments of the least real size. The last segment takes what a hand-over or
/// an alarm needs. Ticks are rare, so that a client can fill that segment between two of them.
pub fn group_with_real_segments() -> Script {
    Script::planned(3, |plan| {
        (plan.layout.segment_bytes, plan.node.memtable_bytes) = (8 << 20, 256 << 20);
        (plan.node.tick_ms, plan.node.election_ticks) = (500, 5);
    })
}

/// Writes more than two segments at a member, without a pause. Returns the first refusal.
pub fn write_many(group: &mut Script, at: usize, name: &str) -> Option<Reject> {
    (0..80).find_map(|number| {
        let key = format!("{name}{number}");
        let value = [key.as_bytes(), &[0; 256 << 10]].concat().into();
        let request = pb::PutRequest { key: key.into(), value, ..Default::default() };
        group.ask(at, Request::Put(request)).err()
    })
}

#[test]
fn a_full_leader_hands_over_before_its_log_ends() {
    let mut group = group_with_real_segments();
    group.fill_disk(0);
    assert_eq!(write_many(&mut group, 2, "a"), None);
    assert!(group.revision(0) < group.revision(2), "its log takes no more");
    expect_kept(&mut group, "a79");
}

#[test]
fn a_quorum_of_full_disks_raises_the_alarm_before_their_logs_end() {
    for full in [[0, 1], [1, 2]] {
        let mut group = group_with_real_segments();
        full.into_iter().for_each(|at| group.fill_disk(at));
        assert_eq!(write_many(&mut group, 0, "a"), Some(Reject::NoSpace), "full: {full:?}");
        expect_kept(&mut group, "a0");
    }
}

#[test]
fn a_second_full_disk_raises_the_alarm() {
    let mut group = group_with_real_segments();
    group.fill_disk(0);
    assert_eq!(write_many(&mut group, 2, "a"), None);
    group.fill_disk(1);
    assert_eq!(write_many(&mut group, 2, "b"), Some(Reject::NoSpace));
    expect_kept(&mut group, "a79");
}

#[test]
fn the_lead_does_not_move_to_a_full_member() {
    let mut group = group_with_real_segments();
    group.fill_disk(1);
    assert_eq!(write_many(&mut group, 0, "a"), None);
    let moved = group.ask(0, Request::MoveLeader(group.id(1)));
    assert_eq!(moved.err(), Some(Reject::LeaderUnfit));
    assert_eq!(group.leader_among(&[0, 1, 2]), Some(0));
}
