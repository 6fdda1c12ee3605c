//! The Storage service, which etcd does not have.

use bytes::Bytes;

use super::header::Header;
use super::message::{GrpcMessage, generated};
use super::request::decode;
use super::settings::FrontendSettings;
use super::status::Status;
use crate::base::format::StorageFormat;
use crate::wire::call::{FormatAnswer, Request};
use crate::wire::ringbolt as pb;

pub(super) fn format(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    decode(message).map(|pb::FormatRequest {}| Request::Format)
}

pub(super) fn upgrade(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    decode(message).map(|pb::UpgradeRequest {}| Request::UpgradeFormat)
}

pub(super) fn format_response(header: &Header, answer: FormatAnswer) -> GrpcMessage {
    generated(&pb::FormatResponse {
        header: header.message(answer.revision),
        format: answer.format as u32,
        newest: StorageFormat::NEWEST as u32,
        unready: answer.unready,
    })
}
