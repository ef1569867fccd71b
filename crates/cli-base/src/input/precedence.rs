//! Resolves connection settings: flags override environment variables, which override the profile.
//!
//! A profile selected by `--profile` overrides the environment. The caller's credentials come from
//! a single source: otherwise a certificate in the environment would override `--api-key-file`.
//! For the same reason, a connection string replaces the profile and the connection's variables.

use anyhow::Result;
use clap::{Arg, Command};
use jeton_client::ConnectionUrl;

use super::argv::Arguments;
use super::connect::API_KEY_VAR;
use super::flags::ConnectionOrigin;
use super::profiles::{PROFILE_FLAGS, PROFILE_VAR, Profile, Profiles, node_dir};
use crate::output::exit::UsageError;

const CERTIFICATE_FLAGS: [&str; 2] = ["tls-cert", "tls-key"];
const API_KEY_FLAG: &str = "api-key-file";
/// The flags for TLS and credentials, which a connection string replaces.
const SECURITY_FLAGS: [&str; 6] =
    ["tls", "tls-ca", "tls-name", "tls-cert", "tls-key", API_KEY_FLAG];

fn non_empty_var(name: impl AsRef<std::ffi::OsStr>) -> Option<String> {
    std::env::var_os(name)
        .map(|value| value.to_string_lossy().into_owned())
        .filter(|value| !value.is_empty())
}

/// Adds the profile's flags to the command line, and disables overridden environment variables.
pub fn apply(root: &Command, arguments: &mut Arguments) -> Result<ConnectionOrigin> {
    if arguments.value("endpoint").is_some_and(|endpoint| endpoint.contains("jetons://")) {
        return Err(UsageError::error("--endpoint takes HOST:PORT: put that string in JETON_URL"));
    }

    let command = arguments.command(root);
    // Commands that don't connect to a cluster have no `--profile` flag.
    if find_flag(command, "profile").is_none() || arguments.has_flag("help") {
        return Ok(ConnectionOrigin::default());
    }

    if let Some(url) = select_url(arguments, non_empty_var("JETON_URL"))? {
        return apply_url(command, arguments, &url).map(|()| ConnectionOrigin::default());
    }
    arguments.ignore_flag_variables(["url"]);

    let explicit_flags = explicit_flags(command, arguments);
    let needs_profile_tenant =
        flag_has_env_var(command, "tenant") && !explicit_flags.contains(&"tenant");
    let mut profile = match &arguments.value("profile") {
        Some(name) => Profiles::load()?.get(name)?.clone(),
        None if is_local_health_check(arguments, &explicit_flags) => Profile::new(),
        None => implicit_profile(arguments.value("endpoint"), needs_profile_tenant)?,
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

    ignore_overridden_variables(arguments);

    // A client certificate implies TLS. Keep TLS on even if an API key has overridden the
    // certificate, so that the key isn't sent in plaintext.
    if has_certificate && !arguments.has_flag("tls") {
        profile.insert("tls".to_owned(), "true".to_owned());
    }

    // Add the profile's remaining settings as flags, but only flags that this command can also read
    // from an environment variable. Any other flag, such as `--tenant` of `access grant`, merely
    // shares its name with a profile setting, and means something else.
    for (name, value) in &profile {
        if flag_has_env_var(command, name) {
            arguments.add_flag(name, value);
        }
    }

    let names_profile = arguments.has_flag("profile") || non_empty_var(PROFILE_VAR).is_some();
    let is_connection_flag = |name: &&str| *name == "endpoint" || SECURITY_FLAGS.contains(name);
    Ok(ConnectionOrigin {
        has_saved_endpoints: profile.contains_key("endpoint"),
        is_implicit: !names_profile && !explicit_flags.iter().any(is_connection_flag),
    })
}

/// Returns the connection string of `--url`, or else that of `variable` unless a flag names the
/// cluster. The string is validated here, because clap's error would quote it.
fn select_url(arguments: &Arguments, variable: Option<String>) -> Result<Option<ConnectionUrl>> {
    let names_cluster = arguments.has_flag("profile") || arguments.has_flag("endpoint");
    let (source, text) = match (arguments.value("url"), variable) {
        (Some(text), _) => ("--url", text),
        (None, Some(text)) if !names_cluster && !is_other_address(&text) => ("JETON_URL", text),
        _ => return Ok(None),
    };
    let url = ConnectionUrl::parse(&text);
    url.map(Some).map_err(|error| UsageError::error(format!("{source}: {error}")))
}

/// Returns whether `text` is an address for another program. Scripts for older releases may keep
/// one in `JETON_URL`, such as that of the HTTP API.
fn is_other_address(text: &str) -> bool {
    match text.split_once("://") {
        Some((scheme, _)) => !scheme.to_lowercase().contains("jeton"),
        None => !text.contains('@'),
    }
}

/// Adds the endpoints and the tenant of `url` to the command line, unless the user gave others.
fn apply_url(command: &Command, arguments: &mut Arguments, url: &ConnectionUrl) -> Result<()> {
    let mut replaced_flags = SECURITY_FLAGS.into_iter().chain(["profile"]);
    if let Some(flag) = replaced_flags.find(|flag| arguments.has_flag(flag)) {
        return Err(UsageError::error(format!(
            "--{flag} can't be combined with --url or JETON_URL: remove one of them"
        )));
    }
    arguments.ignore_flag_variables(SECURITY_FLAGS);

    if !arguments.has_flag("endpoint") {
        arguments.add_flag("endpoint", &url.endpoints().join(","));
    }
    let has_explicit_tenant = arguments.has_flag("tenant")
        || (!arguments.has_flag("url") && is_in_environment(command, "tenant"));
    if flag_has_env_var(command, "tenant") && !has_explicit_tenant {
        arguments.add_flag("tenant", url.tenant());
    }
    Ok(())
}

/// Returns whether the command is the health check of the node in `JETON_DIR`. That check must not
/// use the default profile, which expires, and may lead to another node.
fn is_local_health_check(arguments: &Arguments, explicit_flags: &[&str]) -> bool {
    arguments.path == ["health"]
        && !explicit_flags.contains(&"endpoint")
        && node_dir().is_some()
        && non_empty_var(PROFILE_VAR).is_none()
}

fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

/// Returns whether `command` can also read the flag `name` from an environment variable.
fn flag_has_env_var(command: &Command, name: &str) -> bool {
    find_flag(command, name).and_then(Arg::get_env).is_some()
}

/// Returns whether an environment variable gives a value for the flag `name`.
fn is_in_environment(command: &Command, name: &str) -> bool {
    if name == API_KEY_FLAG && non_empty_var(API_KEY_VAR).is_some() {
        return true;
    }
    let variable = find_flag(command, name).and_then(Arg::get_env);
    variable.and_then(non_empty_var).is_some()
}

/// Returns the settings that override the profile: those on the command line and, without
/// `--profile`, those in the environment.
fn explicit_flags(command: &Command, arguments: &Arguments) -> Vec<&'static str> {
    let uses_environment = arguments.value("profile").is_none();
    let mut flags = Vec::new();
    for name in PROFILE_FLAGS {
        if arguments.has_flag(name) || (uses_environment && is_in_environment(command, name)) {
            flags.push(name);
        }
    }
    flags
}

/// With `--profile`, ignores the environment variables for connection settings. With
/// `--api-key-file`, ignores those for the client certificate.
fn ignore_overridden_variables(arguments: &mut Arguments) {
    let has_certificate_flag = CERTIFICATE_FLAGS.iter().any(|name| arguments.has_flag(name));
    if arguments.value("profile").is_some() {
        arguments.ignore_flag_variables(PROFILE_FLAGS.into_iter().filter(|name| *name != "tenant"));
    } else if arguments.has_flag(API_KEY_FLAG) && !has_certificate_flag {
        arguments.ignore_flag_variables(CERTIFICATE_FLAGS);
    }
}

/// Returns the profile to use without `--profile`: the one named in `JETON_PROFILE`, or else the
/// default profile.
///
/// A profile's credentials and tenant must never be used for another cluster. So if the user gave
/// an endpoint that the profile doesn't list, this returns an empty profile. It fails instead if
/// `JETON_PROFILE` selected the profile, or if the command would have used the profile's tenant.
fn implicit_profile(endpoint_flag: Option<String>, needs_profile_tenant: bool) -> Result<Profile> {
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
        Some(foreign_endpoint) if needs_profile_tenant && profile.contains_key("tenant") => {
            Err(UsageError::error(format!(
                "{foreign_endpoint} is not an endpoint of the default profile {name}, \
                 so its tenant doesn't apply: add --tenant, or --profile {name}"
            )))
        }
        Some(_) => Ok(Profile::new()),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Args as _;

    use super::*;
    use crate::input::flags::{ConnectionFlags, TenantFlag};

    const URL: &str = "jetons://acme:jkey_secret@a:1,b:2";

    fn read(flags: &str) -> (Command, Arguments) {
        let command = TenantFlag::augment_args(ConnectionFlags::augment_args(Command::new("list")));
        let mut root = Command::new("jeton").subcommand(command);
        root.build();
        let line = format!("jeton list {flags}");
        let arguments = Arguments::read(&root, line.split_whitespace().map(OsString::from));
        (root, arguments)
    }

    fn added_flags(flags: &str) -> Result<Vec<OsString>> {
        let (root, mut arguments) = read(&format!("--url {URL} {flags}"));
        let given_count = arguments.words.len();
        apply(&root, &mut arguments)?;
        Ok(arguments.words.split_off(given_count))
    }

    #[test]
    fn url_gives_endpoints_and_tenant_unless_flags_do() {
        assert_eq!(added_flags("").unwrap(), ["--endpoint=a:1,b:2", "--tenant=acme"]);
        assert!(added_flags("--endpoint b:2 --tenant other").unwrap().is_empty());
    }

    #[test]
    fn url_is_no_endpoint_even_for_a_command_that_only_saves_it() {
        let command = Command::new("set").arg(Arg::new("endpoint").long("endpoint"));
        let mut root = Command::new("jeton").subcommand(command);
        root.build();
        let words = ["jeton", "set", "--endpoint", URL].into_iter().map(OsString::from);
        assert!(apply(&root, &mut Arguments::read(&root, words)).is_err());
    }

    #[test]
    fn url_is_not_combined_with_other_credentials() {
        for flags in ["--profile p", "--tls-cert c --tls-key k", "--api-key-file f"] {
            assert!(added_flags(flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn url_variable_may_hold_another_programs_address_but_no_damaged_string() {
        let select = |text: &str| select_url(&read("").1, Some(text.to_owned()));
        for text in ["http://jeton:7401", "rediss://acme:jkey_secret@a:1", "jeton:7401"] {
            assert!(select(text).unwrap().is_none(), "{text}");
        }
        for text in ["jeton://acme:jkey_secret@a", "'jetons://acme:jkey_secret@a'", "acme:key@a"] {
            assert!(select(text).is_err(), "{text}");
        }
    }

    #[test]
    fn url_variable_is_ignored_if_a_flag_names_the_cluster() {
        for (flags, is_used) in [("", true), ("--profile p", false), ("--endpoint c:3", false)] {
            let url = select_url(&read(flags).1, Some(URL.to_owned())).unwrap();
            assert_eq!(url.is_some(), is_used, "{flags}");
        }
    }
}
