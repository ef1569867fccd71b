//! Runs one phase of the test. Each kind of request first stores its test data, and then all
//! connections repeat the requests.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use super::Options;
use super::api::{Call, PIPELINE_OPERATIONS_MAX};
use super::connection::{Connection, Outcome};
use super::input_rng::InputRng;
use super::kinds::Kind;
use super::report::Report;
use super::request::{Commands, Request};

/// A connection's backoff after a refusal. Without it, the load generator would starve the nodes of
/// CPU whenever they refuse quickly.
const REFUSAL_BACKOFF: Duration = Duration::from_millis(5);

/// The requests of one kind, which the connections send repeatedly during a phase.
pub struct Flood {
    pub requests: Vec<Request>,
    /// The phase ends after this many operations. The limit bounds the disk usage of operations
    /// that store new data each time.
    pub operations_max: usize,
}

impl From<Vec<Request>> for Flood {
    fn from(requests: Vec<Request>) -> Self {
        Self { requests, operations_max: usize::MAX }
    }
}

/// The state shared by all phases that run on the same nodes.
pub struct Target<'a> {
    pub options: &'a Options,
    pub addresses: Vec<String>,
    pub report: &'a RefCell<Report>,
    /// The names of the fixtures that are stored once for all phases.
    pub fixtures: RefCell<BTreeSet<&'static str>>,
}

/// The context in which one kind of request is set up and sent. It has its own Redis database and
/// subject, whose data is deleted after the phase.
pub struct Setup<'a> {
    target: &'a Target<'a>,
    kind: Kind,
    database: usize,
    subject: String,
    uses_subject: Cell<bool>,
    pub rng: InputRng,
}

impl<'a> Setup<'a> {
    /// Creates the context for `kind`. `index` is its index among the kinds of the phase, and
    /// selects its Redis database.
    pub fn new(target: &'a Target<'a>, kind: Kind, index: usize, rng: InputRng) -> Self {
        let subject = rng.text(jeton_core::limits::ID_BYTES_MAX).to_owned();
        Self { target, kind, database: index, subject, uses_subject: Cell::new(false), rng }
    }

    /// Returns this context's subject, and records that the cleanup must erase it.
    pub fn subject(&self) -> &str {
        self.uses_subject.set(true);
        &self.subject
    }

    /// Marks a fixture as stored. Returns true the first time, and the caller must then store it.
    pub fn claim_fixture(&self, fixture: &'static str) -> bool {
        self.target.fixtures.borrow_mut().insert(fixture)
    }

    fn connection(&self, number: usize) -> Connection {
        let Target { addresses, options, .. } = self.target;
        Connection::new(
            &addresses[number % addresses.len()],
            self.database,
            options.response_timeout,
        )
    }

    /// Sends setup requests one at a time. Once the response timeout has passed, skips the
    /// remaining requests. Returns the connection, whose buffer holds the last response.
    pub async fn store(&self, requests: impl IntoIterator<Item = Request>) -> Result<Connection> {
        let mut connection = self.connection(self.database);
        let deadline = Instant::now() + self.target.options.response_timeout;

        for request in requests {
            let outcome = loop {
                if Instant::now() > deadline {
                    break Outcome::Late;
                }
                match connection.send(&request).await {
                    // The tenant is still rate-limited because of earlier requests.
                    outcome if outcome.is_rate_limited() => sleep(REFUSAL_BACKOFF).await,
                    outcome => break outcome,
                }
            };

            match outcome {
                Outcome::Answered => {}
                Outcome::Lost(reason) => bail!("{reason}"),
                other => {
                    self.target.report.borrow_mut().record_setup_failure(self.kind.name, other)
                }
            }
        }
        Ok(connection)
    }

    /// Runs commands of the Redis protocol.
    pub async fn run(&self, commands: Commands) -> Result<()> {
        self.store([commands.request()]).await.map(drop)
    }

    /// Calls a method `count` times.
    pub async fn repeat(&self, count: usize, method: &str, fields: Value) -> Result<()> {
        let call = Call::new(method, fields)?;
        let full_pipeline = call.pipeline(count.min(PIPELINE_OPERATIONS_MAX))?;
        let times = count / full_pipeline.operations;
        let remainder = count % full_pipeline.operations;
        let last_pipeline = (remainder > 0).then(|| call.pipeline(remainder)).transpose()?;
        self.store(std::iter::repeat_n(full_pipeline, times).chain(last_pipeline)).await.map(drop)
    }

    /// Calls a method once, and returns its response.
    pub async fn call(&self, method: &str, fields: Value) -> Result<Value> {
        let connection = self.store([Call::new(method, fields)?.json()]).await?;
        Ok(serde_json::from_slice(connection.body())?)
    }

    /// Encodes each call for each protocol, at most `batch_size` times per request.
    pub fn calls<'m>(
        &self,
        batch_size: usize,
        calls: impl IntoIterator<Item = (&'m str, Value)>,
    ) -> Result<Vec<Request>> {
        let mut requests = Vec::new();
        for (method, fields) in calls {
            requests.extend(Call::new(method, fields)?.for_all_protocols(&self.rng, batch_size)?);
        }
        Ok(requests)
    }

    /// Sends the requests of `flood` repeatedly on `connections` connections, in a seeded random
    /// order.
    async fn flood(&self, mut flood: Flood, connections: usize) {
        // A short run keeps the original order, so that the smallest request isn't queued behind
        // larger ones.
        if !self.rng.is_slice {
            self.rng.shuffle(&mut flood.requests);
        }

        let options = self.target.options;
        let first_node = self.rng.below(self.target.addresses.len());
        let deadline = Instant::now() + options.phase_duration;
        let requests = &flood.requests;
        let sent = &Cell::new(0);
        let operations = &Cell::new(0);

        let should_continue = move || {
            if options.is_slice() {
                sent.get() < requests.len()
            } else {
                Instant::now() < deadline && operations.get() < flood.operations_max
            }
        };

        let callers = (first_node..first_node + connections).map(|number| async move {
            let mut connection = self.connection(number);
            while should_continue() {
                let request = &requests[sent.replace(sent.get() + 1) % requests.len()];
                operations.set(operations.get() + request.operations);

                let started_at = Instant::now();
                // Limit the total time, because the responses to a long pipeline can trickle in for
                // minutes.
                let sending =
                    timeout_at(deadline + options.response_timeout * 2, connection.send(request));
                let outcome = sending.await.unwrap_or(Outcome::Late);
                self.target.report.borrow_mut().record(
                    self.kind.name,
                    &outcome,
                    started_at.elapsed(),
                );

                match outcome {
                    Outcome::Answered => {}
                    Outcome::Refused(_) | Outcome::Late => sleep(REFUSAL_BACKOFF).await,
                    Outcome::Lost(_) => break,
                }
            }
        });
        join_all(callers).await;
    }

    /// Deletes the kind's data, except for shared fixtures.
    pub async fn clean(&self) -> Result<()> {
        if self.kind.uses_redis_keys() {
            self.run(Commands::line("FLUSHDB")).await?;
        }

        let deadline = Instant::now() + self.target.options.response_timeout * 3;
        let mut page = json!("");
        while self.uses_subject.get() {
            ensure!(Instant::now() < deadline, "the erasure of a subject doesn't end");
            let fields = json!({"subject": self.subject, "pageToken": page});
            match self.call("EraseSubject", fields).await?["nextPageToken"].take() {
                // A response without a page token is an error, so back off and retry.
                Value::Null => sleep(REFUSAL_BACKOFF * 20).await,
                next if next == "" => break,
                next => page = next,
            }
        }
        Ok(())
    }
}

/// Sets up and runs the kinds of a phase concurrently, dividing the connections among them.
pub async fn run(setups: &[Setup<'_>]) -> Result<()> {
    let floods = try_join_all(setups.iter().map(|setup| (setup.kind.build)(setup))).await?;
    let floods = setups.iter().zip(floods).map(|(setup, flood)| {
        setup.flood(flood, setup.target.options.connections.div_ceil(setups.len()))
    });
    join_all(floods).await;
    Ok(())
}
