//! The Insight service, which etcd does not have: `top`, `du` and `slow`.

use bytes::Bytes;

use super::request::decode;
use crate::base::load::{LoadFigure, TopBy, TopQuery};
use crate::base::usage::UsageQuery;
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, generated};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::{Code, Status};
use crate::wire::call::Request;
use crate::wire::insight::{InsightAnswer, InsightFinding, InsightRequest};
use crate::wire::ringbolt as pb;

/// Only so much of a key is counted, so a longer prefix would match nothing.
const PREFIX_BYTES_MAX: usize = 256;

pub(in crate::frontend) fn top(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let pb::TopRequest { session, by, sort, prefix, lifetime_ms } = decode(message)?;
    let by = usize::try_from(by).ok().and_then(|by| TopBy::ALL.get(by).copied());
    let by =
        by.ok_or(Status::fixed(Code::InvalidArgument, "this member does not know such rows"))?;
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(Status::fixed(Code::InvalidArgument, "the prefix is longer than 256 bytes"));
    }
    let query =
        TopQuery { by, sort: LoadFigure::ALL.get(sort as usize).copied(), prefix: prefix.into() };
    let lifetime_ms = lifetime_ms.into();
    Ok(Request::Insight(Box::new(InsightRequest::Top { session, lifetime_ms, query })))
}

pub(in crate::frontend) fn usage(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let pb::UsageRequest { prefix, depth } = decode(message)?;
    let query = UsageQuery { prefix, depth: depth as usize };
    Ok(Request::Insight(Box::new(InsightRequest::Usage(query))))
}

pub(in crate::frontend) fn slow(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    decode(message).map(|pb::SlowRequest {}| Request::Insight(Box::new(InsightRequest::Slow)))
}

pub(in crate::frontend) fn response(header: &Header, answer: InsightAnswer) -> GrpcMessage {
    let header = header.message(answer.revision);
    match answer.finding {
        InsightFinding::Top { counts, interval_ns, members } => {
            let cluster_members = u32::try_from(members).unwrap_or(u32::MAX);
            generated(&pb::TopResponse { header, interval_ns, cluster_members, ..counts.into() })
        }
        InsightFinding::Usage { table, compact } => {
            let response = pb::UsageResponse::from(table);
            generated(&pb::UsageResponse { header, compact_revision: compact.0, ..response })
        }
        InsightFinding::Slow { calls, now } => {
            let calls = calls.into_iter().map(|call| pb::SlowRow {
                age_ns: now.0.saturating_sub(call.at.0),
                took_ns: call.took_ns,
                method: call.path.to_owned(),
                client: call.client.to_string(),
                request: call.request,
                response_bytes: call.response_bytes,
                has_failed: call.has_failed,
            });
            generated(&pb::SlowResponse { header, calls: calls.collect() })
        }
    }
}
