//! `jeton bench status-list`: access tokens whose status is published in a status list.
//!
//! A status list is a signed bitmap with one bit per token, which is set if the token is revoked or
//! suspended. A single node, with fsync enabled, assigns each token its bit. The benchmark then
//! revokes tokens in several ways, and measures how soon the list shows each revocation. Finally it
//! compares every bit with the result of `CheckAccess`.

use std::io::Read as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use flate2::read::ZlibDecoder;
use futures::{StreamExt, TryStreamExt};
use jeton_client::admin::IssuerChange;
use jeton_client::{Access, Claims, Consistency, Cut, Position, Suspendable, Tenant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::nodes::{self, STEP_TIMEOUT, TENANT};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, print_stderr};

/// The number of concurrent calls while tokens are added to the status list.
const TRACK_CONCURRENCY: usize = 1_024;
/// The number of tokens in one `CheckAccess` request.
const CHECK_BATCH_SIZE: usize = 256;
/// The number of concurrent `CheckAccess` requests.
const CHECK_CONCURRENCY: usize = 64;
/// Number of clients that the tokens are issued to.
const CLIENTS: usize = 10;
/// Number of tokens for each user.
const TOKENS_PER_USER: usize = 4;
/// Interval for polling the list until it contains a revocation.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The arguments of `jeton bench status-list`.
#[derive(Debug, Clone, Args)]
pub struct StatusListArgs {
    /// Number of access tokens in the list.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(100..=1_048_576))]
    pub tokens: u32,
    /// Keep the node's data in this directory, which must be empty, instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// The `jti`, subject and client of a token, all derived from the token's number.
struct TokenIdentifiers {
    jti: String,
    user: String,
    client: String,
}

impl TokenIdentifiers {
    fn new(number: usize) -> Self {
        Self {
            jti: format!("{number:08x}"),
            user: format!("user-{}", number / TOKENS_PER_USER),
            client: format!("client-{}", number % CLIENTS),
        }
    }

    fn claims(&self, position: Position) -> Claims<'_> {
        Claims {
            jti: Some(&self.jti),
            subject: Some(&self.user),
            client: Some(&self.client),
            position: Some(position),
            ..Claims::default()
        }
    }
}

/// Runs the benchmark.
pub async fn run(args: StatusListArgs, format: OutputFormat) -> Result<Exit> {
    let (mut cluster, client) = nodes::start_single(args.dir.clone()).await?;
    let endpoint = cluster.endpoints().first().cloned().context("the cluster has no node")?;
    let address = endpoint.trim_start_matches("http://").to_owned();
    let change = IssuerChange::new().url(&format!("http://{address}"));
    client.admin().set_issuer(TENANT, &change, STEP_TIMEOUT).await?;
    let tenant = client.tenant(TENANT)?;
    let list = ListEndpoint { address, path: format!("/t/{TENANT}/status-lists/0") };

    let tokens = args.tokens as usize;
    let started_at = Instant::now();
    let tracked_tokens = track_tokens(&tenant, tokens).await?;
    let tracked_s = started_at.elapsed().as_secs_f64();
    print_stderr(&format!("{tokens} tokens are on the list after {tracked_s:.1} s"));

    let started_at = Instant::now();
    let (initial_bytes, _) = list.fetch().await?;
    let first_fetch_s = started_at.elapsed().as_secs_f64();

    let delays = measure_delays(&tenant, &list, &tracked_tokens).await?;

    let (last_bytes, bits) = list.fetch().await?;
    let mismatches = count_mismatches(&tenant, &tracked_tokens, &bits).await?;
    let revoked_count =
        tracked_tokens.iter().filter(|token| is_status_bit_set(&bits, token)).count();
    let resident_bytes = cluster.memory().first().copied().flatten().map(|memory| memory.now_bytes);
    cluster.stop_all(Duration::from_secs(20)).await?;

    let tracked_per_s = (tokens as f64 / tracked_s).round();
    let delay_rows = delays.iter().map(|(scope, delay_s)| {
        let delay_s = round_to_millisecond(*delay_s);
        CliOutput::default()
            .row(scope, format!("published after {delay_s:.2} s"))
            .json("what", *scope)
            .json("s", delay_s)
    });

    let output = CliOutput::default()
        .field("tokens", tokens)
        .field("revoked", revoked_count)
        .labelled("wrong", "bits that are wrong", mismatches)
        .json("tracked_per_s", tracked_per_s)
        .row("indexes assigned", format!("{tracked_per_s}/s"))
        .json("first_s", round_to_millisecond(first_fetch_s))
        .row("first list", format!("{:.2} s", round_to_millisecond(first_fetch_s)))
        .row("list, nothing revoked", format!("{initial_bytes} B"))
        .row("list at the end", format!("{last_bytes} B"))
        // For each kind of revocation: the seconds from sending it until a fetched status list
        // contained it.
        .parts("shown", delay_rows)
        .json("bytes_before", initial_bytes)
        .json("bytes", last_bytes)
        .json_if("resident_bytes", resident_bytes);
    format.print(&output)?;

    ensure!(
        mismatches == 0,
        "{mismatches} bits of {tokens} differ from the answers of CheckAccess"
    );
    Ok(Exit::Ok)
}

/// Measures how many seconds each kind of revocation takes to appear in the list.
async fn measure_delays(
    tenant: &Tenant,
    list: &ListEndpoint,
    tokens: &[TrackedToken],
) -> Result<Vec<(&'static str, f64)>> {
    let mut delays = Vec::new();

    let token = tokens[tokens.len() / 2];
    let identifiers = TokenIdentifiers::new(token.number);
    let started_at = Instant::now();
    tenant.revoke_access_token(&*identifiers.jti, &*identifiers.client, None, STEP_TIMEOUT).await?;
    delays.push(("one token", list.wait_for(token, started_at).await?));

    let token = tokens[tokens.len() / 3];
    let identifiers = TokenIdentifiers::new(token.number);
    let started_at = Instant::now();
    tenant.revoke_where(Cut::of_subject(&*identifiers.user), STEP_TIMEOUT).await?;
    delays.push(("one user", list.wait_for(token, started_at).await?));

    // Each OAuth client has a tenth of the tokens. Revoke one client, and suspend another.
    let token_for_client = |client: usize| {
        let token = tokens.iter().find(|token| token.number % CLIENTS == client);
        token.copied().context("each client has tokens")
    };
    let started_at = Instant::now();
    tenant.revoke_where(Cut::of_client("client-3"), STEP_TIMEOUT).await?;
    delays.push(("a tenth of all", list.wait_for(token_for_client(3)?, started_at).await?));

    let started_at = Instant::now();
    let client = jeton_client::ClientId::new("client-4").context("invalid client id")?;
    tenant.suspend(Suspendable::Client(client), None, STEP_TIMEOUT).await?;
    let delay = list.wait_for(token_for_client(4)?, started_at).await?;
    delays.push(("another tenth suspended", delay));
    Ok(delays)
}

/// A token with its index in the status list.
#[derive(Clone, Copy)]
struct TrackedToken {
    /// The index of the token's bit in the status list.
    index: u32,
    /// The benchmark's own counter, from which the token's claims are derived.
    number: usize,
    /// The log position at which the token was added to the list.
    position: Position,
}

/// Adds `tokens` tokens to the status list.
async fn track_tokens(tenant: &Tenant, tokens: usize) -> Result<Vec<TrackedToken>> {
    let requests = (0..tokens).map(|number| async move {
        let identifiers = TokenIdentifiers::new(number);
        // The token has no log position yet: the response supplies it.
        let claims = Claims { position: None, ..identifiers.claims(Position::default()) };
        let response = tenant.track_access_token(&claims, None, STEP_TIMEOUT).await?;
        let index = response.value.index;
        let position = response.position;
        Ok::<_, anyhow::Error>(TrackedToken { index, number, position })
    });
    futures::stream::iter(requests).buffer_unordered(TRACK_CONCURRENCY).try_collect().await
}

/// Counts the bits that differ from the results of `CheckAccess`.
async fn count_mismatches(
    tenant: &Tenant,
    tracked_tokens: &[TrackedToken],
    bits: &[u8],
) -> Result<usize> {
    let chunks = tracked_tokens.chunks(CHECK_BATCH_SIZE).map(|tokens| async move {
        let identifiers: Vec<_> = tokens
            .iter()
            .map(|token| (TokenIdentifiers::new(token.number), token.position))
            .collect();
        let claims: Vec<_> = identifiers
            .iter()
            .map(|(identifiers, position)| identifiers.claims(*position))
            .collect();
        let results = tenant.check_access(&claims, Consistency::Linearizable, STEP_TIMEOUT).await?;

        let results = results.value.into_iter().zip(tokens);
        // A set bit means "revoked". So a bit is incorrect if it is set for an active token, or
        // clear for a denied token.
        let mismatches = results.filter(|(access, token)| {
            (*access == Access::Active) == is_status_bit_set(bits, token)
        });
        Ok::<_, anyhow::Error>(mismatches.count())
    });
    futures::stream::iter(chunks)
        .buffer_unordered(CHECK_CONCURRENCY)
        .try_fold(0, async |a, b| Ok(a + b))
        .await
}

fn is_status_bit_set(bits: &[u8], token: &TrackedToken) -> bool {
    bits[token.index as usize / 8] & (1 << (token.index % 8)) != 0
}

/// The HTTP endpoint at which the node serves the status list.
struct ListEndpoint {
    address: String,
    path: String,
}

impl ListEndpoint {
    /// Waits until the list shows a token as revoked. Returns the seconds since `since`.
    async fn wait_for(&self, token: TrackedToken, since: Instant) -> Result<f64> {
        loop {
            let (_, bits) = self.fetch().await?;
            if is_status_bit_set(&bits, &token) {
                return Ok(since.elapsed().as_secs_f64());
            }
            ensure!(since.elapsed() < STEP_TIMEOUT, "the list never showed the revocation");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the list. Returns its encoded size and its decompressed bits.
    async fn fetch(&self) -> Result<(usize, Vec<u8>)> {
        let mut stream = TcpStream::connect(&self.address).await?;
        let path = &self.path;
        let host = &self.address;
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
             Jeton-Deadline-Ms: 60000\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, jwt) = response.split_once("\r\n\r\n").context("the response has no body")?;
        ensure!(head.starts_with("HTTP/1.1 200"), "the list was not served: {response}");

        // The body is a JWT. Its claim `status_list.lst` holds the compressed bits.
        let claims = jwt.split('.').nth(1).context("the status list is not a JWT")?;
        let claims: serde_json::Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
        let compressed_list =
            claims["status_list"]["lst"].as_str().context("the JWT has no list")?;
        let mut bits = Vec::new();
        ZlibDecoder::new(&URL_SAFE_NO_PAD.decode(compressed_list)?[..]).read_to_end(&mut bits)?;
        Ok((jwt.len(), bits))
    }
}

fn round_to_millisecond(seconds: f64) -> f64 {
    (seconds * 1_000.0).round() / 1_000.0
}
