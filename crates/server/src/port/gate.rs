//! The middleware of the client port. Every gRPC or HTTP request passes these steps in order:
//!
//! 1. **Caller**: its certificate, the key in a header ([`access`]), and its address, which a proxy
//!    may report.
//! 2. **Connections**: a caller that identifies itself gets a slot for its connection
//!    ([`probation`]). If none is free, only a few calls are served at once. The others wait until
//!    another connection closes.
//! 3. **Web pages**: without access control, requests of foreign web pages are refused
//!    ([`WebPages`]).
//! 4. **Start**: a node that has not started reports its status, accepts the request to form a
//!    cluster, and refuses everything else. A started one refuses requests for another cluster.
//! 5. **Deadline**: a call whose deadline has passed is refused ([`deadline`]).
//! 6. **Access**: a caller that may call the method in no tenant is refused before its message is
//!    read.
//! 7. **Backpressure**: callers that don't read their responses get no more listing pages.
//! 8. **Handler**: the protocol decodes the message, and submits each operation for admission.
//!
//! Each step refuses with a [`Failure`]. [`port::refuse`] converts it into the format of the
//! request.

mod newcomer;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use jeton_raft::bootstrap::StartProgress;
use jeton_server_api::grpc::in_process::{LocalService, ResponseFuture};
use jeton_server_api::http::json::Received;
use jeton_server_base::access::{self, Access, CATCH_UP, Caller};
use jeton_server_base::calls::{deadline, failures};
use jeton_server_base::connections::limit::{self, ConnectionSlot, Remote};
use jeton_server_base::connections::proxies::Proxies;
use jeton_server_base::resources::unread_responses::{self, Unread};
use jeton_wire::Failure;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};

use crate::port::web_pages::WebPages;
use crate::port::{self, Port};

/// Prefix of the health service's paths.
const HEALTH: &str = "/grpc.health.v1.Health/";
/// Prefix of the paths of the service that reports the cluster's status, and forms it.
const CLUSTER: &str = "/jeton.admin.v1.ClusterService/";

/// The steps that every HTTP request passes before it is routed.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) health: LocalService,
    /// Reports the cluster's status until the node has started.
    pub(crate) waiting: LocalService,
    pub(crate) progress: Arc<StartProgress>,
    pub(crate) access: Arc<Access>,
    /// The proxies that may report their callers' addresses.
    pub(crate) proxies: Proxies,
    pub(crate) pages: Arc<WebPages>,
    /// The routes, which are set once the node has started.
    pub(crate) open: Arc<OnceLock<Port>>,
}

impl Gate {
    /// Converts the gate into the client port's root service.
    pub(crate) fn service(self) -> LocalService {
        LocalService::from_fn(move |request| {
            port::unread_body::discard_after(request, |request| self.answer(request))
        })
    }

    /// Runs a request through all steps.
    fn answer(&self, mut request: Request<Body>) -> ResponseFuture {
        let slot = request.extensions().get::<Arc<ConnectionSlot>>().cloned();
        if let Some(slot) = slot {
            let caller = Caller::of(request.headers(), &self.remote(&slot, request.headers()));
            request.extensions_mut().insert(Arc::new(caller));
            if !slot.probation().has_passed() {
                return Box::pin(newcomer::answer(self.clone(), slot, request));
            }
        }
        self.answer_within_limit(request)
    }

    /// Runs the steps that follow the connection limit.
    fn answer_within_limit(&self, request: Request<Body>) -> ResponseFuture {
        if !self.access.is_on()
            && let Err(failure) = self.pages.check(&request)
        {
            return refuse(&request, failure);
        }
        let Some(port) = self.open.get() else { return self.answer_before_start(request) };
        if let Err(failure) = port.check_cluster(&request) {
            return refuse(&request, failure);
        }
        if port::is_grpc(&request) && deadline::is_passed(request.headers()) {
            return refuse(&request, deadline::expired());
        }
        let caller = access::caller(request.extensions());
        // Other paths check their callers themselves.
        let admitted = port::method(&request).is_none_or(|method| {
            self.access.check(&method, &caller, None).is_ok() && self.access.knows(&caller)
        });
        if admitted {
            answer_with_room(port, request)
        } else {
            Box::pin(answer_late(port.clone(), Arc::clone(&self.access), caller, request))
        }
    }

    /// Returns the request's remote peer. A proxy may report a different one for each request.
    fn remote(&self, slot: &ConnectionSlot, headers: &HeaderMap) -> Arc<Remote> {
        let remote = &slot.remote;
        let caller = remote.is_proxys.then(|| self.proxies.caller(headers)).flatten();
        caller.map_or_else(|| Arc::clone(remote), |caller| Arc::new(remote.forwarded_for(caller)))
    }

    fn answer_before_start(&self, request: Request<Body>) -> ResponseFuture {
        if !port::is_grpc(&request) {
            let answer = port::before_start(&self.progress, &request);
            return Box::pin(async { Ok(answer) });
        }
        if deadline::is_passed(request.headers()) {
            return refuse(&request, deadline::expired());
        }
        let path = request.uri().path();
        let caller = access::caller(request.extensions());
        if let Err(failure) = self.access.check(path, &caller, None) {
            // Identities are unavailable during startup, so callers with credentials get "not
            // started" instead of a denial.
            let failure = if caller.is_anonymous() {
                self.access.refused(path, &caller, None, failure)
            } else {
                failures::not_started(&self.progress)
            };
            return refuse(&request, failure);
        }
        if path.starts_with(HEALTH) {
            return self.health.answer(request);
        }
        if path.starts_with(CLUSTER) {
            let waiting = self.waiting.clone();
            return self.access.audited(&caller, request, move |request| waiting.answer(request));
        }
        refuse(&request, failures::not_started(&self.progress))
    }
}

fn refuse(request: &Request<Body>, failure: Failure) -> ResponseFuture {
    let answer = port::refuse(request, failure);
    Box::pin(async { Ok(answer) })
}

/// Rechecks an unknown or unauthorized caller after catching up, since this node's state may lag.
/// Handles the request if the caller is allowed.
async fn answer_late(
    port: Port,
    access: Arc<Access>,
    caller: Arc<Caller>,
    mut request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let received = Instant::now();
    let until = port::deadline(&request).min(received + CATCH_UP);
    let method = port::method(&request).unwrap_or_default();
    if let Err(failure) = access.allow(&method, &caller, None, until).await {
        return Ok(port.refuse(&request, failure));
    }
    drop(method);
    request.extensions_mut().insert(Received(received));
    answer_with_room(&port, request).await
}

/// Handles a request, and charges the response to its connection until the caller has read it.
fn answer_with_room(port: &Port, request: Request<Body>) -> ResponseFuture {
    let path = request.uri().path();
    if request.extensions().get::<Arc<ConnectionSlot>>().is_none()
        || unread_responses::is_stream(path)
    {
        return port.answer(request);
    }
    let unread = limit::unread(request.extensions());
    if unread_responses::is_page(path) {
        return Box::pin(answer_page(port.clone(), unread, request));
    }
    let answering = port.answer(request);
    Box::pin(async move { Ok(answering.await?.map(|body| unread.count_until_read(body, None))) })
}

/// Handles a listing request once there is buffer capacity for the page.
async fn answer_page(
    port: Port,
    unread: Arc<Unread>,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let until = port::deadline(&request);
    match unread.page(until).await {
        Some(room) => {
            Ok(port.answer(request).await?.map(|body| unread.count_until_read(body, Some(room))))
        }
        None => Ok(port::refuse(&request, failures::not_taken("pages of listings"))),
    }
}
