//! Shows a refresh stampede: a hundred requests of one user arrive with the same expired access
//! token, and each tries to refresh it. The upstream authorization server rotates refresh tokens,
//! so the first refresh wins and all others present a spent token.
//!
//! The example runs first without coordination, and then with a single flight. Separate clients
//! stand in for separate middleware processes.
//!
//! ```text
//! JETON_ENDPOINTS=127.0.0.1:7401 cargo run --example stampede
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use jeton_client::admin::SettingsChange;
use jeton_client::{Client, Config, Error, SingleFlight, Tenant};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const REQUESTS: usize = 100;
/// The number of middleware processes that share the user's session.
const PROCESSES: usize = 4;

/// A simulated remote authorization server that rotates refresh tokens.
#[derive(Default)]
struct Upstream {
    refresh_count: AtomicUsize,
}

impl Upstream {
    /// Refreshes an access token (RFC 6749 §6). Only the first call succeeds.
    async fn refresh(&self, refresh_token: &str) -> std::io::Result<String> {
        // Simulate network latency.
        tokio::time::sleep(Duration::from_millis(50)).await;
        match self.refresh_count.fetch_add(1, Ordering::SeqCst) {
            0 => Ok(format!("the access token after {refresh_token}")),
            _ => Err(std::io::Error::other("invalid_grant: this refresh token is spent")),
        }
    }
}

/// Connects one client for each simulated process, and returns their tenant handles.
async fn connect_processes() -> Result<Vec<Tenant>, Box<dyn std::error::Error>> {
    let endpoints = std::env::var("JETON_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7401".into());
    let mut tenants = Vec::new();
    for process in 0..PROCESSES {
        let client = Client::connect(Config::new([&endpoints])).await?;
        if process == 0 {
            // Create the tenant unless it already exists.
            match client.admin().create_tenant("example", SettingsChange::new(), CALL_TIMEOUT).await
            {
                Ok(_) | Err(Error::Failed { code: "ALREADY_EXISTS", .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        tenants.push(client.tenant("example")?.strict());
    }
    Ok(tenants)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // All requests of the user know this refresh token, so it also serves as the secret that
    // encrypts their shared result. Such a secret needs at least 128 bits.
    let refresh_token = "8f1c7d0e5b2a49c6a3d8e7f60192b4c5";

    // Without coordination, every request refreshes, and all but the first fail.
    let upstream = Upstream::default();
    let uncoordinated_results =
        join_all((0..REQUESTS).map(|_| upstream.refresh(refresh_token))).await;
    let failure_count = uncoordinated_results.iter().filter(|refreshed| refreshed.is_err()).count();
    println!("uncoordinated: {REQUESTS} refreshes upstream, {failure_count} users are signed out");

    // With `single_flight`, only one request refreshes the token, and the other requests receive
    // its result.
    let tenants = connect_processes().await?;
    let upstream = Arc::new(Upstream::default());
    let session = format!("refresh/session-{}", std::process::id());
    let requests = (0..REQUESTS).map(|request| {
        let tenant = tenants[request % PROCESSES].clone();
        let upstream = Arc::clone(&upstream);
        let flight = SingleFlight::new(&session, refresh_token.as_bytes());
        tokio::spawn(async move {
            let work = async |_: &jeton_client::Lease| {
                upstream.refresh(refresh_token).await.map(String::into_bytes)
            };
            tenant.single_flight(&flight, CALL_TIMEOUT, work).await
        })
    });

    let mut own_result_count = 0;
    let mut shared_result_count = 0;
    for request in join_all(requests).await {
        let single_flight_result = request??;
        let expected = format!("the access token after {refresh_token}");
        assert_eq!(
            &single_flight_result.result[..],
            expected.as_bytes(),
            "all requests get one result"
        );
        if single_flight_result.shared { shared_result_count += 1 } else { own_result_count += 1 }
    }

    let refreshes = upstream.refresh_count.load(Ordering::SeqCst);
    println!(
        "single flight: {refreshes} refresh upstream, {own_result_count} did it, \
         {shared_result_count} got its result"
    );
    assert_eq!((refreshes, own_result_count, shared_result_count), (1, 1, REQUESTS - 1));
    Ok(())
}
