//! The ports' TLS certificates. They are loaded at startup, and reloaded periodically to pick up
//! renewals. If the new files are invalid, the node logs that once and keeps the old certificate.
//!
//! A node with `keys_dir` has no such files: its [`KeyStore`] issues the certificates.

pub(crate) mod checks;

use std::sync::Arc;

use jeton_core::text::error_chain;
use jeton_server_base::files::reread;
use jeton_server_base::metrics::ServedCertificate;
use jeton_tls::{CallerKind, MinTlsVersion, PemFiles, TlsError, TlsMode, TlsPort};
use parking_lot::Mutex;
use tracing::{error, info};

use crate::keys::KeyStore;

/// The settings of TLS for both ports.
pub(crate) struct TlsSettings {
    pub(crate) min_version: MinTlsVersion,
    pub(crate) client_mode: TlsMode,
    pub(crate) client_files: PemFiles,
    pub(crate) peer_mode: TlsMode,
    pub(crate) peer_files: PemFiles,
}

/// The TLS state of both ports. Clones share it.
#[derive(Clone, Default)]
pub struct Certificates {
    /// The client port and the peer port, in that order.
    ports: Arc<[PortTls; 2]>,
    key_store: Option<Arc<KeyStore>>,
}

/// The TLS state of one port.
#[derive(Default)]
struct PortTls {
    /// The setting: `client_tls` or `peer_tls`.
    setting_name: &'static str,
    /// The port's loaded certificate and CAs, or `None` if TLS is off.
    port: Option<Arc<TlsPort>>,
    /// The error of the last reload, if it failed and left the old certificate in use.
    reload_error: Mutex<Option<String>>,
}

impl Certificates {
    /// Loads the certificates of both ports. An error includes the name of the affected port's TLS
    /// setting.
    pub(crate) fn open(settings: TlsSettings) -> Result<Self, (&'static str, TlsError)> {
        let open_port = |setting_name, callers, mode: TlsMode, files| {
            let port = if mode == TlsMode::Off {
                None
            } else {
                let opened = TlsPort::open(mode, settings.min_version, callers, files);
                Some(opened.map_err(|error| (setting_name, error))?)
            };
            Ok(PortTls { setting_name, port, reload_error: Mutex::default() })
        };

        let ports = Arc::new([
            open_port(
                "client_tls",
                CallerKind::Clients,
                settings.client_mode,
                settings.client_files,
            )?,
            open_port("peer_tls", CallerKind::Members, settings.peer_mode, settings.peer_files)?,
        ]);
        Ok(Self { ports, key_store: None })
    }

    /// Uses the certificates that `store` issues and renews.
    pub(crate) fn from_key_store(store: Arc<KeyStore>) -> Self {
        let ports = [("client_tls", store.client_port()), ("peer_tls", store.peer_port())];
        let ports = ports.map(|(setting_name, port)| PortTls {
            setting_name,
            port: Some(port),
            reload_error: Mutex::default(),
        });
        Self { ports: Arc::new(ports), key_store: Some(store) }
    }

    /// Returns the node's keys, if it has a `keys_dir`.
    pub(crate) fn key_store(&self) -> Option<Arc<KeyStore>> {
        self.key_store.clone()
    }

    pub(crate) fn client(&self) -> Option<Arc<TlsPort>> {
        let [client, _peer] = &*self.ports;
        client.port.clone()
    }

    pub(crate) fn peer_port(&self) -> Option<Arc<TlsPort>> {
        let [_client, peer] = &*self.ports;
        peer.port.clone()
    }

    /// Reloads the certificate files. Changes apply to new connections.
    pub fn reload(&self) {
        for tls in self.ports.iter() {
            let Some(port) = &tls.port else { continue };
            match port.reload() {
                Ok(changed) => {
                    *tls.reload_error.lock() = None;
                    if changed {
                        let names = port.certificate().names.to_list_text();
                        info!(port = tls.setting_name, names, "the new certificate is in use");
                    }
                }
                Err(error) => {
                    let error = error_chain(&error);
                    // Log only the first of several consecutive failures.
                    if tls.reload_error.lock().replace(error.clone()).is_none() {
                        error!(
                            port = tls.setting_name,
                            error, "the new certificate can't be used, so the old one stays in use"
                        );
                    }
                }
            }
        }
    }

    /// Reloads the certificates periodically until the last clone is dropped.
    pub(crate) async fn run_reloading(&self) {
        if self.key_store.is_none() && self.ports.iter().any(|tls| tls.port.is_some()) {
            let certificates = self.clone();
            reread::periodically(move || certificates.reload()).await;
        }
    }

    /// Checks that other members would accept the peer port's certificate, if there is one.
    pub(crate) fn check_peer_handshake(&self) -> Result<(), TlsError> {
        match self.peer_port() {
            Some(port) => port.check_handshake(),
            None => Ok(()),
        }
    }

    /// Returns whether the last reload failed for the given port: `client_tls` or `peer_tls`.
    pub(crate) fn is_stale(&self, setting_name: &str) -> bool {
        self.ports
            .iter()
            .any(|tls| tls.setting_name == setting_name && tls.reload_error.lock().is_some())
    }

    /// Returns each TLS port's setting name, its certificate, and whether its last reload failed.
    /// The certificate's `not_after` is the earliest expiry in its chain.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = ServedCertificate> {
        self.ports.iter().filter_map(|tls| {
            let port = tls.port.as_ref()?;
            let mut certificate = port.certificate();
            for issuer in port.issuers() {
                certificate.not_after = certificate.not_after.min(issuer.not_after);
            }
            let is_stale = tls.reload_error.lock().is_some();
            Some(ServedCertificate { port: tls.setting_name, certificate, is_stale })
        })
    }
}
