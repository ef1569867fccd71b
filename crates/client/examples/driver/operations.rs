//! Handles the requests that map to one tenant operation. Listings return only their first page,
//! which is enough for every story.

use std::time::Duration;

use jeton_client::Consistency::Linearizable;
use jeton_client::{
    Access, Check, Consumed, Consumption, Cut, Families, FamilyUpdate, Issued, NewFamily,
    NewRecord, NewSession, RecordName, RecordUpdate, RotateContext, Rotation, Seen, SessionChange,
    Sessions, Step, StoppedBy, SubjectId, Suspendable, Tenant, Validation, When, digest,
};
use serde_json::{Value, json};

use crate::question::{NoResult, Question, Result, with};

/// Executes a request. Each group of operations passes unknown verbs on to the next group.
pub async fn perform(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    Ok(match asked.text("do")? {
        "issue" => {
            let new = with!(
                NewFamily::new(asked.text("subject")?, asked.text("client")?),
                asked,
                device = text("device"),
                session = text("session"),
                grace = duration("grace_ms"),
                lifetime = duration("lifetime_ms"),
                authenticated_at = position("authenticated_at")
            );
            issued("issued", &tenant.create_family(new, time).await?)
        }
        "refresh" => {
            let context = RotateContext::new(asked.text("client")?);
            match tenant.rotate(&asked.token()?, context, time).await? {
                Rotation::Rotated(it) => issued("rotated", &it),
                Rotation::Replayed(it) => issued("replayed", &it),
                Rotation::Superseded { .. } => outcome("superseded"),
                Rotation::Refused(refusal) => return Err(refusal.into()),
            }
        }
        "validate" => match tenant.validate(&asked.token()?, Check::new(), time).await? {
            Validation::Active(_) => outcome("active"),
            Validation::Refused(refusal) => return Err(refusal.into()),
        },
        "touch" => tenant.touch(&asked.token()?, time).await.map(|_| outcome("touched"))?,
        "family" => {
            let it = tenant.get_family(asked.family("family")?, Linearizable, time).await?.value;
            json!({
                "outcome": "found",
                "generation": it.generation.0,
                "subject": it.subject.as_str(),
                "version": it.version,
            })
        }
        "update_family" => {
            let update = FamilyUpdate::new(asked.number("version")?);
            let update = with!(update, asked, attributes = pairs("attributes"));
            tenant.update_family(asked.family("family")?, update, time).await?;
            outcome("updated")
        }
        "list_families" => {
            let page = tenant.list_families(&families(asked)?, None, time).await?.value;
            found("subjects", page.families.iter().map(|it| &it.subject))
        }
        "count_families" => {
            let count = tenant.count_families(&families(asked)?, time).await?.value;
            json!({"outcome": "found", "count": count.families})
        }
        _ => of_sessions(tenant, asked, time).await?,
    })
}

async fn of_sessions(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    let session = asked.text("session")?;
    Ok(match asked.text("do")? {
        "create_session" => {
            let new = NewSession::new(session, asked.text("subject")?);
            tenant.create_session(with!(new, asked, device = text("device")), time).await?;
            outcome("created")
        }
        "touch_session" => {
            tenant.touch_session(session, SessionChange::none(), time).await?;
            outcome("touched")
        }
        "end_session" => {
            let ended = tenant.end_session(session, None, time).await?;
            json!({"outcome": "ended", "clients": texts(&ended.clients)})
        }
        "get_session" => {
            let it = tenant.get_session(session, Linearizable, time).await?.value;
            json!({"outcome": "found", "subject": it.subject.as_str()})
        }
        "list_session_clients" => {
            found("clients", tenant.list_session_clients(session, None, time).await?.value.rows)
        }
        "list_sessions" => {
            let sessions = Sessions::of_subject(asked.text("subject")?);
            let page = tenant.list_sessions(&sessions, None, time).await?.value;
            found("sessions", page.rows.iter().map(|it| &it.session))
        }
        _ => of_records(tenant, asked, time).await?,
    })
}

async fn of_records(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    let kind = asked.text("kind")?;
    let key = asked.key("key")?;
    Ok(match asked.text("do")? {
        "put" => tenant.put_record(record(asked)?, time).await.map(|_| outcome("put"))?,
        "update" => {
            let update = RecordUpdate::new(kind, key).value(asked.text("value")?.to_owned());
            tenant.update_record(update, time).await.map(|_| outcome("updated"))?
        }
        "get" if asked.0["include_suspended"] == true => {
            let read = tenant.get_record_including_suspended(kind, key, Linearizable, time).await?;
            value("found", &read.value.value)
        }
        "get" => {
            value("found", &tenant.get_record(kind, key, Linearizable, time).await?.value.value)
        }
        "look_up" => {
            let by = RecordName::Key(key);
            let guesser = asked.text("guesser")?;
            value("found", &tenant.look_up_record(kind, by, guesser, time).await?.value)
        }
        "consume" => {
            let mut consumption = Consumption::new(kind, key);
            for (name, value) in asked.pairs("preconditions")? {
                consumption = consumption.precondition(name, value);
            }
            match tenant.consume(consumption, time).await? {
                Consumed::First { record, .. } => value("first", &record.value),
                Consumed::Refused(refusal) => return Err(refusal.into()),
            }
        }
        "seen_once" => {
            let issuer = asked.text("issuer")?;
            let id = asked.text("key")?;
            let expiry = asked.time("expires_at_ms")?;
            let seen = match asked.given("issued_at_ms", Question::time)? {
                Some(at) => tenant.seen_once_issued(kind, issuer, id, at, expiry, time).await?,
                None => tenant.seen_once(kind, issuer, id, expiry, time).await?,
            };
            match seen {
                Seen::Fresh => outcome("first"),
                Seen::Replay => outcome("REPLAY"),
                Seen::Expired => outcome("EXPIRED"),
            }
        }
        "find" => {
            let index_key = asked.key("index_key")?;
            let page = if asked.0["include_suspended"] == true {
                tenant.find_records_including_suspended(kind, index_key, None, 100, time).await?
            } else {
                tenant.find_records(kind, index_key, None, 100, time).await?
            };
            found("values", page.value.records.iter().map(|it| String::from_utf8_lossy(&it.value)))
        }
        "delete" => {
            tenant.delete_record(kind, key, None, time).await.map(|_| outcome("deleted"))?
        }
        "delete_all" => {
            tenant.delete_records(kind, asked.key("index_key")?, time).await?;
            outcome("deleted")
        }
        "collect_expired" => {
            tenant.collect_expired(kind, asked.given("before_ms", Question::time)?, time).await?;
            outcome("collected")
        }
        "transact" => transact(tenant, asked, time).await?,
        _ => of_access(tenant, asked, time).await?,
    })
}

async fn of_access(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    Ok(match asked.text("do")? {
        "suspend" => {
            tenant.suspend(root(asked)?, None, time).await.map(|_| outcome("suspended"))?
        }
        "resume" => tenant.resume(root(asked)?, time).await.map(|_| outcome("resumed"))?,
        "get_revocation" => {
            tenant.revocation(asked.position("position")?, Linearizable, time).await?;
            outcome("found")
        }
        "position" => {
            let position = tenant.position(time).await?;
            json!({"outcome": "found", "position": position.0})
        }
        "check" => {
            let checked = tenant.check_access(&[asked.claims()?], Linearizable, time).await?;
            outcome(if checked.value == [Access::Active] { "active" } else { "denied" })
        }
        "track_access" => {
            let place = tenant.track_access_token(&asked.claims()?, None, time).await?;
            json!({"outcome": "tracked", "uri": place.value.uri.to_string()})
        }
        "send_signal" => {
            let event = asked.text("event")?;
            let details = asked.text("details")?;
            tenant.send_signal(asked.text("subject")?, event, details, time).await?;
            outcome("sent")
        }
        _ => revoke(tenant, asked, time).await?,
    })
}

async fn revoke(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    let subject = asked.text("subject")?;
    let client = asked.text("client")?;
    let position = match asked.text("do")? {
        "log_out" => tenant.log_out(subject, None, time).await?,
        "log_out_all_users" => tenant.log_out_all_users(None, time).await?,
        "reauthenticate" => tenant.require_reauthentication(subject, None, time).await?,
        "revoke_where" => {
            let cut = with!(
                Cut::of_whole_tenant(),
                asked,
                subject = text("subject"),
                client = text("client"),
                device = text("device"),
                created_before = time("created_before_ms"),
                request_id = request_id("request_id")
            );
            tenant.revoke_where(cut, time).await?
        }
        "revoke" => tenant.revoke_family(asked.family("family")?, None, time).await?.position,
        "revoke_token" => tenant.revoke_token(&asked.token()?, client, time).await?.position,
        "revoke_access" => {
            let end = asked.given("expires_at_ms", Question::time)?;
            tenant.revoke_access_token(asked.text("jti")?, client, end, time).await?.position
        }
        _ => return Err(NoResult::Unsupported),
    };
    Ok(json!({"outcome": "revoked", "position": position.0}))
}

async fn transact(tenant: &Tenant, asked: Question<'_>, time: Duration) -> Result<Value> {
    let mut transaction = tenant.transact();
    if let Some(absent) = asked.0.get("absent").map(Question) {
        transaction =
            transaction.when(When::record_absent(absent.text("kind")?, absent.key("key")?));
    }
    for put in asked.items("puts") {
        transaction = transaction.then(Step::put_record(record(put)?));
    }
    let done = transaction.send(time).await?;
    match done.outcome.map_err(|stopped| stopped.why) {
        Ok(_) => Ok(outcome(if done.unmet.is_none() { "done" } else { "unmet" })),
        Err(StoppedBy::Refused(refusal)) => Err(refusal.into()),
        Err(why) => Err(NoResult::Other(format!("{why:?}"))),
    }
}

fn record(asked: Question<'_>) -> Result<NewRecord> {
    let new = NewRecord::new(asked.text("kind")?, asked.key("key")?);
    let new = new.value(asked.text("value")?.to_owned());
    let mut new = with!(
        with!(new, asked, lifetime = duration("lifetime_ms")),
        asked.part("roots"),
        subject = text("subject"),
        client = text("client"),
        device = text("device"),
        session = text("session")
    );
    for (name, value) in asked.pairs("preconditions")? {
        new = new.precondition(name, value);
    }
    for key in asked.items("index_keys") {
        new = new.index_key(digest(key.as_text()?));
    }
    Ok(new)
}

fn families(asked: Question<'_>) -> Result<Families> {
    Ok(match asked.given("subject", Question::text)? {
        Some(subject) => with!(Families::of_subject(subject), asked, client = text("client")),
        None => Families::of_client(asked.text("client")?),
    })
}

/// Parses the subject to suspend. `suspend` takes a validated id, so an invalid id is `Untypable`.
fn root(asked: Question<'_>) -> Result<Suspendable> {
    let subject = SubjectId::new(asked.text("subject")?);
    subject.map(Suspendable::Subject).map_err(|_| NoResult::Untypable)
}

fn outcome(outcome: &str) -> Value {
    json!({"outcome": outcome})
}

fn issued(outcome: &str, it: &Issued) -> Value {
    json!({
        "outcome": outcome,
        "token": it.token.expose().expose(),
        "family": jeton_types::text::hex::encode(&it.family.0),
        "position": it.position.0,
        "expires_at_ms": it.expires_at.0,
    })
}

fn value(outcome: &str, value: &[u8]) -> Value {
    json!({"outcome": outcome, "value": String::from_utf8_lossy(value)})
}

fn found(name: &str, all: impl IntoIterator<Item = impl ToString>) -> Value {
    json!({"outcome": "found", name: texts(all)})
}

fn texts(all: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    all.into_iter().map(|it| it.to_string()).collect()
}
