//! The place of automatic backups: one interface, with a folder or a bucket behind it.

pub(super) mod bucket;
pub(super) mod folder;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use jeton_core::text::error_chain;
use jeton_storage::disk::DiskFile;

use super::steps::StepRunner;
use super::{BackupError, BackupSettings};
use bucket::Bucket;
use folder::Folder;

/// Stores files by name. A name may begin with one folder, such as `changes-…/`. Each call runs as
/// a step, and so has a deadline.
pub(super) trait Place: Send + Sync {
    /// Lists at least the files whose names start with `prefix` and sort after `after`.
    fn list<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> PlaceFuture<'a, Vec<StoredFile>>;

    /// Lists the folders whose names start with `prefix`, without their final slash.
    fn list_folders<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
    ) -> PlaceFuture<'a, Vec<String>>;

    /// Stores `file` durably. It appears whole or not at all, and replaces a file of that name.
    fn put<'a>(
        &'a self,
        steps: &'a StepRunner,
        name: &'a str,
        file: Arc<dyn DiskFile>,
    ) -> PlaceFuture<'a, ()>;

    /// Starts to read a file.
    fn get<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, Download<'a>>;

    /// Deletes a file. Succeeds if there is none.
    fn remove<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, ()>;

    /// Fails unless this user can use the place. Changes no stored file.
    fn test_access<'a>(&'a self, steps: &'a StepRunner) -> PlaceFuture<'a, ()>;

    /// Returns the directory of the files if this host can open them, so that they need no copy.
    fn local_dir(&self) -> Option<&Path>;
}

pub(super) type PlaceFuture<'a, T> = BoxFuture<'a, Result<T, PlaceError>>;

#[derive(Debug)]
pub(super) struct StoredFile {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// An opaque text that changes when the file is replaced.
    pub(super) version: String,
}

pub(super) struct Download<'a> {
    pub(super) bytes: u64,
    pub(super) chunks: BoxStream<'a, io::Result<Bytes>>,
}

/// Why a call to a place has failed. Each message names the file or the place.
#[derive(Debug, thiserror::Error)]
pub(super) enum PlaceError {
    /// The place works, but has no such file.
    #[error("{0}")]
    MissingFile(String),
    /// The bucket doesn't exist, so its files are gone. A missing folder is just empty.
    #[error("{0}")]
    MissingBucket(String),
    /// The place can't be reached, refuses the call, or takes too long. Its files may be intact.
    #[error("{0}")]
    Unavailable(String),
}

impl PlaceError {
    fn from_file_error(path: &Path, error: &io::Error) -> Self {
        let message = format!("{}: {}", path.display(), error_chain(error));
        match error.kind() {
            io::ErrorKind::NotFound => Self::MissingFile(message),
            _ => Self::Unavailable(message),
        }
    }
}

impl From<PlaceError> for BackupError {
    fn from(error: PlaceError) -> Self {
        error.to_string()
    }
}

/// Parses `backup_to`, and returns `None` if it is empty. An error contains the name of the invalid
/// setting and a message.
pub(super) fn open(
    settings: &BackupSettings,
) -> Result<Option<Arc<dyn Place>>, (&'static str, String)> {
    let target = settings.destination.trim();
    if target.is_empty() {
        return Ok(None);
    }

    if let Some((scheme, location)) = target.split_once("://") {
        return Ok(Some(Arc::new(Bucket::new(scheme, location, settings)?)));
    }

    if !Path::new(target).is_absolute() {
        let problem = format!(
            "is \"{target}\": write a folder's whole path, such as /var/backups/jeton, or \
             s3://bucket/folder"
        );
        return Err(("backup_to", problem));
    }
    Ok(Some(Arc::new(Folder(target.into()))))
}
