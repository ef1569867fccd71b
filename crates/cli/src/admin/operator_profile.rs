//! The profile `operator`, whose certificate is issued with the recovery secret.
//!
//! The certificate and its key share a file, so a crash never leaves a mismatched pair. A crash may
//! leave new authorities beside the old certificate. Repeating the command repairs that.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::ArgMatches;
use jeton_client::{Config, Tls};
use jeton_pki::RecoverySecret;
use zeroize::Zeroizing;

use crate::admin::local_node::LocalNode;
use jeton_cli_base::input::profiles::Profiles;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{file, print_stderr, time};

/// The profile's name.
pub const NAME: &str = "operator";

const IDENTITY_FILE: &str = "operator.pem";
const AUTHORITIES_FILE: &str = "operator-ca.pem";
/// How errors name the endpoint that a command uses without a profile or flags.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7401";
/// How long before the certificate's expiry the commands begin to warn.
const EXPIRY_WARNING_S: u64 = 30 * 86_400;

/// Issues a certificate for `lifetime`, and saves the profile, which trusts `authorities` (PEM).
/// The profile becomes the default, unless another one is.
pub fn save(
    secret: &RecoverySecret,
    endpoints: &[String],
    authorities: &str,
    lifetime: Duration,
) -> Result<()> {
    let mut store = Profiles::load()?;
    let directory = Profiles::create_directory()?;
    insert(&mut store, &directory, endpoints)?;
    write_files(&directory, secret, authorities, lifetime)?;
    store.save()?;

    if store.default.as_deref() != Some(NAME) {
        print_stderr(&format!(
            "Another profile is the default. Add --profile {NAME} to your commands, or run: \
             jeton profile use {NAME}"
        ));
    }
    Ok(())
}

/// Writes the authorities, and a new certificate with its key, to `directory`.
pub fn write_files(
    directory: &Path,
    secret: &RecoverySecret,
    authorities: &str,
    lifetime: Duration,
) -> Result<()> {
    let issued = secret.issue_operator(lifetime)?;
    let identity = Zeroizing::new(format!("{}{}", issued.certificate, *issued.key));
    file::replace(&directory.join(AUTHORITIES_FILE), authorities)?;
    file::replace(&directory.join(IDENTITY_FILE), &identity)
}

/// Returns the advice for getting a lasting profile, which doesn't belong on a member's disk.
pub fn renewal_advice(endpoint: &str) -> String {
    format!(
        "Your profile lasts one day. For a year, on your own machine:   jeton profile login \
         --endpoint {endpoint}"
    )
}

/// Replaces the authorities (PEM) that the profile trusts.
pub fn set_authorities(authorities: &str) -> Result<()> {
    file::replace(&Profiles::directory()?.join(AUTHORITIES_FILE), authorities)
}

/// Returns the configuration with which the saved profile connects to `endpoint`.
pub fn client_config(endpoint: &str) -> Result<Config> {
    Ok(Config::new([endpoint]).tls(tls_settings(&Profiles::directory()?)))
}

/// Returns the TLS settings for the files that [`write_files`] has put in `directory`.
pub fn tls_settings(directory: &Path) -> Tls {
    let identity = directory.join(IDENTITY_FILE);
    Tls::new().authorities(directory.join(AUTHORITIES_FILE)).certificate(&identity, &identity)
}

/// Returns the profile's endpoints, or none if there is no such profile.
pub fn endpoints() -> Result<Vec<String>> {
    let store = Profiles::load()?;
    let list = store.profiles.get(NAME).and_then(|profile| profile.get("endpoint"));
    Ok(list.into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect())
}

/// Returns the profile's endpoints if they include `address`, or else only that address.
pub fn endpoints_with(address: String) -> Result<Vec<String>> {
    let saved = endpoints()?;
    Ok(if saved.contains(&address) { saved } else { vec![address] })
}

/// Returns whether `certificate` is the profile's file.
pub fn owns(certificate: &Path) -> bool {
    Profiles::directory().is_ok_and(|directory| directory.join(IDENTITY_FILE) == certificate)
}

/// Returns a warning if the command uses the profile, and its certificate needs renewal.
pub fn expiry_warning(mut matches: &ArgMatches) -> Option<String> {
    while let Some((_, next)) = matches.subcommand() {
        matches = next;
    }
    let (start_s, end_s) = validity_unix_s(matches.try_get_one::<PathBuf>("tls_cert").ok()??)?;
    describe_expiry(start_s, end_s, time::now().0 / 1_000)
}

/// Returns whether `certificate` is the profile's file, and has expired.
pub fn has_expired(certificate: &Path) -> bool {
    validity_unix_s(certificate).is_some_and(|(_, end_s)| time::now().0 / 1_000 >= end_s)
}

/// Returns the start and the end of `certificate`, if it is the profile's file.
fn validity_unix_s(certificate: &Path) -> Option<(u64, u64)> {
    let identity = owns(certificate).then(|| std::fs::read_to_string(certificate))?.ok()?;
    jeton_pki::validity_unix_s(&Zeroizing::new(identity)).ok()
}

/// Adds advice to the error of a command that had no profile on the host of a protected node.
pub fn add_login_advice(error: anyhow::Error) -> anyhow::Error {
    if format!("{error:#}").contains(DEFAULT_ENDPOINT) && LocalNode::find(None).is_ok() {
        return error.context("this host's node needs a profile (run jeton profile login)");
    }
    error
}

fn describe_expiry(start_s: u64, end_s: u64, now_s: u64) -> Option<String> {
    let warn_from_s = end_s.saturating_sub(EXPIRY_WARNING_S);
    // A certificate for one day would cause a warning from its first use on.
    let is_long_lived = start_s < warn_from_s;
    let verb = if now_s >= end_s {
        "expired"
    } else if is_long_lived && now_s >= warn_from_s {
        "expires"
    } else {
        return None;
    };
    let end = time::format(end_s.saturating_mul(1_000));
    Some(format!("the profile {NAME} {verb} at {end}: run jeton profile login"))
}

/// Adds or updates the profile in `store`. Fails if the user has made another one with its name.
fn insert(store: &mut Profiles, directory: &Path, endpoints: &[String]) -> Result<()> {
    let path = |name: &str| directory.join(name).display().to_string();
    let profile = store.profiles.entry(NAME.to_owned()).or_default();
    if !profile.is_empty() && profile.get("tls-cert") != Some(&path(IDENTITY_FILE)) {
        return Err(UsageError::error(format!(
            "you have a profile {NAME} with other credentials: save it under another name, and \
             run jeton profile delete {NAME}"
        )));
    }

    let flags = [
        ("endpoint", endpoints.join(",")),
        ("tls-ca", path(AUTHORITIES_FILE)),
        ("tls-cert", path(IDENTITY_FILE)),
        ("tls-key", path(IDENTITY_FILE)),
    ];
    profile.extend(flags.map(|(flag, value)| (flag.to_owned(), value)));
    store.default.get_or_insert_with(|| NAME.to_owned());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_warn_in_the_last_month_of_a_year_and_after_expiry() {
        let warning = |days: u64, today: u64| describe_expiry(0, days * 86_400, today * 86_400);
        assert_eq!(warning(365, 334), None);
        assert!(warning(365, 335).unwrap().contains("expires"));
        assert_eq!(warning(1, 0), None);
        assert!(warning(1, 1).unwrap().contains("expired"));
    }

    #[test]
    fn another_default_and_other_credentials_are_kept() {
        let endpoints = ["a:1".to_owned()];
        let mut store = Profiles::default();
        insert(&mut store, Path::new("/config"), &endpoints).unwrap();
        assert_eq!(store.default.as_deref(), Some(NAME));

        store.default = Some("staging".to_owned());
        insert(&mut store, Path::new("/config"), &endpoints).unwrap();
        assert_eq!(store.default.as_deref(), Some("staging"));
        assert!(insert(&mut store, Path::new("/elsewhere"), &endpoints).is_err());
    }
}
