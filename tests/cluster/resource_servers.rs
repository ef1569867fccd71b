//! A resource server is paused while a session is revoked. After resuming, it must not report the
//! session as active.
//!
//! The server is a child process that runs the test binary. It checks its view in a busy loop, so
//! that the pause interrupts a check.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::{Claims, Client, Config, NewSession, Position, Verdict, ViewOptions};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::actor::{ChildProcess, clock_ns};
use crate::world::{CALL_TIMEOUT, CLIENT, TENANT, TestWorld};

/// The environment variable that passes the endpoints and the sessions' positions to the child,
/// separated by a space.
const SERVER_ENV: &str = "JETON_TEST_RESOURCE_SERVER";
const SUBJECT: &str = "alice";
const MAX_STALENESS: Duration = Duration::from_secs(1);
/// The gap between two checks above which the resource server assumes that it was paused.
const PAUSE_THRESHOLD_NS: u128 = 100_000_000;

/// The view's verdict on a session, and the time of the check.
#[derive(Debug, Clone, Copy)]
struct SessionCheckResult {
    session: usize,
    verdict: VerdictKind,
    checked_ns: u128,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VerdictKind {
    Active,
    Denied,
    Stale,
}

impl SessionCheckResult {
    fn print(self) {
        let Self { session, verdict, checked_ns } = self;
        println!("\nsaid {session} {verdict:?} {checked_ns}");
    }

    fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["said", session, verdict, checked_ns] = words[..] else { return None };
        let verdict = match verdict {
            "Active" => VerdictKind::Active,
            "Denied" => VerdictKind::Denied,
            "Stale" => VerdictKind::Stale,
            _ => return None,
        };
        Some(Self { session: session.parse().ok()?, verdict, checked_ns: checked_ns.parse().ok()? })
    }
}

/// Acts as a resource server until it is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "not a test: the process that another test starts and kills"]
async fn child_process() -> Result<()> {
    let settings = std::env::var(SERVER_ENV).context(SERVER_ENV)?;
    let (endpoints, positions) = settings.split_once(' ').context("endpoints, then sessions")?;
    let positions: Vec<Position> =
        positions.split(',').map(|text| Ok(Position(text.parse()?))).collect::<Result<_>>()?;
    let names: Vec<String> = (0..positions.len()).map(session_name).collect();

    let client = Client::connect(Config::new(endpoints.split(','))).await?;
    let options = ViewOptions { max_staleness: MAX_STALENESS, ..ViewOptions::default() };
    let view = client.tenant(TENANT)?.view(options)?;

    let mut last_verdicts: Vec<Option<(VerdictKind, u128)>> = vec![None; names.len()];
    // Leave the runtime's workers free to update the view.
    tokio::task::block_in_place(|| {
        loop {
            for (number, name) in names.iter().enumerate() {
                let claims = Claims {
                    subject: Some(SUBJECT),
                    client: Some(CLIENT),
                    session: Some(name),
                    position: Some(positions[number]),
                    ..Claims::default()
                };
                let checked_ns = clock_ns();
                let verdict = match view.check(&claims) {
                    Verdict::Active => VerdictKind::Active,
                    Verdict::Denied(_) => VerdictKind::Denied,
                    Verdict::Stale(_) => VerdictKind::Stale,
                };

                // Report the result of checking a session if it differs from the previous result,
                // or if it is the first result since this process was paused.
                let should_report =
                    last_verdicts[number].is_none_or(|(last_verdict, last_checked_ns)| {
                        last_verdict != verdict
                            || checked_ns.saturating_sub(last_checked_ns) > PAUSE_THRESHOLD_NS
                    });
                last_verdicts[number] = Some((verdict, checked_ns));
                if should_report {
                    SessionCheckResult { session: number, verdict, checked_ns }.print();
                }
            }
        }
    })
}

fn session_name(number: usize) -> String {
    format!("sid-{number}")
}

#[tokio::test]
async fn paused_resource_server_never_accepts_a_revoked_session_after_the_staleness_limit()
-> Result<()> {
    // Some of these pauses are longer than the view's maximum staleness, and one is shorter.
    let pauses = [1_500, 2_500, 300, 1_200].map(Duration::from_millis);
    let mut world = TestWorld::new(&[]).await?;
    let tenant = world.tenant()?;

    let mut positions = Vec::new();
    for number in 0..pauses.len() {
        let new = NewSession::new(session_name(number).as_str(), SUBJECT);
        positions.push(tenant.create_session(new, CALL_TIMEOUT).await?.position.0.to_string());
    }

    let settings = format!("{} {}", world.cluster.endpoints().join(","), positions.join(","));
    let mut server = ResourceServerProcess::start(&settings, pauses.len())?;
    for (number, pause) in pauses.into_iter().enumerate() {
        while server.last_verdicts[number] != Some(VerdictKind::Active) {
            server.next_decision().await?;
        }

        // End the session while the server is paused.
        server.process.freeze().await?;
        tenant.end_session(session_name(number).as_str(), None, CALL_TIMEOUT).await?;
        let revoked_ns = clock_ns();
        tokio::time::sleep(pause).await;
        let resumed_ns = clock_ns();
        server.process.thaw().await?;

        // The resource server may still accept the ended session for up to `MAX_STALENESS` after
        // the revocation, but never later.
        let stale_after_ns = revoked_ns + MAX_STALENESS.as_nanos();
        let mut first_verdict = None;
        while server.last_verdicts[number] != Some(VerdictKind::Denied) {
            let decision = server.next_decision().await?;
            if decision.session != number {
                continue;
            }

            let is_outside_pause = !(revoked_ns..resumed_ns).contains(&decision.checked_ns);
            ensure!(is_outside_pause, "the server ran during the pause: {decision:?}");
            let is_late =
                decision.verdict == VerdictKind::Active && decision.checked_ns > stale_after_ns;
            ensure!(!is_late, "active {} ns after logout", decision.checked_ns - revoked_ns);
            if decision.checked_ns >= resumed_ns {
                first_verdict = first_verdict.or(Some(decision.verdict));
            }
        }
        println!(
            "after a pause of {pause:?} the verdict was {first_verdict:?}, and finally Denied"
        );
    }

    drop(server);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

/// A resource server process, with its latest verdict on each session.
struct ResourceServerProcess {
    process: ChildProcess,
    decisions: mpsc::UnboundedReceiver<SessionCheckResult>,
    last_verdicts: Vec<Option<VerdictKind>>,
}

impl ResourceServerProcess {
    fn start(settings: &str, sessions: usize) -> Result<Self> {
        let (sender, decisions) = mpsc::unbounded_channel();
        let test_name = "resource_servers::child_process";
        let process = ChildProcess::start(
            test_name,
            (SERVER_ENV, settings),
            SessionCheckResult::parse,
            sender,
        )?;
        Ok(Self { process, decisions, last_verdicts: vec![None; sessions] })
    }

    async fn next_decision(&mut self) -> Result<SessionCheckResult> {
        let decision = timeout(CALL_TIMEOUT, self.decisions.recv()).await.context("no verdict")?;
        let decision = decision.context("the resource server has exited")?;
        self.last_verdicts[decision.session] = Some(decision.verdict);
        Ok(decision)
    }
}
