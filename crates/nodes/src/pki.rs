//! Certificates for a test cluster: one authority, one certificate for each node, and optionally
//! one for an operator.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use jeton_client::Tls;
use jeton_pki::{Authority, CA_CERTIFICATE_FILE, CA_KEY_FILE, CertificatePurpose};

/// The DNS name in the operator's certificate, for the setting `access_operators`.
pub const OPERATOR_NAME: &str = "operator.jeton.test";

/// The validity period of test certificates, which is longer than any test.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// The certificate authority of a test cluster.
pub struct Pki {
    authority: Authority,
    ca_certificate_path: PathBuf,
    /// Whether all connections must use TLS. Otherwise, nodes only offer it to clients.
    requires_tls: bool,
    operator: Option<CertificateFiles>,
}

/// The PEM files of a certificate and its private key.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    /// Path of the certificate.
    pub certificate: PathBuf,
    /// Path of the private key.
    pub key: PathBuf,
}

impl fmt::Debug for Pki {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pki")
            .field("authorities", &self.ca_certificate_path)
            .finish_non_exhaustive()
    }
}

impl Pki {
    /// Creates an authority for nodes that require TLS. Writes its certificate and key to `dir`,
    /// where `jeton pki client --authority` can use them.
    pub fn new(dir: &Path) -> Result<Self> {
        let (authority, issued) = Authority::new("Jeton test", CERTIFICATE_LIFETIME)?;
        let ca_certificate_path = dir.join(CA_CERTIFICATE_FILE);
        overwrite(&ca_certificate_path, &issued.certificate)?;
        overwrite(&dir.join(CA_KEY_FILE), &issued.key)?;
        Ok(Self { authority, ca_certificate_path, requires_tls: true, operator: None })
    }

    /// Creates a CA in `dir`. If `has_operator` is set, also issues the operator's client
    /// certificate. If `requires_tls` is false, TLS is optional on the client port and off between
    /// nodes.
    pub fn for_cluster(dir: &Path, requires_tls: bool, has_operator: bool) -> Result<Self> {
        let mut pki = Self { requires_tls, ..Self::new(dir)? };
        if has_operator {
            let operator_dir = dir.join("operator");
            let files = pki.issue(CertificatePurpose::Client, &[OPERATOR_NAME], &operator_dir)?;
            pki.operator = Some(files);
        }
        Ok(pki)
    }

    /// Returns whether the nodes refuse connections without TLS.
    pub fn requires_tls(&self) -> bool {
        self.requires_tls
    }

    /// Returns the operator's client certificate, if there is one.
    pub fn operator(&self) -> Option<&CertificateFiles> {
        self.operator.as_ref()
    }

    /// Returns the TLS settings of a client that trusts the nodes. The client presents the
    /// operator's certificate, if there is one.
    pub fn client_tls(&self) -> Tls {
        let tls = Tls::new().authorities(self.authorities());
        match &self.operator {
            Some(files) => tls.certificate(&files.certificate, &files.key),
            None => tls,
        }
    }

    /// Path of the authority's certificate, which clients must trust.
    pub fn authorities(&self) -> &Path {
        &self.ca_certificate_path
    }

    /// Issues a certificate for a node on loopback. Returns the flags that make the node use it.
    pub fn issue_for_node(&self, name: &str, node_dir: &Path) -> Result<Vec<OsString>> {
        let host_names = [name, "localhost", "127.0.0.1"];
        let files = self.issue(CertificatePurpose::Node, &host_names, node_dir)?;

        let port_flags = |listener: &str, mode: &str| -> Vec<OsString> {
            vec![
                format!("--{listener}-tls").into(),
                mode.into(),
                format!("--{listener}-tls-certificate").into(),
                files.certificate.clone().into(),
                format!("--{listener}-tls-key").into(),
                files.key.clone().into(),
                format!("--{listener}-tls-authorities").into(),
                self.authorities().into(),
            ]
        };
        if self.requires_tls {
            Ok([port_flags("client", "require"), port_flags("peer", "require")].concat())
        } else {
            Ok(port_flags("client", "prefer"))
        }
    }

    /// Issues a certificate, and writes it and its key to `dir`.
    fn issue(
        &self,
        purpose: CertificatePurpose,
        names: &[&str],
        dir: &Path,
    ) -> Result<CertificateFiles> {
        let names: Vec<String> = names.iter().copied().map(str::to_owned).collect();
        let issued = self.authority.issue(purpose, &names, CERTIFICATE_LIFETIME)?;

        let files =
            CertificateFiles { certificate: dir.join("cert.pem"), key: dir.join("key.pem") };
        overwrite(&files.certificate, &issued.certificate)?;
        overwrite(&files.key, &issued.key)?;
        Ok(files)
    }
}

fn overwrite(path: &Path, pem: &str) -> Result<()> {
    let may_overwrite = true;
    let advice_if_exists = "";
    Ok(jeton_pki::write(path, pem, may_overwrite, advice_if_exists)?)
}
