//! The Storage service, which etcd does not have.

use bytes::Bytes;

use super::request::decode;
use crate::base::format::StorageFormat;
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, generated};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;
use crate::wire::call::{FormatAnswer, Request};
use crate::wire::ringbolt as pb;

pub(in crate::frontend) fn format(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    decode(message).map(|pb::FormatRequest {}| Request::Format)
}

pub(in crate::frontend) fn upgrade(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    decode(message).map(|pb::UpgradeRequest {}| Request::UpgradeFormat)
}

pub(in crate::frontend) fn format_response(header: &Header, answer: FormatAnswer) -> GrpcMessage {
    generated(&pb::FormatResponse {
        header: header.message(answer.revision),
        format: answer.format as u32,
        newest: StorageFormat::NEWEST as u32,
        unready: answer.unready.iter().map(|member| member.0).collect(),
        settings: Some((*answer.settings).clone()),
    })
}
