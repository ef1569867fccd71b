//! Turns local checks on and off. With local checks, a node confirms that an access token or
//! session is active without contacting the leader.

use jeton_wire::pb::admin_v1 as pb;

use super::{Admin, Deadline, Error, RetryPolicy};

impl Admin {
    /// Enables local checks. Each node then confirms from its own state, without contacting the
    /// leader, that an access token or a session is active. In exchange, revocations wait for all
    /// nodes.
    ///
    /// By default, local checks also cover the record kinds that Jeton's framework adapters use.
    /// `extra_kinds` adds record kinds, and `excluded_kinds` excludes them. Returns all covered
    /// record kinds.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). The call is safe to retry.
    pub async fn enable_local_checks(
        &self,
        extra_kinds: &[String],
        excluded_kinds: &[String],
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<String>, Error> {
        let request = pb::SetLocalChecksRequest {
            enabled: Some(true),
            record_kinds: extra_kinds.to_vec(),
            except_record_kinds: excluded_kinds.to_vec(),
        };
        let response = self.call(RetryPolicy::Never, deadline, request).await?;
        Ok(response.local_checks.unwrap_or_default().record_kinds)
    }

    /// Disables local checks, so that every check is linearizable. This is the default.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). The call is safe to retry.
    pub async fn disable_local_checks(&self, deadline: impl Into<Deadline>) -> Result<(), Error> {
        let request = pb::SetLocalChecksRequest { enabled: Some(false), ..Default::default() };
        self.call(RetryPolicy::Never, deadline, request).await.map(drop)
    }
}
