//! The steps that start etcd from the snapshot of `move-back`, for the flags that the members have.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::base::Revision;
use crate::base::shell::shell_word;
use crate::config::{EtcdRelease, QUOTA_BYTES_DEFAULT};
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::MemberSettings;

const STOP_STEP: &str = "Stop all members. Leave their data directories where they are.";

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
    /// The beginning of its checksum.
    pub checksum: String,
    /// The etcd that is to start.
    pub release: EtcdRelease,
    /// All members.
    pub members: Vec<BackMember>,
    /// The names of the alarms that are raised. The snapshot has them too.
    pub alarms: BTreeSet<&'static str>,
}

impl WayBack {
    /// The numbered steps.
    #[must_use]
    pub fn steps(&self) -> String {
        let WayBack { file, revision, checksum, release, .. } = self;
        let mut steps = vec![STOP_STEP.to_owned(), self.restore_step()];
        steps.extend(self.flags_step());
        steps.extend(self.quota_step());
        steps.push(format!(
            "Put etcd {release} back in the place of Ringbolt, and start it on each of these \
             machines. With systemd, that is the unit's binary. With kubeadm, it is the image in \
             the manifest; also stop giving kubeadm the patch. A Ringbolt that starts instead \
             takes the restored directory over again."
        ));
        if !self.alarms.is_empty() {
            let alarms = Vec::from_iter(self.alarms.iter().copied()).join(" and ");
            steps.push(format!("Run `etcdctl alarm disarm`: the snapshot has the alarm {alarms}."));
        }
        for (member, _) in self.members.iter().filter(|(member, _)| !is_restored(member)) {
            steps.push(format!(
                "The restore leaves out the member at {}, since it does not vote yet. Add it again \
                 with `etcdctl member add`, and start it with empty directories.",
                member.peer_ur_ls.join(",")
            ));
        }
        steps.push(format!(
            "Prove that etcd serves the data of the snapshot. Use the same flags for the \
             connection as before:\n\n   ringbolt ctl move-back --verify {} --expect-checksum \
             {checksum}",
            shell_word(file)
        ));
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

    fn restore_step(&self) -> String {
        let checksum = &self.checksum;
        let named_urls = self.restored().flat_map(|(member, _)| {
            member.peer_ur_ls.iter().map(move |url| format!("{}={url}", member.name))
        });
        let cluster = shell_word(&named_urls.collect::<Vec<_>>().join(","));
        let mut text = format!(
            "Copy the snapshot to each machine, and run that member's command there. It sets \
             Ringbolt's data aside, and needs the etcdutl of etcd {}: set ETCDUTL to that, unless \
             it is the first in the PATH. If the member runs in a container, set DATA_DIR and \
             WAL_DIR to its folders on the machine.\n\n",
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
                None => {
                    let name = &member.name;
                    let _ =
                        writeln!(text, "   {name} has not told its flags, so set DATA_DIR there:");
                    r#""${DATA_DIR:?}" --wal-dir "${WAL_DIR-}""#.to_owned()
                }
            };
            let [file, name, urls] =
                [&self.file, &member.name, &member.peer_ur_ls.join(",")].map(|it| shell_word(it));
            let _ = writeln!(
                text,
                "   ringbolt utl snapshot restore {file} --expect-checksum {checksum} --replace \
                 --etcdutl \"${{ETCDUTL:-etcdutl}}\" --data-dir {folders} --name {name} \
                 --initial-advertise-peer-urls {urls} --initial-cluster {cluster} \
                 --initial-cluster-token {}",
                cluster_token(checksum)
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

/// The token of the cluster that etcd forms from the snapshot with this checksum. Members with
/// different snapshots must not form one cluster.
#[must_use]
pub fn cluster_token(checksum: &str) -> String {
    format!("back-{checksum}")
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
        let (alarms, checksum) = (["CORRUPT"].into(), "c7".to_owned());
        WayBack { file, file_bytes: 90 << 20, revision, checksum, release, members, alarms }.steps()
    }

    #[test]
    fn the_steps_restore_each_voter_and_quote_its_words() {
        let settings = MemberSettings { data_dir: "/a \"b\"".to_owned(), ..Default::default() };
        let mut learner = member("learner", None);
        learner.0.is_learner = true;
        let text = steps(EtcdRelease::V3_6, vec![member("it's", Some(settings)), learner]);
        let commands: Vec<&str> = text.lines().filter(|line| line.starts_with("   ")).collect();
        let expected = concat!(
            r#"   ringbolt utl snapshot restore back.db --expect-checksum c7 --replace "#,
            r#"--etcdutl "${ETCDUTL:-etcdutl}" --data-dir "${DATA_DIR:-/a \"b\"}" "#,
            r"--name 'it'\''s' --initial-advertise-peer-urls 'https://[::1]:2380' ",
            r"--initial-cluster 'it'\''s=https://[::1]:2380' --initial-cluster-token back-c7"
        );
        assert_eq!(
            commands,
            [expected, "   ringbolt ctl move-back --verify back.db --expect-checksum c7"]
        );
        for step in
            ["3. Put etcd 3.6 back", "alarm CORRUPT", "5. The restore leaves out", "6. Prove"]
        {
            assert!(text.contains(step), "{text}");
        }
    }

    #[test]
    fn the_command_of_a_member_that_has_not_answered_needs_its_directory() {
        let text = steps(EtcdRelease::V3_6, vec![member("m1", None)]);
        assert!(text.contains(r#"--data-dir "${DATA_DIR:?}""#), "{text}");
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
