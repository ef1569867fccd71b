//! The TLS settings of a port. A running cluster can enable TLS with two rolling restarts: first
//! from `off` to `prefer`, and then to `require`.

use std::fmt;
use std::str::FromStr;

/// Whether a port uses TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TlsMode {
    /// The port accepts only plaintext connections.
    #[default]
    Off,
    /// The port accepts both TLS and plaintext connections.
    Prefer,
    /// The port accepts only TLS connections.
    Require,
}

impl FromStr for TlsMode {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "off" => Ok(Self::Off),
            "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            _ => Err(()),
        }
    }
}

impl fmt::Display for TlsMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Prefer => "prefer",
            Self::Require => "require",
        })
    }
}

/// The oldest accepted TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MinTlsVersion {
    /// TLS 1.2, for callers that support no later version.
    V1_2,
    /// TLS 1.3.
    #[default]
    V1_3,
}

static ONLY_1_3: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

impl MinTlsVersion {
    pub(crate) fn versions(self) -> &'static [&'static rustls::SupportedProtocolVersion] {
        match self {
            Self::V1_2 => rustls::ALL_VERSIONS,
            Self::V1_3 => ONLY_1_3,
        }
    }
}

impl FromStr for MinTlsVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "1.2" => Ok(Self::V1_2),
            "1.3" => Ok(Self::V1_3),
            _ => Err(()),
        }
    }
}

impl fmt::Display for MinTlsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V1_2 => "1.2",
            Self::V1_3 => "1.3",
        })
    }
}

/// The kind of callers that a port serves, which decides whether they need a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerKind {
    /// Client applications. A client certificate is optional, and is requested only if CAs for
    /// clients are configured.
    Clients,
    /// Other members of the cluster. Both ends of a TLS connection must present a certificate
    /// (mutual TLS).
    Members,
}
