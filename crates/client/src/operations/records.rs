//! The operations on records of one tenant.

pub(crate) mod types;

use jeton_types::command::{
    CollectExpired, DeleteRecord, DeleteRecords, LookUpRecord, RecordName, SeenOnce,
};
use jeton_types::ids::{IssuerId, KeyDigest, Position, RecordKind, UnixMs};
use jeton_types::limits;
use jeton_types::reply::{RecordView, Refusal};
use jeton_wire::decode::Consistency;
use jeton_wire::record::{find_records, get_record};

use crate::answer::{Read, Updated};
use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_position, into_updated, into_value, read};
use crate::error::Error;
use crate::id::{IntoId, validate_id};
use crate::operations::records::types::{
    Collected, Consumed, Consumption, NewRecord, RecordPage, RecordUpdate, Seen, digest,
};

impl Tenant {
    /// Creates or replaces a record.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Already` (it was consumed), `AlreadyExists`, `NotFound`,
    /// `VersionMismatch`, `Revoked`, `Suspended` or `LimitReached`, and the [common
    /// errors](Error#common-errors).
    pub async fn put_record(
        &self,
        new: NewRecord,
        deadline: impl Into<Deadline>,
    ) -> Result<Updated, Error> {
        let header = self.header(new.request)?;
        into_updated(self.mutate(header, &new.into_command()?, deadline).await?)
    }

    /// Returns a record.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, [`Error::InvalidArgument`] in kinds
    /// that count misses (see [`Tenant::look_up_record`]), and the [common
    /// errors](Error#common-errors).
    pub async fn get_record(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let by = RecordName::Key(key);
        read!(self, GetRecord by get_record(&kind, &by, false, consistency), deadline)
    }

    /// Returns a record even if a suspension hides it, and doesn't renew its idle lifetime. Use it
    /// only to find what a logout must end, never to grant access.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, [`Error::InvalidArgument`] in kinds
    /// that count misses (see [`Tenant::look_up_record`]), and the [common
    /// errors](Error#common-errors).
    pub async fn get_record_including_suspended(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let by = RecordName::Key(key);
        read!(self, GetRecord by get_record(&kind, &by, true, consistency), deadline)
    }

    /// Returns the newest record that has an index key, among at most 1,000.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, [`Error::InvalidArgument`] in kinds
    /// that count misses (see [`Tenant::look_up_record`]), and the [common
    /// errors](Error#common-errors). Also fails with [`Error::Refused`] with `LimitReached` if more
    /// records have the key.
    pub async fn newest_record(
        &self,
        kind: impl IntoId<RecordKind>,
        index_key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let by = RecordName::Index(index_key);
        read!(self, GetRecord by get_record(&kind, &by, false, consistency), deadline)
    }

    /// Updates a record, and returns its new version. Fields that `update` doesn't set stay
    /// unchanged.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Already` (it was consumed), `VersionMismatch`,
    /// `Expired` or `Suspended`, and the [common errors](Error#common-errors).
    pub async fn update_record(
        &self,
        update: RecordUpdate,
        deadline: impl Into<Deadline>,
    ) -> Result<Updated, Error> {
        let header = self.header(update.request)?;
        into_updated(self.mutate(header, &update.into_command()?, deadline).await?)
    }

    /// Returns a page of at most `records_max` records (1 to 1,000) that have an index key. `page`
    /// is the `next` of the page before. A record that has the key during the whole listing appears
    /// exactly once; others may appear.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] in kinds that count misses, and the [common
    /// errors](Error#common-errors).
    pub async fn find_records(
        &self,
        kind: impl IntoId<RecordKind>,
        index_key: KeyDigest,
        page: Option<&str>,
        records_max: u32,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordPage>, Error> {
        let kind = validate_id("kind", kind)?;
        let page = page.unwrap_or_default();
        let consistency = Consistency::Linearizable;
        let found = read!(
            self,
            FindRecords by find_records(&kind, &index_key, records_max, page, false, consistency),
            deadline
        )?;
        Ok(found.map(|page| RecordPage { records: page.rows, next: page.next }))
    }

    /// Returns a page like [`Tenant::find_records`], with the records that a suspension hides. Use
    /// it only to find what a logout must end, never to grant access.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] in kinds that count misses, and the [common
    /// errors](Error#common-errors).
    pub async fn find_records_including_suspended(
        &self,
        kind: impl IntoId<RecordKind>,
        index_key: KeyDigest,
        page: Option<&str>,
        records_max: u32,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordPage>, Error> {
        let kind = validate_id("kind", kind)?;
        let page = page.unwrap_or_default();
        let consistency = Consistency::Linearizable;
        let found = read!(
            self,
            FindRecords by find_records(&kind, &index_key, records_max, page, true, consistency),
            deadline
        )?;
        Ok(found.map(|page| RecordPage { records: page.rows, next: page.next }))
    }

    /// Returns a record of a kind that counts misses. `guesser` identifies the requester, for
    /// example by session or address. Each lookup goes through the log, so concurrent guesses are
    /// all counted.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` (which counts as a miss) or `AttemptsExceeded`, and the
    /// [common errors](Error#common-errors).
    pub async fn look_up_record(
        &self,
        kind: impl IntoId<RecordKind>,
        by: RecordName,
        guesser: impl AsRef<[u8]>,
        deadline: impl Into<Deadline>,
    ) -> Result<RecordView, Error> {
        let look_up =
            LookUpRecord { kind: validate_id("kind", kind)?, by, guesser: digest(guesser) };
        into_value(self.mutate(self.header(None)?, &look_up, deadline).await?)
    }

    /// Deletes a record. Returns whether it existed. The cluster still remembers that a record was
    /// consumed.
    ///
    /// # Errors
    /// [`Error::Refused`] with `VersionMismatch`, or `NotFound` if a version was named, and the
    /// [common errors](Error#common-errors).
    pub async fn delete_record(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        version: Option<u64>,
        deadline: impl Into<Deadline>,
    ) -> Result<bool, Error> {
        let delete = DeleteRecord { kind: validate_id("kind", kind)?, key, version, created: None };
        into_value(self.mutate(self.header(None)?, &delete, deadline).await?)
    }

    /// Deletes the record that was created at this position (see [`RecordView::created`]). A later
    /// record under the same key stays. So if you use a record as a lock, only its holder can
    /// release it.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` if the record is gone, and the [common
    /// errors](Error#common-errors).
    pub async fn delete_record_created_at(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        created: Position,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let kind = validate_id("kind", kind)?;
        let version = None;
        let created = Some(created);
        let delete = DeleteRecord { kind, key, version, created };
        into_value(self.mutate(self.header(None)?, &delete, deadline).await?).map(drop)
    }

    /// Deletes all records that have an index key, however many there are. They are gone from the
    /// returned position on.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn delete_records(
        &self,
        kind: impl IntoId<RecordKind>,
        index_key: KeyDigest,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        let delete = DeleteRecords { kind: validate_id("kind", kind)?, index: index_key };
        into_position(self.mutate(self.header(None)?, &delete, deadline).await?)
    }

    /// Deletes expired records that their kind retains. If `before` is given, deletes only records
    /// that expired before it. Works in batches until all are deleted or the deadline passes.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors), but only if no record has been deleted
    /// yet.
    pub async fn collect_expired(
        &self,
        kind: impl IntoId<RecordKind>,
        before: Option<UnixMs>,
        deadline: impl Into<Deadline>,
    ) -> Result<Collected, Error> {
        let kind = validate_id("kind", kind)?;
        let deadline = deadline.into();
        let before = before.unwrap_or(UnixMs(u64::MAX));
        let collect = CollectExpired { kind, before, rows_max: limits::COLLECT_ROWS_MAX };
        let mut count = 0;
        loop {
            let batch = match self.mutate(self.new_header()?, &collect, deadline).await {
                Err(_) if count > 0 => return Ok(Collected { count, more: true }),
                response => into_value(response?)?,
            };
            count += u64::from(batch.count);
            if !batch.more {
                return Ok(Collected { count, more: false });
            }
        }
    }

    /// Consumes a record and returns its value. Only one caller ever gets it. A call that is
    /// repeated under the same request id gets it again.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). Refusals are not errors: see
    /// [`Consumed`].
    pub async fn consume(
        &self,
        consumption: Consumption,
        deadline: impl Into<Deadline>,
    ) -> Result<Consumed, Error> {
        let header = self.header(consumption.request)?;
        let response = self.mutate(header, &consumption.into_command()?, deadline).await?;
        let position = response.position;
        Ok(match response.outcome {
            Ok(record) => Consumed::First { record: Box::new(record), position },
            Err(refusal) => Consumed::Refused(refusal),
        })
    }

    /// Checks whether a proof is presented for the first time: a client assertion or a DPoP proof.
    /// `id` is its `jti`, `expires_at` its `exp`. If it has an `iat`, use
    /// [`Self::seen_once_issued`].
    ///
    /// # Errors
    /// [`Error::Refused`] for every refusal that [`Seen`] has no value for, and the [common
    /// errors](Error#common-errors).
    pub async fn seen_once(
        &self,
        kind: impl IntoId<RecordKind>,
        issuer: impl IntoId<IssuerId>,
        id: impl AsRef<[u8]>,
        expires_at: UnixMs,
        deadline: impl Into<Deadline>,
    ) -> Result<Seen, Error> {
        let issuer = validate_id("issuer", issuer)?;
        let kind = validate_id("kind", kind)?;
        let proof = SeenOnce { kind, issuer, key: digest(id), expires_at, issued_at: None };
        self.present_proof(&proof, deadline.into()).await
    }

    /// Checks whether a proof is presented for the first time. `issued_at` is its `iat`, which lets
    /// a restored cluster recognise new proofs. The caller must refuse an `iat` that is more than a
    /// minute in the future.
    ///
    /// # Errors
    /// [`Error::Refused`] for every refusal that [`Seen`] has no value for, and the [common
    /// errors](Error#common-errors).
    pub async fn seen_once_issued(
        &self,
        kind: impl IntoId<RecordKind>,
        issuer: impl IntoId<IssuerId>,
        id: impl AsRef<[u8]>,
        issued_at: UnixMs,
        expires_at: UnixMs,
        deadline: impl Into<Deadline>,
    ) -> Result<Seen, Error> {
        let issuer = validate_id("issuer", issuer)?;
        let kind = validate_id("kind", kind)?;
        let issued_at = Some(issued_at);
        let proof = SeenOnce { kind, issuer, key: digest(id), expires_at, issued_at };
        self.present_proof(&proof, deadline.into()).await
    }

    async fn present_proof(&self, proof: &SeenOnce, deadline: Deadline) -> Result<Seen, Error> {
        match self.mutate(self.header(None)?, proof, deadline).await?.outcome {
            Ok(()) => Ok(Seen::Fresh),
            Err(Refusal::Replay) => Ok(Seen::Replay),
            Err(Refusal::Expired { .. }) => Ok(Seen::Expired),
            Err(refusal) => Err(Error::Refused(refusal)),
        }
    }
}
