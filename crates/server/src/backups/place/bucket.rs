//! A bucket of S3, Google Cloud Storage or Azure Blob Storage. The library `object_store` signs and
//! retries requests, and renews credentials. Each error names its action and its object.

mod clouds;
mod connector;
mod credentials_file;

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use jeton_raft::stream_file;
use jeton_storage::disk::DiskFile;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as Key;
use object_store::{ListResult, ObjectStore, ObjectStoreExt as _, PutPayload};
use tokio::sync::mpsc;

use super::{Download, Place, PlaceError, PlaceFuture, StoredFile};
use crate::backups::BackupSettings;
use crate::backups::name::NAME_PREFIX;
use crate::backups::steps::{BYTES_PER_SECOND_MIN, NO_TRANSFER, StepRunner};
use clouds::{Environment, Store};

pub use clouds::stored::{bucket_options, bucket_variables, merge_bucket_variables};

/// Timeout for a response from the storage, excluding the time to upload the request body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);
/// Part size of multipart uploads. Only one part is in memory at a time.
const PART_BYTES: u64 = 8 << 20;
/// Maximum number of parts that S3 and Google accept.
const PARTS_MAX: u64 = 10_000;
/// Maximum number of pages in a listing. A page usually has 1,000 names.
const PAGES_MAX: usize = 1_000;

/// A client for the objects in one folder of a bucket.
pub(super) struct Bucket {
    objects: Arc<dyn ObjectStore>,
    lister: Arc<dyn PaginatedListStore>,
    /// The bucket's URL, such as `s3://bucket`.
    address: String,
    /// The key prefix. It is empty or ends with a slash.
    folder: String,
}

impl Bucket {
    /// Creates a client for `location`, which is `bucket` or `bucket/folder`. An error contains the
    /// name of the invalid setting and a message.
    pub(super) fn new(
        scheme: &str,
        location: &str,
        settings: &BackupSettings,
    ) -> Result<Self, (&'static str, String)> {
        let (name, folder) = location.split_once('/').unwrap_or((location, ""));
        let folder = folder.trim_matches('/');
        let is_valid_name =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte));
        if name.is_empty() || !is_valid_name || Key::parse(folder).is_err() {
            return Err(("backup_to", clouds::INVALID_BUCKET_MESSAGE.to_owned()));
        }

        let environment = Environment::from_process().with_stored(&settings.stored_variables);
        let store: Arc<dyn Store> = environment.open(scheme, name, settings)?.into();
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Ok(Self {
            objects: store.clone(),
            lister: store,
            address: format!("{scheme}://{name}"),
            folder,
        })
    }

    /// Returns a bucket that is only `objects` and their `lister`.
    #[cfg(test)]
    pub(super) fn over(objects: Arc<dyn ObjectStore>, lister: Arc<dyn PaginatedListStore>) -> Self {
        Self { objects, lister, address: "s3://bucket".to_owned(), folder: "jeton/".to_owned() }
    }

    async fn list_pages(
        &self,
        prefix: &str,
        mut options: PaginatedListOptions,
    ) -> Result<Vec<ListResult>, PlaceError> {
        let prefix = format!("{}{prefix}", self.folder);
        let mut pages = Vec::new();

        for _ in 0..PAGES_MAX {
            let page = self.lister.list_paginated(Some(&prefix), options.clone()).await;
            let page = page.map_err(|error| self.wrap_error("list", "", &error))?;
            pages.push(page.result);

            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                return Ok(pages);
            }
        }

        Err(self.wrap_error("list", "", &format!("the listing has more than {PAGES_MAX} pages")))
    }

    async fn upload(&self, key: &Key, file: Arc<dyn DiskFile>) -> io::Result<()> {
        let bytes = file.len()?;
        let mut chunks = stream_file(file, bytes)?;

        // Use larger parts if the file would otherwise need more than `PARTS_MAX`.
        let part_bytes = PART_BYTES.max(bytes / PARTS_MAX + 1);
        if bytes <= part_bytes {
            self.objects.put(key, next_part(&mut chunks, bytes).await?.unwrap_or_default()).await?;
            return Ok(());
        }

        let mut upload = self.objects.put_multipart(key).await?;
        let result = async {
            while let Some(part) = next_part(&mut chunks, part_bytes).await? {
                upload.put_part(part).await?;
            }
            io::Result::Ok(upload.complete().await?)
        };
        let result = result.await;
        if result.is_err() {
            // Ignore a failure to abort, because the upload's own error is more useful.
            let _ = upload.abort().await;
        }
        result.map(drop)
    }

    async fn download<'a>(&'a self, name: &'a str) -> Result<Download<'a>, PlaceError> {
        let download_error = move |error: &dyn Display| self.wrap_error("download", name, error);
        let object = match self.objects.get(&self.key(name)?).await {
            Ok(object) => object,
            Err(error) => {
                return Err(match (download_error(&error), error) {
                    (PlaceError::Unavailable(message), object_store::Error::NotFound { .. }) => {
                        PlaceError::MissingFile(message)
                    }
                    (other, _) => other,
                });
            }
        };
        let bytes = object.meta.size;

        let chunks = tokio_stream::StreamExt::timeout(object.into_stream(), RESPONSE_TIMEOUT);
        let chunks = chunks.map(move |chunk| match chunk {
            Ok(chunk) => chunk.map_err(|error| download_error(&error)),
            Err(_) => Err(download_error(&"the storage has stopped sending")),
        });
        Ok(Download { bytes, chunks: chunks.map_err(io::Error::other).boxed() })
    }

    fn key(&self, name: &str) -> Result<Key, PlaceError> {
        Key::parse(format!("{}{name}", self.folder))
            .map_err(|error| PlaceError::Unavailable(error.to_string()))
    }

    fn name(&self, key: &Key) -> Option<String> {
        key.as_ref().strip_prefix(&self.folder).map(str::to_owned)
    }

    fn wrap_error(&self, action: &str, name: &str, error: &dyn Display) -> PlaceError {
        let Self { address, folder, .. } = self;
        let error = error.to_string();
        let reason = connector::inner_message(&error).replace(char::is_control, " ");
        let message = format!("can't {action} {address}/{folder}{name}: {reason}");
        // The text must be matched, because `object_store` has no variant for a missing bucket.
        if ["NoSuchBucket", "ContainerNotFound"].iter().any(|code| reason.contains(code)) {
            return PlaceError::MissingBucket(message);
        }
        PlaceError::Unavailable(message)
    }
}

impl Place for Bucket {
    fn list<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> PlaceFuture<'a, Vec<StoredFile>> {
        run(steps, NO_TRANSFER, async move {
            let offset = after.map(|name| format!("{}{name}", self.folder));
            let options = PaginatedListOptions { offset, ..PaginatedListOptions::default() };
            let pages = self.list_pages(prefix, options).await?;
            let files = pages.iter().flat_map(|page| &page.objects).filter_map(|object| {
                let version = format!("{:?}", (object.size, object.last_modified, &object.e_tag));
                Some(StoredFile { name: self.name(&object.location)?, bytes: object.size, version })
            });
            Ok(files.collect())
        })
    }

    fn list_folders<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
    ) -> PlaceFuture<'a, Vec<String>> {
        run(steps, NO_TRANSFER, async move {
            let delimiter = Some("/".into());
            let options = PaginatedListOptions { delimiter, ..PaginatedListOptions::default() };
            let pages = self.list_pages(prefix, options).await?;
            let folders = pages.iter().flat_map(|page| &page.common_prefixes);
            Ok(folders.filter_map(|key| self.name(key)).collect())
        })
    }

    fn put<'a>(
        &'a self,
        steps: &'a StepRunner,
        name: &'a str,
        file: Arc<dyn DiskFile>,
    ) -> PlaceFuture<'a, ()> {
        run(steps, file.len().unwrap_or(NO_TRANSFER), async move {
            let result = self.upload(&self.key(name)?, file).await;
            result.map_err(|error| self.wrap_error("upload", name, &error))
        })
    }

    fn get<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, Download<'a>> {
        run(steps, NO_TRANSFER, self.download(name))
    }

    fn remove<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, ()> {
        run(steps, NO_TRANSFER, async move {
            match self.objects.delete(&self.key(name)?).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(self.wrap_error("delete", name, &error)),
            }
        })
    }

    fn test_access<'a>(&'a self, steps: &'a StepRunner) -> PlaceFuture<'a, ()> {
        Box::pin(async move { self.list(steps, NAME_PREFIX, None).await.map(drop) })
    }

    fn local_dir(&self) -> Option<&Path> {
        None
    }
}

/// Runs `request` as one step, which transfers about `bytes`.
fn run<'a, T: Send + 'a>(
    steps: &'a StepRunner,
    bytes: u64,
    request: impl Future<Output = Result<T, PlaceError>> + Send + 'a,
) -> PlaceFuture<'a, T> {
    Box::pin(async move {
        let result = steps.run_bucket_io(bytes, async { Ok(request.await) }).await;
        result.map_err(PlaceError::Unavailable)?
    })
}

/// Collects chunks until the part reaches `bytes`. Returns `None` at the end of the file.
async fn next_part(
    chunks: &mut mpsc::Receiver<io::Result<Bytes>>,
    bytes: u64,
) -> io::Result<Option<PutPayload>> {
    let mut part = Vec::new();
    let mut collected_bytes = 0;
    while collected_bytes < bytes
        && let Some(chunk) = chunks.recv().await.transpose()?
    {
        collected_bytes += chunk.len() as u64;
        part.push(chunk);
    }
    if collected_bytes == 0 {
        return Ok(None);
    }
    Ok(Some(part.into_iter().collect()))
}
