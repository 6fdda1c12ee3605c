//! The gateway: calls of the client API in JSON, for clients without gRPC. A request becomes
//! the message that a gRPC client would have sent and goes its way from there; only the answers
//! are written differently.

use bytes::{Buf, Bytes};
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue,
};
use http::{Response, StatusCode};
use prost::Message as _;

use super::message::{GrpcMessage, PREFIX_BYTES};
use super::methods::{self, Flow, METHODS, Method};
use super::settings::FrontendSettings;
use super::status::{Code, Status};
use crate::base::limits::{BULK_SLICE_BYTES, JSON_REQUESTS_MAX};
use crate::wire::etcdserverpb::RangeResponse;
use crate::wire::json::Mapping;

/// The largest request or single answer that a core converts itself.
pub(super) const JSON_ON_CORE_BYTES_MAX: usize = 32 << 10;

/// Paths below `/v3/`, and the service and method of each.
const ROUTES: [(&str, &str, &str); 51] = [
    ("kv/range", "etcdserverpb.KV", "Range"),
    ("kv/put", "etcdserverpb.KV", "Put"),
    ("kv/deleterange", "etcdserverpb.KV", "DeleteRange"),
    ("kv/txn", "etcdserverpb.KV", "Txn"),
    ("kv/compaction", "etcdserverpb.KV", "Compact"),
    ("watch", "etcdserverpb.Watch", "Watch"),
    ("lease/grant", "etcdserverpb.Lease", "LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease", "LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster", "MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster", "MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster", "MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster", "MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster", "MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance", "Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance", "Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance", "Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance", "Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance", "HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance", "Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance", "MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance", "Downgrade"),
    ("auth/enable", "etcdserverpb.Auth", "AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth", "AuthDisable"),
    ("auth/status", "etcdserverpb.Auth", "AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth", "Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth", "UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth", "UserGet"),
    ("auth/user/list", "etcdserverpb.Auth", "UserList"),
    ("auth/user/delete", "etcdserverpb.Auth", "UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth", "UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth", "UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth", "UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth", "RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth", "RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth", "RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth", "RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth", "RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth", "RoleRevokePermission"),
    ("election/campaign", "v3electionpb.Election", "Campaign"),
    ("election/proclaim", "v3electionpb.Election", "Proclaim"),
    ("election/leader", "v3electionpb.Election", "Leader"),
    ("election/observe", "v3electionpb.Election", "Observe"),
    ("election/resign", "v3electionpb.Election", "Resign"),
    ("lock/lock", "v3lockpb.Lock", "Lock"),
    ("lock/unlock", "v3lockpb.Lock", "Unlock"),
];

/// The part of a path that names a call; none if the path is not the gateway's.
fn call_of(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

/// Whether a path is the gateway's.
#[must_use]
pub fn is_call(path: &str) -> bool {
    call_of(path).is_some()
}

/// The number of the method that a request calls.
///
/// # Errors
/// There is none under this path, or it is not called this way.
pub fn find(http_method: &http::Method, path: &str) -> Result<usize, Status> {
    let call = call_of(path).unwrap_or_default();
    let route = ROUTES.iter().find(|(known, ..)| *known == call);
    let method = route.and_then(|(_, service, name)| {
        METHODS.iter().position(|method| (method.service, method.name) == (*service, *name))
    });
    match method {
        None => Err(Status::fixed(Code::NotFound, "Not Found")),
        Some(_) if http_method != http::Method::POST => {
            Err(Status::fixed(Code::Unimplemented, "Method Not Allowed"))
        }
        Some(method) => Ok(method),
    }
}

/// The answer to a call that is not even begun.
#[must_use]
pub fn refusal(status: &Status, headers: HeaderMap) -> Response<Bytes> {
    let text = error_text(status);
    let head = head(http_status(status.code), headers, Some(text.len()));
    head.map(|()| text.into())
}

/// An answer that is not written as JSON.
pub(super) const ANSWER_TOO_LARGE: Status = Status::fixed(
    Code::ResourceExhausted,
    "the answer is too large for JSON: ask for less at once or watch with \"fragment\", use gRPC, \
     or raise --answer-buffer-bytes",
);

/// How a call in JSON is answered.
#[derive(Clone, Debug)]
pub(super) struct JsonAnswers {
    mapping: Mapping,
    /// Whether several answers may come, each on a line of its own.
    pub(super) is_stream: bool,
    headers: HeaderMap,
    /// Bytes of the only answer.
    bytes: Option<usize>,
}

impl JsonAnswers {
    pub(super) fn new(mapping: Mapping, is_stream: bool, headers: HeaderMap) -> JsonAnswers {
        JsonAnswers { mapping, is_stream, headers, bytes: None }
    }

    /// The answers of a method, with its path and how its messages flow.
    ///
    /// # Errors
    /// It has no JSON, since this build does not serve it.
    pub(super) fn find(method: usize) -> Result<(JsonAnswers, &'static str, Flow), Status> {
        let Method { service, name, path, flow, .. } = METHODS[method];
        let mapping = Mapping::find(service, name).ok_or_else(|| methods::unimplemented(path))?;
        let is_stream = flow != Flow::Unary;
        let answers = JsonAnswers { mapping, is_stream, headers: HeaderMap::new(), bytes: None };
        Ok((answers, path, flow))
    }

    /// Writes the message of a gRPC call as JSON.
    pub(super) fn message(
        &mut self,
        mut message: GrpcMessage,
        settings: &FrontendSettings,
    ) -> Result<GrpcMessage, Status> {
        let is_list = self.mapping.answers_a_range() && message.remaining() > BULK_SLICE_BYTES;
        if !is_list && message.remaining() > settings.json_answer_bytes_max() {
            return Err(ANSWER_TOO_LARGE);
        }
        let mut answer = message.take(usize::MAX);
        answer.advance(PREFIX_BYTES);
        if is_list {
            return self.list(answer);
        }
        self.text(answer).map(|text| GrpcMessage::text(text.into()))
    }

    /// Writes the answer to a Range, but for its keys after the first: those are written as they
    /// are sent.
    fn list(&mut self, answer: Bytes) -> Result<GrpcMessage, Status> {
        let answer = RangeResponse::decode(answer);
        let mut answer = answer.map_err(|error| Status::new(Code::Internal, error.to_string()))?;
        let mut kvs = std::mem::take(&mut answer.kvs).into_iter();
        answer.kvs.extend(kvs.next());
        let mut head = Bytes::from(self.text(answer.encode_to_vec().into())?);
        // The keys are the only list in the answer.
        let end = head.iter().rposition(|byte| *byte == b']').unwrap_or(head.len());
        let tail = head.split_off(end);
        let text = GrpcMessage::json_list(head, kvs, tail);
        self.bytes = Some(text.remaining());
        Ok(text)
    }

    /// Writes an answer as JSON.
    pub(super) fn text(&mut self, answer: Bytes) -> Result<Vec<u8>, Status> {
        let mut text = Vec::with_capacity(answer.len() * 3 / 2 + 64);
        if self.is_stream {
            text.extend_from_slice(b"{\"result\":");
        }
        let written = self.mapping.answer(answer, &mut text);
        written.map_err(|error| Status::new(Code::Internal, error))?;
        if self.is_stream {
            text.extend_from_slice(b"}\n");
        } else {
            self.bytes = Some(text.len());
        }
        Ok(text)
    }

    /// Reads the messages that a client has written as JSON: one, or as many as there are.
    pub(super) fn requests(
        &self,
        text: &[u8],
        many: bool,
        settings: &FrontendSettings,
    ) -> Result<Vec<Bytes>, Status> {
        requests(&self.mapping, text, many, settings)
    }

    /// What precedes answers.
    pub(super) fn head(&mut self) -> Response<()> {
        head(StatusCode::OK, std::mem::take(&mut self.headers), self.bytes)
    }

    /// What ends the call: the head, if none was sent, and the last bytes.
    pub(super) fn end(&mut self, status: &Status) -> (Response<()>, Bytes) {
        let text = match (status.code, self.is_stream) {
            (Code::Ok, _) => String::new(),
            (_, false) => error_text(status),
            (_, true) => format!("{{\"error\":{}}}\n", error_text(status)),
        };
        let headers = std::mem::take(&mut self.headers);
        (head(http_status(status.code), headers, Some(text.len())), text.into())
    }
}

fn head(status: StatusCode, mut headers: HeaderMap, bytes: Option<usize>) -> Response<()> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(bytes) = bytes {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes));
    }
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

fn error_text(status: &Status) -> String {
    let message = serde_json::Value::from(&*status.message);
    format!("{{\"code\":{},\"message\":{message}}}", status.code as u8)
}

/// The HTTP status that says most of what a gRPC code says.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        // nginx's number for a client that went away; the client never reads it.
        Code::Canceled => StatusCode::from_u16(499).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The metadata that the headers of a request in JSON stand for.
pub(super) fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str() {
            "authorization" => Some(AUTHORIZATION),
            "grpc-timeout" => Some(name.clone()),
            other => other
                .strip_prefix("grpc-metadata-")
                .and_then(|name| HeaderName::from_bytes(name.as_bytes()).ok())
                // How the message is written is not the client's to say.
                .filter(|name| !matches!(name.as_str(), "content-type" | "grpc-encoding")),
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// The messages of a text: one, or as many as it holds.
pub(super) fn requests(
    mapping: &Mapping,
    text: &[u8],
    many: bool,
    settings: &FrontendSettings,
) -> Result<Vec<Bytes>, Status> {
    let count_max = if many { JSON_REQUESTS_MAX + 1 } else { 1 };
    let mut requests = mapping.requests(text, count_max).map_err(|error| {
        let text = format!("the request's body is not the JSON of this call: {error}");
        Status::new(Code::InvalidArgument, text)
    })?;
    if requests.len() > JSON_REQUESTS_MAX {
        let text = format!("a request in JSON holds {JSON_REQUESTS_MAX} messages at most");
        return Err(Status::new(Code::InvalidArgument, text));
    }
    if requests.is_empty() && !many {
        requests.push(Bytes::new());
    }
    let bytes_max = settings.message_bytes_max();
    match requests.iter().find(|request| request.len() > bytes_max) {
        Some(request) => Err(Status::message_too_large(request.len(), bytes_max)),
        None => Ok(requests),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::methods::Serve;

    #[test]
    fn every_method_of_etcd_but_streamed_ranges_and_health_has_a_path() {
        for method in METHODS.iter().filter(|method| !method.service.starts_with("ringbolt.")) {
            let mut routes = ROUTES.iter();
            let has_route =
                routes.any(|(_, service, name)| (*service, *name) == (method.service, method.name));
            let has_none = method.name == "RangeStream" || method.service.ends_with(".Health");
            assert_eq!(has_route, !has_none, "{}", method.path);
            let is_served = !matches!(method.serve, Serve::Absent);
            let has_mapping = Mapping::find(method.service, method.name).is_some();
            assert!(has_mapping || !is_served, "{} is served and has no JSON", method.path);
        }
        for (path, ..) in ROUTES {
            for prefix in ["/v3/", "/v3beta/"] {
                assert!(find(&http::Method::POST, &format!("{prefix}{path}")).is_ok(), "{path}");
            }
        }
    }

    #[test]
    fn what_is_no_call_is_told_so() {
        let cases = [
            (http::Method::POST, "/v3/", Code::NotFound),
            (http::Method::POST, "/v3/kv/range/", Code::NotFound),
            (http::Method::POST, "/v3alpha/kv/range", Code::NotFound),
            (http::Method::GET, "/v3/kv/range", Code::Unimplemented),
        ];
        for (method, path, expect) in cases {
            assert_eq!(find(&method, path).expect_err(path).code, expect, "{path}");
        }
    }

    #[test]
    fn a_large_list_is_the_text_that_the_general_mapping_writes() {
        let kv = |number: i64| crate::wire::mvccpb::KeyValue {
            key: vec![0xfb; 1 + number as usize % 5].into(),
            value: vec![0xff; number as usize % 700].into(),
            create_revision: number,
            mod_revision: 10_i64.pow(number as u32 % 19),
            version: number % 11,
            lease: [0, -1, i64::MIN, i64::MAX, 99][number as usize % 5],
        };
        let kvs = (0..1_000).map(kv).chain([Default::default()]).collect();
        let answer = RangeResponse { header: Some(Default::default()), kvs, more: true, count: 7 };
        let (mut json, ..) = JsonAnswers::find(methods::RANGE).expect("it has JSON");
        let expected = json.text(answer.encode_to_vec().into()).expect("an answer");
        let message = super::super::message::generated(&answer);
        let mut message = json.message(message, &FrontendSettings::default()).expect("an answer");
        assert_eq!((message.remaining(), json.bytes), (expected.len(), Some(expected.len())));
        let mut text = Vec::new();
        while message.remaining() > 0 {
            text.extend(message.take(333));
        }
        assert!(text == expected);
    }

    #[test]
    fn headers_become_metadata() {
        let pairs = [
            ("authorization", "token"),
            ("cookie", "secret"),
            ("content-type", "application/json"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-content-type", "text/plain"),
            ("grpc-timeout", "1S"),
        ];
        let pair = |(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let metadata = metadata(&pairs.into_iter().map(pair).collect());
        let expect = [("authorization", "token"), ("hasleader", "true"), ("grpc-timeout", "1S")];
        assert_eq!(metadata, expect.into_iter().map(pair).collect::<HeaderMap>());
    }
}
