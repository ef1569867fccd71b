//! The API's own description: services, methods and messages with their comments.

use std::sync::LazyLock;

use jeton_wire::DESCRIPTORS;
use prost_reflect::DescriptorPool;

/// Decoded once, since that is slow.
pub static API: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the build wrote these"));
