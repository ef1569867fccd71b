//! The environment variables for a bucket that a cluster stores with its shared keys.
//!
//! Only the variables listed here are stored or applied. None of them names a file, since a file
//! exists only on one host.

use std::collections::BTreeMap;

use super::{
    AMAZON_CREDENTIALS, AZURE_CREDENTIALS, CredentialVariableSets, Environment, GOOGLE_CREDENTIALS,
};

struct Cloud {
    url_prefix: &'static str,
    credential_sets: CredentialVariableSets,
    /// These variables are valid only together, so two sources of them are never mixed.
    credentials: &'static [&'static str],
    options: &'static [&'static str],
}

const CLOUDS: &[Cloud] = &[
    Cloud {
        url_prefix: "s3://",
        credential_sets: AMAZON_CREDENTIALS,
        credentials: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"],
        options: &[
            "AWS_REGION",
            "AWS_DEFAULT_REGION",
            "AWS_ENDPOINT_URL_S3",
            "AWS_ENDPOINT_URL",
            "AWS_ENDPOINT",
            "AWS_ALLOW_HTTP",
            "AWS_REQUEST_CHECKSUM_CALCULATION",
        ],
    },
    Cloud {
        url_prefix: "gs://",
        credential_sets: GOOGLE_CREDENTIALS,
        credentials: &["GOOGLE_SERVICE_ACCOUNT_KEY"],
        options: &["GOOGLE_BASE_URL", "GOOGLE_ALLOW_HTTP"],
    },
    Cloud {
        url_prefix: "az://",
        credential_sets: AZURE_CREDENTIALS,
        credentials: &[
            "AZURE_STORAGE_ACCOUNT_KEY",
            "AZURE_STORAGE_SAS_TOKEN",
            "AZURE_CLIENT_ID",
            "AZURE_TENANT_ID",
            "AZURE_CLIENT_SECRET",
        ],
        options: &[
            "AZURE_STORAGE_ACCOUNT_NAME",
            "AZURE_STORAGE_ENDPOINT",
            "AZURE_ENDPOINT",
            "AZURE_AUTHORITY_HOST",
            "AZURE_ALLOW_HTTP",
        ],
    },
];

/// Returns this process's variables that other hosts need for the bucket `backup_to`: credentials,
/// region and endpoint. Returns none for a folder.
#[must_use]
pub fn bucket_variables(backup_to: &str) -> BTreeMap<String, String> {
    let cloud = CLOUDS.iter().find(|cloud| backup_to.trim().starts_with(cloud.url_prefix));
    let Some(cloud) = cloud else { return BTreeMap::new() };
    let mut variables = Environment::from_process().0;
    variables.retain(|name, _| {
        cloud.credentials.contains(&name.as_str()) || cloud.options.contains(&name.as_str())
    });
    variables
}

/// Returns those `variables` that are no credentials, each as `NAME=value`.
#[must_use]
pub fn bucket_options(variables: &BTreeMap<String, String>) -> Vec<String> {
    let names = CLOUDS.iter().flat_map(|cloud| cloud.options);
    names.filter_map(|name| Some(format!("{name}={}", variables.get(*name)?))).collect()
}

/// Adds the `stored` options that `preferred` lacks. Uses the stored credentials, too, unless
/// `preferred` has a complete set.
#[must_use]
pub fn merge_bucket_variables(
    preferred: BTreeMap<String, String>,
    stored: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    Environment(preferred).with_stored(stored).0
}

impl Environment {
    /// Completes the variables as [`merge_bucket_variables`] describes.
    pub(in crate::backups::place::bucket) fn with_stored(
        mut self,
        stored: &BTreeMap<String, String>,
    ) -> Self {
        for cloud in CLOUDS {
            self.add_missing(cloud.options, stored);
            let has_own = cloud.credential_sets.iter().any(|names| self.has_all(names));
            if !has_own && cloud.credentials.iter().any(|name| stored.contains_key(*name)) {
                self.0.retain(|name, _| !cloud.credentials.contains(&name.as_str()));
                self.add_missing(cloud.credentials, stored);
            }
        }
        self
    }

    fn add_missing(&mut self, names: &[&str], stored: &BTreeMap<String, String>) {
        for (name, value) in names.iter().filter_map(|name| stored.get_key_value(*name)) {
            self.0.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amazon_variables(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (format!("AWS_{name}"), value.to_owned())).collect()
    }

    #[test]
    fn stored_variables_fill_gaps_but_credentials_are_never_mixed() {
        let stored = amazon_variables("ACCESS_KEY_ID=a SECRET_ACCESS_KEY=b REGION=c UNLISTED=d");
        for (preferred, expected) in [
            ("", "ACCESS_KEY_ID=a SECRET_ACCESS_KEY=b REGION=c"),
            ("SESSION_TOKEN=x REGION=y", "ACCESS_KEY_ID=a SECRET_ACCESS_KEY=b REGION=y"),
            ("SHARED_CREDENTIALS_FILE=x", "SHARED_CREDENTIALS_FILE=x REGION=c"),
        ] {
            let merged = merge_bucket_variables(amazon_variables(preferred), &stored);
            assert_eq!(merged, amazon_variables(expected));
        }
    }
}
