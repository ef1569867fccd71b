//! Revoked certificates. A CA's certificate revocation list (CRL, RFC 5280 §5) is stored in the
//! same PEM file as the trusted CA certificates.
//!
//! The CRL's signature is not checked, because anyone who can edit that file already controls which
//! CAs are trusted. The CRL's expiry is not checked either, because an outdated list is better than
//! none.

use std::collections::BTreeSet;
use std::path::Path;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Name};

use crate::material::{Certificate, TlsError};

/// The set of the ids of all revoked certificates, in the format of [`Certificate::ids`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RevokedCertificates(BTreeSet<Vec<u8>>);

/// Returns the unique id of a certificate: its issuer, followed by its serial number without
/// leading zeros.
pub(crate) fn id(issuer: &X509Name<'_>, serial: &[u8]) -> Vec<u8> {
    let leading_zeros = serial.iter().take_while(|byte| **byte == 0).count();
    [issuer.as_raw(), &serial[leading_zeros..]].concat()
}

impl RevokedCertificates {
    /// Parses all CRLs in `text`, the content of the CA file at `path`.
    pub(crate) fn read(path: &Path, text: &[u8]) -> Result<Self, TlsError> {
        let content_error = |reason: String| TlsError::Content {
            path: path.to_owned(),
            problem: format!(
                "contains a list of revoked certificates that can't be read: {reason}"
            ),
        };

        let mut revoked = BTreeSet::new();
        for list in CertificateRevocationListDer::pem_slice_iter(text) {
            let list = list.map_err(|error| content_error(error.to_string()))?;
            let (_, list) = CertificateRevocationList::from_der(&list)
                .map_err(|error| content_error(error.to_string()))?;
            let entries = list.iter_revoked_certificates();
            revoked.extend(entries.map(|entry| id(list.issuer(), entry.raw_serial())));
        }

        Ok(Self(revoked))
    }

    pub(crate) fn contains(&self, certificate: &Certificate) -> bool {
        !self.0.is_empty() && certificate.ids.iter().any(|id| self.0.contains(id))
    }
}
