//! A single-node test server, and builders for requests to it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_client::ApiKey;
use jeton_core::ids::TenantId;
use jeton_core::level::Level;
use jeton_core::token::Secret;
use jeton_server::config::ConfigLayers;
use jeton_server::{App, Config, RunError};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::cluster_service_client::ClusterServiceClient;
use jeton_wire::pb::admin_v1::tenant_service_client::TenantServiceClient;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::pipeline_service_client::PipelineServiceClient;
use jeton_wire::pb::v1::revocation_service_client::RevocationServiceClient;
use jeton_wire::pb::v1::token_service_client::TokenServiceClient;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

pub const TENANT: &str = "acme";
pub const CLIENT: &str = "web";
/// Timeout for any wait in these tests. A test that waits longer has failed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a single-node configuration that uses free ports and writes no background log entries.
pub fn config(dir: &Path) -> Config {
    let dir = dir.display().to_string();
    let flags = [
        ("data-dir", dir.as_str()),
        ("client-listen", "127.0.0.1:0"),
        ("peer-listen", "127.0.0.1:0"),
        ("digest-every-ms", "0"),
        ("sweep-every-ms", "0"),
        ("log-segment-bytes", "1048576"),
    ];
    let flags = flags.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    ConfigLayers { flags, ..ConfigLayers::default() }.load().expect("a valid configuration")
}

/// A single-node server that runs inside the test process, with a gRPC channel to it.
pub struct TestServer {
    pub addr: SocketAddr,
    pub channel: Channel,
    pub dir: TempDir,
    /// The API key with which the test requests the server's status.
    key: Option<ApiKey>,
    stop_sender: Option<oneshot::Sender<()>>,
    server_task: JoinHandle<Result<(), RunError>>,
}

impl TestServer {
    /// Starts a server, waits until it is ready, and creates [`TENANT`].
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let server = Self::start_in(dir).await;
        server.create_tenant().await;
        server
    }

    /// Creates [`TENANT`].
    pub async fn create_tenant(&self) {
        let request = admin::CreateTenantRequest {
            tenant: TENANT.to_owned(),
            request_id: id(250),
            settings: None,
            age_ms: 0,
            reuse_name: false,
        };
        self.tenants().create_tenant(with_deadline(request)).await.expect("a new tenant");
    }

    /// Starts a server on the existing contents of `dir`, without creating a tenant.
    pub async fn start_in(dir: TempDir) -> Self {
        let config = config(dir.path());
        Self::start_with(dir, config).await
    }

    /// Starts a server with a custom configuration, without creating a tenant.
    pub async fn start_with(dir: TempDir, config: Config) -> Self {
        Self::start_as(dir, config, None).await
    }

    /// Starts a server that may require authentication. The test's status requests use the API key
    /// `key`.
    pub async fn start_as(dir: TempDir, config: Config, key: Option<ApiKey>) -> Self {
        Self::start_on(Arc::new(RealDisk), dir, config, key).await
    }

    /// Starts a server that stores its data on `disk`, without creating a tenant.
    pub async fn start_on(
        disk: Arc<dyn Disk>,
        dir: TempDir,
        config: Config,
        key: Option<ApiKey>,
    ) -> Self {
        let app = App::build_on(disk, config).await.expect("a server");
        Self::run(app, dir, key).await
    }

    /// Runs `app`, which the test has built with the data directory `dir`, and waits until it is
    /// ready.
    pub async fn run(app: App, dir: TempDir, key: Option<ApiKey>) -> Self {
        let addr = app.client_addr();
        let (stop, stop_receiver) = oneshot::channel::<()>();
        let server_task = tokio::spawn(app.run(async move {
            // Dropping the sender also stops the server.
            let _ = stop_receiver.await;
        }));

        let endpoint = Endpoint::from_shared(format!("http://{addr}")).expect("a valid address");
        let channel = endpoint.connect().await.expect("a connection");
        let server = Self { addr, channel, dir, key, stop_sender: Some(stop), server_task };
        server.wait_until_ready().await;
        server
    }

    async fn wait_until_ready(&self) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        // Also wait until the cluster has raised its level. Raising it writes a log entry, which
        // would disturb tests that count entries.
        let is_settled =
            |status: &admin::GetStatusResponse| status.ready && status.level == Level::KNOWN.0;
        while !self.try_status().await.is_ok_and(|status| is_settled(&status)) {
            assert!(Instant::now() < deadline, "the node never became ready");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Opens a new connection to the server.
    pub async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.addr));
        endpoint.expect("a valid address").connect().await.expect("a connection")
    }

    pub async fn status(&self) -> admin::GetStatusResponse {
        self.try_status().await.expect("a status")
    }

    async fn try_status(&self) -> Result<admin::GetStatusResponse, Status> {
        let mut cluster = ClusterServiceClient::new(self.channel.clone());
        let mut request = with_deadline(admin::GetStatusRequest {});
        if let Some(key) = &self.key {
            let header = format!("Bearer {}", key.reveal()).parse().expect("a header");
            request.metadata_mut().insert("authorization", header);
        }
        cluster.get_status(request).await.map(Response::into_inner)
    }

    pub fn tokens(&self) -> TokenServiceClient<Channel> {
        TokenServiceClient::new(self.channel.clone())
    }

    pub fn revocations(&self) -> RevocationServiceClient<Channel> {
        RevocationServiceClient::new(self.channel.clone())
    }

    pub fn tenants(&self) -> TenantServiceClient<Channel> {
        TenantServiceClient::new(self.channel.clone())
    }

    pub fn pipelines(&self) -> PipelineServiceClient<Channel> {
        PipelineServiceClient::new(self.channel.clone())
    }

    /// Creates a family in [`TENANT`], and returns the client-side state of its first token.
    /// `number` determines the family id and the request id.
    pub async fn family(&self, number: u8) -> TokenHolder {
        let holder = TokenHolder::first(number);
        let request = create(number, &holder);
        let response =
            self.tokens().create_family(with_deadline(request)).await.expect("a response");
        match response.into_inner().outcome {
            Some(v1::create_family_response::Outcome::Created(token)) => holder.with_issued(&token),
            other => panic!("the family was not created: {other:?}"),
        }
    }

    /// Asks the server to stop, without waiting.
    pub fn request_stop(&mut self) {
        if let Some(stop) = self.stop_sender.take() {
            let _ = stop.send(());
        }
    }

    /// Stops the server, and returns its data directory.
    pub async fn stop(mut self) -> TempDir {
        self.request_stop();
        let join_result = tokio::time::timeout(TEST_TIMEOUT, self.server_task).await;
        join_result
            .expect("the server stops in time")
            .expect("no panic")
            .expect("a clean shutdown");
        self.dir
    }
}

/// Wraps `message` in a request with the default test timeout.
pub fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(TEST_TIMEOUT);
    request
}

/// Wraps `message` in a request with a raw `grpc-timeout` header, which may be malformed.
pub fn with_grpc_timeout<T>(message: T, timeout: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("grpc-timeout", timeout.parse().expect("a header value"));
    request
}

/// Returns a 16-byte id that is unique to `number`.
pub fn id(number: u8) -> Bytes {
    Bytes::from(vec![number; 16])
}

/// Returns the `request` field of a write, with a request id that is derived from `number`.
pub fn name(number: u8) -> Option<v1::RequestName> {
    Some(v1::RequestName { id: id(number), age_ms: 0 })
}

/// The client-side state of one refresh token.
#[derive(Clone)]
pub struct TokenHolder {
    /// The number from which the family id is derived.
    pub family: u8,
    /// The number from which the token's secret is derived.
    pub secret: u8,
    pub token: v1::PresentedToken,
}

impl TokenHolder {
    /// Returns the client-side state of a family's first token, before the family is created.
    pub fn first(family: u8) -> Self {
        let token = v1::PresentedToken { family_id: id(family), ..v1::PresentedToken::default() };
        Self { family, secret: 0, token }
    }

    /// Completes the token with the key id, generation and MAC from the server's response.
    pub fn with_issued(mut self, issued: &v1::IssuedToken) -> Self {
        self.token.kid = issued.kid;
        self.token.generation = issued.generation;
        self.token.mac = issued.mac.clone();
        self.token.secret_digest = digest(self.family, self.secret);
        self
    }

    /// Returns the client-side state of the successor token, which the server has issued as
    /// `issued`.
    pub fn next(&self, issued: &v1::IssuedToken) -> Self {
        self.next_with_secret(issued, self.secret + 1)
    }

    /// Returns the client-side state of a successor token, whose secret is derived from `secret`.
    pub fn next_with_secret(&self, issued: &v1::IssuedToken, secret: u8) -> Self {
        Self { secret, ..self.clone() }.with_issued(issued)
    }

    /// Builds a rotation request with request id `number`.
    pub fn rotate(&self, number: u8) -> v1::RotateRequest {
        self.rotate_to(number, self.secret + 1)
    }

    /// Builds a rotation request whose successor has the given secret.
    pub fn rotate_to(&self, number: u8, secret: u8) -> v1::RotateRequest {
        v1::RotateRequest {
            tenant: TENANT.to_owned(),
            request: name(number),
            token: Some(self.token.clone()),
            successor: Some(v1::Successor {
                secret_digest: digest(self.family, secret),
                seal: Bytes::from(format!("sealed {secret}")),
            }),
            client: CLIENT.to_owned(),
            binding: None,
            origin: None,
            ..Default::default()
        }
    }

    pub fn validate(&self) -> v1::ValidateRequest {
        v1::ValidateRequest {
            tenant: TENANT.to_owned(),
            token: Some(self.token.clone()),
            client: CLIENT.to_owned(),
            binding: None,
            consistency: None,
        }
    }
}

/// Returns the digest of a test secret that is derived from the numbers `family` and `secret`.
fn digest(family: u8, secret: u8) -> Bytes {
    let mut bytes = [family; 32];
    bytes[31] = secret;
    Bytes::copy_from_slice(&Secret::new(bytes).digest().0)
}

/// Builds a request that creates a family whose first token is `holder`. The request id is derived
/// from `number`.
pub fn create(number: u8, holder: &TokenHolder) -> v1::CreateFamilyRequest {
    v1::CreateFamilyRequest {
        tenant: TENANT.to_owned(),
        request: name(number),
        family_id: id(holder.family),
        secret_digest: digest(holder.family, 0),
        subject: "alice".to_owned(),
        client: CLIENT.to_owned(),
        payload: Bytes::from_static(b"opaque"),
        ..v1::CreateFamilyRequest::default()
    }
}

/// Builds a `CreateFamily` request for tests that never present the family's token.
pub fn create_family_request(number: u8) -> v1::CreateFamilyRequest {
    create(number, &TokenHolder::first(number))
}

/// Extracts the refusal from a rotation response. Panics on any other outcome.
pub fn expect_refusal(response: v1::RotateResponse) -> v1::Refusal {
    match response.outcome {
        Some(v1::rotate_response::Outcome::Refusal(refusal)) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

/// Extracts the issued token from a rotation response. Panics on any other outcome.
pub fn expect_rotated(response: v1::RotateResponse) -> v1::IssuedToken {
    match response.outcome {
        Some(v1::rotate_response::Outcome::Rotated(token)) => token,
        other => panic!("not rotated: {other:?}"),
    }
}

/// Returns [`TENANT`] as a validated id.
pub fn tenant() -> TenantId {
    TenantId::new(TENANT).expect("a valid tenant name")
}
