//! Assembles the services and routes of all protocols.

use std::sync::Arc;

use jeton_server_api::grpc;
use jeton_server_api::grpc::in_process::LocalService;
use jeton_server_api::grpc::method_table::MethodTable;
use jeton_server_api::grpc::pipeline::Pipelines;
use jeton_server_api::grpc::routes::GrpcRoutes;
use jeton_server_api::grpc::watch::Watches;
use jeton_server_api::http::{HttpRouter, JsonApi};
use jeton_server_api::request_room::{RequestRoom, SMALL_BYTES};
use jeton_server_base::resources::memory;
use jeton_server_oauth::endpoints::{self, Endpoints};
use jeton_server_oauth::signals::{self, Transmitter};
use jeton_wire::pb::v1::watch_service_server::WatchServiceServer;
use tonic_health::pb::health_server::HealthServer;

use crate::config::Config;
use crate::health::HealthChecks;
use crate::port::Port;
use crate::process::logging;

/// Builds the gRPC and HTTP routes of a started node.
pub(super) fn open(
    config: &Config,
    endpoints: Endpoints,
    transmitter: &Arc<Transmitter>,
    health: HealthServer<HealthChecks>,
) -> Port {
    let dispatcher = &endpoints.dispatcher;
    let services = dispatcher.services();
    let cluster = services.node.cluster();
    let bytes_max = config.message_bytes_max;
    let outstanding_max = config.pipeline_outstanding_max;
    let room = Arc::new(RequestRoom::new(memory::for_state() / 2, bytes_max));
    let pipelines = Pipelines {
        dispatcher: dispatcher.clone(),
        outstanding_max,
        message_bytes_max: bytes_max,
        room: room.clone(),
    };
    let sized = MethodTable::new(services, Some(bytes_max))
        .of(grpc::wait_for_all::methods)
        .of(grpc::admin::tenants::methods);
    let others = MethodTable::new(services, None)
        .of(grpc::admin::access::methods)
        .of(grpc::admin::audit::methods)
        .of(grpc::admin::backup::methods)
        .of(|table| grpc::admin::cluster::methods(table, logging::newest))
        .of(endpoints::admin::methods)
        .of(|table| signals::admin::methods(table, Arc::clone(transmitter)))
        .of(grpc::browse::methods)
        .of(grpc::subjects::methods);
    let watches = WatchServiceServer::new(Watches(services.clone()));
    let streams = [
        LocalService::named(health),
        pipelines.named(),
        LocalService::named(watches.max_decoding_message_size(SMALL_BYTES)),
    ];
    let grpc = GrpcRoutes::new(dispatcher, bytes_max, &room)
        .with(streams)
        .with(config.reflection.then(grpc::reflection::reflection))
        .with(sized.services())
        .with(others.services());
    let own = grpc.clone();
    let in_process = LocalService::from_fn(move |request| own.answer(request));
    let api = JsonApi {
        dispatcher: dispatcher.clone(),
        grpc: in_process,
        json_bytes_max: bytes_max,
        room,
    };
    let others = endpoints::routes(endpoints).merge(signals::http::routes(Arc::clone(transmitter)));
    Port {
        cluster: cluster.to_string().into(),
        grpc,
        web: HttpRouter::new(api, config.console, others),
    }
}
