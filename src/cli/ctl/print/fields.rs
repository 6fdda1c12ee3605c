//! The form by fields: one `"Name" : value` on each line.

use std::fmt::{Display, Write as _};

use super::Printable;
use super::json::{self, Json};
use crate::cli::ctl::quote::quoted;
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::response_op::Response;
use crate::wire::mvccpb::KeyValue;

/// Lines that are being written.
#[derive(Debug)]
pub(in crate::cli::ctl) struct FieldLines {
    out: String,
    is_hex: bool,
}

impl FieldLines {
    pub(in crate::cli::ctl) fn new(is_hex: bool) -> FieldLines {
        FieldLines { out: String::new(), is_hex }
    }

    pub(in crate::cli::ctl) fn into_bytes(self) -> Vec<u8> {
        self.out.into_bytes()
    }

    /// A value that shows itself.
    pub(in crate::cli::ctl) fn plain(&mut self, name: &str, value: impl Display) {
        // Writing into a string cannot fail.
        let _ = writeln!(self.out, "\"{name}\" : {value}");
    }

    pub(in crate::cli::ctl) fn text(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.plain(name, quoted(value.as_ref()));
    }

    fn texts(&mut self, name: &str, values: &[String]) {
        let values: Vec<String> = values.iter().map(|value| quoted(value.as_bytes())).collect();
        self.plain(name, values.join(" "));
    }

    /// The ID of a member or group.
    pub(in crate::cli::ctl) fn member(&mut self, name: &str, id: u64) {
        if self.is_hex { self.plain(name, format_args!("{id:x}")) } else { self.plain(name, id) }
    }

    fn lease(&mut self, name: &str, id: i64) {
        if self.is_hex { self.plain(name, format_args!("{id:016x}")) } else { self.plain(name, id) }
    }

    pub(in crate::cli::ctl) fn end(&mut self) {
        self.out.push('\n');
    }

    pub(in crate::cli::ctl) fn header(&mut self, header: Option<&pb::ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.member("ClusterID", header.cluster_id);
        self.member("MemberID", header.member_id);
        // Some answers have none.
        if header.revision > 0 {
            self.plain("Revision", header.revision);
        }
        self.plain("RaftTerm", header.raft_term);
    }

    fn kv(&mut self, prefix: &str, kv: &KeyValue) {
        self.text(&format!("{prefix}Key"), &kv.key);
        self.plain(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.plain(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.plain(&format!("{prefix}Version"), kv.version);
        self.text(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }
}

impl FieldLines {
    fn members(&mut self, members: &[pb::Member]) {
        for member in members {
            self.member("ID", member.id);
            self.text("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| self.text("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| self.text("ClientURL", url));
            self.plain("IsLearner", member.is_learner);
            self.end();
        }
    }

    pub(in crate::cli::ctl) fn status(&mut self, endpoint: &str, status: &pb::StatusResponse) {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        self.header(status.header.as_ref());
        self.text("Version", &status.version);
        self.text("StorageVersion", &status.storage_version);
        self.plain("DBSize", status.db_size);
        self.plain("DBSizeInUse", status.db_size_in_use);
        self.plain("DBSizeQuota", status.db_size_quota);
        self.plain("Leader", status.leader);
        self.plain("IsLearner", status.is_learner);
        self.plain("RaftIndex", status.raft_index);
        self.plain("RaftAppliedIndex", status.raft_applied_index);
        self.plain("Errors", format_args!("[{}]", status.errors.join(" ")));
        self.text("Endpoint", endpoint);
        self.text("DowngradeTargetVersion", &downgrade.target_version);
        self.plain("DowngradeEnabled", downgrade.enabled);
        self.end();
    }
}

/// `fields` of a message: its header, and what the block writes. After it, where Go's client has a
/// type of its own for the message, how that one looks in JSON.
macro_rules! fields {
    ($($message:ident => |$answer:ident, $out:ident| $more:block $($json:path)?;)*) => {
        $(impl Printable for pb::$message {
            fn fields(&self, $out: &mut FieldLines) {
                let $answer = self;
                $out.header($answer.header.as_ref());
                $more
            }

            $(fn json(&self, is_hex: bool) -> Json {
                $json(self, is_hex)
            })?
        })*
    };
}

fields! {
    RangeResponse => |answer, out| {
        answer.kvs.iter().for_each(|kv| out.kv("", kv));
        out.plain("More", answer.more);
        out.plain("Count", answer.count);
    };
    PutResponse => |answer, out| {
        answer.prev_kv.iter().for_each(|kv| out.kv("Prev", kv));
    };
    DeleteRangeResponse => |answer, out| {
        out.plain("Deleted", answer.deleted);
        answer.prev_kvs.iter().for_each(|kv| out.kv("Prev", kv));
    };
    TxnResponse => |answer, out| {
        out.plain("Succeeded", answer.succeeded);
        for part in &answer.responses {
            match &part.response {
                Some(Response::ResponseRange(range)) => range.fields(out),
                Some(Response::ResponsePut(put)) => put.fields(out),
                Some(Response::ResponseDeleteRange(delete)) => delete.fields(out),
                Some(Response::ResponseTxn(txn)) => txn.fields(out),
                None => {}
            }
        }
    };
    WatchResponse => |answer, out| {
        for event in &answer.events {
            out.plain("Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| out.kv("Prev", kv));
            event.kv.iter().for_each(|kv| out.kv("", kv));
        }
    } json::watch;
    LeaseGrantResponse => |answer, out| {
        out.lease("ID", answer.id);
        out.plain("TTL", answer.ttl);
    } json::lease_grant;
    LeaseRevokeResponse => |answer, out| {};
    LeaseKeepAliveResponse => |answer, out| {
        out.lease("ID", answer.id);
        out.plain("TTL", answer.ttl);
    } json::lease_keep_alive;
    LeaseTimeToLiveResponse => |answer, out| {
        out.lease("ID", answer.id);
        out.plain("TTL", answer.ttl);
        out.plain("GrantedTTL", answer.granted_ttl);
        answer.keys.iter().for_each(|key| out.text("Key", key));
    } json::lease_time_to_live;
    LeaseLeasesResponse => |answer, out| {
        answer.leases.iter().for_each(|lease| out.lease("ID", lease.id));
    } json::lease_leases;
    MemberListResponse => |answer, out| {
        out.members(&answer.members);
    } json::members;
    MemberAddResponse => |answer, out| {
        out.members(&answer.members);
    } json::member_add;
    MemberRemoveResponse => |answer, out| {
        out.members(&answer.members);
    } json::members;
    MemberUpdateResponse => |answer, out| {
        out.members(&answer.members);
    } json::members;
    MemberPromoteResponse => |answer, out| {
        out.members(&answer.members);
    } json::members;
    MoveLeaderResponse => |answer, out| {};
    DowngradeResponse => |answer, out| {
        out.text("Version", &answer.version);
    };
    AlarmResponse => |answer, out| {
        for alarm in &answer.alarms {
            out.member("MemberID", alarm.member_id);
            out.plain("AlarmType", alarm.alarm().as_str_name());
            out.end();
        }
    };
    AuthStatusResponse => |answer, out| {
        out.plain("Enabled", answer.enabled);
        out.plain("AuthRevision", answer.auth_revision);
    };
    AuthUserAddResponse => |answer, out| {};
    AuthUserGetResponse => |answer, out| {
        out.texts("Roles", &answer.roles);
    };
    AuthUserListResponse => |answer, out| {
        out.texts("Users", &answer.users);
    };
    AuthUserDeleteResponse => |answer, out| {};
    AuthUserChangePasswordResponse => |answer, out| {};
    AuthUserGrantRoleResponse => |answer, out| {};
    AuthUserRevokeRoleResponse => |answer, out| {};
    AuthRoleAddResponse => |answer, out| {};
    AuthRoleGetResponse => |answer, out| {
        for permission in &answer.perm {
            // Two blanks, as there have always been.
            out.plain("PermType", format_args!(" {}", permission.perm_type().as_str_name()));
            out.text("Key", &permission.key);
            out.text("RangeEnd", &permission.range_end);
        }
    };
    AuthRoleListResponse => |answer, out| {
        out.texts("Roles", &answer.roles);
    };
    AuthRoleDeleteResponse => |answer, out| {};
    AuthRoleGrantPermissionResponse => |answer, out| {};
    AuthRoleRevokePermissionResponse => |answer, out| {};
}
