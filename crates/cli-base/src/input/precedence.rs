//! Resolves connection settings: flags override environment variables, which override the profile.
//!
//! A profile selected by `--profile` overrides the environment. The caller's credentials come from
//! a single source: otherwise a certificate in the environment would override `--api-key-file`.

use anyhow::Result;
use clap::{Arg, Command};

use super::argv::Arguments;
use super::connect::API_KEY_VAR;
use super::profiles::{PROFILE_FLAGS, PROFILE_VAR, Profile, Profiles};
use crate::output::exit::UsageError;

const CERTIFICATE_FLAGS: [&str; 2] = ["tls-cert", "tls-key"];
const API_KEY_FLAG: &str = "api-key-file";

fn non_empty_var(name: impl AsRef<std::ffi::OsStr>) -> Option<String> {
    std::env::var_os(name)
        .map(|value| value.to_string_lossy().into_owned())
        .filter(|value| !value.is_empty())
}

/// Adds the profile's flags to the command line, and disables overridden environment variables.
pub fn apply(root: &Command, arguments: &mut Arguments) -> Result<()> {
    let command = arguments.command(root);
    let find_flag = |name: &str| command.get_arguments().find(|arg| arg.get_long() == Some(name));
    // Commands that don't connect to a cluster have no `--profile` flag.
    if find_flag("profile").is_none() || arguments.has_flag("help") {
        return Ok(());
    }

    // Find the settings that the user has given by a flag or an environment variable.
    let profile_name = arguments.value("profile");
    let is_in_environment = |name: &str| {
        let has_key = name == API_KEY_FLAG && non_empty_var(API_KEY_VAR).is_some();
        profile_name.is_none()
            && (has_key || find_flag(name).and_then(Arg::get_env).and_then(non_empty_var).is_some())
    };
    let explicit_flags: Vec<_> = PROFILE_FLAGS
        .into_iter()
        .filter(|name| arguments.has_flag(name) || is_in_environment(name))
        .collect();

    let needs_tenant =
        find_flag("tenant").and_then(Arg::get_env).is_some() && !explicit_flags.contains(&"tenant");
    let mut profile = match &profile_name {
        Some(name) => Profiles::load()?.get(name)?.clone(),
        None => implicit_profile(arguments.value("endpoint"), needs_tenant)?,
    };

    // Drop the profile's value for each setting that the user has given explicitly. If the user has
    // given any credential, drop all credentials of the profile.
    let has_certificate = explicit_flags.contains(&"tls-cert") || profile.contains_key("tls-cert");
    let is_credential = |name: &str| name == API_KEY_FLAG || CERTIFICATE_FLAGS.contains(&name);
    let has_explicit_credential = explicit_flags.iter().any(|name| is_credential(name));
    profile.retain(|name, _| {
        let is_overridden = explicit_flags.contains(&name.as_str())
            || (has_explicit_credential && is_credential(name));
        !is_overridden
    });

    // With `--profile`, ignore the environment variables for connection settings. With
    // `--api-key-file`, ignore the environment variables for the client certificate.
    if profile_name.is_some() {
        arguments.ignore_flag_variables(PROFILE_FLAGS.into_iter().filter(|name| *name != "tenant"));
    } else if arguments.has_flag(API_KEY_FLAG)
        && !CERTIFICATE_FLAGS.iter().any(|name| arguments.has_flag(name))
    {
        arguments.ignore_flag_variables(CERTIFICATE_FLAGS);
    }

    // A client certificate implies TLS. Keep TLS on even if an API key has overridden the
    // certificate, so that the key isn't sent in plaintext.
    if has_certificate && !arguments.has_flag("tls") {
        profile.insert("tls".to_owned(), "true".to_owned());
    }

    // Add the profile's remaining settings as flags, but only flags that this command can also read
    // from an environment variable. Any other flag, such as `--tenant` of `access grant`, merely
    // shares its name with a profile setting, and means something else.
    for (name, value) in &profile {
        if find_flag(name).and_then(Arg::get_env).is_some() {
            arguments.add_flag(name, value);
        }
    }
    Ok(())
}

/// Returns the profile to use without `--profile`: the one named in `JETON_PROFILE`, or else the
/// default profile.
///
/// If the user gave an endpoint that the profile doesn't list, returns an empty profile or an
/// error, so that the profile's credentials and tenant are never used for another cluster.
fn implicit_profile(endpoint_flag: Option<String>, needs_tenant: bool) -> Result<Profile> {
    let profiles = Profiles::load()?;
    let env_profile = non_empty_var(PROFILE_VAR);
    let Some(name) = env_profile.as_ref().or(profiles.default.as_ref()) else {
        return Ok(Profile::new());
    };

    let profile = profiles.get(name)?;
    let profile_endpoints = profile.get("endpoint").map_or("", String::as_str);
    let is_outside_profile =
        |endpoint: &&str| profile_endpoints.split(',').all(|known| known.trim() != endpoint.trim());
    let endpoints = endpoint_flag.or_else(|| non_empty_var("JETON_ENDPOINTS"));

    match endpoints.as_ref().and_then(|list| list.split(',').find(is_outside_profile)) {
        None => Ok(profile.clone()),
        Some(foreign_endpoint) if env_profile.is_some() => Err(UsageError::error(format!(
            "{foreign_endpoint} is not an endpoint of the profile {name}: \
             add --profile {name}, or unset {PROFILE_VAR}"
        ))),
        Some(foreign_endpoint) if needs_tenant && profile.contains_key("tenant") => {
            Err(UsageError::error(format!(
                "{foreign_endpoint} is not an endpoint of the default profile {name}, \
                 so its tenant doesn't apply: add --tenant, or --profile {name}"
            )))
        }
        Some(_) => Ok(Profile::new()),
    }
}
