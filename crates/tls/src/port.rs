//! The TLS configuration of a listening port. A reload replaces the certificate, the key and the
//! trusted CAs atomically. So CAs can be rotated at run time just like certificates, and a new
//! certificate is never used with an old key.

mod in_memory;

use std::net::Ipv4Addr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tokio::net::TcpStream;

use crate::accepted::IncomingConnection;
use crate::caller_certificates::CallerCertificates;
use crate::material::revoked::RevokedCertificates;
use crate::material::validity::Validity;
use crate::material::{Certificate, PemFiles, TlsError, TlsMaterial, provider, read_pem_file};
use crate::mode::{CallerKind, MinTlsVersion, TlsMode};
use crate::verify::AuthorityVerifier;
use crate::verify::unrevoked::RevocationVerifier;

pub use in_memory::ServerIdentity;

/// A port that accepts connections with TLS, and with [`TlsMode::Prefer`] also without.
pub struct TlsPort {
    mode: TlsMode,
    min_tls_version: MinTlsVersion,
    callers: CallerKind,
    /// `None` if the node issues the port's certificate itself.
    files: Option<PemFiles>,
    current_config: ArcSwap<CurrentConfig>,
    /// The revoked certificates. Open connections share this list, so that a revocation also closes
    /// them.
    revoked_certificates: Arc<ArcSwap<RevokedCertificates>>,
    /// The name that the other members expect in this node's certificate.
    expected_name: ArcSwapOption<String>,
    caller_certificates: Arc<CallerCertificates>,
}

struct CurrentConfig {
    server: Arc<ServerConfig>,
    /// The configuration for outgoing connections to other members. `None` on a client port.
    client: Option<Arc<ClientConfig>>,
    certificate: Certificate,
    issuers: Vec<Validity>,
    /// A hash of the PEM files, by which a reload detects changes.
    digest: [u8; 32],
}

impl TlsPort {
    /// Reads the certificate files and builds the port's TLS configuration.
    ///
    /// # Errors
    /// Returns a [`TlsError`] that names the unusable file and explains how to fix it.
    pub fn open(
        mode: TlsMode,
        min_tls_version: MinTlsVersion,
        callers: CallerKind,
        files: PemFiles,
    ) -> Result<Arc<Self>, TlsError> {
        let material = TlsMaterial::read(&files)?;
        let revoked_certificates =
            Arc::new(ArcSwap::from_pointee(material.revoked_certificates.clone()));
        let current_config = CurrentConfig::new(material, min_tls_version, callers, &files)?;
        let current_config = ArcSwap::from_pointee(current_config);
        let expected_name = ArcSwapOption::empty();
        Ok(Arc::new(Self {
            mode,
            min_tls_version,
            callers,
            files: Some(files),
            current_config,
            revoked_certificates,
            expected_name,
            caller_certificates: Arc::default(),
        }))
    }

    /// Reads the files again and uses them for new connections. Returns whether anything changed.
    ///
    /// # Errors
    /// Returns a [`TlsError`] if a file is unusable. The port then keeps its old configuration,
    /// except that a readable revocation list still takes effect.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Some(files) = &self.files else { return Ok(false) };

        // Load the certificate revocation list first, so that it takes effect even if the
        // certificate or key file is unusable.
        let authorities = &files.authorities;
        if !authorities.as_os_str().is_empty() {
            let revoked_certificates =
                RevokedCertificates::read(authorities, &read_pem_file(authorities)?)?;
            self.revoked_certificates.store(Arc::new(revoked_certificates));
        }

        let material = TlsMaterial::read(files)?;
        if material.digest == self.current_config.load().digest {
            return Ok(false);
        }

        let current_config =
            CurrentConfig::new(material, self.min_tls_version, self.callers, files)?;
        self.check_name_in(&current_config.certificate)?;
        // Never replace a working certificate by one that members would refuse. A change of the CAs
        // alone always takes effect, because it may withdraw the trust in a compromised CA.
        if current_config.certificate != self.certificate() && self.check_handshake().is_ok() {
            current_config.check_handshake(files)?;
        }
        self.current_config.store(Arc::new(current_config));
        Ok(true)
    }

    /// Sets the name that the other members expect in this node's certificate. From now on,
    /// [`TlsPort::reload`] rejects a certificate that is not valid for this name.
    pub fn set_required_name(&self, name: Option<&str>) {
        if self.expected_name.load().as_ref().map(|current| current.as_str()) != name {
            self.expected_name.store(name.map(|name| Arc::new(name.to_owned())));
        }
    }

    /// Checks that the current certificate is valid for the name set by
    /// [`TlsPort::set_required_name`].
    ///
    /// # Errors
    /// Returns a [`TlsError`] with advice if the certificate lacks the name.
    pub fn check_name(&self) -> Result<(), TlsError> {
        self.check_name_in(&self.current_config.load().certificate)
    }

    fn check_name_in(&self, certificate: &Certificate) -> Result<(), TlsError> {
        let expected_name = self.expected_name.load();
        let Some(expected_name) = expected_name.as_ref() else { return Ok(()) };
        if certificate.names.covers(expected_name) {
            return Ok(());
        }

        let Some(files) = &self.files else {
            return Err(TlsError::OtherNodeKey(expected_name.to_string()));
        };
        let problem = format!(
            "is for {}, but this node is registered as {expected_name}: issue one with that name, \
             too, or set peer_tls = \"prefer\" on all nodes while names change",
            certificate.names.to_list_text()
        );
        Err(TlsError::Content { path: files.certificate.clone(), problem })
    }

    /// Checks that a member with the same CAs would accept this port's certificate, as a server
    /// and as a client. Always succeeds on a port for clients, and on one with pinned keys.
    ///
    /// # Errors
    /// Returns a [`TlsError`] with the reason why the handshake fails.
    pub fn check_handshake(&self) -> Result<(), TlsError> {
        let Some(files) = &self.files else { return Ok(()) };
        self.current_config.load().check_handshake(files)
    }

    /// Returns the validity of the CAs behind the port's certificate, if its files contain them.
    #[must_use]
    pub fn issuers(&self) -> Vec<Validity> {
        self.current_config.load().issuers.clone()
    }

    /// Returns the validity of the certificate that expires soonest among recently connected
    /// clients. Ignores those that have expired by `now_s`, in Unix seconds.
    #[must_use]
    pub fn next_caller_to_expire(&self, now_s: u64) -> Option<Validity> {
        self.caller_certificates.next_to_expire(now_s)
    }

    /// Returns whether the node issues the port's certificate itself. Such a peer port trusts a
    /// list of keys instead of a CA.
    #[must_use]
    pub fn is_self_issued(&self) -> bool {
        self.files.is_none()
    }

    /// Returns the port's TLS mode.
    #[must_use]
    pub fn mode(&self) -> TlsMode {
        self.mode
    }

    /// Returns the certificate that the port currently presents.
    #[must_use]
    pub fn certificate(&self) -> Certificate {
        self.current_config.load().certificate.clone()
    }

    /// Wraps an incoming connection. The handshake runs at the first read.
    #[must_use]
    pub fn accept(&self, stream: TcpStream) -> IncomingConnection {
        let server = Arc::clone(&self.current_config.load().server);
        let is_tls_required = self.mode == TlsMode::Require;
        IncomingConnection::with_tls_detection(
            stream,
            server,
            is_tls_required,
            self.callers,
            Arc::clone(&self.revoked_certificates),
            Arc::clone(&self.caller_certificates),
        )
    }

    /// Returns whether a certificate, or one of its intermediate certificates, is revoked.
    pub(crate) fn is_revoked(&self, certificate: &Certificate) -> bool {
        self.revoked_certificates.load().contains(certificate)
    }

    pub(crate) fn client_config(&self) -> Option<Arc<ClientConfig>> {
        self.current_config.load().client.clone()
    }
}

impl CurrentConfig {
    fn new(
        material: TlsMaterial,
        min_version: MinTlsVersion,
        callers: CallerKind,
        files: &PemFiles,
    ) -> Result<Self, TlsError> {
        let missing_error = |what: &str| TlsError::Content {
            path: files.certificate.clone(),
            problem: format!("needs {what}, too"),
        };
        let (identity, certificate) =
            material.identity.ok_or_else(|| missing_error("its private key"))?;
        let resolver = Arc::new(SingleCertAndKey::from(identity));

        // Configure incoming connections. Only members must present a certificate.
        let server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(min_version.versions())?;
        let server = match (&material.authorities, callers) {
            (None, CallerKind::Clients) => server.with_no_client_auth(),
            (None, CallerKind::Members) => {
                return Err(missing_error("the authorities of the other members"));
            }
            (Some(authorities), callers) => {
                let authorities = Arc::clone(authorities);
                let builder = WebPkiClientVerifier::builder_with_provider(authorities, provider());
                let builder = match callers {
                    CallerKind::Clients => builder.allow_unauthenticated(),
                    CallerKind::Members => builder,
                };

                let build_result = builder.build();
                let verifier =
                    build_result.map_err(|error| rustls::Error::General(error.to_string()))?;
                let revoked_certificates = material.revoked_certificates;
                server.with_client_cert_verifier(Arc::new(RevocationVerifier {
                    verifier,
                    revoked_certificates,
                }))
            }
        };

        let mut server = server.with_cert_resolver(resolver.clone());
        server.alpn_protocols = match callers {
            CallerKind::Clients => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            CallerKind::Members => vec![b"h2".to_vec()],
        };

        let client = match (callers, material.authorities) {
            (CallerKind::Members, Some(authorities)) => {
                let verifier = Arc::new(AuthorityVerifier { authorities, provider: provider() });
                Some(Arc::new(member_client_config(verifier, resolver, min_version)?))
            }
            _ => None,
        };

        let TlsMaterial { issuers, digest, .. } = material;
        Ok(Self { server: Arc::new(server), client, certificate, issuers, digest })
    }

    fn check_handshake(&self, files: &PemFiles) -> Result<(), TlsError> {
        let Some(client) = &self.client else { return Ok(()) };
        let client = ClientConnection::new(Arc::clone(client), Ipv4Addr::LOCALHOST.into())?;
        let server = ServerConnection::new(Arc::clone(&self.server))?;
        handshake_in_memory(client.into(), server.into()).map_err(|error| TlsError::Content {
            path: files.certificate.clone(),
            problem: format!(
                "would be refused by other members ({error}): a node's certificate must allow both \
                 serverAuth and clientAuth, and have a valid chain to a CA in {}",
                files.authorities.display()
            ),
        })
    }
}

/// Configures outgoing connections to members. The custom verifier skips the host name check,
/// because the dialer checks the member's registered name after the handshake.
fn member_client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    resolver: Arc<SingleCertAndKey>,
    min_version: MinTlsVersion,
) -> Result<ClientConfig, TlsError> {
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(min_version.versions())?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut client = client.with_client_cert_resolver(resolver);
    // A resumed session would hide that a certificate is no longer accepted.
    client.resumption = Resumption::disabled();
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(client)
}

/// Passes the handshake's messages back and forth, until one side fails or has nothing to send.
fn handshake_in_memory(mut sender: Connection, mut receiver: Connection) -> std::io::Result<()> {
    while sender.wants_write() {
        let mut messages = Vec::new();
        while sender.wants_write() {
            sender.write_tls(&mut messages)?;
        }
        let mut unread = messages.as_slice();
        while !unread.is_empty() && receiver.read_tls(&mut unread)? > 0 {
            receiver.process_new_packets().map_err(std::io::Error::other)?;
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    Ok(())
}
