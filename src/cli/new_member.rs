//! Finds out who a member without a data directory is: a founder, or a new member of a cluster.

use super::discovery;
use crate::config::{Config, shards_by_rule};
use crate::runtime::names;
use crate::runtime::peers::{Newcomer, ask_founders, is_among_etcds, join, recall};
use crate::runtime::storage::datadir::{DataDir, DataLocation, Inheritance, NewMember};

/// Opens the server's data directory, and makes it first if there is none.
pub(super) fn open(config: &Config, at: DataLocation<'_>, cores: u16) -> Result<DataDir, String> {
    let mut inheritance = Inheritance::default();
    let mut data_dir = DataDir::open(at, || {
        let newcomer = identify(config, cores)?;
        inheritance = newcomer.inheritance;
        Ok(newcomer.member)
    })?;
    if data_dir.is_new {
        data_dir.inherit(inheritance)?;
    }
    Ok(data_dir)
}

/// The identity for a new data directory. The member asks whether its cluster exists before it
/// trusts its flags.
fn identify(config: &Config, cores: u16) -> Result<Newcomer, String> {
    let config = discovered(config)?;
    if config.move_from.is_some() && is_among_etcds(&config) {
        return Err(format!(
            "{} has no data of etcd, and the other members still run etcd: put etcd back on this \
             node, replace the member with `etcdctl member remove` and `member add`, and then swap \
             it again",
            config.data_dir.display()
        ));
    }
    if config.group.existing {
        return join(&config);
    }
    let member = founder(&config, cores)?;
    let found = match member.founders.is_empty() {
        true => recall(&config, member.cluster_id),
        false if config.membership.is_forced => None,
        false => ask_founders(&config, &member),
    };
    Ok(found.unwrap_or(Newcomer { member, inheritance: Inheritance::default() }))
}

/// The identity that the flags give a member that is restored.
pub(super) fn from_flags(config: &Config, cores: u16) -> Result<NewMember, String> {
    founder(&discovered(config)?, cores)
}

fn discovered(config: &Config) -> Result<Config, String> {
    config.unread_members.clone().map_or(Ok(()), Err)?;
    let mut config = config.clone();
    config.group = discovery::group(&config)?;
    Ok(config)
}

fn founder(config: &Config, cores: u16) -> Result<NewMember, String> {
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
