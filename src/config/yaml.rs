//! The configuration file: YAML whose keys are flag names, some of them in sections.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::args::{self, FlagTarget, GivenSettings};
use super::document::{self, Map, Scalar, YamlNode};
use super::flag::{Flag, FlagKind, FlagValue};
use super::{Exit, Warning};

/// Keys whose path in the file differs from the flag's name.
const PLACES: [(&str, &str); 36] = [
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
    // etcd ignores these two. Here they work, so that revoked certificates are refused.
    ("client-crl-file", "client-crl-file"),
    ("peer-crl-file", "peer-crl-file"),
];

/// Flags that a file cannot set. etcd's own sample file has an invalid value for the last one.
const FLAG_ONLY: [&str; 3] = ["config-file", "version", "discovery-fallback"];

/// Reads a file's bytes into settings.
pub(super) fn read(
    path: &str,
    bytes: &[u8],
    settings: &mut GivenSettings,
    warnings: &mut Vec<Warning>,
) -> Result<(), Exit> {
    let refuse =
        |why: String| Exit::Refuse { message: why, fields: vec![("config-file", path.to_owned())] };
    let document = document::text(bytes)
        .and_then(|text| document::parse(&text))
        .map_err(|why| refuse(format!("the configuration file is no YAML: {why}")))?;
    let (keys, replaced) = (BTreeMap::new(), document.replaced);
    let mut reader = SettingsReader { settings, warnings, keys, unknown: Vec::new(), replaced };
    match document.root.as_deref() {
        None | Some(YamlNode::Scalar(Scalar::Null, _)) => reader.warnings.push(
            Warning::new("the configuration file is empty, so all settings have their defaults")
                .field("config-file", path),
        ),
        Some(YamlNode::Map(map)) => reader.section("", map).map_err(refuse)?,
        Some(_) => {
            return Err(refuse("the configuration file holds no keys with values".to_owned()));
        }
    }
    let SettingsReader { unknown, replaced, .. } = reader;
    let (unknown, replaced) = (unknown.join(", "), replaced.join(", "));
    let mut warn = |message: &str, keys: &str| {
        let warning = Warning::new(message).field("config-file", path);
        warnings.push(if keys.is_empty() { warning } else { warning.field("keys", keys) });
    };
    if !unknown.is_empty() {
        warn("the configuration file has unknown keys, which are ignored", &unknown);
    }
    if !replaced.is_empty() {
        warn("the configuration file has duplicate keys; the last value is used", &replaced);
    }
    if document.has_more {
        warn("the configuration file has several documents; only the first one is used", "");
    }
    Ok(())
}

struct SettingsReader<'a> {
    settings: &'a mut GivenSettings,
    warnings: &'a mut Vec<Warning>,
    /// The key that set each flag.
    keys: BTreeMap<&'static str, String>,
    /// Keys that match no flag.
    unknown: Vec<String>,
    /// Keys whose value was replaced by a later one.
    replaced: Vec<String>,
}

impl SettingsReader<'_> {
    /// Reads a map at a path that ends with a dot. Keys ignore case, as in etcd.
    fn section(&mut self, place: &str, map: &Map) -> Result<(), String> {
        for (key, node) in map {
            let name = key.to_ascii_lowercase();
            let inner = format!("{place}{name}.");
            if PLACES.iter().any(|(known, _)| known.starts_with(&inner)) {
                match &**node {
                    YamlNode::Map(map) => self.section(&inner, map)?,
                    YamlNode::Scalar(Scalar::Null, _) => {}
                    _ => {
                        return Err(format!("invalid {place}{key}: it must hold keys with values"));
                    }
                }
                continue;
            }
            self.entry(place, key, node)?;
        }
        Ok(())
    }

    fn entry(&mut self, place: &str, key: &str, node: &Rc<YamlNode>) -> Result<(), String> {
        let path = format!("{place}{key}");
        let name = path.to_ascii_lowercase();
        let placed = PLACES.iter().find(|(known, _)| *known == name).map(|(_, flag)| *flag);
        // At the top level every flag also works under its own name.
        let name = placed.or_else(|| place.is_empty().then_some(&name[..]));
        let found = name.filter(|name| !FLAG_ONLY.contains(name)).and_then(FlagTarget::find);
        let Some((target, is_old)) = found else {
            // By convention such keys only hold anchors.
            let says_nothing = matches!(**node, YamlNode::Scalar(Scalar::Null, _));
            if !says_nothing && !path.starts_with("x-") {
                self.unknown.push(path);
            }
            return Ok(());
        };
        if is_old {
            self.warnings.push(args::experimental(key, target));
        }
        match target {
            FlagTarget::Flag(flag) => {
                if flag.kind != FlagKind::Dropped
                    && let Some(value) = flag.kind.read_yaml(&path, node)?
                {
                    self.set(flag, path, value)?;
                }
                Ok(())
            }
            FlagTarget::Gate(gate) => match &**node {
                YamlNode::Scalar(Scalar::Null, _) => Ok(()),
                YamlNode::Scalar(Scalar::Bool(on), _) => self.settings.set_gate(gate, *on),
                _ => Err(format!("cannot take the value of \"{key}\" as a boolean")),
            },
        }
    }

    /// Sets a flag. Two different keys must not give it different values.
    fn set(&mut self, flag: &'static Flag, path: String, value: FlagValue) -> Result<(), String> {
        let is_old = |path: &str| path.starts_with("experimental-");
        if let Some(other) = self.keys.get(flag.name)
            && self.settings.value(flag.name) != value
        {
            if is_old(&path) && !is_old(other) {
                self.replaced.push(path);
                return Ok(());
            }
            // Keys that differ only in case are sorted by their bytes, and the last one wins.
            if !other.eq_ignore_ascii_case(&path) && !is_old(other) {
                return Err(format!(
                    "{other} and {path} give different values for --{}",
                    flag.name
                ));
            }
            self.replaced.push(other.clone());
        }
        let elsewhere = PLACES.iter().find(|(_, name)| *name == flag.name);
        if let Some((place, _)) = elsewhere
            && !place.eq_ignore_ascii_case(&path)
            && value != flag.default_value()
        {
            self.warnings.push(
                Warning::new(
                    "a key of the configuration file is used, but etcd reads it at another place",
                )
                .field("key", &path)
                .field("place", place),
            );
        }
        self.settings.set(flag, value);
        self.keys.insert(flag.name, path);
        Ok(())
    }
}
