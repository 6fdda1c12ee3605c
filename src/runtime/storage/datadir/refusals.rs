//! Finds directories that no member may start from: those of an etcd, and those that have lost a
//! part. Everything here only reads.

use std::fs::{self, File};
use std::io::{self, Read};

use super::advice::name_data_dir;
use super::{Folders, UNSEALED, is_decoy, page_files};
use crate::shard::disk::REMEDY;
use crate::shard::pages::HEAD_BYTES;

/// How a bolt file's first meta page says what it is, after the page's 16-byte head.
pub(super) const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const BOLT_MAGIC_AT: u64 = 16;
/// What an operator can do with a directory that has lost a part.
const ANEW: &str = "move the whole directory aside to begin an empty store";
/// A bolt file whose first page is torn still has the second.
const BOLT_PAGE_BYTES: [u64; 3] = [0, 4096, 16384];

impl Folders<'_> {
    /// Names a file that only an etcd makes, if there is one.
    pub(super) fn etcd_file(&self) -> Result<Option<String>, String> {
        let find = |folder: &str, ending: &str, what: &str| {
            let found = self.names(folder)?.into_iter().find(|name| name.ends_with(ending));
            Ok::<_, String>(found.map(|name| format!("{folder}/{name} is a {what} of etcd")))
        };
        let bolt = self.is_bolt("member/snap/db")?.then_some("member/snap/db is a bolt file");
        let proxy = self.at("proxy").exists().then_some("it holds a folder \"proxy\"");
        let log = find("member/wal", ".wal", "log")?.or(find("member/snap", ".snap", "snapshot")?);
        Ok(bolt.map(str::to_owned).or(log).or(proxy.map(str::to_owned)))
    }

    /// Refuses a directory in which an etcd has its data, or that has two stores. Reads only.
    pub(super) fn refuse_foreign(&self) -> Result<(), String> {
        self.refuse_unclear()?;
        let root = self.root.display();
        if let Some(what) = self.etcd_file()? {
            return Err(format!(
                "{root} is the data directory of an etcd ({what}); nothing in it was touched: \
                 to go on with its data, add --move-from=PATH_OF_ETCD, or stop all members and \
                 start them with --take-over; or give Ringbolt a directory of its own, which \
                 `ringbolt utl import` can fill"
            ));
        }
        let decoy = self.at("member/snap/db");
        if decoy.exists() && !is_decoy(&decoy) {
            return Err(format!(
                "{root}/member/snap/db is neither a bolt file nor Ringbolt's; nothing was touched: \
                 find out whose directory this is"
            ));
        }
        Ok(())
    }

    pub(super) fn is_bolt(&self, tail: &str) -> Result<bool, String> {
        use std::os::unix::fs::FileExt;
        let file = match File::open(self.at(tail)) {
            Ok(file) => file,
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(false),
            Err(why) => return Err(self.failed("read", tail, &why)),
        };
        let mut magic = [0; 4];
        Ok(BOLT_PAGE_BYTES.iter().any(|page| {
            let read = file.read_exact_at(&mut magic, page + BOLT_MAGIC_AT);
            read.is_ok() && magic == BOLT_MAGIC
        }))
    }

    pub(super) fn identity_exists(&self) -> Result<bool, String> {
        let tail = "ringbolt/identity";
        self.at(tail).try_exists().map_err(|why| self.failed("look for", tail, &why))
    }

    /// Refuses a directory that lost its identity after it had one: to begin again in it would
    /// make a member forget what it has voted for and acknowledged.
    pub(super) fn refuse_half_lost(&self) -> Result<(), String> {
        self.refuse_unsealed()?;
        let root = self.root.display();
        let decoy_is_there = self.names("member/snap")?.iter().any(|name| name == "db");
        let ours = self.names("ringbolt")?;
        if decoy_is_there && ours.is_empty() {
            return Err(format!(
                "{root} was a data directory of Ringbolt and its folder \"ringbolt\" is gone; a \
                 folder \"member\" of an earlier release holds no data: remove the link \
                 \"ringbolt\" and copy the backup again, or {ANEW}"
            ));
        }
        let holds = if !self.names("ringbolt/wal")?.is_empty() {
            "a log"
        } else if self.is_page_written()? {
            "page files"
        } else {
            return Ok(());
        };
        Err(format!(
            "{root}/ringbolt holds {holds} and no identity: put the file \"identity\" back, or \
             {ANEW}"
        ))
    }

    /// Refuses what a restore has begun and not ended. An identity is written last.
    pub(super) fn refuse_unsealed(&self) -> Result<(), String> {
        if self.identity_exists()? || !self.at("ringbolt").join(UNSEALED).exists() {
            return Ok(());
        }
        Err(format!(
            "{} holds part of a store that was being restored when that was interrupted: remove \
             the directory and restore again",
            self.root.display()
        ))
    }

    /// Whether any page file is written to.
    fn is_page_written(&self) -> Result<bool, String> {
        for name in self.names("ringbolt/shards")? {
            if self.is_written(&format!("ringbolt/shards/{name}"))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a page file holds more than the zeros that it is made with.
    pub(super) fn is_written(&self, tail: &str) -> Result<bool, String> {
        let failed = |why| self.failed("read", tail, &why);
        let mut head = Vec::new();
        let file = File::open(self.at(tail)).map_err(failed)?;
        file.take(HEAD_BYTES as u64 + 1).read_to_end(&mut head).map_err(failed)?;
        Ok(head.len() > HEAD_BYTES || head.iter().any(|byte| *byte != 0))
    }

    pub(super) fn refuse_lost_log(&self) -> Result<(), String> {
        let there = self.at("ringbolt/wal").is_dir();
        if there {
            return Ok(());
        }
        Err(format!(
            "{}/ringbolt/wal{} is gone, and with it what this member acknowledged: put it back; \
             otherwise, {}",
            self.root.display(),
            fs::read_link(self.at("ringbolt/wal"))
                .map_or_else(|_| String::new(), |target| format!(" -> {}", target.display())),
            name_data_dir(REMEDY, self.root)
        ))
    }

    /// A page file stands from the beginning, so one that is not there was lost.
    pub(super) fn refuse_lost_pages(&self, shards: u16) -> Result<(), String> {
        let folder = "ringbolt/shards";
        let files = page_files(folder, shards);
        let Some(lost) = files.into_iter().find(|tail| !self.at(tail).is_file()) else {
            return Ok(());
        };
        let tail = if self.at(folder).is_dir() { lost } else { folder.to_owned() };
        Err(format!(
            "{}/{tail} is gone, and with it what this member acknowledged and no longer keeps in \
             its log: put it back; otherwise, {}",
            self.root.display(),
            name_data_dir(REMEDY, self.root)
        ))
    }
}
