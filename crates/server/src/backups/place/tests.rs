//! One suite for every kind of place.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use jeton_storage::disk::{Disk as _, MemDisk};
use object_store::Extensions;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::memory::InMemory;
use object_store::path::Path as Key;
use object_store::{ListResult, ObjectStore as _};

use super::*;

/// Lists the objects in memory as S3 does, in one page.
struct Lister(Arc<InMemory>);

#[tonic::async_trait]
impl PaginatedListStore for Lister {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        let prefix = prefix.unwrap_or_default();
        let mut objects: Vec<_> = self.0.list(None).try_collect().await?;
        objects.retain(|object| {
            let key = object.location.as_ref();
            key.starts_with(prefix) && Some(key) > options.offset.as_deref()
        });

        let mut folders = BTreeSet::new();
        objects.retain(|object| {
            let key = object.location.as_ref();
            let slash = options.delimiter.as_ref().and_then(|_| key[prefix.len()..].find('/'));
            folders.extend(slash.map(|slash| Key::from(&key[..prefix.len() + slash])));
            slash.is_none()
        });
        let common_prefixes = Vec::from_iter(folders);
        let result = ListResult { common_prefixes, objects, extensions: Extensions::new() };
        Ok(PaginatedListResult { result, page_token: None })
    }
}

async fn check_place(place: &dyn Place) {
    let steps = &StepRunner::new(Arc::default());
    let put = async |name: &str, content: &[u8]| {
        let file = MemDisk::new().create_new(Path::new("/file")).unwrap();
        file.write_at(content, 0).unwrap();
        place.put(steps, name, file).await.unwrap();
    };
    let list = async |prefix: &str, after: Option<&str>| {
        let files = place.list(steps, prefix, after).await.unwrap();
        files.into_iter().map(|file| format!("{} {}", file.name, file.bytes)).collect::<Vec<_>>()
    };

    assert!(list("backup-", None).await.is_empty(), "a new place is empty");
    assert!(matches!(place.get(steps, "backup-1").await, Err(PlaceError::MissingFile(_))));
    place.remove(steps, "backup-1").await.unwrap();

    // The large file needs several parts.
    let large: Vec<u8> = (0..9_u32 << 20).map(|index| (index % 251) as u8).collect();
    for (name, content) in [
        ("backup-1", &large[..]),
        ("changes-a/1", b"one"),
        ("changes-a/2", b""),
        ("changes-b", b""),
    ] {
        put(name, content).await;
        let Download { bytes, chunks } = place.get(steps, name).await.unwrap();
        let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
        assert!(bytes == content.len() as u64 && chunks.concat() == content, "{name}");
    }
    place.test_access(steps).await.unwrap();
    assert_eq!(list("backup-", None).await, ["backup-1 9437184"]);
    assert_eq!(list("changes-a/", None).await, ["changes-a/1 3", "changes-a/2 0"]);
    assert_eq!(list("changes-a/", Some("changes-a/1")).await, ["changes-a/2 0"]);
    assert_eq!(place.list_folders(steps, "changes-").await.unwrap(), ["changes-a"]);

    let version = async || place.list(steps, "backup-", None).await.unwrap().remove(0).version;
    let first_version = version().await;
    assert_eq!(version().await, first_version);
    put("backup-1", b"replaced").await;
    assert_ne!(version().await, first_version);

    place.remove(steps, "changes-a/1").await.unwrap();
    assert_eq!(list("changes-a/", None).await, ["changes-a/2 0"]);
}

#[tokio::test]
async fn folder_is_a_place() {
    let dir = tempfile::tempdir().unwrap();
    check_place(&Folder(dir.path().join("backups"))).await;
}

#[tokio::test]
async fn bucket_is_a_place() {
    let objects = Arc::new(InMemory::new());
    check_place(&Bucket::over(objects.clone(), Arc::new(Lister(objects)))).await;
}

#[tokio::test]
async fn folder_that_cannot_be_read_is_not_taken_for_an_empty_one() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let steps = StepRunner::new(Arc::default());
    let listing = Folder(file.path().to_owned()).list(&steps, "backup-", None).await;
    assert!(matches!(listing, Err(PlaceError::Unavailable(_))), "{listing:?}");
}
