//! Generates gRPC clients and servers from the .proto files. The generated methods only encode and
//! decode messages, and share the transport code in `src/rpc.rs`.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use prost_build::{Method, Service, ServiceGenerator};
use prost_types::FileDescriptorProto;

/// Generates a gRPC client, a server and a server trait for each service. The server and its trait
/// omit the methods that are listed in `src/operation.rs`, because those are dispatched separately.
pub struct GrpcGenerator {
    /// The protobuf type names of the request messages of all API operations.
    operations: BTreeSet<String>,
}

impl GrpcGenerator {
    pub fn new(files: &[FileDescriptorProto]) -> Self {
        let messages = files.iter().filter(|file| file.package() == "jeton.v1");
        let operation = messages
            .flat_map(|file| &file.message_type)
            .find(|message| message.name() == "Operation")
            .expect("the API has operations");
        let requests = operation.field.iter().filter_map(|field| field.type_name.clone());
        Self { operations: requests.collect() }
    }
}

impl ServiceGenerator for GrpcGenerator {
    fn generate(&mut self, service: Service, out: &mut String) {
        let full_name = format!("{}.{}", service.package, service.proto_name);
        let result = write_client(&service, &full_name, out).and_then(|()| {
            let methods = service.methods.iter();
            let methods =
                methods.filter(|method| !self.operations.contains(&method.input_proto_type));
            let methods: Vec<&Method> = methods.collect();
            if methods.is_empty() {
                Ok(())
            } else {
                write_server(&service, &full_name, &methods, out)
            }
        });
        result.expect("writing to a String cannot fail");
    }
}

fn module_name(service: &Service) -> String {
    let mut name = String::new();
    for letter in service.name.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Returns the name of the function in `src/rpc` that performs this kind of call.
fn call_kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, _) => "streaming",
    }
}

fn write_client(service: &Service, full_name: &str, out: &mut String) -> std::fmt::Result {
    let module = module_name(service);
    let name = &service.name;

    write!(
        out,
        "pub mod {module}_client {{
            use crate::rpc::client::*;
            /// Calls `{full_name}`.
            #[derive(Debug, Clone)]
            pub struct {name}Client<T>(RpcClient<T>);
            impl<T: Connection> {name}Client<T> {{
                pub fn new(connection: T) -> Self {{ Self(RpcClient::new(connection)) }}
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(bytes))
                }}"
    )?;

    // Add one client method for each gRPC method.
    for method in &service.methods {
        let Method { name, proto_name, input_type, output_type, .. } = method;
        let (request_bound, conversion) = if method.client_streaming {
            ("IntoStreamingRequest<Message = ", "into_streaming_request")
        } else {
            ("IntoRequest<", "into_request")
        };
        let response_type = if method.server_streaming {
            format!("Streaming<super::{output_type}>")
        } else {
            format!("super::{output_type}")
        };
        let call_kind = call_kind(method);

        write!(
            out,
            "
                pub fn {name}(
                    &mut self,
                    request: impl {request_bound}super::{input_type}>,
                ) -> ResponseFuture<{response_type}> {{
                    self.0.{call_kind}(\"/{full_name}/{proto_name}\", request.{conversion}())
                }}"
        )?;
    }
    out.push_str("}}\n");

    // Associate the request type of each unary method with its response type and path.
    for method in service.methods.iter().filter(|method| call_kind(method) == "unary") {
        let Method { proto_name, input_type, output_type, .. } = method;
        writeln!(
            out,
            "impl crate::rpc::client::UnaryRequest for {input_type} {{
                type Response = {output_type};
                const PATH: &'static str = \"/{full_name}/{proto_name}\";
            }}"
        )?;
    }
    Ok(())
}

fn write_server(
    service: &Service,
    full_name: &str,
    methods: &[&Method],
    out: &mut String,
) -> std::fmt::Result {
    let module = module_name(service);
    let name = &service.name;

    // Each method needs a declaration in the trait, and a match arm that routes its path.
    let mut trait_items = String::new();
    let mut match_arms = String::new();
    for method in methods {
        let Method { name, proto_name, input_type, output_type, .. } = method;
        let mut response_type = format!("super::{output_type}");
        if method.server_streaming {
            write!(
                trait_items,
                "type {proto_name}Stream: Stream<Item = Result<{response_type}, Status>> + Send + \
                 'static;"
            )?;
            response_type = format!("Self::{proto_name}Stream");
        }

        let request = if method.client_streaming {
            format!("Streaming<super::{input_type}>")
        } else {
            format!("super::{input_type}")
        };

        let call_kind = call_kind(method);
        write!(
            trait_items,
            "async fn {name}(&self, request: Request<{request}>)
                -> Result<Response<{response_type}>, Status>;"
        )?;
        write!(
            match_arms,
            "\"/{full_name}/{proto_name}\" => {{
                self.limits.{call_kind}(request, move |it| async move {{ inner.{name}(it).await }})
            }}"
        )?;
    }

    write!(
        out,
        "pub mod {module}_server {{
            use crate::rpc::server::*;
            /// Answers `{full_name}`.
            #[async_trait]
            pub trait {name}: Send + Sync + 'static {{ {trait_items} }}
            /// Takes its calls.
            #[derive(Debug)]
            pub struct {name}Server<T> {{ inner: Arc<T>, limits: Limits }}
            impl<T> {name}Server<T> {{
                pub fn new(inner: T) -> Self {{
                    Self {{ inner: Arc::new(inner), limits: Limits::default() }}
                }}
                pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
                    self.limits.message_bytes_max = Some(bytes);
                    self
                }}
            }}
            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{
                    Self {{ inner: Arc::clone(&self.inner), limits: self.limits }}
                }}
            }}
            impl<T: {name}> Service<http::Request<Body>> for {name}Server<T> {{
                type Response = http::Response<Body>;
                type Error = Infallible;
                type Future = BoxFuture<Self::Response, Infallible>;
                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {{
                    Poll::Ready(Ok(()))
                }}
                fn call(&mut self, request: http::Request<Body>) -> Self::Future {{
                    let inner = Arc::clone(&self.inner);
                    match request.uri().path() {{ {match_arms} _ => unknown_method() }}
                }}
            }}
            impl<T> NamedService for {name}Server<T> {{
                const NAME: &'static str = \"{full_name}\";
            }}
        }}\n"
    )
}
