//! Refuses a revoked client certificate during the handshake, so that the caller receives the TLS
//! alert `certificate_revoked`. Open connections and resumed TLS sessions don't pass through this
//! verifier, so each connection also checks the revocation list on every read and write.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::material::parse_peer_chain;
use crate::material::revoked::RevokedCertificates;

/// Wraps a client certificate verifier, and also rejects revoked certificates.
#[derive(Debug)]
pub(crate) struct RevocationVerifier {
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) revoked_certificates: RevokedCertificates,
}

impl ClientCertVerifier for RevocationVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(end_entity, intermediates, now)?;
        let chain = [std::slice::from_ref(end_entity), intermediates].concat();
        if parse_peer_chain(&chain)
            .is_some_and(|certificate| self.revoked_certificates.contains(&certificate))
        {
            return Err(CertificateError::Revoked.into());
        }
        Ok(verified)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
