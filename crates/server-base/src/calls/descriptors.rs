//! The protobuf descriptors of the API's services, methods and messages, with their comments.

use std::sync::LazyLock;

use jeton_wire::DESCRIPTORS;
use prost_reflect::DescriptorPool;

/// The API's protobuf descriptors. They are decoded only once, because decoding is slow.
pub static API: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("generated descriptors are valid"));
