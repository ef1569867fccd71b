//! The operations on a tenant's records: key-value entries such as authorization codes, consents
//! and web sessions. A record is identified by its *kind*, which is like a table's name, and the
//! digest of its key. It can also have secondary *index keys*, which many records may share.

pub(crate) mod types;

use jeton_types::command::{
    CollectExpired, DeleteRecord, DeleteRecords, LookUpRecord, RecordName, SeenOnce,
};
use jeton_types::ids::{IssuerId, KeyDigest, Position, RecordKind, UnixMs};
use jeton_types::limits;
use jeton_types::reply::{RecordView, Refusal};
use jeton_wire::decode::Consistency;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::record::{find_records, get_record};

use crate::answer::{Read, Updated};
use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_position, into_updated, into_value, response_mismatch};
use crate::error::Error;
use crate::id::{IntoId, validate_id};
use crate::operations::records::types::{
    Collected, Consumed, Consumption, NewRecord, RecordPage, RecordUpdate, Seen, digest,
};
use crate::operations::theft::ReuseOrigin;
use crate::transport::retry::RetryPolicy;

impl Tenant {
    /// Creates or replaces a record. Returns its new version and the write's log position.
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
        let response = self.mutate(header, &new.into_command()?, deadline).await?;
        into_updated(response)
    }

    /// Returns the record with this `kind` and `key`.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`. [`Error::InvalidArgument`] if the
    /// kind limits failed look-ups: use [`Tenant::look_up_record`] for such kinds. Also fails with
    /// the [common errors](Error#common-errors).
    pub async fn get_record(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let selector = RecordName::Key(key);
        let include_suspended = false;
        self.read_record(&kind, &selector, include_suspended, consistency, deadline.into()).await
    }

    /// Returns a record even if it is suspended, and doesn't renew its idle lifetime. Use this only
    /// to find the records that a logout must remove, never to grant access.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`. [`Error::InvalidArgument`] if the
    /// kind limits failed look-ups: use [`Tenant::look_up_record`] for such kinds. Also fails with
    /// the [common errors](Error#common-errors).
    pub async fn get_record_including_suspended(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let selector = RecordName::Key(key);
        let include_suspended = true;
        self.read_record(&kind, &selector, include_suspended, consistency, deadline.into()).await
    }

    /// Returns the newest of the records that have `index_key`.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, or with `LimitReached` if more than
    /// 1,000 records have the index key. [`Error::InvalidArgument`] if the kind limits failed
    /// look-ups: use [`Tenant::look_up_record`] for such kinds. Also fails with the [common
    /// errors](Error#common-errors).
    pub async fn newest_record(
        &self,
        kind: impl IntoId<RecordKind>,
        index_key: KeyDigest,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RecordView>, Error> {
        let kind = validate_id("kind", kind)?;
        let selector = RecordName::Index(index_key);
        let include_suspended = false;
        self.read_record(&kind, &selector, include_suspended, consistency, deadline.into()).await
    }

    async fn read_record(
        &self,
        kind: &RecordKind,
        selector: &RecordName,
        include_suspended: bool,
        consistency: Consistency,
        deadline: Deadline,
    ) -> Result<Read<RecordView>, Error> {
        let build_request = || {
            Request::GetRecord(get_record::encode_request(
                self.id(),
                kind,
                selector,
                include_suspended,
                consistency,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline, build_request).await?;

        let Response::GetRecord(response) = response else { return Err(response_mismatch()) };
        Read::from_decoded(get_record::decode_response(response))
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
        let response = self.mutate(header, &update.into_command()?, deadline).await?;
        into_updated(response)
    }

    /// Returns a page of at most `records_max` records (1 to 1,000) that have `index_key`. Pass
    /// `None` as `page` for the first page, and [`RecordPage::next`] for each following page.
    ///
    /// A record that has the index key throughout the listing appears exactly once. A record that
    /// gains or loses the key in the meantime may or may not appear.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the kind limits failed look-ups, and the [common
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
        let deadline = deadline.into();
        let include_suspended = false;
        self.read_record_page(&kind, index_key, page, records_max, include_suspended, deadline)
            .await
    }

    /// Returns a page of the records that have `index_key`, like [`Tenant::find_records`], but
    /// includes suspended records. Use this only to find the records that a logout must remove,
    /// never to grant access.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the kind limits failed look-ups, and the [common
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
        let deadline = deadline.into();
        let include_suspended = true;
        self.read_record_page(&kind, index_key, page, records_max, include_suspended, deadline)
            .await
    }

    async fn read_record_page(
        &self,
        kind: &RecordKind,
        index_key: KeyDigest,
        page: Option<&str>,
        records_max: u32,
        include_suspended: bool,
        deadline: Deadline,
    ) -> Result<Read<RecordPage>, Error> {
        let build_request = || {
            Request::FindRecords(find_records::encode_request(
                self.id(),
                kind,
                &index_key,
                records_max,
                page.unwrap_or_default(),
                include_suspended,
                Consistency::Linearizable,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline, build_request).await?;

        let Response::FindRecords(response) = response else { return Err(response_mismatch()) };
        let page_response = Read::from_decoded(find_records::decode_response(response))?;
        Ok(page_response.map(|page| RecordPage { records: page.rows, next: page.next }))
    }

    /// Returns a record whose kind limits failed look-ups (misses), to prevent guessing of its
    /// keys. `guesser` identifies the requester, for example by session or IP address. Each look-up
    /// is a write to the replicated log, so that concurrent guesses are all counted.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` (which counts as a miss) or `AttemptsExceeded`, and the
    /// [common errors](Error#common-errors).
    pub async fn look_up_record(
        &self,
        kind: impl IntoId<RecordKind>,
        selector: RecordName,
        guesser: impl AsRef<[u8]>,
        deadline: impl Into<Deadline>,
    ) -> Result<RecordView, Error> {
        let look_up = LookUpRecord {
            kind: validate_id("kind", kind)?,
            by: selector,
            guesser: digest(guesser),
        };
        let response = self.mutate(self.default_header()?, &look_up, deadline).await?;
        into_value(response)
    }

    /// Deletes a record, and returns whether it existed. If `version` is given, it must equal the
    /// record's current version. Deleting a consumed record doesn't erase the fact that it was
    /// consumed.
    ///
    /// # Errors
    /// [`Error::Refused`] with `VersionMismatch`, or `NotFound` if `version` is given and
    /// there is no such record, and the [common errors](Error#common-errors).
    pub async fn delete_record(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        version: Option<u64>,
        deadline: impl Into<Deadline>,
    ) -> Result<bool, Error> {
        let delete = DeleteRecord {
            kind: validate_id("kind", kind)?,
            key,
            version,
            created: None,
            reused_from: None,
        };
        let response = self.mutate(self.default_header()?, &delete, deadline).await?;
        into_value(response)
    }

    /// Deletes a record only if it was created at the log position `created` (see
    /// [`RecordView::created`]). A newer record with the same key is not deleted. If you use a
    /// record as a lock, this ensures that only its holder can release it.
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
        let delete = DeleteRecord { kind, key, version, created, reused_from: None };
        let response = self.mutate(self.default_header()?, &delete, deadline).await?;
        into_value(response).map(drop)
    }

    /// Deletes a record because your server has detected the reuse of a refresh token, and reports
    /// the theft. Returns whether the record existed.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn delete_record_reused_from(
        &self,
        kind: impl IntoId<RecordKind>,
        key: KeyDigest,
        origin: ReuseOrigin,
        deadline: impl Into<Deadline>,
    ) -> Result<bool, Error> {
        let delete = origin.into_deletion(kind, key)?;
        let response = self.mutate(self.default_header()?, &delete, deadline).await?;
        into_value(response)
    }

    /// Deletes all records that have `index_key`, however many there are. Returns the log position
    /// at which the deletion takes effect.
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
        let response = self.mutate(self.default_header()?, &delete, deadline).await?;
        into_position(response)
    }

    /// Deletes the expired records of a kind that retains records after their expiry, and returns
    /// their number. If `before` is given, deletes only records that expired before that time.
    /// Works in batches until all are deleted or the deadline passes.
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
        let collect_command = CollectExpired { kind, before, rows_max: limits::COLLECT_ROWS_MAX };

        let mut count = 0;
        loop {
            let batch = match self.mutate(self.new_header()?, &collect_command, deadline).await {
                // Earlier batches have already deleted records, so return their count instead of
                // the error, and report that more records may remain.
                Err(_) if count > 0 => return Ok(Collected { count, more: true }),
                response => into_value(response?)?,
            };
            count += u64::from(batch.count);
            if !batch.more {
                return Ok(Collected { count, more: false });
            }
        }
    }

    /// Consumes a single-use record, and returns its value. Only the first caller receives the
    /// value. A retry with that caller's request id receives the value again.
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

    /// Detects replays of a client assertion or a DPoP proof. Records the JWT, and returns whether
    /// it was presented before. `id` is its `jti` claim, and `expires_at` is its `exp` claim. If it
    /// has an `iat` claim, use [`Self::seen_once_issued`].
    ///
    /// # Errors
    /// [`Error::Refused`] for any refusal other than a replay or expiry, and the [common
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
        let seen_once_command = SeenOnce {
            kind,
            issuer,
            key: digest(id),
            expires_at: expires_at.into(),
            issued_at: None,
        };
        self.check_replay(&seen_once_command, deadline.into()).await
    }

    /// Detects replays of a client assertion or a DPoP proof, like [`Self::seen_once`]. `issued_at`
    /// is the JWT's `iat` claim. The caller must refuse an `iat` that is more than a minute in the
    /// future.
    ///
    /// `iat` matters after a restore from a backup, when the cluster has forgotten the JWTs that it
    /// saw most recently. The cluster can still accept a JWT whose `iat` shows that it was issued
    /// after the restore.
    ///
    /// # Errors
    /// [`Error::Refused`] for any refusal other than a replay or expiry, and the [common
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
        let issued_at = Some(issued_at.into());
        let expires_at = expires_at.into();
        let seen_once_command = SeenOnce { kind, issuer, key: digest(id), expires_at, issued_at };
        self.check_replay(&seen_once_command, deadline.into()).await
    }

    async fn check_replay(&self, proof: &SeenOnce, deadline: Deadline) -> Result<Seen, Error> {
        match self.mutate(self.default_header()?, proof, deadline).await?.outcome {
            Ok(()) => Ok(Seen::Fresh),
            Err(Refusal::Replay) => Ok(Seen::Replay),
            Err(Refusal::Expired { .. }) => Ok(Seen::Expired),
            Err(refusal) => Err(Error::Refused(refusal)),
        }
    }
}
