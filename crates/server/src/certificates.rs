//! The ports' certificates. They are read at the start, and reread regularly, since renewals
//! replace the files. If new files can't be used, this is logged once, and the old certificate
//! stays.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jeton_core::causes;
use jeton_tls::waiting::aside;
use jeton_tls::{Callers, Certificate, Files, Mode, Port};
use tracing::{error, info};

use crate::config::Config;
use crate::start_error::StartError;

/// How often the files are checked.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Calls `look` regularly, as long as `read` is in use elsewhere. It runs on another thread,
/// since a file may hang, and the next call waits for it.
pub(crate) fn follow<T: ?Sized + Send + Sync + 'static>(read: &Arc<T>, look: fn(Arc<T>)) {
    let read = Arc::downgrade(read);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let Some(read) = read.upgrade() else { return };
            if let Err(error) = aside("rereading", move || look(read)).await {
                error!(%error, "files could not be reread: the old certificates and keys stay");
            }
        }
    });
}

/// The certificates of both ports, if they use TLS. Clones share them.
#[derive(Clone, Default)]
pub struct Certificates(Arc<[Served; 2]>);

/// One port.
#[derive(Default)]
struct Served {
    /// The setting: `client_tls` or `peer_tls`.
    key: &'static str,
    port: Option<Arc<Port>>,
    /// The files have changed, and can't be used now.
    stale: AtomicBool,
}

impl Certificates {
    /// Reads the configured files.
    pub(crate) fn open(config: &Config) -> Result<Self, StartError> {
        let served = |key, mode, callers, files: [&PathBuf; 3]| {
            let [certificate, key_file, authorities] = files.map(PathBuf::clone);
            let files = Files { certificate, key: key_file, authorities };
            let port = match mode {
                Mode::Off => None,
                mode => {
                    let port = Port::open(mode, config.tls_oldest, callers, files);
                    Some(port.map_err(|source| StartError::Tls { key, source })?)
                }
            };
            Ok::<_, StartError>(Served { key, port, stale: AtomicBool::new(false) })
        };
        let c = config;
        let clients = [&c.client_tls_certificate, &c.client_tls_key, &c.client_tls_authorities];
        let peers = [&c.peer_tls_certificate, &c.peer_tls_key, &c.peer_tls_authorities];
        Ok(Self(Arc::new([
            served("client_tls", config.client_tls, Callers::Clients, clients)?,
            served("peer_tls", config.peer_tls, Callers::Members, peers)?,
        ])))
    }

    pub(crate) fn client(&self) -> Option<Arc<Port>> {
        self.0[0].port.clone()
    }

    pub(crate) fn peer(&self) -> Option<Arc<Port>> {
        self.0[1].port.clone()
    }

    /// Rereads the files, for new connections.
    pub fn reload(&self) {
        for served in self.0.iter() {
            let Some(port) = &served.port else { continue };
            match port.reload() {
                Ok(changed) => {
                    served.stale.store(false, Ordering::Release);
                    if changed {
                        let names = port.certificate().names.listed();
                        info!(port = served.key, names, "the new certificate is in use");
                    }
                }
                Err(error) => {
                    let error = causes::in_words(&error);
                    if !served.stale.swap(true, Ordering::AcqRel) {
                        error!(
                            port = served.key,
                            error, "the new certificate can't be used, so the old one stays in use"
                        );
                    }
                }
            }
        }
    }

    /// Rereads them regularly while a clone exists.
    pub(crate) fn follow(&self) {
        if self.0.iter().any(|served| served.port.is_some()) {
            follow(&self.0, |served| Self(served).reload());
        }
    }

    /// The served certificate of each port, and whether its files now contain something unusable.
    pub(crate) fn served(&self) -> impl Iterator<Item = (&'static str, Certificate, bool)> {
        self.0.iter().filter_map(|served| {
            let certificate = served.port.as_ref()?.certificate();
            Some((served.key, certificate, served.stale.load(Ordering::Acquire)))
        })
    }
}
