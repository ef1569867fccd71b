//! `jeton bench status-list`: access tokens whose status is published in a status list.
//!
//! One node with fsync enabled assigns every token an index in the list. The benchmark then revokes
//! tokens in each possible way, and polls the list until it contains the revocation. At the end it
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

use super::nodes::{self, PATIENCE, TENANT};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{Format, Printout, say};

/// Concurrent calls.
const CONCURRENCY: usize = 1_024;
/// Tokens in one request.
const CHECKED_AT_ONCE: usize = 256;
/// Number of clients that the tokens are issued to.
const CLIENTS: usize = 10;
/// Number of tokens for each user.
const TOKENS_A_USER: usize = 4;
/// Interval for polling the list until it contains a revocation.
const FETCH_EVERY: Duration = Duration::from_millis(20);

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

/// The names in a token, derived from its number.
struct TokenNames {
    jti: String,
    user: String,
    client: String,
}

impl TokenNames {
    fn of(number: usize) -> Self {
        Self {
            jti: format!("{number:08x}"),
            user: format!("user-{}", number / TOKENS_A_USER),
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
pub async fn run(args: StatusListArgs, format: Format) -> Result<Exit> {
    let (mut cluster, client) = nodes::one(args.dir.clone()).await?;
    let endpoint = cluster.endpoints().first().cloned().context("the cluster has a node")?;
    let address = endpoint.trim_start_matches("http://").to_owned();
    let change = IssuerChange::new().url(&format!("http://{address}"));
    client.admin().set_issuer(TENANT, &change, PATIENCE).await?;
    let tenant = client.tenant(TENANT)?;
    let list = List { address, path: format!("/t/{TENANT}/status-lists/0") };

    let tokens = args.tokens as usize;
    let started = Instant::now();
    let placed = track(&tenant, tokens).await?;
    let tracked_s = started.elapsed().as_secs_f64();
    say(&format!("{tokens} tokens are on the list after {tracked_s:.1} s"));

    let started = Instant::now();
    let (bytes, _) = list.fetch().await?;
    let first_s = started.elapsed().as_secs_f64();
    let mut shown = Vec::new();
    for (what, token) in [("one token", placed[tokens / 2]), ("one user", placed[tokens / 3])] {
        let names = TokenNames::of(token.number);
        let started = Instant::now();
        match what {
            "one token" => {
                let jti = &*names.jti;
                let client = &*names.client;
                tenant.revoke_access_token(jti, client, None, PATIENCE).await.map(drop)?;
            }
            _ => drop(tenant.revoke_where(Cut::of_subject(&*names.user), PATIENCE).await?),
        }
        shown.push((what, list.wait_for(token, started).await?));
    }
    let of_client = |client: usize| {
        let token = placed.iter().find(|token| token.number % CLIENTS == client);
        token.copied().context("each client has tokens")
    };
    let started = Instant::now();
    tenant.revoke_where(Cut::of_client("client-3"), PATIENCE).await?;
    shown.push(("a tenth of all", list.wait_for(of_client(3)?, started).await?));
    let started = Instant::now();
    let client = jeton_client::ClientId::new("client-4").context("a good name")?;
    tenant.suspend(Suspendable::Client(client), None, PATIENCE).await?;
    shown.push(("another tenth suspended", list.wait_for(of_client(4)?, started).await?));

    let (last_bytes, bits) = list.fetch().await?;
    let wrong = compare(&tenant, &placed, &bits).await?;
    let revoked = placed.iter().filter(|token| is_set(&bits, token)).count();
    let resident = cluster.memory().first().copied().flatten().map(|memory| memory.now_bytes);
    cluster.stop_all(Duration::from_secs(20)).await?;
    let tracked_per_s = (tokens as f64 / tracked_s).round();
    let shown = shown.iter().map(|(what, took)| {
        let took = rounded(*took);
        Printout::default()
            .row(what, format!("published after {took:.2} s"))
            .json("what", *what)
            .json("s", took)
    });
    let answer = Printout::default()
        .fact("tokens", tokens)
        .fact("revoked", revoked)
        .labelled("wrong", "bits that are wrong", wrong)
        .json("tracked_per_s", tracked_per_s)
        .row("places given", format!("{tracked_per_s}/s"))
        .json("first_s", rounded(first_s))
        .row("first list", format!("{:.2} s", rounded(first_s)))
        .row("list, nothing revoked", format!("{bytes} B"))
        .row("list at the end", format!("{last_bytes} B"))
        // Seconds from before a revocation until a fetched list contained it.
        .parts("shown", shown)
        .json("bytes_before", bytes)
        .json("bytes", last_bytes)
        .json_if("resident_bytes", resident);
    format.print(&answer)?;
    ensure!(wrong == 0, "{wrong} bits of {tokens} differ from the answers of CheckAccess");
    Ok(Exit::Ok)
}

/// A token with its index in the status list.
#[derive(Clone, Copy)]
struct TrackedToken {
    index: u32,
    number: usize,
    position: Position,
}

/// Adds `tokens` tokens to the status list.
async fn track(tenant: &Tenant, tokens: usize) -> Result<Vec<TrackedToken>> {
    let tracked = (0..tokens).map(|number| async move {
        let names = TokenNames::of(number);
        let claims = Claims { position: None, ..names.claims(Position::default()) };
        let answer = tenant.track_access_token(&claims, None, PATIENCE).await?;
        let index = answer.value.index;
        let position = answer.position;
        Ok::<_, anyhow::Error>(TrackedToken { index, number, position })
    });
    futures::stream::iter(tracked).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Counts the bits that differ from the results of `CheckAccess`.
async fn compare(tenant: &Tenant, placed: &[TrackedToken], bits: &[u8]) -> Result<usize> {
    let chunks = placed.chunks(CHECKED_AT_ONCE).map(|tokens| async move {
        let names: Vec<_> =
            tokens.iter().map(|it| (TokenNames::of(it.number), it.position)).collect();
        let claims: Vec<_> = names.iter().map(|(names, at)| names.claims(*at)).collect();
        let answers = tenant.check_access(&claims, Consistency::Linearizable, PATIENCE).await?;
        let answers = answers.value.into_iter().zip(tokens);
        let wrong =
            answers.filter(|(said, token)| (*said == Access::Active) == is_set(bits, token));
        Ok::<_, anyhow::Error>(wrong.count())
    });
    futures::stream::iter(chunks).buffer_unordered(64).try_fold(0, async |a, b| Ok(a + b)).await
}

fn is_set(bits: &[u8], token: &TrackedToken) -> bool {
    bits[token.index as usize / 8] & (1 << (token.index % 8)) != 0
}

/// The address of the list.
struct List {
    address: String,
    path: String,
}

impl List {
    /// Waits until the list shows a token as revoked. Returns the seconds since `since`.
    async fn wait_for(&self, token: TrackedToken, since: Instant) -> Result<f64> {
        loop {
            let (_, bits) = self.fetch().await?;
            if is_set(&bits, &token) {
                return Ok(since.elapsed().as_secs_f64());
            }
            ensure!(since.elapsed() < PATIENCE, "the list never showed the revocation");
            sleep(FETCH_EVERY).await;
        }
    }

    /// Fetches the list. Returns its encoded size and its decompressed bits.
    async fn fetch(&self) -> Result<(usize, Vec<u8>)> {
        let mut stream = TcpStream::connect(&self.address).await?;
        let path = &self.path;
        let host = &self.address;
        let asked = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
             Jeton-Deadline-Ms: 60000\r\n\r\n"
        );
        stream.write_all(asked.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let (head, token) = answer.split_once("\r\n\r\n").context("an answer has a body")?;
        ensure!(head.starts_with("HTTP/1.1 200"), "the list was not served: {answer}");
        let claims = token.split('.').nth(1).context("a signed token has three parts")?;
        let claims: serde_json::Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
        let packed = claims["status_list"]["lst"].as_str().context("the token holds a list")?;
        let mut bits = Vec::new();
        ZlibDecoder::new(&URL_SAFE_NO_PAD.decode(packed)?[..]).read_to_end(&mut bits)?;
        Ok((token.len(), bits))
    }
}

fn rounded(seconds: f64) -> f64 {
    (seconds * 1_000.0).round() / 1_000.0
}
