//! `hashkv`, `defrag`, `migrate`, `version` and `completion`.

use std::path::Path;

use super::print::{PrintedRow, RowField, printer};
use super::{UtlCommand, UtlError, UtlOutput, file, needed, no_words};
use crate::base::Revision;
use crate::config::ETCD_VERSION;
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::console::shells::script;
use crate::offline::import::FileHash;
use crate::offline::shell::import::hash_kv;
use crate::runtime::storage::datadir::DataDir;

pub(super) const HASHKV: UtlCommand = UtlCommand {
    name: "hashkv",
    words: "FILE",
    about: "Prints the hash of the history in a snapshot, with its last and its first revision. A \
            server with the same history prints the same hash: etcdctl endpoint hashkv --rev N.",
    flags: &[flag("rev", "0", "up to this revision; 0: the last one")],
    run: run_hashkv,
};

pub(super) const DEFRAG: UtlCommand = UtlCommand {
    name: "defrag",
    words: "",
    about: "Succeeds: there is nothing to defragment. The command exists for scripts written for \
            etcd. Ringbolt frees space by itself. Neither the store nor the log changes.",
    flags: &[flag("data-dir", "", "the data directory of a server that is stopped")],
    run: run_defrag,
};

pub(super) const MIGRATE: UtlCommand = UtlCommand {
    name: "migrate",
    words: "",
    about: "Explains how to move a store to another version of etcd. The format of Ringbolt does \
            not depend on the version of etcd. Another version of etcd starts from a snapshot.",
    flags: &[
        flag("data-dir", "", "the data directory of a server that is stopped"),
        flag("target-version", "", "version of etcd, for example 3.6"),
        flag("force", "false", "changes nothing here"),
    ],
    run: run_migrate,
};

pub(super) const COMPLETION: UtlCommand = UtlCommand {
    name: "completion",
    words: "bash|zsh|fish",
    about: "Prints a completion script for a shell, as in: source <(etcdutl completion bash)",
    flags: &[],
    run: run_completion,
};

pub(super) const VERSION: UtlCommand = UtlCommand {
    name: "version",
    words: "",
    about: "Prints the version of etcdutl that this program matches, and that of etcd's API.",
    flags: &[],
    run: run_version,
};

/// The oldest version that etcdutl migrates to.
const TARGET_MIN: (u32, u32) = (3, 5);

/// The only word of a command that etcdutl refuses without one.
fn one_word(args: &Args) -> Result<String, String> {
    file(args).ok_or_else(|| format!("accepts 1 arg(s), received {}", args.words.len()))
}

fn run_hashkv(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let file = one_word(args)?;
    let revision = args.flags.number("rev")?;
    if revision < 0 {
        return Err(UtlError::of_words(format!("--rev={revision} is no revision")));
    }
    let print = printer(args)?;
    let hash = hash_kv(Path::new(&file), Some(Revision(revision)).filter(|at| at.0 > 0))?;
    Ok(print(&shown(&hash)))
}

fn shown(hash: &FileHash) -> PrintedRow {
    let FileHash { hash, revision, compact } = hash;
    let shown =
        |name, key, head, value: String| RowField { name, key, head, cell: value.clone(), value };
    vec![
        shown("Hash", "hash", "HASH", hash.to_string()),
        shown("Hash revision", "hashRevision", "HASH REVISION", revision.to_string()),
        shown("Compact revision", "compactRevision", "COMPACT REVISION", compact.to_string()),
    ]
}

fn run_defrag(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let dir = needed(args, "data-dir")?;
    open(dir)?;
    Ok(format!("{dir} has nothing to defragment\n"))
}

fn open(dir: &str) -> Result<(), String> {
    DataDir::open(Path::new(dir), || Err(format!("{dir} holds no store"))).map(drop)
}

/// The version of etcd's API, without what is after its second number.
fn api_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api)
}

fn run_migrate(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    let (dir, version) = (needed(args, "data-dir")?, needed(args, "target-version")?);
    let numbers = version
        .split_once('.')
        .and_then(|(major, minor)| Some((major.parse::<u32>().ok()?, minor.parse::<u32>().ok()?)));
    if numbers.is_none_or(|numbers| numbers < TARGET_MIN) {
        let text = format!("--target-version is 3.5, 3.6 or later, not {version:?}");
        return Err(UtlError::of_words(text));
    }
    open(dir)?;
    if version == api_version() {
        return Ok(format!("{dir} is for {version} already\n"));
    }
    let text = format!(
        "{dir} cannot be made into a store of etcd {version}; save a snapshot from the running \
         server (etcdctl snapshot save FILE) and restore it with that version's etcdutl"
    );
    Err(text.into())
}

fn run_completion(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    Ok(script(&one_word(args)?, "etcdutl")?)
}

fn run_version(args: &Args, _: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    no_words(args)?;
    Ok(format!("etcdutl version: {ETCD_VERSION}\nAPI version: {}\n", api_version()))
}

#[cfg(test)]
mod tests {
    use super::super::print::{fields, json, simple};
    use super::super::tests::called;
    use super::*;
    use crate::base::MemberId;
    use crate::runtime::storage::datadir::NewMember;

    #[test]
    fn a_hash_is_printed_as_etcdutl_does() {
        let hash = FileHash { hash: 1_179_094_073, revision: Revision(8), compact: Revision(4) };
        let hash = shown(&hash);
        assert_eq!(simple(&hash), "1179094073, 8, 4\n");
        let expect = "{\"hash\":1179094073,\"hashRevision\":8,\"compactRevision\":4}\n";
        assert_eq!(json(&hash), expect);
        let expect = "\"Hash\" : 1179094073\n\"Hash revision\" : 8\n\"Compact revision\" : 4\n";
        assert_eq!(fields(&hash), expect);
    }

    #[test]
    fn small_commands_answer() {
        let (code, out, _) = called(&["version"]);
        assert!(code == 0 && out.starts_with("etcdutl version: 3.7."), "{out}");
        assert!(out.ends_with("\nAPI version: 3.7\n"), "{out}");
        let (code, _, err) = called(&["defrag", "--data-dir=/nosuch/one"]);
        assert_eq!((code, &*err), (1, "Error: /nosuch/one holds no store\n"));
        let words = ["migrate", "--data-dir=/nosuch/one", "--target-version=3.6"];
        let (code, _, err) = called(&words);
        assert_eq!((code, &*err), (1, "Error: /nosuch/one holds no store\n"));
        let scratch = tempfile::tempdir().expect("a folder");
        let dir = scratch.path().join("data");
        let (peer_urls, founders) = (Vec::new(), Vec::new());
        let member = NewMember {
            cluster_id: 1,
            member_id: MemberId(2),
            peer_urls,
            shards: 1,
            founders,
            has_joined: false,
        };
        drop(DataDir::open(&dir, || Ok(member)).expect("a new store"));
        let data = format!("--data-dir={}", dir.display());
        assert_eq!(called(&["migrate", &data, "--target-version=3.7"]).0, 0);
        let (code, _, err) = called(&["migrate", &data, "--target-version=3.6"]);
        assert!(code == 1 && err.contains("snapshot save"), "{err}");
        let (code, out, _) = called(&["completion", "bash"]);
        assert!(code == 0 && out.ends_with("complete -o default -F _etcdutl etcdutl\n"), "{out}");
        assert_eq!(called(&["completion", "tcsh"]).0, 1);
        let (code, _, err) = called(&["hashkv", "file", "--rev=-1"]);
        let see = "(see etcdutl hashkv --help)";
        assert_eq!((code, err), (128, format!("Error: --rev=-1 is no revision {see}\n")));
        // What etcdutl says, and its exit codes.
        let cases: [(&[&str], i32, &str); 6] = [
            (&["hashkv"], 1, "accepts 1 arg(s), received 0"),
            (&["defrag"], 1, "required flag(s) \"data-dir\" not set"),
            (&["migrate", "--data-dir=/nosuch"], 1, "required flag(s) \"target-version\" not set"),
            (
                &["migrate", "--data-dir=/nosuch", "--target-version=3"],
                128,
                "--target-version is 3.5, 3.6 or later, not \"3\" (see etcdutl migrate --help)",
            ),
            (&["version", "-x"], 1, "unknown shorthand flag: 'x' in -x"),
            (
                &["hashkv", "/nosuch", "-w", "protobuf"],
                4,
                "--write-out is simple, table, json or fields, not \"protobuf\"",
            ),
        ];
        for (words, expect, why) in cases {
            let (code, out, err) = called(words);
            assert_eq!((code, &*out, err), (expect, "", format!("Error: {why}\n")), "{words:?}");
        }
    }
}
