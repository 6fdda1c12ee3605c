//! Gives a member the disks that a takeover leaves: a checkpoint that no frame stands for, and a
//! new log with the entries and the vote of the old one. The member itself stands in for etcd.

use super::Script;
use crate::migrate::translate::{LogWriter, TranslatedLog};
use crate::shard::pages::{Extent, FileId, PageMedium, Superblock};
use crate::shard::wal::ChainPoint;
use crate::sim::disk::SimLogDisk;
use crate::wire::peer::Digests;

impl Script {
    /// For a member that does not run, and whose shards have the same checkpoint. `spoil` plants a
    /// bug in the translation.
    pub fn take_over(&mut self, at: usize, spoil: fn(&mut TranslatedLog)) {
        let member = &mut self.0.members[at];
        let boot = member.stored.take().expect("a member that does not run");
        let ChainPoint { index, term, .. } = boot.oldest().state.applied;
        assert!(index.0 > 0 && index == boot.covered, "the shards have no common checkpoint");
        let applied = ChainPoint::made(boot.recovered.data_dir(), index, term, 0);
        let mut superblocks: Vec<Superblock> = boot.starts.iter().map(|it| it.superblock).collect();
        for superblock in &mut superblocks {
            superblock.state.applied = applied;
            let (shard, units) = (superblock.identity.shard, superblock.file_units);
            let file = member.dir.pages.read(FileId(shard), Extent { unit: 0, units });
            member.dir.copy.insert(shard, file.expect("a page file"));
        }
        member.dir.adopt(&superblocks);
        (member.dir.log, member.dir.is_used) = (SimLogDisk::default(), false);
        member.look_at_disks();

        let (entries, hard_state) = (boot.entries, boot.recovered.hard_state);
        let mut log = TranslatedLog { entries, hard_state, digests: Digests::default() };
        spoil(&mut log);
        let empty = member.stored.take().expect("it has just looked");
        let written = LogWriter::open(empty.layout, &empty.recovered).write(&log, &mut |op| {
            let token = op.token;
            member.dir.log.begin(op);
            member.dir.log.finish(token);
            Ok(())
        });
        written.expect("the disk works");
        member.dir.is_used = true;
        member.look_at_disks();
        self.0.see_disk(at);
    }
}
