//! The configuration as fields for the log. Names and formats are etcd's, because tools read them.

use super::args::GivenSettings;
use super::flag::{Flag, FlagValue, Support};
use super::url::Url;
use super::validate::{text_of, uint_of};
use super::{AutoCompaction, Config, go, table};

/// A field's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DescribedValue {
    /// A text.
    Text(String),
    /// A list.
    Texts(Vec<String>),
    /// A number without sign.
    Uint(u64),
    /// A number.
    Int(i64),
    /// True or false.
    Bool(bool),
}

impl Config {
    /// Names and values of all settings in use.
    #[must_use]
    pub fn describe(&self) -> Vec<(&'static str, DescribedValue)> {
        let is_shown = |flag: &&Flag| {
            let is_left_out =
                ["config-file", "cores", "discovery-password", "version"].contains(&flag.name);
            flag.support != Support::Hidden && !is_left_out
        };
        let flags = table::GROUPS.iter().flat_map(|(_, flags)| flags.iter()).filter(is_shown);
        let mut fields: Vec<_> = flags.map(|flag| (flag.name, self.shown(flag))).collect();
        let settings = &self.settings;
        let member_dir = self.data_dir.join("member").display().to_string();
        fields.extend([
            ("member-dir", DescribedValue::Text(member_dir)),
            ("wal-dir-dedicated", shown(settings, "wal-dir")),
            ("local-address", DescribedValue::Text(String::new())),
            (
                "initial-corrupt-check",
                DescribedValue::Bool(self.gates.is_on("InitialCorruptCheck")),
            ),
            ("corrupt-check-time-interval", shown(settings, "corrupt-check-time")),
            ("compact-check-time-interval", shown(settings, "compact-hash-check-time")),
            ("auto-compaction-interval", DescribedValue::Text(retention(self.auto_compaction))),
            ("downgrade-check-interval", shown(settings, "downgrade-check-time")),
        ]);
        fields
    }

    /// Free space above which etcd would defragment at start; 0 means never.
    #[must_use]
    pub fn defrag_threshold_bytes(&self) -> u64 {
        uint_of(&self.settings, "bootstrap-defrag-threshold-megabytes").saturating_mul(1 << 20)
    }

    /// The value of a flag. Some differ from what was given, or have another format in etcd's log.
    fn shown(&self, flag: &Flag) -> DescribedValue {
        let list = |list: &Option<Vec<String>>| {
            DescribedValue::Texts(list.clone().unwrap_or_else(|| vec!["*".to_owned()]))
        };
        match flag.name {
            "name" => DescribedValue::Text(self.name.clone()),
            "data-dir" => DescribedValue::Text(self.data_dir.display().to_string()),
            "heartbeat-interval" => time(self.heartbeat_ms),
            "election-timeout" => time(self.election_ms),
            "initial-cluster" => DescribedValue::Text(self.group.text()),
            "initial-advertise-peer-urls" => urls(&self.group.advertise_peer),
            "advertise-client-urls" => urls(&self.advertise_client),
            "listen-peer-urls" => urls(&self.listen_peer),
            "listen-client-urls" => urls(&self.listen_client),
            "listen-client-http-urls" => urls(&self.listen_client_http),
            "listen-metrics-urls" => urls(&self.listen_metrics),
            // A password may follow the name.
            "discovery-user" => {
                let user = text_of(&self.settings, flag.name);
                DescribedValue::Text(user.split(':').next().unwrap_or_default().to_owned())
            }
            "cors" => list(&self.cors),
            "host-whitelist" => list(&self.host_whitelist),
            "quota-backend-bytes" => {
                self.quota_bytes.map_or(DescribedValue::Int(-1), DescribedValue::Uint)
            }
            "auto-compaction-retention" => DescribedValue::Text(retention(self.auto_compaction)),
            // As in etcd, the given value is ignored.
            "v2-deprecation" => DescribedValue::Text(flag.default.to_owned()),
            name => shown(&self.settings, name),
        }
    }
}

/// The given value of a flag, or its default.
fn shown(settings: &GivenSettings, name: &str) -> DescribedValue {
    match settings.value(name) {
        FlagValue::Bool(value) => DescribedValue::Bool(value),
        FlagValue::Text(text) => DescribedValue::Text(text),
        FlagValue::Uint(value) => DescribedValue::Uint(value),
        FlagValue::Int(value) => DescribedValue::Int(value),
        FlagValue::Duration(ns) => DescribedValue::Text(go::print_duration(ns)),
        FlagValue::Urls(list) => urls(&list),
        FlagValue::List(list) => DescribedValue::Texts(list),
        FlagValue::Gates(gates) => DescribedValue::Text(gates.text()),
    }
}

fn urls(urls: &[Url]) -> DescribedValue {
    DescribedValue::Texts(urls.iter().map(|url| url.as_str().to_owned()).collect())
}

fn time(ms: u64) -> DescribedValue {
    DescribedValue::Text(duration(ms))
}

fn duration(ms: u64) -> String {
    go::print_duration(i64::try_from(ms.saturating_mul(1_000_000)).unwrap_or(i64::MAX))
}

fn retention(compaction: AutoCompaction) -> String {
    match compaction {
        AutoCompaction::Off => duration(0),
        AutoCompaction::PeriodMs(ms) => duration(ms),
        AutoCompaction::Revisions(count) => count.to_string(),
    }
}

/// A command line that anyone may see.
pub fn without_passwords(words: impl Iterator<Item = String>) -> Vec<String> {
    let mut previous = String::new();
    let hide = |word: String| {
        let previous = std::mem::replace(&mut previous, word.clone());
        // A value stands after its flag, or in the same word after an equals sign.
        let (flag, start) = match word.split_once('=') {
            _ if is_login_flag(&previous) => (&previous[..], 0),
            Some((flag, _)) if is_login_flag(flag) => (flag, flag.len() + 1),
            _ => return word,
        };
        let name_bytes = match flag.ends_with("user") {
            true => word[start..].find(':').map(|colon| colon + 1),
            false => Some(0),
        };
        name_bytes.map_or(word.clone(), |bytes| format!("{}(hidden)", &word[..start + bytes]))
    };
    words.map(hide).collect()
}

fn is_login_flag(word: &str) -> bool {
    word.starts_with('-')
        && matches!(word.trim_start_matches('-'), "discovery-user" | "discovery-password")
}
