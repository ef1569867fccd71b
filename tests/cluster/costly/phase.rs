//! Runs one phase of the test, in which one or more kinds of expensive requests are sent. The phase
//! first stores the data that those requests need. Then all connections send the requests
//! repeatedly.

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

/// How long a connection waits after a refusal before it sends the next request. Without this
/// delay, quick refusals would make the load generator use the CPU time that the nodes need.
const REFUSAL_BACKOFF: Duration = Duration::from_millis(5);

/// The requests of one kind, which the connections send repeatedly during a phase.
pub struct RepeatedRequests {
    pub requests: Vec<Request>,
    /// The phase ends after this many operations. The limit bounds the disk usage of operations
    /// that store new data each time.
    pub operations_max: usize,
}

impl From<Vec<Request>> for RepeatedRequests {
    fn from(requests: Vec<Request>) -> Self {
        Self { requests, operations_max: usize::MAX }
    }
}

/// The cluster that receives the expensive requests, with the state that all phases of the test
/// share while they use that cluster.
pub struct TargetCluster<'a> {
    pub options: &'a Options,
    pub addresses: Vec<String>,
    pub report: &'a RefCell<Report>,
    /// The names of the shared test data sets that have already been stored. Each set is stored
    /// only once, and all phases of the test use it.
    pub fixtures: RefCell<BTreeSet<&'static str>>,
}

/// The context for preparing and sending one kind of expensive request. Each context has its own
/// Redis database and its own subject. The data of both is deleted when the phase of the test ends.
pub struct Setup<'a> {
    target: &'a TargetCluster<'a>,
    kind: Kind,
    database: usize,
    subject: String,
    uses_subject: Cell<bool>,
    pub rng: InputRng,
}

impl<'a> Setup<'a> {
    /// Creates the context for one kind of expensive request. A phase may send several kinds at
    /// once: `index` numbers them, and selects this kind's Redis database.
    pub fn new(target: &'a TargetCluster<'a>, kind: Kind, index: usize, rng: InputRng) -> Self {
        let subject = rng.text(jeton_core::limits::ID_BYTES_MAX).to_owned();
        Self { target, kind, database: index, subject, uses_subject: Cell::new(false), rng }
    }

    /// Returns the subject that this kind of request uses. Also records that the subject was used,
    /// so that the cleanup after the phase erases it.
    pub fn subject(&self) -> &str {
        self.uses_subject.set(true);
        &self.subject
    }

    /// Marks the shared test data named `fixture` as stored. Returns `true` only to the first
    /// caller, which must then store that data.
    pub fn claim_fixture(&self, fixture: &'static str) -> bool {
        self.target.fixtures.borrow_mut().insert(fixture)
    }

    fn connection(&self, number: usize) -> Connection {
        let TargetCluster { addresses, options, .. } = self.target;
        Connection::new(
            &addresses[number % addresses.len()],
            self.database,
            options.response_timeout,
        )
    }

    /// Sends the requests that store test data, one at a time. If they take longer than
    /// `response_timeout` in total, skips the remaining requests. Returns the connection, whose
    /// buffer holds the last response.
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

    /// Builds requests that make each of the calls over each protocol. A batch or pipeline request
    /// repeats its call at most `batch_size` times.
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
    async fn send_repeatedly(&self, mut send_repeatedly: RepeatedRequests, connections: usize) {
        // Only the soak test shuffles the requests. The short version keeps their order, so that
        // the smallest request doesn't have to wait behind larger ones.
        if !self.rng.is_short_run {
            self.rng.shuffle(&mut send_repeatedly.requests);
        }

        let options = self.target.options;
        let first_node = self.rng.below(self.target.addresses.len());
        let deadline = Instant::now() + options.phase_duration;
        let requests = &send_repeatedly.requests;
        let sent_count = &Cell::new(0);
        let operations = &Cell::new(0);

        let should_continue = move || {
            if options.is_short_run() {
                sent_count.get() < requests.len()
            } else {
                Instant::now() < deadline && operations.get() < send_repeatedly.operations_max
            }
        };

        let callers = (first_node..first_node + connections).map(|number| async move {
            let mut connection = self.connection(number);
            while should_continue() {
                let request = &requests[sent_count.replace(sent_count.get() + 1) % requests.len()];
                operations.set(operations.get() + request.operations);

                let started_at = Instant::now();
                // Limit the total time, because the responses to a long pipeline can trickle in for
                // minutes.
                let pending_send =
                    timeout_at(deadline + options.response_timeout * 2, connection.send(request));
                let outcome = pending_send.await.unwrap_or(Outcome::Late);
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

    /// Deletes the data that this kind of request has stored. Keeps the test data that all phases
    /// share.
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

/// Runs one phase of the test: prepares and sends the requests of all `setups` concurrently. The
/// connections are divided among the setups.
pub async fn run(setups: &[Setup<'_>]) -> Result<()> {
    let floods = try_join_all(setups.iter().map(|setup| (setup.kind.build)(setup))).await?;
    let floods = setups.iter().zip(floods).map(|(setup, flood)| {
        setup.send_repeatedly(flood, setup.target.options.connections.div_ceil(setups.len()))
    });
    join_all(floods).await;
    Ok(())
}
