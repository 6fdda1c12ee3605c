//! HTTP on the peer port: what tools read there.

use http::{HeaderValue, Method, StatusCode};
use serde_json::json;

use super::super::http_call::{HttpContinuation, HttpStep};
use super::reply::{CorsOrigin, HttpReply};
use crate::wire::call::{Answer, Reply, Request};

/// What the peer port tells beside the list of members.
#[derive(Clone, Debug)]
pub struct PeerSite {
    /// The cluster's ID.
    pub cluster_id: u64,
    /// The time of day in RFC 3339.
    pub now: fn() -> String,
}

impl PeerSite {
    pub(super) fn route(&self, method: &Method, path: &str, version: String) -> HttpStep {
        let response = match path {
            "/members" | "/version" | "/downgrade/enabled" if method != Method::GET => {
                HttpReply::method_not_allowed()
            }
            "/members" => {
                let list = Request::MemberList { linearizable: false };
                return HttpStep::Ask(list, Box::new(MemberList { cluster_id: self.cluster_id }));
            }
            "/version" => HttpReply::json("application/json", version),
            "/downgrade/enabled" => HttpReply::text("false".to_owned()),
            "/raft/probing" => {
                HttpReply::text(format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", (self.now)()))
            }
            _ => HttpReply::not_found(),
        };
        HttpStep::Done(response.with_origin(&CorsOrigin::Unsaid))
    }
}

/// Waits for the list.
struct MemberList {
    cluster_id: u64,
}

impl HttpContinuation for MemberList {
    fn resume(self: Box<Self>, reply: Reply) -> HttpStep {
        let members = match reply {
            Ok(Answer::MemberList(members)) => members,
            // The member is busy, or stops.
            _ => {
                let text = "the member does not answer; ask again";
                let response = HttpReply::error(StatusCode::SERVICE_UNAVAILABLE, text);
                return HttpStep::Done(response.with_origin(&CorsOrigin::Unsaid));
            }
        };
        let members = members.into_iter().map(|member| {
            let mut shown = json!({ "id": member.id, "peerURLs": member.peer_ur_ls });
            if member.is_learner {
                shown["isLearner"] = true.into();
            }
            if !member.name.is_empty() {
                shown["name"] = member.name.into();
            }
            if !member.client_ur_ls.is_empty() {
                shown["clientURLs"] = member.client_ur_ls.into();
            }
            shown
        });
        let text = serde_json::Value::Array(members.collect()).to_string() + "\n";
        let mut response =
            HttpReply::json("application/json", text).with_origin(&CorsOrigin::Unsaid);
        let id = HeaderValue::try_from(format!("{:x}", self.cluster_id)).expect("hex digits");
        response.headers_mut().insert("x-etcd-cluster-id", id);
        HttpStep::Done(response)
    }
}
