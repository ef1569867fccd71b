//! Remembers when the certificates of a port's callers expire, so that a node can warn in time.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::material::Certificate;
use crate::material::validity::Validity;

/// The maximum number of callers that are remembered.
const CALLERS_MAX: usize = 1024;
/// A caller is forgotten after this long without a connection, because it may have renewed its
/// certificate and moved to another node.
const RETENTION_S: u64 = 3600;
/// Certificates with a shorter lifetime are ignored. They are renewed automatically, and an open
/// connection doesn't show the renewal.
const LIFETIME_S_MIN: u64 = 7 * 24 * 3600;

/// The latest certificate of each caller, by its first URI or DNS name. Times are Unix seconds.
#[derive(Default)]
pub(crate) struct CallerCertificates(Mutex<BTreeMap<String, CallerEntry>>);

struct CallerEntry {
    validity: Arc<Validity>,
    last_connected_s: u64,
}

impl CallerCertificates {
    /// Records a caller's certificate, and returns a guard: the caller counts as connected until it
    /// is dropped. Returns `None` if the certificate is nameless or short-lived, or the map is
    /// full.
    pub(crate) fn record(&self, certificate: &Certificate, now_s: u64) -> Option<Arc<Validity>> {
        let Certificate { not_before, not_after, .. } = *certificate;
        let holder = certificate.names.all().next()?;
        let mut callers = self.0.lock();
        let is_short_lived = not_after.saturating_sub(not_before) < LIFETIME_S_MIN;
        let has_room = callers.len() < CALLERS_MAX || callers.contains_key(holder);
        if is_short_lived || !has_room {
            return None;
        }

        let validity = match callers.get(holder) {
            Some(known) if known.validity.not_after >= not_after => Arc::clone(&known.validity),
            _ => Arc::new(Validity { holder: holder.to_owned(), not_before, not_after }),
        };
        let entry = CallerEntry { validity: Arc::clone(&validity), last_connected_s: now_s };
        callers.insert(holder.to_owned(), entry);
        Some(validity)
    }

    /// Forgets absent callers and expired certificates, and returns the next one to expire.
    pub(crate) fn next_to_expire(&self, now_s: u64) -> Option<Validity> {
        let mut callers = self.0.lock();
        callers.retain(|_, caller| {
            // Each open connection holds a clone of the `Arc`.
            let is_connected = Arc::strong_count(&caller.validity) > 1;
            if is_connected {
                caller.last_connected_s = now_s;
            }
            now_s < caller.validity.not_after && now_s < caller.last_connected_s + RETENTION_S
        });
        let next = callers.values().min_by_key(|caller| caller.validity.not_after)?;
        Some(Validity::clone(&next.validity))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::SubjectAltNames;

    #[test]
    fn caller_certificate_expiry_is_tracked_until_it_is_renewed_or_no_longer_used() {
        let certificate = |not_after| Certificate {
            names: SubjectAltNames {
                dns: vec!["web.example".to_owned()],
                ..SubjectAltNames::default()
            },
            not_before: 0,
            not_after,
            allows_server_auth: false,
            fingerprint: String::new(),
            ids: Vec::new(),
        };
        let callers = CallerCertificates::default();
        let expiry_at = |now_s| callers.next_to_expire(now_s).map(|validity| validity.not_after);

        callers.record(&certificate(LIFETIME_S_MIN - 1), 0);
        assert_eq!(expiry_at(0), None);
        let _connection = callers.record(&certificate(LIFETIME_S_MIN), 0);
        assert_eq!(expiry_at(RETENTION_S), Some(LIFETIME_S_MIN));
        callers.record(&certificate(2 * LIFETIME_S_MIN), RETENTION_S);
        assert_eq!(expiry_at(RETENTION_S), Some(2 * LIFETIME_S_MIN));
        assert_eq!(expiry_at(2 * RETENTION_S), None);
    }
}
