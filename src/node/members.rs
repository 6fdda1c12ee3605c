//! Members as clients see them: checks of a change, and the list.

use crate::base::MemberId;
use crate::base::members::{Member, MemberRole, Members};
use crate::base::reject::Reject;
use crate::config::Url;
use crate::wire::call::MemberRequest;
use crate::wire::etcdserverpb as pb;

/// All addresses of one member together. With more they are refused.
const PEER_URLS_BYTES_MAX: usize = 8 << 10;

/// Checks that other members can dial the addresses in a change of members, and sorts them.
pub(super) fn checked(mut request: MemberRequest) -> Result<MemberRequest, Reject> {
    if let MemberRequest::Add { peer_urls, .. } | MemberRequest::Update { peer_urls, .. } =
        &mut request
    {
        let bytes: usize = peer_urls.iter().map(String::len).sum();
        if peer_urls.is_empty() || bytes > PEER_URLS_BYTES_MAX {
            return Err(Reject::MemberBadUrls);
        }
        let urls = Url::parse_list(&peer_urls.join(",")).map_err(|_| Reject::MemberBadUrls)?;
        *peer_urls = urls.iter().map(|url| url.as_str().to_owned()).collect();
    }
    Ok(request)
}

/// What MemberList says.
#[must_use]
pub fn described(members: &Members) -> Vec<pb::Member> {
    let describe = |(id, member): (MemberId, &Member)| pb::Member {
        id: id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.role == MemberRole::Learner,
    };
    members.iter().map(describe).collect()
}
