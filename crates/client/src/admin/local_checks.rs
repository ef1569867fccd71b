//! Turns local checks on and off.

use jeton_wire::pb::admin_v1 as pb;

use super::{Admin, Deadline, Error, Repeat};

impl Admin {
    /// Lets each node say from its own rows that an access token or a session is active. In return,
    /// revocations wait for all nodes. That covers the adapters' kinds of records, with `more` and
    /// without `except`. Returns all kinds that it covers.
    ///
    /// # Errors
    /// The errors of any call. Repeating it does no harm.
    pub async fn enable_local_checks(
        &self,
        more: &[String],
        except: &[String],
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<String>, Error> {
        let asked = pb::SetLocalChecksRequest {
            enabled: Some(true),
            record_kinds: more.to_vec(),
            except_record_kinds: except.to_vec(),
        };
        let set = self.call(Repeat::Never, deadline, asked).await?;
        Ok(set.local_checks.unwrap_or_default().record_kinds)
    }

    /// Makes every check linearizable again, as it is by default.
    ///
    /// # Errors
    /// The errors of any call. Repeating it does no harm.
    pub async fn disable_local_checks(&self, deadline: impl Into<Deadline>) -> Result<(), Error> {
        let asked = pb::SetLocalChecksRequest { enabled: Some(false), ..Default::default() };
        self.call(Repeat::Never, deadline, asked).await.map(drop)
    }
}
