//! Certificates for a test cluster: one authority, and one certificate for each node.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use jeton_pki::{Authority, CA_CERTIFICATE_FILE, CertificatePurpose};

/// The validity period of test certificates, which is longer than any test.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// The certificate authority of a test cluster.
pub struct Pki {
    authority: Authority,
    ca_certificate_path: PathBuf,
}

impl fmt::Debug for Pki {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pki")
            .field("authorities", &self.ca_certificate_path)
            .finish_non_exhaustive()
    }
}

impl Pki {
    /// Creates an authority and writes its certificate to `dir`.
    pub fn new(dir: &Path) -> Result<Self> {
        let (authority, _) = Authority::new("Jeton test", CERTIFICATE_LIFETIME)?;
        let ca_certificate_path = dir.join(CA_CERTIFICATE_FILE);
        jeton_pki::write(&ca_certificate_path, authority.certificate(), true, "")?;
        Ok(Self { authority, ca_certificate_path })
    }

    /// Path of the authority's certificate, which clients must trust.
    pub fn authorities(&self) -> &Path {
        &self.ca_certificate_path
    }

    /// Issues a certificate for a node on loopback. Returns the flags that make the node use it.
    pub fn issue_for_node(&self, name: &str, node_dir: &Path) -> Result<Vec<OsString>> {
        let host_names = [name, "localhost", "127.0.0.1"].map(str::to_owned);
        let issued_certificate =
            self.authority.issue(CertificatePurpose::Node, &host_names, CERTIFICATE_LIFETIME)?;

        let certificate = node_dir.join("cert.pem");
        let key = node_dir.join("key.pem");
        jeton_pki::write(&certificate, &issued_certificate.certificate, true, "")?;
        jeton_pki::write(&key, &issued_certificate.key, true, "")?;

        let mut flags = Vec::new();
        for port in ["client", "peer"] {
            flags.extend([format!("--{port}-tls").into(), "require".into()]);
            let files = [("certificate", &certificate), ("key", &key)];
            let ca_file_flag = ("authorities", &self.ca_certificate_path);
            for (suffix, path) in files.into_iter().chain([ca_file_flag]) {
                flags.extend([format!("--{port}-tls-{suffix}").into(), path.into()]);
            }
        }
        Ok(flags)
    }
}
