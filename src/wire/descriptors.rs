//! Descriptors of the messages of `proto/`, for code that handles any of them.

use std::sync::LazyLock;

use prost::{Message, Name};
use prost_reflect::{DescriptorPool, DynamicMessage};

/// The descriptors of all messages and services.
pub static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let descriptors = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    DescriptorPool::decode(&descriptors[..]).expect("the build wrote descriptors")
});

/// A message as a list of its fields.
#[must_use]
pub fn dynamic<M: Message + Name>(message: &M) -> DynamicMessage {
    let descriptor = POOL.get_message_by_name(&M::full_name()).expect("every message is described");
    DynamicMessage::decode(descriptor, &message.encode_to_vec()[..]).expect("a message reads back")
}
