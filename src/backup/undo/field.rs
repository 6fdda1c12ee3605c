//! Reads single fields of a stored object, whether it is protobuf or JSON. A field is asked for by
//! its number in the one, and by its name in the other.

use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StoredField<'a> {
    Missing,
    /// A message or a text of protobuf.
    Bytes(&'a [u8]),
    Number(u64),
    Json(&'a Value),
}

/// Takes the first field of a message. `None` at its end, and where it is malformed.
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, StoredField<'a>)> {
    let (number, wire_type) = decode_key(rest).ok()?;
    let len = match wire_type {
        WireType::Varint => return Some((number, StoredField::Number(decode_varint(rest).ok()?))),
        WireType::LengthDelimited => usize::try_from(decode_varint(rest).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, StoredField::Bytes(rest.split_off(..len)?)))
}

/// Whether bytes are a series of whole fields.
pub(super) fn is_message(mut rest: &[u8]) -> bool {
    while !rest.is_empty() {
        if take_field(&mut rest).is_none() {
            return false;
        }
    }
    true
}

impl<'a> StoredField<'a> {
    /// The items of a list.
    pub(super) fn all(self, number: u32, name: &str) -> impl Iterator<Item = Self> + use<'a> {
        let (mut rest, items): (&[u8], &[Value]) = match self {
            StoredField::Bytes(message) => (message, &[]),
            StoredField::Json(object) => match &object[name] {
                Value::Null => (&[], &[]),
                Value::Array(items) => (&[], items),
                item => (&[], std::slice::from_ref(item)),
            },
            StoredField::Missing | StoredField::Number(_) => (&[], &[]),
        };
        let fields = std::iter::from_fn(move || take_field(&mut rest));
        let fields = fields.filter_map(move |(own, field)| (own == number).then_some(field));
        fields.chain(items.iter().map(StoredField::Json))
    }

    pub(super) fn get(self, number: u32, name: &str) -> Self {
        self.all(number, name).next().unwrap_or(StoredField::Missing)
    }

    /// A message whose fields JSON has directly in this one.
    pub(super) fn inline(self, number: u32) -> Self {
        if matches!(self, StoredField::Json(_)) { self } else { self.get(number, "") }
    }

    /// The text for a key, if this message has a map of texts. Otherwise it is empty.
    pub(super) fn entry(self, number: u32, name: &str, key: &str) -> &'a str {
        if let StoredField::Json(object) = self {
            return object[name][key].as_str().unwrap_or_default();
        }
        let entry = self.all(number, name).find(|entry| entry.get(1, "").text() == key);
        entry.map_or("", |entry| entry.get(2, "").text())
    }

    /// Empty if it is no text.
    pub(super) fn text(self) -> &'a str {
        match self {
            StoredField::Bytes(bytes) => str::from_utf8(bytes).unwrap_or_default(),
            StoredField::Json(value) => value.as_str().unwrap_or_default(),
            StoredField::Missing | StoredField::Number(_) => "",
        }
    }

    /// 0 if it is no number.
    pub(super) fn number(self) -> u64 {
        match self {
            StoredField::Number(number) => number,
            StoredField::Json(value) => value.as_u64().unwrap_or_default(),
            StoredField::Missing | StoredField::Bytes(_) => 0,
        }
    }

    pub(super) fn is_true(self) -> bool {
        matches!(self, StoredField::Number(1..) | StoredField::Json(Value::Bool(true)))
    }

    /// Protobuf has an empty message for a time that is not set.
    pub(super) fn is_set(self) -> bool {
        !matches!(self, StoredField::Missing | StoredField::Bytes([]))
    }
}
