//! Where a node keeps the backups that it makes by itself.

use std::io;
use std::path::{Path, PathBuf};

use jeton_storage::disk::{Disk as _, RealDisk};

use super::bucket::Bucket;
use super::{BackupError, BackupSettings, Steps, explain};

/// A folder, or a bucket of object storage.
pub(super) enum Place {
    Folder(PathBuf),
    Bucket(Box<Bucket>),
}

impl Place {
    /// The place in the settings, if any. An error names its setting.
    pub(super) fn of(settings: &BackupSettings) -> Result<Option<Self>, (&'static str, String)> {
        let to = settings.to.trim();
        if to.is_empty() {
            return Ok(None);
        }
        if let Some(bucket) = to.strip_prefix("s3://") {
            return Bucket::new(bucket, settings).map(|it| Some(Self::Bucket(Box::new(it))));
        }
        if to.contains("://") || !Path::new(to).is_absolute() {
            let problem = format!(
                "is \"{to}\": write a folder's whole path, such as /var/backups/jeton, or \
                 s3://bucket/folder"
            );
            return Err(("backup_to", problem));
        }
        Ok(Some(Self::Folder(to.into())))
    }

    /// The names of all files there.
    pub(super) async fn list(&self, steps: &Steps) -> Result<Vec<String>, BackupError> {
        match self {
            Self::Bucket(bucket) => steps.in_bucket(0, bucket.list()).await,
            Self::Folder(folder) => {
                let (folder, named) = (folder.clone(), folder);
                let listed = steps.in_file(named, 0, move || match RealDisk.list(&folder) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                    listed => listed,
                });
                listed.await?.map_err(|error| format!("{}: {error}", named.display()))
            }
        }
    }

    pub(super) async fn remove(&self, steps: &Steps, name: &str) -> Result<(), BackupError> {
        match self {
            Self::Bucket(bucket) => steps.in_bucket(0, bucket.remove(name)).await,
            Self::Folder(folder) => {
                let file = folder.join(name);
                steps.in_file(folder, 0, move || RealDisk.remove(&file)).await?.map_err(explain)
            }
        }
    }
}
