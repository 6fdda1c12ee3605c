//! The keys of a large Range answer as JSON, written while the client takes them.
//!
//! The general mapping in `wire/json.rs` converts an answer as a whole, which would hold up the
//! core for seconds here. The text of a key has a length that is known without writing it.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::wire::mvccpb::KeyValue;

/// The value of a field.
#[derive(Clone, Copy)]
enum FieldValue<'a> {
    Bytes(&'a [u8]),
    Number(i64),
}

/// The fields that do not have their default value, in the order of their numbers.
fn fields(kv: &KeyValue) -> impl Iterator<Item = (&'static str, FieldValue<'_>)> {
    let all = [
        ("key", FieldValue::Bytes(&kv.key)),
        ("create_revision", FieldValue::Number(kv.create_revision)),
        ("mod_revision", FieldValue::Number(kv.mod_revision)),
        ("version", FieldValue::Number(kv.version)),
        ("value", FieldValue::Bytes(&kv.value)),
        ("lease", FieldValue::Number(kv.lease)),
    ];
    all.into_iter().filter(|(_, it)| !matches!(it, FieldValue::Bytes([]) | FieldValue::Number(0)))
}

/// Bytes that [`write_element`] writes.
pub(super) fn element_len(kv: &KeyValue) -> usize {
    let field_len = |(name, value): (&str, FieldValue<'_>)| {
        let value_len = match value {
            FieldValue::Bytes(bytes) => bytes.len().div_ceil(3) * 4,
            FieldValue::Number(number) => {
                usize::from(number < 0) + number.unsigned_abs().ilog10() as usize + 1
            }
        };
        name.len() + value_len + r#","":"""#.len()
    };
    // The brace before the first field takes the place of that field's comma.
    fields(kv).map(field_len).sum::<usize>().max(1) + ",}".len()
}

/// Writes a comma and a key, as an element of a list that has begun.
pub(super) fn write_element(kv: &KeyValue, out: &mut Vec<u8>) {
    out.extend_from_slice(b",{");
    for (place, (name, value)) in fields(kv).enumerate() {
        let comma = if place == 0 { "" } else { "," };
        let written = match value {
            FieldValue::Bytes(bytes) => {
                write!(out, r#"{comma}"{name}":"{}""#, STANDARD.encode(bytes))
            }
            FieldValue::Number(number) => write!(out, r#"{comma}"{name}":"{number}""#),
        };
        written.expect("a vector grows");
    }
    out.push(b'}');
}
