//! The steps that start etcd from the snapshot of `move-back`, for the flags that the members have.

use std::fmt::Write as _;

use crate::base::Revision;
use crate::base::shell::shell_word;
use crate::config::{EtcdRelease, QUOTA_BYTES_DEFAULT};
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::MemberSettings;

/// A member, and its settings if it has told them.
pub type BackMember = (pb::Member, Option<MemberSettings>);

/// What the steps depend on.
#[derive(Clone, Debug)]
pub struct WayBack {
    /// The snapshot.
    pub file: String,
    /// Its length. etcd's store begins as a copy of it.
    pub file_bytes: u64,
    /// Its revision.
    pub revision: Revision,
    /// The etcd that is to start.
    pub release: EtcdRelease,
    /// All members.
    pub members: Vec<BackMember>,
    /// Whether the alarm NOSPACE is raised. The snapshot has it too.
    pub is_full: bool,
}

impl WayBack {
    /// The numbered steps.
    #[must_use]
    pub fn steps(&self) -> String {
        let WayBack { file, revision, release, .. } = self;
        let mut steps = vec![self.stop_step(), self.restore_step()];
        steps.extend(self.flags_step());
        steps.extend(self.quota_step());
        steps.push(format!("Start etcd {release} on each of these machines."));
        if self.is_full {
            steps
                .push("Run `etcdctl alarm disarm`: the snapshot has the alarm NOSPACE.".to_owned());
        }
        for (member, _) in self.members.iter().filter(|(member, _)| !is_restored(member)) {
            steps.push(format!(
                "The restore leaves out the member at {}, since it does not vote yet. Add it again \
                 with `etcdctl member add`, and start it with empty directories.",
                member.peer_ur_ls.join(",")
            ));
        }
        let mut text = format!("Snapshot saved at {file}; revision {revision}\n\n");
        for (number, step) in (1..).zip(steps) {
            // Memory takes every byte.
            let _ = writeln!(text, "{number}. {step}");
        }
        text + "\nTo stay with Ringbolt instead, run `ringbolt ctl move-back --cancel`.\n"
    }

    fn restored(&self) -> impl Iterator<Item = &BackMember> {
        self.members.iter().filter(|(member, _)| is_restored(member))
    }

    fn stop_step(&self) -> String {
        let mut text =
            "Stop all members, and move their data directories away. If a directory is a \
                        mount point, move its contents."
                .to_owned();
        for (member, settings) in self.restored() {
            let _ = match settings {
                Some(it) if it.wal_dir.is_empty() => Ok(()),
                Some(it) => write!(
                    text,
                    "\n   On {}, move the --wal-dir {} away too.",
                    member.name, it.wal_dir
                ),
                None => write!(
                    text,
                    "\n   {} has not told its flags. If it has a --wal-dir, move that away too, \
                     and set WAL_DIR to it.",
                    member.name
                ),
            };
        }
        text
    }

    fn restore_step(&self) -> String {
        let named_urls = self.restored().flat_map(|(member, _)| {
            member.peer_ur_ls.iter().map(move |url| format!("{}={url}", member.name))
        });
        let cluster = shell_word(&named_urls.collect::<Vec<_>>().join(","));
        let mut text = format!(
            "Copy the snapshot to each machine. Restore it there with the etcdutl of etcd {}, as \
             the user that runs etcd. etcdutl refuses a directory that exists: for a mount point, \
             set DATA_DIR or WAL_DIR to a new folder within it, and move the contents of that \
             folder up afterwards.\n\n",
            self.release
        );
        for (member, settings) in self.restored() {
            let folders = match settings {
                Some(MemberSettings { data_dir, wal_dir, .. }) if wal_dir.is_empty() => {
                    variable_or("DATA_DIR", data_dir)
                }
                Some(MemberSettings { data_dir, wal_dir, .. }) => {
                    let wal_dir = variable_or("WAL_DIR", wal_dir);
                    format!("{} --wal-dir {wal_dir}", variable_or("DATA_DIR", data_dir))
                }
                None => r#""$DATA_DIR" --wal-dir "$WAL_DIR""#.to_owned(),
            };
            let [file, name, urls] =
                [&self.file, &member.name, &member.peer_ur_ls.join(",")].map(|it| shell_word(it));
            let _ = writeln!(
                text,
                "   etcdutl snapshot restore {file} --data-dir {folders} --name {name} \
                 --initial-advertise-peer-urls {urls} --initial-cluster {cluster} \
                 --initial-cluster-token back-{}",
                self.revision
            );
        }
        text
    }

    fn flags_step(&self) -> Option<String> {
        let mut lines = Vec::new();
        for (member, settings) in self.restored() {
            let Some(settings) = settings else {
                lines.push(format!("{}: all that `etcd --help` does not list", member.name));
                continue;
            };
            let is_wrong = |flag: &&String| *flag == "force-new-cluster" || !self.release.has(flag);
            let flags = settings.flags.iter().filter(is_wrong).map(|flag| format!("--{flag}"));
            let flags = flags.collect::<Vec<_>>().join(" ");
            lines.extend((!flags.is_empty()).then(|| format!("{}: {flags}", member.name)));
        }
        let head = format!("Remove these flags, since etcd {} must not get them:", self.release);
        (!lines.is_empty()).then(|| format!("{head}\n   {}", lines.join("\n   ")))
    }

    /// etcd's file is larger than our store, and its first writes make it grow.
    fn quota_step(&self) -> Option<String> {
        let needed = self.file_bytes + self.file_bytes / 4;
        let is_tight = |(_, settings): &&BackMember| {
            let quota = settings.as_ref().map_or(QUOTA_BYTES_DEFAULT, |it| it.quota_bytes);
            quota != 0 && quota < needed
        };
        let names: Vec<&str> = self.restored().filter(is_tight).map(|it| &it.0.name[..]).collect();
        (!names.is_empty()).then(|| {
            format!(
                "Set --quota-backend-bytes={} or more on {}. etcd's store will have {} bytes, so \
                 with less it soon refuses writes.",
                (2 * self.file_bytes).next_multiple_of(1 << 20),
                names.join(", "),
                self.file_bytes
            )
        })
    }
}

fn is_restored(member: &pb::Member) -> bool {
    !member.is_learner && !member.name.is_empty()
}

/// A word of the shell: the variable if it is set, and else the path.
fn variable_or(variable: &str, path: &str) -> String {
    let escape = |letter: char| {
        let is_special = matches!(letter, '"' | '$' | '`' | '\\' | '}');
        is_special.then_some('\\').into_iter().chain([letter])
    };
    format!("\"${{{variable}:-{}}}\"", path.chars().flat_map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, settings: Option<MemberSettings>) -> BackMember {
        let peer_ur_ls = vec!["https://[::1]:2380".to_owned()];
        (pb::Member { name: name.to_owned(), peer_ur_ls, ..pb::Member::default() }, settings)
    }

    fn steps(release: EtcdRelease, members: Vec<BackMember>) -> String {
        let (file, revision) = ("back.db".to_owned(), Revision(7));
        WayBack { file, file_bytes: 90 << 20, revision, release, members, is_full: false }.steps()
    }

    #[test]
    fn the_steps_restore_each_voter_and_quote_its_words() {
        let settings = MemberSettings { data_dir: "/a \"b\"".to_owned(), ..Default::default() };
        let mut learner = member("learner", None);
        learner.0.is_learner = true;
        let text = steps(EtcdRelease::V3_6, vec![member("it's", Some(settings)), learner]);
        let commands: Vec<&str> = text.lines().filter(|line| line.starts_with("   ")).collect();
        let expected = concat!(
            r#"   etcdutl snapshot restore back.db --data-dir "${DATA_DIR:-/a \"b\"}" "#,
            r"--name 'it'\''s' --initial-advertise-peer-urls 'https://[::1]:2380' ",
            r"--initial-cluster 'it'\''s=https://[::1]:2380' --initial-cluster-token back-7"
        );
        assert_eq!(commands, [expected]);
        assert!(text.contains("3. Start etcd 3.6") && text.contains("4. The restore leaves out"));
    }

    #[test]
    fn the_steps_name_what_would_keep_etcd_from_taking_writes() {
        let flags = [
            "name",
            "cores",
            "force-new-cluster",
            "experimental-initial-corrupt-check",
            "feature-gates",
            "feature-gates=PriorityRequest",
        ];
        let settings = MemberSettings {
            data_dir: "/data".to_owned(),
            wal_dir: "/log".to_owned(),
            quota_bytes: 100 << 20,
            flags: flags.map(str::to_owned).into(),
        };
        for (release, more) in [
            (EtcdRelease::V3_5, "--feature-gates"),
            (EtcdRelease::V3_6, "--feature-gates=PriorityRequest"),
            (EtcdRelease::V3_7, "--experimental-initial-corrupt-check"),
        ] {
            let text = steps(release, vec![member("m1", Some(settings.clone()))]);
            assert!(text.contains(&format!("m1: --cores --force-new-cluster {more}\n")), "{text}");
            assert!(text.contains(r#"--wal-dir "${WAL_DIR:-/log}""#), "{text}");
            assert!(text.contains("--quota-backend-bytes=188743680 or more on m1"), "{text}");
        }
    }
}
