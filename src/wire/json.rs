//! The messages of the client API as JSON, in the mapping that protobuf defines: bytes as base64,
//! integers of 64 bits as text, enums by name. Fields carry the names of `proto/`; what a message
//! has no field for is skipped, and what has its default is not written.

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};

use super::descriptors::POOL;

/// The two messages of a method.
#[derive(Clone, Debug)]
pub struct Mapping {
    request: MessageDescriptor,
    answer: MessageDescriptor,
}

impl Mapping {
    /// The mapping of a method; none if `proto/` does not have it.
    #[must_use]
    pub fn find(service: &str, method: &str) -> Option<Mapping> {
        let service = POOL.get_service_by_name(service)?;
        let method = service.methods().find(|known| known.name() == method)?;
        Some(Mapping { request: method.input(), answer: method.output() })
    }

    /// Whether its answer is a `RangeResponse`.
    #[must_use]
    pub fn answers_a_range(&self) -> bool {
        self.answer.name() == "RangeResponse"
    }

    /// Reads the requests that stand in `text` one after the other, `count_max` at most; what
    /// comes after those is not looked at.
    ///
    /// # Errors
    /// What is wrong with the first one that is no request of this method.
    pub fn requests(&self, text: &[u8], count_max: usize) -> Result<Vec<Bytes>, serde_json::Error> {
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let mut reader = serde_json::Deserializer::from_slice(text);
        let mut requests = Vec::new();
        while requests.len() < count_max && reader.end().is_err() {
            let kind = self.request.clone();
            let read = DynamicMessage::deserialize_with_options(kind, &mut reader, &options)?;
            requests.push(read.encode_to_vec().into());
        }
        Ok(requests)
    }

    /// Writes an answer after what `out` holds.
    ///
    /// # Errors
    /// The bytes are no answer of this method.
    pub fn answer(&self, answer: Bytes, out: &mut Vec<u8>) -> Result<(), String> {
        let options = SerializeOptions::new().use_proto_field_name(true);
        let read = DynamicMessage::decode(self.answer.clone(), answer);
        let read = read.map_err(|error| error.to_string())?;
        let mut writer = serde_json::Serializer::new(out);
        read.serialize_with_options(&mut writer, &options).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb as pb;

    fn mapping(method: &str) -> Mapping {
        Mapping::find("etcdserverpb.KV", method).expect("a method of the API")
    }

    #[test]
    fn requests_are_read_in_every_form_that_the_mapping_allows() {
        let expect = pb::RangeRequest {
            key: Bytes::from_static(b"\xfb\xff"),
            limit: -3,
            revision: 9,
            sort_order: pb::range_request::SortOrder::Descend.into(),
            keys_only: true,
            ..Default::default()
        };
        let texts = [
            r#"{"key":"+/8=","limit":"-3","revision":9,"sort_order":"DESCEND","keys_only":true}"#,
            r#"{"key":"-_8","limit":-3,"revision":"9","sortOrder":2,"keysOnly":true,"new":[{}]}"#,
            r#" {"key":"+/8","limit":-3.0,"revision":9e0,"sort_order":2,"keys_only":true} rest"#,
        ];
        for text in texts {
            let read = mapping("Range").requests(text.as_bytes(), 1).expect(text);
            let read = pb::RangeRequest::decode(read[0].clone()).expect("a request");
            assert_eq!(read, expect, "{text}");
        }
    }

    #[test]
    fn requests_stand_one_after_the_other() {
        let read = |text: &str| mapping("Put").requests(text.as_bytes(), 3).map(|all| all.len());
        assert_eq!(read("").expect("nothing"), 0);
        assert_eq!(read(" \n").expect("nothing"), 0);
        assert_eq!(read("{}\n{\"lease\":\"1\"}").expect("two"), 2);
        assert_eq!(read("{}{}{}{}").expect("no more than three"), 3);
        let nested = "[".repeat(5_000);
        let wrong = ["{", "{}x", "[]", "1", "{\"key\":1}", "{\"key\":\"*\"}", "{\"lease\":\"a\"}"];
        for text in wrong.into_iter().chain([&*format!("{{\"a\":{nested}")]) {
            assert!(read(text).is_err(), "{}", &text[..text.len().min(20)]);
        }
    }

    #[test]
    fn answers_leave_out_what_is_not_said() {
        let put = pb::PutResponse { header: None, prev_kv: None };
        let answer = pb::TxnResponse {
            header: Some(pb::ResponseHeader { revision: 1 << 60, ..Default::default() }),
            succeeded: true,
            responses: vec![pb::ResponseOp {
                response: Some(pb::response_op::Response::ResponsePut(put)),
            }],
        };
        let mut out = Vec::new();
        mapping("Txn").answer(answer.encode_to_vec().into(), &mut out).expect("an answer");
        let text = concat!(
            r#"{"header":{"revision":"1152921504606846976"},"succeeded":true,"#,
            r#""responses":[{"response_put":{}}]}"#
        );
        assert_eq!(String::from_utf8(out).expect("text"), text);
        let broken = Bytes::from_static(b"\x0a\xff");
        assert!(mapping("Txn").answer(broken, &mut Vec::new()).is_err());
    }
}
