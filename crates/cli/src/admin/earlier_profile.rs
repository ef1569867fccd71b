//! Renames the profile `operator` before another cluster takes that name. The profile may be the
//! only remaining way into an earlier cluster.
//!
//! Its files are copied before the profile refers to the copies, so it works after any crash.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result};
use zeroize::Zeroizing;

use crate::admin::operator_profile::{self, NAME};
use jeton_cli_base::input::profiles::Profiles;
use jeton_cli_base::output::{file, print_stderr};

/// Renames the profile that an earlier command has issued, if any, and prints its new name.
pub fn keep() -> Result<()> {
    rename_and_save(false)
}

/// Renames the profile like [`keep`], unless it leads to `endpoint`. A default profile stays the
/// default, so that commands for the real cluster never reach a drill.
pub fn keep_as_default(endpoint: &str) -> Result<()> {
    let is_for_endpoint = operator_profile::endpoints()?.iter().any(|saved| saved == endpoint);
    if is_for_endpoint { Ok(()) } else { rename_and_save(true) }
}

fn rename_and_save(stays_default: bool) -> Result<()> {
    let mut store = Profiles::load()?;
    let certificate = store.profiles.get(NAME).and_then(|profile| profile.get("tls-cert"));
    if !certificate.is_some_and(|path| operator_profile::owns(Path::new(path))) {
        return Ok(());
    }

    let endpoints = operator_profile::endpoints()?.join(", ");
    let was_default = store.default.as_deref() == Some(NAME);
    let name = rename(&mut store, &Profiles::directory()?)?;
    if was_default && stays_default {
        store.default = Some(name.clone());
    }
    store.save()?;
    print_stderr(&format!(
        "The profile {NAME} will lead to this cluster. Your earlier one, for {endpoints}, was \
         kept: use it with --profile {name}"
    ));
    Ok(())
}

/// Renames the profile like [`keep`], unless it leads to one of `endpoints`.
pub fn keep_if_for_other_nodes(endpoints: &[String]) -> Result<()> {
    let saved = operator_profile::endpoints()?;
    if endpoints.iter().any(|endpoint| saved.contains(endpoint)) { Ok(()) } else { keep() }
}

/// Gives the profile an unused name and its own files in `directory`. Returns the name.
fn rename(store: &mut Profiles, directory: &Path) -> Result<String> {
    let is_unused = |name: &String| {
        !store.profiles.contains_key(name) && !directory.join(format!("{name}.pem")).exists()
    };
    let name = (1..u32::MAX).map(|number| format!("{NAME}-{number}")).find(is_unused);
    let name = name.context("no name is left for a profile")?;

    let profile = store.get(NAME)?.clone();
    store.profiles.remove(NAME);
    store.profiles.insert(name.clone(), profile.clone());
    store.default.take_if(|default| default.as_str() == NAME);

    for (flag, suffix) in [("tls-cert", ".pem"), ("tls-ca", "-ca.pem")] {
        let Some(original) = profile.get(flag) else { continue };
        let copy = directory.join(format!("{name}{suffix}"));
        match std::fs::read_to_string(original) {
            Ok(text) => file::replace(&copy, &Zeroizing::new(text))?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("{original} can't be read")),
        }
        // The user's other profiles for the earlier cluster may name the same file.
        for value in store.profiles.values_mut().flat_map(|profile| profile.values_mut()) {
            if *value == *original {
                *value = copy.display().to_string();
            }
        }
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use jeton_cli_base::input::profiles::Profile;

    use super::*;

    #[test]
    fn each_earlier_cluster_keeps_its_endpoint_and_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let files = [("tls-cert", "own.pem"), ("tls-key", "own.pem"), ("tls-ca", "ca.pem")];
        let clusters = [("first", "operator-1"), ("second", "operator-2")];
        let mut store = Profiles { default: Some(NAME.to_owned()), ..Profiles::default() };
        for (cluster, name) in clusters {
            let mut profile = Profile::from([("endpoint".to_owned(), cluster.to_owned())]);
            for (flag, file_name) in files {
                let path = dir.path().join(file_name);
                file::replace(&path, &format!("{cluster} {file_name}")).unwrap();
                profile.insert(flag.to_owned(), path.display().to_string());
            }
            store.profiles.insert(NAME.to_owned(), profile);
            assert_eq!(rename(&mut store, dir.path()).unwrap(), name);
        }

        assert_eq!(store.default, None);
        for (cluster, name) in clusters {
            let profile = store.get(name).unwrap();
            assert_eq!(profile["endpoint"], cluster);
            for (flag, file_name) in files {
                let text = std::fs::read_to_string(&profile[flag]).unwrap();
                assert_eq!(text, format!("{cluster} {file_name}"));
            }
        }
    }
}
