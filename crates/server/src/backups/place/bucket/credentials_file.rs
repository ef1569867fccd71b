//! Reads the AWS shared credentials file. The file is read for each request, because another
//! process may write renewed credentials to it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use jeton_server_base::files::text;
use jeton_tls::waiting::run_detached;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use crate::backups::steps::BACKUP_THREAD_NAME;

/// Provides the credentials of one profile in an AWS credentials file.
#[derive(Debug)]
pub(super) struct CredentialsFile {
    pub(super) path: PathBuf,
    pub(super) profile: String,
}

impl CredentialsFile {
    async fn read(&self) -> io::Result<AwsCredential> {
        let path = self.path.clone();
        let bytes = run_detached(BACKUP_THREAD_NAME, move || text::read_bytes(&path)).await??;
        let text = text::decode(&bytes).map_err(io::Error::other)?;

        let section = format!("[{}]", self.profile);
        let values = section_values(&text, &section);

        let value = |name: &str| match values.get(name) {
            Some(value) if super::clouds::is_header_safe(value) => Ok((*value).to_owned()),
            _ => Err(io::Error::other(format!("{section} needs a line \"{name} = VALUE\""))),
        };
        let has_token = values.get("aws_session_token").is_some_and(|token| !token.is_empty());
        Ok(AwsCredential {
            key_id: value("aws_access_key_id")?,
            secret_key: value("aws_secret_access_key")?,
            token: if has_token { Some(value("aws_session_token")?) } else { None },
        })
    }
}

/// Parses the `name = value` lines between `heading` and the next heading. Lowercases the names.
fn section_values<'a>(text: &'a str, heading: &str) -> BTreeMap<String, &'a str> {
    let lines_from_heading = text.lines().map(str::trim).skip_while(|line| *line != heading);
    let mut values = BTreeMap::new();
    for line in lines_from_heading.skip(1) {
        if line.starts_with('[') {
            break;
        }
        if let Some((name, value)) = line.split_once('=') {
            values.insert(name.trim().to_ascii_lowercase(), value.trim());
        }
    }
    values
}

#[tonic::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read().await.map(Arc::new).map_err(|error| {
            let source = format!("{}: {error}", self.path.display()).into();
            object_store::Error::Generic { store: "S3", source }
        })
    }
}
