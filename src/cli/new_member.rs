//! Finds out who a member without a data directory is: a founder, or a new member of a cluster.

use super::discovery;
use crate::config::{Config, shards_by_rule};
use crate::runtime::names;
use crate::runtime::peers::{join, recall};
use crate::runtime::storage::datadir::NewMember;

/// The identity for a new data directory. A lone founder first asks whether its cluster exists.
pub(super) fn identify(config: &Config, cores: u16) -> Result<NewMember, String> {
    let member = from_flags(config, cores)?;
    let recalled = member.founders.is_empty().then(|| recall(config, member.cluster_id));
    Ok(recalled.flatten().unwrap_or(member))
}

/// The identity that the flags, or the members that they name, give a new member.
pub(super) fn from_flags(config: &Config, cores: u16) -> Result<NewMember, String> {
    config.unread_members.clone().map_or(Ok(()), Err)?;
    let mut config = config.clone();
    config.group = discovery::group(&config)?;
    if config.group.existing {
        return join(&config);
    }
    let (member_id, cluster_id) = names::patiently(|resolve| config.group.ids(resolve))?;
    let peer_urls = config.group.own_urls().into_iter().map(|url| url.as_str().to_owned());
    let shards = config.shards.unwrap_or_else(|| shards_by_rule(cores));
    let founders = Some(config.group.founders()).filter(|founders| founders.len() > 1);
    Ok(NewMember {
        cluster_id,
        member_id,
        peer_urls: peer_urls.collect(),
        shards,
        founders: founders.unwrap_or_default(),
        has_joined: false,
    })
}
