//! Puts the services and paths of all protocols together.

use crate::config::Config;
use crate::dispatcher::Dispatcher;
use crate::health::HealthChecks;
use crate::http::oauth::{self, Endpoints};
use crate::http::{JsonApi, Web};
use crate::logging;
use crate::port::Port;
use crate::request_room::{RequestRoom, SMALL_BYTES};
use crate::routes::Routes;
use crate::service::local::LocalService;
use crate::service::methods::Methods;
use crate::service::pipeline::Pipelines;
use crate::service::watch::Watches;
use crate::signals::{self, Transmitter};
use crate::{memory, service};
use jeton_wire::pb::v1::watch_service_server::WatchServiceServer;
use std::sync::Arc;
use tonic_health::pb::health_server::HealthServer;

/// Everything that a started node serves.
pub(super) fn open(
    config: &Config,
    dispatcher: &Arc<Dispatcher>,
    endpoints: Endpoints,
    transmitter: &Arc<Transmitter>,
    health: HealthServer<HealthChecks>,
) -> Port {
    let services = dispatcher.services();
    let bytes_max = config.message_bytes_max;
    let outstanding_max = config.pipeline_outstanding_max;
    let room = Arc::new(RequestRoom::new(memory::for_state() / 2, bytes_max));
    let pipelines = Pipelines {
        dispatcher: dispatcher.clone(),
        outstanding_max,
        message_bytes_max: bytes_max,
        room: room.clone(),
    };
    let sized = Methods::new(services, Some(bytes_max))
        .of(service::revocation::methods)
        .of(service::tenants::methods);
    let others = Methods::new(services, None)
        .of(service::access::methods)
        .of(service::audit::methods)
        .of(service::backup::methods)
        .of(|table| service::cluster::methods(table, logging::newest))
        .of(service::oauth_clients::methods)
        .of(|table| signals::admin::methods(table, Arc::clone(transmitter)))
        .of(service::subjects::methods);
    let watches = WatchServiceServer::new(Watches(services.clone()));
    let streams = [
        LocalService::named(health),
        pipelines.named(),
        LocalService::named(watches.max_decoding_message_size(SMALL_BYTES)),
    ];
    let grpc = Routes::new(dispatcher, bytes_max, &room)
        .with(streams)
        .with(config.reflection.then(crate::service::reflection::reflection))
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
    let others = oauth::routes(endpoints).merge(signals::http::routes(Arc::clone(transmitter)));
    Port { grpc, web: Web::new(api, config.console, others) }
}
