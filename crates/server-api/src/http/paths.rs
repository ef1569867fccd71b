//! Derives the HTTP paths of all unary methods from their descriptors, so a new method needs no
//! code here. The streaming pipeline method also gets a path, for [batches](super::batch) of
//! operations.
//!
//! ```text
//!  jeton.v1.TokenService.Rotate             /v1/TokenService/Rotate
//!  jeton.admin.v1.ClusterService.GetStatus  /admin/v1/ClusterService/GetStatus
//! ```

use std::collections::BTreeMap;

use jeton_server_base::access;
use jeton_server_base::calls::descriptors::API;
use prost_reflect::MethodDescriptor;

use super::batch::PIPELINE_METHOD;

/// Prefix of the API's packages.
const PACKAGE_PREFIX: &str = "jeton.";

/// Returns all methods, keyed by HTTP path.
pub(crate) fn methods() -> BTreeMap<String, MethodDescriptor> {
    let mut methods = BTreeMap::new();
    for service in API.services() {
        let Some(package) = service.package_name().strip_prefix(PACKAGE_PREFIX) else { continue };
        for method in service.methods() {
            // Streaming methods get no JSON path, except for the pipeline.
            let is_stream = method.is_client_streaming() || method.is_server_streaming();
            if is_stream && method.full_name() != PIPELINE_METHOD {
                continue;
            }

            let package_path = package.replace('.', "/");
            let path = format!("/{package_path}/{}/{}", service.name(), method.name());
            methods.insert(path, method);
        }
    }
    methods
}

/// Returns the gRPC path for an HTTP path, or `None` if there is no such method.
pub fn to_grpc_path(path: &str) -> Option<String> {
    let (package, method) = match path.strip_prefix("/v1/") {
        Some(method) => ("jeton.v1", method),
        None => ("jeton.admin.v1", path.strip_prefix("/admin/v1/")?),
    };
    let grpc_path = format!("/{package}.{method}");
    access::is_method(&grpc_path).then_some(grpc_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_paths_map_to_their_grpc_methods() {
        for (path, method) in methods() {
            let name = format!("/{}/{}", method.parent_service().full_name(), method.name());
            assert_eq!(to_grpc_path(&path), Some(name));
        }

        for other in ["/livez", "/v1/TokenService/Nothing", "/t/acme/oauth2/revoke"] {
            assert_eq!(to_grpc_path(other), None, "{other}");
        }
    }

    #[test]
    fn unary_methods_have_http_paths_and_streaming_methods_have_none() {
        let methods = methods();
        let request_type_name = |path: &str| methods[path].input().full_name().to_owned();
        assert_eq!(request_type_name("/v1/TokenService/Rotate"), "jeton.v1.RotateRequest");
        let status = "/admin/v1/ClusterService/GetStatus";
        assert_eq!(request_type_name(status), "jeton.admin.v1.GetStatusRequest");
        assert!(!methods.keys().any(|path| path.contains("Watch")), "{:?}", methods.keys());
    }
}
