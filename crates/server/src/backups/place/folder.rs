//! A folder on this host as the place of backups.
//!
//! A new file is written as `NAME.partial`, synced and renamed, and then the folder is synced. So a
//! crash leaves the whole file, or a partial one that the next attempt replaces.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt as _;
use jeton_raft::stream_file;
use jeton_storage::disk::{Disk as _, DiskFile, RealDisk, remove_if_exists};
use rustix::fs::{Access, access};
use tokio_stream::wrappers::ReceiverStream;

use super::{Download, Place, PlaceError, PlaceFuture, StoredFile};
use crate::backups::steps::{NO_TRANSFER, StepRunner};

/// The end of a file's name until the file is complete.
pub(in crate::backups) const PARTIAL_SUFFIX: &str = ".partial";

pub(in crate::backups) struct Folder(pub(in crate::backups) PathBuf);

impl Place for Folder {
    fn list<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> PlaceFuture<'a, Vec<StoredFile>> {
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        run(steps, self.0.clone(), NO_TRANSFER, move |root| {
            let folder = prefix.trim_end_matches(|character: char| character != '/');
            list_names(&root.join(folder))?
                .into_iter()
                .map(|name| format!("{folder}{name}"))
                .filter(|name| name.starts_with(&prefix) && Some(name) > after.as_ref())
                .map(|name| describe(root, name))
                .collect()
        })
    }

    fn list_folders<'a>(
        &'a self,
        steps: &'a StepRunner,
        prefix: &'a str,
    ) -> PlaceFuture<'a, Vec<String>> {
        let prefix = prefix.to_owned();
        run(steps, self.0.clone(), NO_TRANSFER, move |root| {
            let mut names = list_names(root)?;
            names.retain(|name| name.starts_with(&prefix) && !root.join(name).is_file());
            Ok(names)
        })
    }

    fn put<'a>(
        &'a self,
        steps: &'a StepRunner,
        name: &'a str,
        file: Arc<dyn DiskFile>,
    ) -> PlaceFuture<'a, ()> {
        let root = self.0.clone();
        let bytes = file.len().unwrap_or(NO_TRANSFER);
        run(steps, root.join(name), bytes, move |target| {
            create_private_dir(&root)?;
            copy_durably(file, target.parent().unwrap_or(&root), target)
        })
    }

    fn get<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, Download<'a>> {
        let open = run(steps, self.0.join(name), NO_TRANSFER, |path| {
            let file = RealDisk.open_to_read(path)?;
            let bytes = file.len()?;
            Ok((bytes, stream_file(file, bytes)?))
        });
        Box::pin(async move {
            let (bytes, chunks) = open.await?;
            Ok(Download { bytes, chunks: ReceiverStream::new(chunks).boxed() })
        })
    }

    fn remove<'a>(&'a self, steps: &'a StepRunner, name: &'a str) -> PlaceFuture<'a, ()> {
        run(steps, self.0.join(name), NO_TRANSFER, |file| remove_if_exists(&RealDisk, file))
    }

    fn test_access<'a>(&'a self, steps: &'a StepRunner) -> PlaceFuture<'a, ()> {
        run(steps, self.0.clone(), NO_TRANSFER, |root| {
            create_private_dir(root)?;
            RealDisk.list(root)?;
            access(root, Access::WRITE_OK).map_err(io::Error::from)
        })
    }

    fn local_dir(&self) -> Option<&Path> {
        Some(&self.0)
    }
}

/// Runs blocking `work` on `path` as one step, which transfers about `bytes`.
fn run<T: Send + 'static>(
    steps: &StepRunner,
    path: PathBuf,
    bytes: u64,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> PlaceFuture<'_, T> {
    Box::pin(async move {
        let own_path = path.clone();
        let result = steps.run_file_io(&path, bytes, move || work(&own_path)).await;
        let result = result.map_err(PlaceError::Unavailable)?;
        result.map_err(|error| PlaceError::from_file_error(&path, &error))
    })
}

/// Describes a listed file. One that has vanished since has no bytes.
fn describe(root: &Path, name: String) -> io::Result<StoredFile> {
    let (bytes, modified_at) = match root.join(&name).metadata() {
        Ok(metadata) => (metadata.len(), Some((metadata.mtime(), metadata.mtime_nsec()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (0, None),
        Err(error) => return Err(error),
    };
    Ok(StoredFile { name, bytes, version: format!("{bytes} {modified_at:?}") })
}

/// Lists the names in a folder, which may be missing.
fn list_names(folder: &Path) -> io::Result<Vec<String>> {
    match RealDisk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

/// Creates a directory that only this user may open. An existing one keeps its permissions.
pub(in crate::backups) fn create_private_dir(dir: &Path) -> io::Result<()> {
    if !RealDisk.exists(dir)? {
        RealDisk.create_dir_all(dir)?;
        RealDisk.make_private(dir)?;
    }
    Ok(())
}

/// Copies `source` to the file `target` in `folder`, which appears whole or not at all.
fn copy_durably(source: Arc<dyn DiskFile>, folder: &Path, target: &Path) -> io::Result<()> {
    create_private_dir(folder)?;
    let mut partial = target.to_owned();
    partial.as_mut_os_string().push(PARTIAL_SUFFIX);
    remove_if_exists(&RealDisk, &partial)?;

    let bytes = source.len()?;
    let mut chunks = stream_file(source, bytes)?;
    let file = RealDisk.create_new(&partial)?;
    let mut offset = 0;
    while let Some(chunk) = chunks.blocking_recv().transpose()? {
        file.write_at(&chunk, offset)?;
        offset += chunk.len() as u64;
    }
    file.sync()?;
    RealDisk.rename(&partial, target)?;
    RealDisk.sync_dir(folder)
}
