//! The keys of a running node, and the two TLS ports that follow them.
//!
//! The node signs its own certificates in memory, so a renewal needs no disk and no other node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::text::error_chain;
use jeton_raft::Clock;
use jeton_storage::encryption::OperatorKeys;
use jeton_tls::waiting::run_detached;
use jeton_tls::{MinTlsVersion, ServerIdentity, TlsError, TlsPort};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{error, warn};

use super::file::io_error;
use super::{IssuingCa, KeysFileError, NodeKeys, SharedKeys};

const RENEWAL_INTERVAL: DurationMs = DurationMs(24 * 3600 * 1_000);
/// How soon the certificate follows a jump of the clock.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Where a node's keys are, and what its client port presents.
pub(crate) struct KeyStoreSettings {
    pub(crate) dir: PathBuf,
    pub(crate) disk_keys: OperatorKeys,
    /// The names in the client port's certificate.
    pub(crate) names: Vec<String>,
    pub(crate) min_tls_version: MinTlsVersion,
}

/// Keeps the keys file, the keys in memory and both ports consistent.
pub(crate) struct KeyStore {
    settings: KeyStoreSettings,
    clock: Arc<dyn Clock>,
    key_hash: [u8; 32],
    /// The durable keys. They always include the shared keys.
    keys: watch::Sender<Arc<NodeKeys>>,
    /// Held while the files change. Readers and renewals never wait for it.
    write_lock: Mutex<()>,
    /// When the client port's certificate was issued. `None` if the keys have changed since.
    issued_at: Mutex<Option<UnixMs>>,
    client_port: Arc<TlsPort>,
    peer_port: Arc<TlsPort>,
}

impl KeyStore {
    /// Reads the keys, and issues both certificates. Blocks, but changes no file.
    pub(crate) fn open(
        settings: KeyStoreSettings,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, KeysFileError> {
        let keys = NodeKeys::read(&settings.dir, &settings.disk_keys)?;
        let keys = keys.ok_or_else(|| settings.not_set_up())?;
        let now = clock.wall();
        let client_port = settings.issue_identity(&keys, now, |identity| {
            TlsPort::for_clients(settings.min_tls_version, identity)
        })?;
        let certificate = jeton_pki::issue_peer_certificate(&keys.node_key)?;
        let peer_port =
            TlsPort::for_pinned_members(&certificate, &keys.node_key, keys.trusted.clone())?;

        Ok(Arc::new(Self {
            settings,
            clock,
            key_hash: keys.key_hash()?,
            keys: watch::Sender::new(Arc::new(keys)),
            write_lock: Mutex::new(()),
            issued_at: Mutex::new(Some(now)),
            client_port,
            peer_port,
        }))
    }

    pub(crate) fn current(&self) -> Arc<NodeKeys> {
        Arc::clone(&self.keys.borrow())
    }

    pub(crate) fn shared(&self) -> SharedKeys {
        self.current().shared.clone().expect("`open` and `update` demand the shared keys")
    }

    /// Returns whether a rekey has begun, and awaits its finish.
    pub(crate) fn is_rekeying(&self) -> bool {
        self.current().shared.as_ref().is_some_and(|shared| shared.next_issuing.is_some())
    }

    pub(crate) fn key_hash(&self) -> [u8; 32] {
        self.key_hash
    }

    pub(crate) fn client_port(&self) -> Arc<TlsPort> {
        Arc::clone(&self.client_port)
    }

    pub(crate) fn peer_port(&self) -> Arc<TlsPort> {
        Arc::clone(&self.peer_port)
    }

    /// Returns a future that completes once the shared keys differ from those at this call.
    pub(crate) fn wait_for_rekey(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut receiver = self.keys.subscribe();
        let known = self.current();
        async move {
            // Waiting fails only if the store is dropped, when the node stops.
            let _ = receiver.wait_for(|keys| keys.shared != known.shared).await;
        }
    }

    /// Encrypts the keys file with the current disk key if it still needs an earlier one, and
    /// repairs `ca.pem`.
    pub(crate) async fn refresh_files(self: &Arc<Self>) -> Result<(), KeysFileError> {
        self.with_write_lock(|store| {
            let KeyStoreSettings { dir, disk_keys, .. } = &store.settings;
            let only_current = OperatorKeys { earlier: Vec::new(), ..disk_keys.clone() };
            if !disk_keys.earlier.is_empty() && NodeKeys::read(dir, &only_current).is_err() {
                store.current().write_keys_file(dir, disk_keys)?;
            }
            store.refresh_ca_file();
            Ok(())
        })
        .await
    }

    /// Changes the keys durably, and applies them to both ports. Once it has begun, the update
    /// finishes even if its future is dropped.
    pub(crate) async fn update(
        self: &Arc<Self>,
        change: impl FnOnce(&mut NodeKeys) + Send + 'static,
    ) -> Result<(), KeysFileError> {
        self.with_write_lock(move |store| {
            let old = store.current();
            let mut new = NodeKeys::clone(&old);
            change(&mut new);
            if new == *old { Ok(()) } else { store.replace(&old, new) }
        })
        .await
    }

    fn replace(&self, old: &NodeKeys, new: NodeKeys) -> Result<(), KeysFileError> {
        if new.shared.is_none() {
            return Err(self.settings.not_set_up());
        }
        // The port comes first, because a full disk must not keep a removed member trusted. So the
        // port may be ahead of `old`, and an update of other fields must leave it alone.
        if new.trust_version != old.trust_version || new.trusted != old.trusted {
            self.peer_port.set_member_keys(new.trusted.clone());
        }
        new.write_keys_file(&self.settings.dir, &self.settings.disk_keys)?;

        let is_rekeyed = new.shared != old.shared;
        self.keys.send_replace(Arc::new(new));
        if is_rekeyed {
            *self.issued_at.lock() = None;
            self.renew_if_due()?;
            self.refresh_ca_file();
        }
        Ok(())
    }

    /// Renews the client port's certificate daily, and after jumps of the clock. Never returns.
    pub(crate) async fn run_renewal(self: Arc<Self>) {
        let mut was_failing = false;
        loop {
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            let result = self.renew_if_due();
            if !was_failing && let Err(error) = &result {
                let error = error_chain(error);
                error!(error, "the certificate can't be renewed, so the old one stays in use");
            }
            was_failing = result.is_err();
        }
    }

    pub(super) fn renew_if_due(&self) -> Result<(), KeysFileError> {
        let mut issued_at = self.issued_at.lock();
        let now = self.clock.wall();
        if issued_at.is_some_and(|time| time <= now && now.since(time) < RENEWAL_INTERVAL) {
            return Ok(());
        }
        let keys = self.current();
        self.settings
            .issue_identity(&keys, now, |identity| self.client_port.set_identity(identity))?;
        *issued_at = Some(now);
        Ok(())
    }

    /// The node itself doesn't need `ca.pem`, so a failure is only logged.
    fn refresh_ca_file(&self) {
        if let Err(error) = self.current().write_ca_file(&self.settings.dir) {
            warn!(error = error_chain(&error), "ca.pem is outdated until the next start");
        }
    }

    /// Runs `work` on another thread, because the disk may hang.
    async fn with_write_lock(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<(), KeysFileError> + Send + 'static,
    ) -> Result<(), KeysFileError> {
        let store = Arc::clone(self);
        let locked_work = move || {
            let _guard = store.write_lock.lock();
            work(&store)
        };
        let result = run_detached("writing the keys", locked_work).await;
        result.map_err(io_error("write to", &self.settings.dir))?
    }
}

impl KeyStoreSettings {
    /// Issues a certificate for the client port, and passes it to `install`.
    fn issue_identity<T>(
        &self,
        keys: &NodeKeys,
        now: UnixMs,
        install: impl FnOnce(&ServerIdentity<'_>) -> Result<T, TlsError>,
    ) -> Result<T, KeysFileError> {
        let shared = keys.shared.as_ref().ok_or_else(|| self.not_set_up())?;
        let IssuingCa { certificate: issuer, key: issuer_key } = &shared.issuing;
        let key = &keys.node_key;
        let now_unix_s = now.0 / 1_000;
        let certificate =
            &jeton_pki::issue_server_certificate(issuer, issuer_key, key, &self.names, now_unix_s)?;
        Ok(install(&ServerIdentity { certificate, key, issuer, callers_ca: &shared.operators_ca })?)
    }

    fn not_set_up(&self) -> KeysFileError {
        KeysFileError::NotSetUp(self.dir.clone())
    }
}
