//! The KV service: Range, Put, DeleteRange, Txn, Compact.

use std::sync::Arc;

use bytes::Bytes;

use super::check;
use super::request::{check_size, decode};
use crate::base::Revision;
use crate::base::record::Record;
use crate::frontend::header::Header;
use crate::frontend::message::{GrpcMessage, MessageWriter, field_len, int_len, records_len};
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;
use crate::wire::call::{DeleteRangeAnswer, OpAnswer, PutAnswer, RangeAnswer, Request, TxnAnswer};
use crate::wire::etcdserverpb as pb;

pub(in crate::frontend) fn range(message: Bytes, _: &FrontendSettings) -> Result<Request, Status> {
    let mut request: pb::RangeRequest = decode(message)?;
    check::range(&mut request)?;
    Ok(Request::Range(request))
}

pub(in crate::frontend) fn put(
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<Request, Status> {
    let bytes = message.len();
    let request: pb::PutRequest = decode(message)?;
    check::put(&request)?;
    check_size(bytes, settings)?;
    Ok(Request::Put(request))
}

pub(in crate::frontend) fn delete_range(
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<Request, Status> {
    let bytes = message.len();
    let request: pb::DeleteRangeRequest = decode(message)?;
    check::delete_range(&request)?;
    check_size(bytes, settings)?;
    Ok(Request::DeleteRange(request))
}

pub(in crate::frontend) fn txn(
    message: Bytes,
    settings: &FrontendSettings,
) -> Result<Request, Status> {
    let bytes = message.len();
    let mut request: pb::TxnRequest = decode(message)?;
    check::txn(&mut request, settings.txn_ops_max)?;
    if !check::is_read_only(&request) {
        check_size(bytes, settings)?;
    }
    Ok(Request::Txn(request))
}

pub(in crate::frontend) fn compact(
    message: Bytes,
    _: &FrontendSettings,
) -> Result<Request, Status> {
    Ok(Request::Compact(decode(message)?))
}

// --- answers ------------------------------------------------------------------------------

/// A RangeResponse.
#[must_use]
pub fn range_response(header: &Header, answer: RangeAnswer) -> GrpcMessage {
    let header = header.at(answer.revision);
    let mut writer = MessageWriter::new(header.field_len() + range_len(&answer));
    header.write(&mut writer);
    write_range(&mut writer, answer);
    writer.finish()
}

/// Bytes of a RangeResponse without its header.
pub(in crate::frontend) fn range_len(answer: &RangeAnswer) -> usize {
    kvs_len(answer) + int_len(u64::from(answer.more)) + int_len(answer.count)
}

/// Bytes of the field `kvs`.
pub(in crate::frontend) fn kvs_len(answer: &RangeAnswer) -> usize {
    answer.encoded.bytes() + records_len(&answer.records)
}

/// The fields of a RangeResponse after its header.
pub(in crate::frontend) fn write_range(writer: &mut MessageWriter, answer: RangeAnswer) {
    answer.encoded.fields.into_iter().for_each(|fields| writer.shared(fields));
    writer.records(2, answer.records);
    writer.flag(3, answer.more);
    writer.int(4, answer.count as i64);
}

/// A PutResponse.
#[must_use]
pub fn put_response(header: &Header, answer: PutAnswer) -> GrpcMessage {
    let header = header.at(answer.revision);
    let mut writer =
        MessageWriter::new(header.field_len() + previous_len(answer.previous.as_ref()));
    header.write(&mut writer);
    write_previous(&mut writer, answer.previous);
    writer.finish()
}

fn previous_len(previous: Option<&Arc<Record>>) -> usize {
    previous.map_or(0, |record| field_len(record.kv().len()))
}

fn write_previous(writer: &mut MessageWriter, previous: Option<Arc<Record>>) {
    if let Some(record) = previous {
        writer.records(2, vec![record]);
    }
}

/// A DeleteRangeResponse.
#[must_use]
pub fn delete_range_response(header: &Header, answer: DeleteRangeAnswer) -> GrpcMessage {
    let header = header.at(answer.revision);
    let mut writer = MessageWriter::new(header.field_len() + delete_range_len(&answer));
    header.write(&mut writer);
    write_delete_range(&mut writer, answer);
    writer.finish()
}

fn delete_range_len(answer: &DeleteRangeAnswer) -> usize {
    int_len(answer.deleted) + records_len(&answer.previous)
}

fn write_delete_range(writer: &mut MessageWriter, answer: DeleteRangeAnswer) {
    writer.int(2, answer.deleted as i64);
    writer.records(3, answer.previous);
}

/// A TxnResponse.
#[must_use]
pub fn txn_response(header: &Header, answer: TxnAnswer) -> GrpcMessage {
    // Lengths stand before what they measure: one pass measures all, a second one writes.
    let mut lens = Vec::with_capacity(2 * answer.ops.len());
    let header = header.at(answer.revision);
    let len = header.field_len() + measure_txn(&answer, &mut lens);
    let mut lens = lens.into_iter();
    let mut writer = MessageWriter::new(len);
    header.write(&mut writer);
    write_txn(&mut writer, answer, &mut lens);
    writer.finish()
}

/// Bytes of a header that holds nothing but a revision, as the operations of a txn have it.
fn op_header_len(revision: Revision) -> usize {
    field_len(int_len(revision.0 as u64))
}

fn write_op_header(writer: &mut MessageWriter, revision: Revision) {
    writer.embedded(1, int_len(revision.0 as u64));
    writer.int(3, revision.0);
}

/// Bytes of a TxnResponse without its header. For each operation the lengths of the operation
/// and of the response in it go to `lens`, in the order in which they are written.
fn measure_txn(answer: &TxnAnswer, lens: &mut Vec<usize>) -> usize {
    let mut total = int_len(u64::from(answer.succeeded));
    for op in &answer.ops {
        let at = lens.len();
        lens.push(0);
        let len = match op {
            OpAnswer::Range(range) => op_header_len(range.revision) + range_len(range),
            OpAnswer::Put(put) => op_header_len(put.revision) + previous_len(put.previous.as_ref()),
            OpAnswer::DeleteRange(delete) => {
                op_header_len(delete.revision) + delete_range_len(delete)
            }
            OpAnswer::Txn(nested) => field_len(0) + measure_txn(nested, lens),
        };
        lens[at] = len;
        total += field_len(field_len(len));
    }
    total
}

fn write_txn(writer: &mut MessageWriter, answer: TxnAnswer, lens: &mut std::vec::IntoIter<usize>) {
    writer.flag(2, answer.succeeded);
    for op in answer.ops {
        let len = lens.next().expect("every operation was measured");
        writer.embedded(3, field_len(len));
        match op {
            OpAnswer::Range(range) => {
                writer.embedded(1, len);
                write_op_header(writer, range.revision);
                write_range(writer, range);
            }
            OpAnswer::Put(put) => {
                writer.embedded(2, len);
                write_op_header(writer, put.revision);
                write_previous(writer, put.previous);
            }
            OpAnswer::DeleteRange(delete) => {
                writer.embedded(3, len);
                write_op_header(writer, delete.revision);
                write_delete_range(writer, delete);
            }
            OpAnswer::Txn(nested) => {
                writer.embedded(4, len);
                writer.embedded(1, 0);
                write_txn(writer, nested, lens);
            }
        }
    }
}

#[cfg(test)]
mod tests;
