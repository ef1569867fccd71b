//! Opens a bucket using the settings and the cloud provider's standard environment variables.
//!
//! Without credentials, `object_store` would request them from the cloud's metadata service. This
//! is allowed only if `backup_machine_role` is set. Otherwise missing credentials fail the startup.

pub(super) mod stored;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use axum::http::Uri;
use jeton_server_base::http_client::{Transport, is_insecure_url};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::{ObjectStore, RetryConfig};

use super::RESPONSE_TIMEOUT;
use super::connector::{Connector, is_true};
use super::credentials_file::CredentialsFile;
use crate::backups::BackupSettings;

pub(super) const INVALID_BUCKET_MESSAGE: &str =
    "names no bucket: write s3://bucket/folder, gs://bucket/folder or az://container/folder";

/// Alternative sets of environment variables, each sufficient to authenticate.
type CredentialVariableSets = &'static [&'static [&'static str]];

const AMAZON_CREDENTIALS: CredentialVariableSets = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_SHARED_CREDENTIALS_FILE"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const GOOGLE_CREDENTIALS: CredentialVariableSets =
    &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE_CREDENTIALS: CredentialVariableSets = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_TOKEN"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
];
/// Maps variable names that the cloud providers' tools use to the names that `object_store` reads.
const ALIASES: [(&str, &str); 4] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"),
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("IDENTITY_ENDPOINT", "AZURE_IDENTITY_ENDPOINT"),
];

/// The object store operations that backups need.
pub(super) trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

/// The name of an invalid setting, and the error message.
type InvalidSetting = (&'static str, String);

/// The process's environment variables. Values are trimmed, since a secret created from a file
/// often ends with a newline.
pub(super) struct Environment(BTreeMap<String, String>);

impl Environment {
    pub(super) fn from_process() -> Self {
        let text = |raw: std::ffi::OsString| raw.to_string_lossy().trim().to_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let mut variables: BTreeMap<_, _> =
            variables.filter(|(_, value)| !value.is_empty()).collect();

        for (alias, canonical) in ALIASES {
            if let Some(value) = variables.remove(alias) {
                variables.entry(canonical.to_owned()).or_insert(value);
            }
        }
        Self(variables)
    }

    /// Prepares the client of a bucket. It sends no request yet.
    pub(super) fn open(
        &self,
        scheme: &str,
        bucket: &str,
        settings: &BackupSettings,
    ) -> Result<Box<dyn Store>, InvalidSetting> {
        // `object_store` forbids plain HTTP for STS, even if the operator has allowed it.
        let allows_http = scheme == "s3" && self.get("AWS_ALLOW_HTTP").is_some_and(is_true);
        let connector = Connector { transport: Transport::new(&settings.authorities), allows_http };
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: 2 * RESPONSE_TIMEOUT,
            ..Default::default()
        };
        let to_setting_error =
            |error| ("backup_to", format!("names a bucket that can't be used: {error}"));

        Ok(match scheme {
            "s3" => {
                self.require_credentials(AMAZON_CREDENTIALS, settings)?;
                let amazon = self.s3_builder(bucket, settings)?.with_http_connector(connector);
                Box::new(amazon.with_retry(retry).build().map_err(to_setting_error)?)
            }
            "gs" => {
                self.require_credentials(GOOGLE_CREDENTIALS, settings)?;
                let google =
                    self.builder_from_variables("GOOGLE_", GoogleCloudStorageBuilder::with_config);
                let google = google.with_bucket_name(bucket).with_http_connector(connector);
                Box::new(google.with_retry(retry).build().map_err(to_setting_error)?)
            }
            "az" => {
                self.require_credentials(AZURE_CREDENTIALS, settings)?;
                if self.get("AZURE_STORAGE_ACCOUNT_NAME").is_none() {
                    return Err(("backup_to", "needs AZURE_STORAGE_ACCOUNT_NAME, too".to_owned()));
                }
                let azure = self.azure_builder(bucket).with_http_connector(connector);
                Box::new(azure.with_retry(retry).build().map_err(to_setting_error)?)
            }
            _ => return Err(("backup_to", INVALID_BUCKET_MESSAGE.to_owned())),
        })
    }

    fn azure_builder(&self, container: &str) -> MicrosoftAzureBuilder {
        let mut azure = self.builder_from_variables("AZURE_", MicrosoftAzureBuilder::with_config);
        // The storage may use plain HTTP, but the authority, which gets the client's secret, must
        // not. `object_store` has one option for both.
        if self.get("AZURE_ALLOW_HTTP").is_none() {
            let authority = azure.get_config_value(&AzureConfigKey::AuthorityHost);
            azure = azure.with_allow_http(!authority.is_some_and(|url| is_insecure_url(&url)));
        }
        azure.with_container_name(container)
    }

    fn s3_builder(
        &self,
        bucket: &str,
        settings: &BackupSettings,
    ) -> Result<AmazonS3Builder, InvalidSetting> {
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"] {
            if self.get(name).is_some_and(|value| !is_header_safe(value)) {
                return Err(("backup_to", format!("names a bucket, but {name} is not one word")));
            }
        }

        let region =
            self.setting_or_variable(&settings.s3_region, &["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let region = region.unwrap_or("us-east-1");
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err(("backup_s3_region", format!("is {region:?}: write it like eu-central-1")));
        }

        let mut amazon = self.builder_from_variables("AWS_", AmazonS3Builder::with_config);
        // Google Cloud Storage and some others don't support bulk deletes.
        amazon = amazon.with_bucket_name(bucket).with_region(region).with_disable_bulk_delete(true);
        // By default, the storage may use plain HTTP. This option doesn't apply to STS.
        if self.get("AWS_ALLOW_HTTP").is_none() {
            amazon = amazon.with_allow_http(true);
        }

        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let endpoint = self.setting_or_variable(&settings.s3_endpoint, &variables);
        amazon = match endpoint {
            Some(url) if is_valid_endpoint(url) => {
                amazon.with_config(AmazonS3ConfigKey::S3Endpoint, url)
            }
            Some(_) => {
                let problem =
                    "or AWS_ENDPOINT_URL is invalid: write https://HOST or https://HOST:PORT";
                return Err(("backup_s3_endpoint", problem.to_owned()));
            }
            // Use path-style requests if the bucket's name has a dot, because Amazon's wildcard
            // certificate wouldn't cover the resulting host name.
            None => amazon.with_virtual_hosted_style_request(!bucket.contains(['.', ':'])),
        };

        // Buckets with Object Lock require a SHA-256 checksum. Omit it for Google, which uses
        // different checksums.
        let checksum_mode = self.get("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
        let is_google = endpoint.is_some_and(|url| url.contains("storage.googleapis.com"));
        if !checksum_mode.eq_ignore_ascii_case("when_required") && !is_google {
            amazon = amazon.with_checksum_algorithm(Checksum::SHA256);
        }

        // An access key in the environment takes precedence over the credentials file.
        let has_access_key = self.has_all(&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]);
        if !has_access_key && let Some(path) = self.get("AWS_SHARED_CREDENTIALS_FILE") {
            let profile = self.get("AWS_PROFILE").unwrap_or("default").to_owned();
            amazon =
                amazon.with_credentials(Arc::new(CredentialsFile { path: path.into(), profile }));
        }

        Ok(amazon)
    }

    fn require_credentials(
        &self,
        credentials: CredentialVariableSets,
        settings: &BackupSettings,
    ) -> Result<(), InvalidSetting> {
        if settings.machine_role || credentials.iter().any(|names| self.has_all(names)) {
            return Ok(());
        }

        let problem = format!(
            "names a bucket, but the environment has no credentials for it: set {}, or use a role \
             as docs/reference/backup.md describes",
            credentials[0].join(" and ")
        );
        Err(("backup_to", problem))
    }

    /// Creates a builder, and configures it from the supported variables that start with `prefix`.
    fn builder_from_variables<B: Default, K: FromStr>(
        &self,
        prefix: &str,
        set: fn(B, K, String) -> B,
    ) -> B {
        let mut builder = B::default();
        for (name, value) in &self.0 {
            if name.starts_with(prefix)
                && let Ok(key) = name.to_ascii_lowercase().parse::<K>()
            {
                builder = set(builder, key, value.clone());
            }
        }
        builder
    }

    fn setting_or_variable<'a>(&'a self, setting: &'a str, variables: &[&str]) -> Option<&'a str> {
        match setting.trim() {
            "" => variables.iter().find_map(|name| self.get(name)),
            setting => Some(setting),
        }
    }

    fn has_all(&self, names: &[&str]) -> bool {
        names.iter().all(|name| self.0.contains_key(*name))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

/// Returns whether a credential is non-empty visible ASCII, and so is valid in an HTTP header.
pub(super) fn is_header_safe(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_valid_endpoint(url: &str) -> bool {
    let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    url.parse().is_ok_and(is_http) && !url.contains(['@', '?', '#'])
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey::AllowHttp;

    use super::*;

    /// This test sends no requests.
    #[test]
    fn storage_may_use_plain_http_by_default_but_an_authority_may_not() {
        for (name, value, expected) in [
            ("AWS_ENDPOINT_URL", "http://storage.example", ["true", "true"]),
            ("AWS_ALLOW_HTTP", "false", ["false", "true"]),
            ("AZURE_ALLOW_HTTP", "false", ["true", "false"]),
            ("AZURE_AUTHORITY_HOST", "http://login.example", ["true", "false"]),
        ] {
            let environment = Environment([(name.to_owned(), value.to_owned())].into());
            let amazon = environment.s3_builder("b", &BackupSettings::default()).unwrap();
            let options = [
                amazon.get_config_value(&AmazonS3ConfigKey::Client(AllowHttp)),
                environment.azure_builder("b").get_config_value(&AzureConfigKey::Client(AllowHttp)),
            ];
            assert_eq!(options.map(Option::unwrap), expected, "{name}");
        }
    }

    /// This test sends no requests.
    #[test]
    fn errors_name_missing_credentials_and_invalid_settings() {
        let key = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret";
        for (scheme, variables, expected) in [
            ("s3", "", "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            ("s3", "AWS_ROLE_ARN=role", "no credentials"),
            ("s3", "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:9", "no credentials"),
            ("s3", "KEY AWS_SESSION_TOKEN=a\nb", "AWS_SESSION_TOKEN is not one word"),
            ("s3", "KEY AWS_ENDPOINT_URL=storage.example", "write https://HOST"),
            ("s3", "KEY AWS_ENDPOINT_URL=ftp://storage.example", "write https://HOST"),
            ("s3", "KEY AWS_ENDPOINT_URL=https://me:pw@storage.example", "write https://HOST"),
            ("s3", "KEY AWS_REGION=eu/1", "like eu-central-1"),
            ("gs", "", "set GOOGLE_APPLICATION_CREDENTIALS"),
            ("gs", "GOOGLE_APPLICATION_CREDENTIALS=/no/such/file", "/no/such/file"),
            ("az", "AZURE_CLIENT_ID=a AZURE_TENANT_ID=b", "no credentials"),
            ("az", "AZURE_STORAGE_ACCOUNT_KEY=a2V5", "needs AZURE_STORAGE_ACCOUNT_NAME"),
            ("ftp", "", "names no bucket"),
        ] {
            // `KEY` in a test case stands for a complete access key.
            let variables = variables.replace("KEY ", &format!("{key} "));
            let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            let environment = Environment(pairs.map(|(a, b)| (a.into(), b.into())).collect());

            let (_, reason) =
                environment.open(scheme, "b", &BackupSettings::default()).err().unwrap();
            assert!(reason.contains(expected), "{scheme}, {variables}: {reason}");
        }
    }
}
