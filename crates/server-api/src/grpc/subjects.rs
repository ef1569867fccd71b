//! `SubjectService`: exports and erases the personal data of a subject.
//!
//! Each call runs for a limited time, a few rows per step, and returns a cursor for the next call.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{EraseSubject, Operation};
use jeton_core::ids::{SubjectId, TenantId};
use jeton_core::level::{self, Level};
use jeton_core::limits::SWEEP_ROWS_MAX;
use jeton_core::personal_data::{self, SubjectCursor};
use jeton_core::reply::{Done, Refusal};
use jeton_core::{codec, inspect, read};
use jeton_server_base::calls::failures::unexecuted;
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::{Failure, Violation, check, refusal, reply};
use tokio::time::Instant;
use tonic::Code;

use super::login_history;
use super::method_table::{Call, MethodResult, MethodTable};

/// Time after which a call returns a page token instead of continuing.
const CALL_TIME: Duration = Duration::from_millis(500);
/// Rows read per scan step. Each step blocks the apply thread.
const LOOK_ROWS: usize = 64;
/// A page is full when its rows have this many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// Longest page token: a kind, a tenant, and the key of a row.
const PLACE_BYTES_MAX: usize = 2_048;

pub fn methods(table: MethodTable) -> MethodTable {
    table
        .method_in_tenant(|it| Some(&it.tenant), export_subject)
        .method_in_tenant(|it| Some(&it.tenant), erase_subject)
        .method_in_tenant(|it| Some(&it.tenant), login_history::get_login_history)
}

/// Validates a request, and returns its tenant, subject and cursor.
fn parse_request(
    tenant: &str,
    subject: &str,
    place: &Bytes,
) -> Result<(TenantId, SubjectId, Option<SubjectCursor>), Failure> {
    let tenant = check::tenant(tenant)?;
    let subject = SubjectId::new(subject);
    let subject = subject.map_err(|error| Violation::new("subject", error.to_string()))?;
    let place = (!place.is_empty()).then(|| codec::decode(place, PLACE_BYTES_MAX));
    let problem = "is not from this method: begin without one";
    let place = place.transpose().map_err(|_| Violation::new("page_token", problem))?;
    Ok((tenant, subject, place))
}

async fn export_subject(
    call: Call<v1::ExportSubjectRequest>,
) -> MethodResult<v1::ExportSubjectResponse> {
    let v1::ExportSubjectRequest { tenant, subject, page_token } = &call.asked;
    let (tenant, subject, mut place) = parse_request(tenant, subject, page_token)?;
    if call.read_rows(|rows, _| read::tenant(rows, &tenant)).await?.is_none() {
        return Err(refusal::failure(Refusal::TenantUnknown));
    }
    let mut kept = Vec::new();
    let mut bytes = 0;
    let until = call.until.min(Instant::now() + CALL_TIME);
    loop {
        let (found, next) = read_state(&call.services.node, |tables, _| {
            let (found, next) =
                personal_data::page(tables, &tenant, &subject, place.as_ref(), LOOK_ROWS)?;
            let row = |(key, value): &personal_data::SubjectRow| {
                let payload = inspect::payload(key, value)?.unwrap_or_default();
                Ok(v1::KeptRow { json: inspect::json(key, value), payload })
            };
            Ok((found.iter().map(row).collect::<Result<Vec<_>, _>>()?, next))
        })?;
        bytes += found.iter().map(|row| row.json.len() + row.payload.len()).sum::<usize>();
        kept.extend(found);
        place = next;
        if place.is_none() || bytes >= PAGE_BYTES || Instant::now() >= until {
            if place.is_none() {
                let events = login_history::exported(&call.services, &tenant, subject, call.until);
                kept.extend(events.await);
            }
            let next_page_token = token(place.as_ref());
            return Ok(v1::ExportSubjectResponse { rows: kept, next_page_token });
        }
        tokio::task::yield_now().await;
    }
}

async fn erase_subject(
    call: Call<v1::EraseSubjectRequest>,
) -> MethodResult<v1::EraseSubjectResponse> {
    let v1::EraseSubjectRequest { tenant, subject, page_token } = &call.asked;
    let (tenant, subject, mut place) = parse_request(tenant, subject, page_token)?;
    let suspension = call.read_rows(|rows, _| {
        Ok((personal_data::is_suspended(rows, &tenant, &subject)?, level::in_force(rows)?))
    });
    let (still_suspended, level) = suspension.await?;
    if still_suspended && level < Level::OF_LASTING_SUSPENSIONS && place.is_none() {
        let words = "the subject is suspended, and older members would lift the suspension: \
                     upgrade all of them first, or resume the subject";
        return Err(unexecuted(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, words));
    }
    let begun = Instant::now();
    let mut all = 0;
    loop {
        let tenant = tenant.clone();
        let subject = subject.clone();
        let step = EraseSubject { tenant, subject, place, rows_max: SWEEP_ROWS_MAX };
        let step = Operation::EraseSubject(Box::new(step));
        let done = call.permit.execute_operation(&call.services.node, step, call.until).await?;
        let Done::SubjectErased { next, erased, until: gone_at } = done else {
            return Err(reply::bug("an erasure was answered as something else"));
        };
        all += u64::from(erased);
        place = next;
        if place.is_none() || begun.elapsed() >= CALL_TIME {
            return Ok(v1::EraseSubjectResponse {
                erased: all,
                next_page_token: token(place.as_ref()),
                gone_at_unix_ms: gone_at.0,
                still_suspended,
            });
        }
    }
}

fn token(place: Option<&SubjectCursor>) -> Bytes {
    place.map_or_else(Bytes::new, |place| codec::encode(place).into())
}
