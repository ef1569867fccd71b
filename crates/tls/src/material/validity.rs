//! The validity periods of all certificates on which a connection depends.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

/// The validity period of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Validity {
    /// The name of the certificate's holder, for messages.
    pub holder: String,
    /// Start of the period, in seconds since the Unix epoch.
    pub not_before: u64,
    /// End of the period, in seconds since the Unix epoch.
    pub not_after: u64,
}

/// Follows the chain from the leaf, `certificates[0]`, towards its root, and returns the validity
/// of each CA. Stops at a self-signed certificate, or if an issuer is not in `certificates`. If a
/// CA has several certificates, uses the one that expires last.
pub(super) fn find_issuers(certificates: &[CertificateDer<'_>]) -> Vec<Validity> {
    let mut candidates = Vec::new();
    for der in certificates {
        if let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) {
            candidates.push(parsed);
        }
    }
    if candidates.is_empty() {
        return Vec::new();
    }

    let mut issuers = Vec::new();
    let mut current = candidates.remove(0);
    // Each step removes its candidates, so the loop also ends if CAs have signed each other.
    while !is_issued_by(&current, &current) {
        let matches = candidates.extract_if(.., |candidate| is_issued_by(&current, candidate));
        let Some(issuer) = matches.max_by_key(|issuer| issuer.validity().not_after) else { break };
        issuers.push(Validity {
            holder: issuer.subject().to_string(),
            not_before: u64::try_from(issuer.validity().not_before.timestamp()).unwrap_or(0),
            not_after: u64::try_from(issuer.validity().not_after.timestamp()).unwrap_or(0),
        });
        current = issuer;
    }
    issuers
}

/// Compares the issuer's name, and its key id if both certificates have one. An old CA and its
/// replacement often have the same name.
fn is_issued_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    if certificate.issuer().as_raw() != issuer.subject().as_raw() {
        return false;
    }
    match (authority_key_id(certificate), subject_key_id(issuer)) {
        (Some(wanted), Some(actual)) => wanted == actual,
        _ => true,
    }
}

/// Returns the id of the key that has signed the certificate.
fn authority_key_id<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            authority.key_identifier.as_ref().map(|id| id.0)
        }
        _ => None,
    })
}

/// Returns the id of the certificate's own key.
fn subject_key_id<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}
