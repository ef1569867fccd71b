//! The named clients, leases, views and watchers that conformance stories create.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use jeton_client::{
    Acquisition, Begin, Client, Config, Consistency, Error, FlightError, Lease, NewLease, Notice,
    OnStale, Position, Reach, Refusal, RevocationView, SingleFlight, Tenant, Verdict, ViewOptions,
    Watcher,
};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use crate::operations;
use crate::question::{NoResult, Question, Result, with};

/// The call timeout that the manual uses. The client itself has no default.
const CALL_TIME: Duration = Duration::from_secs(5);

/// A client and its call timeout.
#[derive(Clone)]
pub struct Connection(Client, Duration);

impl Connection {
    /// Connects, and retries until `timeout` has passed.
    pub async fn open(config: Config, time: Duration) -> std::result::Result<Self, Error> {
        let deadline = Instant::now() + time;
        loop {
            match Client::connect(config.clone()).await {
                Err(Error::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(Duration::from_millis(50)).await;
                }
                connected => return Ok(Self(connected?, time)),
            }
        }
    }
}

type Named<T> = RefCell<HashMap<String, T>>;

pub struct Handles {
    first: Connection,
    clients: Named<Connection>,
    leases: Named<Lease>,
    views: Named<Rc<RevocationView>>,
    watchers: Named<Rc<Mutex<Watcher>>>,
    /// The calls in progress, by request id.
    pub running: Named<AbortHandle>,
}

/// Looks up a handle. A dropped handle is `Untypable`, because no Rust program could use it.
fn find<T: Clone>(all: &Named<T>, name: &str) -> Result<T> {
    all.borrow().get(name).cloned().ok_or(NoResult::Untypable)
}

impl Handles {
    pub fn new(first: Connection) -> Self {
        Self {
            first,
            clients: Named::default(),
            leases: Named::default(),
            views: Named::default(),
            watchers: Named::default(),
            running: Named::default(),
        }
    }

    pub async fn perform(&self, asked: Question<'_>) -> Result<Value> {
        if asked.0.get("misspelt").is_some() {
            return Err(NoResult::Untypable);
        }
        let Connection(client, time) = match asked.text("via")? {
            "" => self.first.clone(),
            name => find(&self.clients, name)?,
        };
        let own_time = asked.given("timeout_ms", Question::duration)?;
        let time = own_time.unwrap_or(time);
        let tenant = client.tenant(asked.text("tenant")?)?;
        let tenant = if asked.0["strict"] == true { tenant.strict() } else { tenant };
        let name = asked.text("as")?.to_owned();
        let handle = asked.text("handle")?;
        Ok(match asked.text("do")? {
            "connect" => {
                let is_configured = asked.0["reach"] == "configured";
                let reach = if is_configured { Reach::Configured } else { Reach::Members };
                let config = Config::new([asked.text("endpoints")?]).reach(reach);
                let connection = Connection::open(config, own_time.unwrap_or(CALL_TIME)).await?;
                self.clients.borrow_mut().insert(name, connection);
                json!({"outcome": "connected"})
            }
            "close" => {
                self.clients.borrow_mut().remove(handle);
                self.views.borrow_mut().remove(handle);
                self.watchers.borrow_mut().remove(handle);
                json!({"outcome": "closed"})
            }
            "cancel" => {
                find(&self.running, &asked.0["of"].to_string())?.abort();
                json!({"outcome": "cancelled"})
            }
            "lock" => {
                let lease = acquire(&tenant, asked, time).await?;
                let fence = lease.fence().0;
                self.leases.borrow_mut().insert(name, lease);
                json!({"outcome": "granted", "fence": fence})
            }
            "get_lock" => {
                let lock = tenant.get_lock(asked.text("lock")?, Consistency::Linearizable, time);
                let is_held = lock.await?.value.held.is_some();
                json!({"outcome": "found", "held": is_held})
            }
            "is_held" => {
                let is_held = self.leases.borrow().get(handle).map(Lease::is_held);
                json!({"outcome": "found", "held": is_held})
            }
            "release" => {
                let lease = self.leases.borrow_mut().remove(handle);
                lease.ok_or(NoResult::Untypable)?.release(time).await?;
                json!({"outcome": "released"})
            }
            "single_flight" => fly(&tenant, asked, time).await?,
            "view" => {
                let (view, outcome) = open_view(&tenant, asked, time).await?;
                self.views.borrow_mut().insert(name, Rc::new(view));
                json!({"outcome": outcome})
            }
            "view_check" => verdict(find(&self.views, handle)?.check(&asked.claims()?)),
            "view_ask" => {
                verdict(find(&self.views, handle)?.check_or_ask(&asked.claims()?, time).await?)
            }
            "watch" => {
                let ViewOptions { probe_every, silence_max, .. } = ViewOptions::default();
                let watcher = tenant.watch(Begin::Snapshot, probe_every, silence_max);
                self.watchers.borrow_mut().insert(name, Rc::new(Mutex::new(watcher)));
                json!({"outcome": "watching"})
            }
            "next" => {
                let watcher = find(&self.watchers, handle)?;
                next(&mut *watcher.lock().await).await?
            }
            "wait_for_all" => {
                let pending =
                    client.admin().wait_for_all(asked.position("position")?, time).await?;
                json!({"outcome": if pending.is_none() { "applied" } else { "lags" }})
            }
            _ => operations::perform(&tenant, asked, time).await?,
        })
    }
}

async fn open_view(
    tenant: &Tenant,
    asked: Question<'_>,
    time: Duration,
) -> Result<(RevocationView, &'static str)> {
    let mut options = ViewOptions::default();
    if asked.0["allow_stale"] == true {
        options.on_stale = OnStale::Allow;
    }
    let view = tenant.view(options)?;
    if asked.0["unloaded"] == true {
        return Ok((view, "opened"));
    }
    view.fresh(Position(0), time).await?;
    Ok((view, "fresh"))
}

async fn acquire(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Lease> {
    let new = NewLease::new(asked.text("lock")?);
    let new = with!(new, asked, ttl = duration("ttl_ms"), wait = duration("wait_ms"));
    match tenant.acquire(new, time).await? {
        Acquisition::Granted(lease) => Ok(lease),
        Acquisition::Held { holder, remaining } => {
            let remaining = jeton_types::ids::DurationMs(remaining.as_millis() as u64);
            Err(Refusal::Held { holder, remaining }.into())
        }
    }
}

async fn fly(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    let flight = SingleFlight::new(asked.text("lock")?, asked.text("secret")?.as_bytes());
    let lasts = asked.duration("work_ms")?;
    let result = asked.text("result")?;
    let work = async |_: &Lease| {
        sleep(lasts).await;
        match asked.0["work"].as_str() {
            Some("fails") => Err(std::io::Error::other("the work fails")),
            Some(_) => panic!("the work crashes"),
            None => Ok(result.as_bytes().to_vec()),
        }
    };
    match tenant.single_flight(&flight, time, work).await {
        Ok(landed) => {
            let result = String::from_utf8_lossy(&landed.result);
            Ok(json!({"outcome": "landed", "result": result, "shared": landed.shared}))
        }
        Err(FlightError::Call(error)) => Err(error.into()),
        Err(error) => Err(NoResult::Other(error.to_string())),
    }
}

async fn next(watcher: &mut Watcher) -> Result<Value> {
    loop {
        return Ok(match watcher.try_next().await? {
            Notice::Snapshot { .. } => json!({"outcome": "snapshot"}),
            Notice::Changed(entry) => json!({"outcome": "event", "position": entry.position.0}),
            Notice::Fresh { .. } => continue,
        });
    }
}

fn verdict(verdict: Verdict) -> Value {
    let outcome = match verdict {
        Verdict::Active => "active",
        Verdict::Denied(_) => "denied",
        Verdict::Stale(_) => "stale",
    };
    json!({"outcome": outcome})
}
