//! A dry run of startup: finds the errors that would keep the current user from starting a node on
//! this machine.
//!
//! The checks change no file, take no lock and don't occupy the node's ports, so they can run
//! beside the node. They don't read the log or the state, which a running node verifies itself.
//!
//! `jeton config check` runs the checks once, and a running node repeats them periodically.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use jeton_core::text::error_chain;
use jeton_raft::{StartError as NodeError, SystemClock};
use jeton_server_base::audit;
use jeton_server_base::connections::accept;
use jeton_server_oauth::jwt::verify::TokenVerifier;
use jeton_storage::data_dir::{DataDir, DataDirError, files};
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_storage::encryption::{self, OperatorKeys};
use jeton_tls::TlsMode;
use jeton_tls::waiting::run_detached;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::certificates::Certificates;
use crate::config::encryption_keys::{self, KeyError, KnownKeys};
use crate::config::{Config, ConfigError, InvalidSetting};
use crate::keys::{KeyStore, KeysFileError, SharedKeys};
use crate::start_error::StartError;

/// Whether a check runs the commands in `encryption_keys`, and reads keys from pipes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyCommands {
    /// Get all keys, as a start does.
    Run,
    /// If any key comes from a command or a pipe, check only that the other keys can be read.
    Skip,
}

/// Returns the errors that starting a node would cause. `config` must have passed validation. A
/// certificate that other members would refuse counts as an error, too.
pub async fn find_errors(config: Config, key_commands: KeyCommands) -> Vec<StartError> {
    let entries = &config.encryption_keys;
    let keys = match key_commands {
        KeyCommands::Run => encryption_keys::read(entries).await.map(Some),
        KeyCommands::Skip => encryption_keys::reread(entries, &KnownKeys::new()).await,
    };
    find_errors_with_keys(config, keys).await
}

/// Like [`find_errors`], for a caller that has read the keys. `None` leaves encryption unchecked.
pub(crate) async fn find_errors_with_keys(
    config: Config,
    keys: Result<Option<OperatorKeys>, KeyError>,
) -> Vec<StartError> {
    let mut errors = Vec::new();
    let keys = match keys {
        Ok(keys) => keys.map(|keys| OperatorKeys { required: config.encryption_required, ..keys }),
        Err(error) => {
            errors.push(error.into());
            None
        }
    };

    let check_files = move || {
        [
            check_certificates(&config).err(),
            read_token_keys(&config).err(),
            read_client_keys(&config).err(),
            check_address(config.client_listen, "client_listen").err(),
            check_address(config.peer_listen, "peer_listen").err(),
            check_distinct_ports(&config).err(),
            if config.has_keys_dir() {
                check_keys_dir(&config, keys.as_ref()).err()
            } else {
                check_backup_destination(&config, None).err()
            },
            check_data_dir(&config, keys.as_ref()).err().map(StartError::from),
            check_audit_log(&config.audit_log).err(),
        ]
    };
    match run_detached("checking the files", check_files).await {
        Ok(results) => errors.extend(results.into_iter().flatten()),
        Err(error) => errors.push(NodeError::Thread(error).into()),
    }
    errors
}

/// Describes an error of [`find_errors`] with all its causes.
#[must_use]
pub fn describe(error: &StartError) -> String {
    match error {
        // Leave out "the node did not start", since no start was attempted.
        StartError::Node(cause) => error_chain(cause),
        _ => error_chain(error),
    }
}

/// Reads the certificate files of both ports. Returns `None` for a node with `keys_dir`.
pub(crate) fn read_certificates(config: &Config) -> Result<Option<Certificates>, StartError> {
    if config.has_keys_dir() {
        return Ok(None);
    }
    Certificates::open(config.tls_settings())
        .map(Some)
        .map_err(|(key, source)| StartError::Tls { key, source })
}

/// Reads the public keys that verify signed access tokens.
pub(crate) fn read_token_keys(config: &Config) -> Result<TokenVerifier, StartError> {
    TokenVerifier::open(&config.access_token_keys)
        .map_err(|source| StartError::TokenKeys { key: "access_token_keys", source })
}

/// Reads the public keys with which OAuth clients authenticate.
pub(crate) fn read_client_keys(config: &Config) -> Result<TokenVerifier, StartError> {
    let keys: Vec<_> =
        config.gateway_clients.iter().filter_map(|client| client.token_keys()).collect();
    TokenVerifier::open(&keys)
        .map_err(|source| StartError::TokenKeys { key: "gateway_clients", source })
}

fn check_certificates(config: &Config) -> Result<(), StartError> {
    match read_certificates(config)? {
        Some(certificates) => check_peer_certificate(config, &certificates),
        None => Ok(()),
    }
}

/// Checks that `keys_dir` is writable. With `disk_keys`, also checks the keys in it, and the
/// destination of backups, whose credentials are among them.
fn check_keys_dir(config: &Config, disk_keys: Option<&OperatorKeys>) -> Result<(), StartError> {
    if let Err(source) = check_writable(&config.keys_dir) {
        let path = config.keys_dir.clone();
        return Err(KeysFileError::Io { operation: "write to", path, source }.into());
    }
    let Some(disk_keys) = disk_keys else { return Ok(()) };
    let store =
        KeyStore::open(config.key_store_settings(disk_keys.clone()), Arc::new(SystemClock))?;
    check_backup_destination(config, Some(&store.shared()))?;
    check_peer_certificate(config, &Certificates::from_key_store(store))
}

fn check_peer_certificate(config: &Config, certificates: &Certificates) -> Result<(), StartError> {
    let tls_error = |source| StartError::Tls { key: "peer_tls", source };
    certificates.check_peer_handshake().map_err(tls_error)?;

    // `check_data_dir` reports a directory that can't be read.
    let Ok(dir) = DataDir::open_to_read(Arc::new(RealDisk), &config.data_dir) else {
        return Ok(());
    };
    if config.peer_tls == TlsMode::Off && dir.requires_tls().unwrap_or(false) {
        let message = "peer_tls is \"off\", but this node last ran with \"require\", so members \
                       that require TLS would refuse it. To turn TLS off, first restart all \
                       nodes with \"prefer\"";
        return Err(NodeError::Config(message.to_owned()).into());
    }
    if config.peer_tls == TlsMode::Require
        && let Some(port) = certificates.peer_port()
    {
        port.set_required_name(dir.certificate_name().as_deref());
        port.check_name().map_err(tls_error)?;
    }
    Ok(())
}

/// Checks that this user may bind the address. A running node may hold it, which is no error. The
/// socket doesn't listen, so it doesn't keep a node from starting.
fn check_address(address: SocketAddr, key: &'static str) -> Result<(), StartError> {
    match accept::bind(address) {
        Err(source) if source.kind() != io::ErrorKind::AddrInUse => {
            Err(StartError::Listen { address, key, source })
        }
        _ => Ok(()),
    }
}

fn check_distinct_ports(config: &Config) -> Result<(), StartError> {
    let address = config.client_listen;
    let is_same_family = address.is_ipv4() == config.peer_listen.is_ipv4();
    if address.port() != 0 && is_same_family && addresses_overlap(address, config.peer_listen) {
        let source = io::Error::new(io::ErrorKind::AddrInUse, "peer_listen has the same port");
        return Err(StartError::Listen { address, key: "client_listen", source });
    }
    Ok(())
}

/// Returns whether a listener on one address occupies the other one.
pub(crate) fn addresses_overlap(first: SocketAddr, second: SocketAddr) -> bool {
    let has_wildcard = first.ip().is_unspecified() || second.ip().is_unspecified();
    first.port() == second.port() && (has_wildcard || first.ip() == second.ip())
}

fn check_backup_destination(
    config: &Config,
    shared: Option<&SharedKeys>,
) -> Result<(), StartError> {
    if let Some((key, problem)) = config.backup_settings(shared).validation_error() {
        return Err(ConfigError::Invalid { faults: vec![InvalidSetting { key, problem }] }.into());
    }
    Ok(())
}

/// Checks that the data directory is writable and, if it exists, that a node could open it. Without
/// `keys`, its encryption is left unchecked.
fn check_data_dir(config: &Config, keys: Option<&OperatorKeys>) -> Result<(), NodeError> {
    let path = config.data_dir.as_path();
    let node_config = config.node_config(config.client_listen, config.peer_listen);
    if let Err(source) = check_writable(path) {
        let error = DataDirError::Io { operation: "write to", path: path.to_owned(), source };
        return Err(NodeError::DataDir(error.into()));
    }
    if !path.exists() {
        return jeton_raft::check_start(&node_config, None);
    }

    for name in files::opened_at_start() {
        check_permissions(&path.join(name)).map_err(|error| NodeError::DataDir(error.into()))?;
    }
    let dir = DataDir::open_to_read(Arc::new(RealDisk), path)
        .map_err(|error| NodeError::DataDir(error.into()))?;

    if let Some(keys) = keys {
        match encryption::check(&dir, keys) {
            Ok(()) => {}
            Err(error) if error.is_key_error() => return Err(NodeError::Key(error.into())),
            Err(error) => return Err(NodeError::DataDir(error.into())),
        }
    }

    jeton_raft::check_start(&node_config, Some(&dir))
}

/// Checks that this user may open `path` and the node's files below it, which a run as root may
/// have taken over.
pub(crate) fn check_permissions(path: &Path) -> Result<(), DataDirError> {
    match access(path, Access::READ_OK | Access::WRITE_OK) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => {
            let path = path.to_owned();
            return Err(DataDirError::Io { operation: "open", path, source: error.into() });
        }
    }

    // Listing fails for a file, and for a directory that the running node has just removed.
    for name in RealDisk.list(path).unwrap_or_default() {
        // A start ignores an operator's copies, such as `OWNER.bak`.
        let is_foreign = name == "lost+found" || name.trim_end_matches(".tmp").contains('.');
        if !is_foreign {
            check_permissions(&path.join(name))?;
        }
    }
    Ok(())
}

fn check_audit_log(file: &Path) -> Result<(), StartError> {
    if file.as_os_str().is_empty() {
        return Ok(());
    }
    let result = if file.is_file() || file.is_dir() {
        // A start also reads the file, and looks for its rotated predecessors.
        RealDisk.open(file).and_then(|_| audit::files(&RealDisk, file)).map(drop)
    } else {
        check_writable(file)
    };
    result.map_err(|source| StartError::Audit { file: file.to_owned(), source })
}

/// Checks that this user may write to `path`, or may create it together with its missing parents.
fn check_writable(path: &Path) -> io::Result<()> {
    for ancestor in std::path::absolute(path)?.ancestors() {
        if ancestor.try_exists()? {
            return Ok(access(ancestor, Access::WRITE_OK)?);
        }
    }
    Ok(())
}
