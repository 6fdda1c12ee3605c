//! Members whose etcds stopped at different entries, with equal data and with one odd member.

use super::*;
use crate::base::Tick;
use crate::base::members::{Member, MemberRole};
use crate::config::TakeOver;
use crate::migrate::crossing::{Crossing, CrossingOutput};

fn digests(first: u64, entries: &[(u64, u64)]) -> Digests {
    let mut digests = Digests::default();
    for (index, (term, digest)) in (first..).zip(entries) {
        add_digest(&mut digests, (RaftIndex(index), Term(*term)), *digest);
    }
    digests
}

#[test]
fn members_compare_at_the_newest_entry_that_both_have() {
    let own = digests(5, &[(1, 50), (1, 60), (2, 70)]);
    let found = |first, entries: &[_]| likeness(&own, &digests(first, entries));
    assert_eq!(found(6, &[(1, 60), (1, 71), (1, 81)]), Likeness::Equal, "7 was replaced");
    assert_eq!(found(6, &[(1, 61), (1, 71)]), Likeness::Different(RaftIndex(6)));
    assert_eq!(found(7, &[(2, 71), (2, 81)]), Likeness::Different(RaftIndex(7)));
    let apart = [found(2, &[(1, 20)]), found(8, &[(2, 80)]), found(7, &[(1, 70)]), found(0, &[])];
    assert_eq!(apart, [Likeness::Unknown; 4]);
    assert_eq!(digests(1, &[(1, 1); DIGESTS_MAX + 9]).sums.len(), DIGESTS_MAX);
}

/// A stopped etcd. Each entry of its log has made one revision.
#[derive(Clone, Copy, Debug, Default)]
struct StoppedEtcd {
    /// The last entry in its store. Its log has two more.
    stored: u64,
    is_odd: bool,
    is_learner: bool,
    /// Release 0.2.0 takes over from it.
    is_released: bool,
}

impl StoppedEtcd {
    fn state(self, index: u64) -> CheckpointState {
        let keys = 2 * index + u64::from(self.is_odd);
        CheckpointState {
            index,
            term: 1,
            revision: index.cast_signed(),
            keys,
            ..Default::default()
        }
    }

    fn digests(self) -> Digests {
        let entries = [0, 1, 2].map(|later| (1, digest_of(&self.state(self.stored + later))));
        let checkpoint = Some(self.state(self.stored)).filter(|_| !self.is_released);
        Digests { checkpoint, ..digests(self.stored, &entries) }
    }
}

struct TakingOver {
    etcd: StoppedEtcd,
    agreement: Agreement,
    crossing: Crossing,
    stage: PeerStage,
    /// What it tells the others.
    told: Digests,
    refusal: Option<String>,
}

/// Members that take over, and answer each other at once.
struct ModelCluster {
    nodes: Vec<TakingOver>,
    members: Members,
    wanted: TakeOver,
    /// Whether the etcds have compacted all of their history.
    is_compacted: bool,
}

impl ModelCluster {
    fn new(etcds: &[StoppedEtcd], wanted: TakeOver, is_compacted: bool) -> ModelCluster {
        let member = |(id, etcd): (u64, &StoppedEtcd)| {
            let role = if etcd.is_learner { MemberRole::Learner } else { MemberRole::Voter };
            (MemberId(id), Member { role, name: format!("m{id}"), ..Member::default() })
        };
        let members = Members::founding((1..).zip(etcds).map(member));
        let node = |(id, etcd): (u64, &StoppedEtcd)| TakingOver {
            etcd: *etcd,
            agreement: Agreement::new(members.clone(), MemberId(id), etcd.digests()),
            crossing: Crossing::new(Tick(0), members.clone(), wanted, None),
            stage: PeerStage::Absent(String::new()),
            told: etcd.digests(),
            refusal: None,
        };
        ModelCluster { nodes: (1..).zip(etcds).map(node).collect(), members, wanted, is_compacted }
    }

    /// Starts these members one after the other. Those that run have time to decide in between.
    fn start(&mut self, order: &[usize]) {
        for at in order {
            self.nodes[*at].stage = PeerStage::Ready;
            for _ in 0..3 {
                order.iter().for_each(|at| self.step(*at));
            }
        }
    }

    fn step(&mut self, at: usize) {
        if self.nodes[at].stage != PeerStage::Ready {
            return;
        }
        let own = MemberId(at as u64 + 1);
        let mut stages = Vec::new();
        for id in self.members.voters().filter(|id| *id != own).collect::<Vec<_>>() {
            let other = id.0 as usize - 1;
            if matches!(self.nodes[other].stage, PeerStage::Ready | PeerStage::Fenced) {
                let [ours, theirs] = [at, other].map(|at| self.nodes[at].told.clone());
                self.nodes[at].agreement.hear(id, theirs);
                self.nodes[other].agreement.hear(own, ours);
            }
            stages.push((id, self.nodes[other].stage.clone()));
        }
        if let Some((member, _)) = self.nodes[at].agreement.next_rewind() {
            let found = self.rewound(self.nodes[at].etcd, self.nodes[member.0 as usize - 1].etcd);
            let node = &mut self.nodes[at];
            node.agreement.record(member, found);
            node.told = node.agreement.own().clone();
            return self.step(at);
        }
        let verdict = match self.nodes[at].etcd.is_released {
            true => self.verdict_of_release(at),
            false => self.nodes[at].agreement.verdict(&stages),
        };
        let node = &mut self.nodes[at];
        let mut out = Vec::new();
        node.crossing.step(Tick(0), &stages, &verdict, &mut out);
        match out.pop().expect("each step has an output") {
            CrossingOutput::Fence => {
                node.stage = PeerStage::Fenced;
                node.told.is_confirmed = !node.etcd.is_released && node.agreement.is_backed(own);
            }
            CrossingOutput::GiveUp(why) => {
                node.stage = PeerStage::Absent(String::new());
                node.refusal = Some(why);
            }
            _ => {}
        }
    }

    fn rewound(&self, ahead: StoppedEtcd, behind: StoppedEtcd) -> Likeness {
        match ahead.is_odd == behind.is_odd {
            _ if self.is_compacted => Likeness::Unknown,
            true => Likeness::Equal,
            false if behind.is_released => Likeness::Unknown,
            false => Likeness::Different(RaftIndex(behind.stored)),
        }
    }

    /// Release 0.2.0 refuses only if it finds another digest for the same entry.
    fn verdict_of_release(&self, at: usize) -> DataVerdict {
        let node = &self.nodes[at];
        let differs = |id| {
            let common = newest_common(&node.told, &node.agreement.known[&id]);
            common.is_some_and(|[ours, theirs]| ours != theirs)
        };
        match node.agreement.voters().any(differs) {
            true => DataVerdict::Differs { why: String::new(), is_final: true },
            false => DataVerdict::Agreed,
        }
    }

    fn fenced(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].stage == PeerStage::Fenced).collect()
    }

    /// Checks that no member of this release serves odd data, or helps it to win.
    fn check(&self) {
        let fenced = || self.fenced().into_iter().map(|at| self.nodes[at].etcd);
        let voters = || fenced().filter(|etcd| !etcd.is_learner);
        let newest = voters().map(|etcd| etcd.stored).max().unwrap_or(0);
        let keeps_store = |etcd: &StoppedEtcd| etcd.stored + 2 >= newest;
        let has_odd_store = fenced().filter(keeps_store).any(|etcd| etcd.is_odd);
        let released = voters().filter(|etcd| etcd.is_released).count();
        let has_quorum = voters().count() >= self.members.quorum();
        let etcds: Vec<_> = self.nodes.iter().map(|node| node.etcd).collect();
        let case = format!("{etcds:?}, {:?}, fenced: {:?}", self.wanted, self.fenced());
        assert!(!has_odd_store || !has_quorum || released >= self.members.quorum(), "{case}");
        for why in self.nodes.iter().filter_map(|node| node.refusal.as_ref()) {
            let blames = |at| why.starts_with(&format!("m{at} ({at}) and the majority"));
            assert!(
                (1..).zip(&etcds).all(|(at, etcd)| etcd.is_odd || !blames(at)),
                "{why}: {case}"
            );
        }
    }
}

/// All orders of some or all of so many members.
fn orders(members: usize) -> Vec<Vec<usize>> {
    let mut orders = vec![Vec::new()];
    let mut next = 0;
    while let Some(order) = orders.get(next).cloned() {
        let unused = (0..members).filter(|at| !order.contains(at));
        orders.extend(unused.map(|at| [&order[..], &[at]].concat()));
        next += 1;
    }
    orders
}

fn stopped_at(stored: &[u64]) -> Vec<StoppedEtcd> {
    stored.iter().map(|stored| StoppedEtcd { stored: *stored, ..Default::default() }).collect()
}

/// Runs each order of starts, with and without history, and with both forms of the flag.
fn each_takeover(etcds: &[StoppedEtcd], check: impl Fn(&ModelCluster, &[usize])) {
    for order in orders(etcds.len()) {
        for wanted in [TakeOver::All, TakeOver::Majority] {
            for is_compacted in [false, true] {
                let mut cluster = ModelCluster::new(etcds, wanted, is_compacted);
                cluster.start(&order);
                check(&cluster, &order);
            }
        }
    }
}

/// A majority has the newest committed entry. The others may have stopped long before.
const STOPS: [&[u64]; 3] = [&[50, 51, 50], &[10, 50, 51], &[10, 30, 50, 51, 50]];

#[test]
fn odd_data_never_wins_in_any_order_of_stops_and_starts() {
    for stored in STOPS {
        let releases = if stored.len() == 3 { 0..8 } else { 0..1 };
        for (odd, released) in
            (0..stored.len()).flat_map(|odd| releases.clone().map(move |it| (odd, it)))
        {
            let mut etcds = stopped_at(stored);
            etcds[odd].is_odd = true;
            for (at, etcd) in etcds.iter_mut().enumerate() {
                etcd.is_released = released & (1 << at) != 0;
            }
            each_takeover(&etcds, |cluster, _| cluster.check());
        }
    }
}

#[test]
fn healthy_members_take_over_if_all_come_or_if_a_majority_can_compare() {
    for stored in STOPS {
        each_takeover(&stopped_at(stored), |cluster, order| {
            let quorum = cluster.members.quorum();
            let up_to_date = order.iter().filter(|at| stored[**at] >= 50).count();
            let comparable = if cluster.is_compacted { up_to_date } else { order.len() };
            let is_enough = cluster.wanted == TakeOver::Majority && comparable >= quorum;
            let expected = if is_enough || order.len() == stored.len() { order.len() } else { 0 };
            assert_eq!(cluster.fenced().len(), expected, "{stored:?}, started {order:?}");
        });
    }
}

#[test]
fn healthy_members_take_over_together_with_the_previous_release() {
    for released in 1..7 {
        let mut etcds = stopped_at(&[10, 50, 51]);
        (0..3).for_each(|at| etcds[at].is_released = released & (1 << at) != 0);
        each_takeover(&etcds, |cluster, order| {
            let has_all = order.len() == 3;
            assert!(!has_all || cluster.fenced().len() == 3, "{etcds:?}, started {order:?}");
        });
    }
}

#[test]
fn all_voters_learn_which_member_the_majority_contradicts() {
    for odd in 0..3 {
        let mut etcds = stopped_at(&[10, 50, 51]);
        etcds[odd].is_odd = true;
        for order in orders(3).into_iter().filter(|order| order.len() == 3) {
            let mut cluster = ModelCluster::new(&etcds, TakeOver::All, false);
            cluster.start(&order);
            let blame = format!("m{0} ({0}) and the majority", odd + 1);
            let blames =
                |node: &TakingOver| node.refusal.as_ref().is_some_and(|it| it.starts_with(&blame));
            assert_eq!(cluster.fenced(), [0; 0], "{order:?}");
            assert!(cluster.nodes.iter().any(blames), "m{} is odd, started {order:?}", odd + 1);
        }
    }
}

#[test]
fn a_learner_follows_the_voters_and_has_no_say() {
    for (stored, is_odd) in [(10, false), (50, false), (10, true), (50, true)] {
        let mut etcds = stopped_at(&[50, 51, 50]);
        etcds.push(StoppedEtcd { stored, is_odd, is_learner: true, is_released: false });
        each_takeover(&etcds, |cluster, order| {
            cluster.check();
            let voters = order.iter().filter(|at| **at < 3).count();
            let needed = if cluster.wanted == TakeOver::All { 3 } else { 2 };
            let expected = if voters >= needed { voters } else { 0 };
            let fenced = cluster.fenced();
            assert_eq!(fenced.iter().filter(|at| **at < 3).count(), expected, "{order:?}");
            let follows = expected > 0 && order.contains(&3);
            assert!(is_odd || fenced.contains(&3) == follows, "{order:?}");
        });
    }
}

#[test]
fn a_late_member_trusts_one_that_a_quorum_has_confirmed_and_no_other() {
    let etcds = stopped_at(&[10, 50, 51]);
    let members = ModelCluster::new(&etcds, TakeOver::All, true).members;
    let verdict = |own: Digests, is_confirmed| {
        let mut agreement = Agreement::new(members.clone(), MemberId(1), own);
        agreement.hear(MemberId(2), Digests { is_confirmed, ..etcds[1].digests() });
        agreement.verdict(&[(MemberId(2), PeerStage::Fenced)])
    };
    assert_eq!(verdict(etcds[0].digests(), true), DataVerdict::Agreed);
    assert!(matches!(verdict(etcds[0].digests(), false), DataVerdict::Uncompared(_)));
    // Its log reaches the other one's store, so it would keep its own.
    let reaches = digests(60, &[(1, 1)]);
    assert!(matches!(verdict(reaches, true), DataVerdict::Uncompared(_)));
    let wins_elections = digests(10, &[(2, 1)]);
    assert!(matches!(verdict(wins_elections, true), DataVerdict::Uncompared(_)));
    // These entries are those of a leader that had lost its term.
    assert_eq!(verdict(digests(60, &[(0, 1)]), true), DataVerdict::Agreed);
}
