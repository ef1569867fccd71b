//! Resolves connection settings: flags override environment variables, which override the profile.
//!
//! A profile selected by `--profile` overrides the environment. The caller's credentials come from
//! a single source: otherwise a certificate in the environment would override `--api-key-file`.

use anyhow::Result;
use clap::{Arg, Command};

use super::argv::Arguments;
use super::connect::API_KEY;
use super::profiles::{FLAGS, PROFILE, Profile, Profiles};
use crate::output::exit::Usage;

const CERTIFICATE: [&str; 2] = ["tls-cert", "tls-key"];
const KEY: &str = "api-key-file";

fn variable(name: impl AsRef<std::ffi::OsStr>) -> Option<String> {
    std::env::var_os(name).map(|it| it.to_string_lossy().into_owned()).filter(|it| !it.is_empty())
}

/// Adds the profile's flags to the command line, and disables overridden environment variables.
pub fn apply(root: &Command, words: &mut Arguments) -> Result<()> {
    let command = words.command(root);
    let flag = |name: &str| command.get_arguments().find(|it| it.get_long() == Some(name));
    if flag("profile").is_none() || words.has("help") {
        return Ok(());
    }
    let named = words.value("profile");
    let is_in_environment = |name: &str| {
        let has_key = name == KEY && variable(API_KEY).is_some();
        named.is_none()
            && (has_key || flag(name).and_then(Arg::get_env).and_then(variable).is_some())
    };
    let given: Vec<_> =
        FLAGS.into_iter().filter(|it| words.has(it) || is_in_environment(it)).collect();
    let needs_tenant =
        flag("tenant").and_then(Arg::get_env).is_some() && !given.contains(&"tenant");
    let mut profile = match &named {
        Some(name) => Profiles::load()?.get(name)?.clone(),
        None => unnamed_profile(words.value("endpoint"), needs_tenant)?,
    };
    let has_certificate = given.contains(&"tls-cert") || profile.contains_key("tls-cert");
    let is_identity = |name: &str| name == KEY || CERTIFICATE.contains(&name);
    let has_identity = given.iter().any(|it| is_identity(it));
    profile.retain(|it, _| !(given.contains(&it.as_str()) || has_identity && is_identity(it)));
    if named.is_some() {
        words.ignore_variables_of(FLAGS.into_iter().filter(|it| *it != "tenant"));
    } else if words.has(KEY) && !CERTIFICATE.iter().any(|it| words.has(it)) {
        words.ignore_variables_of(CERTIFICATE);
    }
    // Even an overridden certificate implies TLS: the API key must not be sent in plaintext.
    if has_certificate && !words.has("tls") {
        profile.insert("tls".to_owned(), "true".to_owned());
    }
    // Skip flags without an environment variable: they only share a name with a profile flag, such
    // as `--tenant` of `access grant`.
    for (name, value) in profile.iter().filter(|it| flag(it.0).and_then(Arg::get_env).is_some()) {
        words.add_flag(name, value);
    }
    Ok(())
}

/// Returns the profile in `JETON_PROFILE`, or else the default profile. Never applies a profile's
/// keys or tenant to another cluster's endpoints.
fn unnamed_profile(endpoint_flag: Option<String>, needs_tenant: bool) -> Result<Profile> {
    let all = Profiles::load()?;
    let chosen = variable(PROFILE);
    let Some(name) = chosen.as_ref().or(all.default.as_ref()) else { return Ok(Profile::new()) };
    let profile = all.get(name)?;
    let own = profile.get("endpoint").map_or("", String::as_str);
    let is_foreign = |it: &&str| own.split(',').all(|own| own.trim() != it.trim());
    let endpoints = endpoint_flag.or_else(|| variable("JETON_ENDPOINTS"));
    match endpoints.as_ref().and_then(|it| it.split(',').find(is_foreign)) {
        None => Ok(profile.clone()),
        Some(other) if chosen.is_some() => Err(Usage::error(format!(
            "{other} is not an endpoint of the profile {name}: add --profile {name}, or unset \
             {PROFILE}"
        ))),
        Some(other) if needs_tenant && profile.contains_key("tenant") => {
            Err(Usage::error(format!(
                "{other} is not an endpoint of the default profile {name}, so its tenant doesn't \
                 apply: add --tenant, or --profile {name}"
            )))
        }
        Some(_) => Ok(Profile::new()),
    }
}
