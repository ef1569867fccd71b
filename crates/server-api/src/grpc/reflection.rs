//! gRPC server reflection: serves the API's descriptors to tools.

use super::in_process::LocalService;
use crate::request_memory::SMALL_REQUEST_BYTES;

/// The path prefix of the reflection service's methods.
pub const REFLECTION_PATH_PREFIX: &str = "/grpc.reflection.v1.ServerReflection/";

/// Returns the reflection service and its name.
pub fn reflection() -> (&'static str, LocalService) {
    let service = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(jeton_wire::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    let service = service.expect("the build wrote these descriptors");
    LocalService::named(service.max_decoding_message_size(SMALL_REQUEST_BYTES))
}
