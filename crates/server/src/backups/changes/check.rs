//! Checks that the storage still has the change files that a restore would need.

use jeton_core::ids::ClusterId;

use super::coverage::{Coverage, chain_start};
use crate::backups::{BackupError, BackupStorage};

/// Lists the files since the full backup. One that is missing or has another size leaves a gap in
/// the `coverage`, unless other files overlap it.
pub(in crate::backups) async fn check_chain(
    storage: &BackupStorage,
    cluster: ClusterId,
    coverage: &Coverage,
) -> Result<(), BackupError> {
    // The end is read first, because a listing may lack the files that are stored meanwhile.
    let Some((backup_index, end)) = coverage.promised_indexes() else { return Ok(()) };
    let find_start = |listed| chain_start(&coverage.keep_intact(listed), end);
    let recent_files = storage.list_change_sizes(cluster, Some(backup_index)).await;
    if recent_files.is_ok_and(|files| find_start(files) <= backup_index) {
        return Ok(());
    }

    // Not every storage can list from a name on, so only a whole listing proves a gap.
    let start = find_start(storage.list_change_sizes(cluster, None).await?);
    if start > backup_index {
        coverage.shorten_chain(start);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jeton_core::ids::UnixMs;
    use jeton_storage::disk::{Disk as _, RealDisk};

    use super::*;
    use crate::backups::offline::ChangeSpan;
    use crate::backups::place::folder::Folder;
    use crate::backups::steps::StepRunner;

    const WHOLE: Option<&str> = Some("rows");

    /// Checks a chain of three files, of which the second continues the full backup. An earlier
    /// leader has stored the first two.
    async fn finds_gap(contents: [Option<&str>; 3]) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([7; 16]);
        let spans = [(0, 4), (4, 9), (9, 12)].map(|(from, to)| ChangeSpan {
            cluster,
            to,
            from,
            complete_until: UnixMs(1),
        });
        RealDisk.create_dir_all(&dir.path().join(ChangeSpan::folder(cluster))).unwrap();
        for (span, content) in spans.iter().zip(contents) {
            let Some(content) = content else { continue };
            let file = RealDisk.create_new(&dir.path().join(span.to_string())).unwrap();
            file.write_at(content.as_bytes(), 0).unwrap();
        }

        let coverage = Coverage::new(Arc::default());
        coverage.record_size(spans[2], 4);
        coverage.extend(0, 12, UnixMs(1));
        coverage.set_backup(Some(5));
        let folder = Arc::new(Folder(dir.path().to_owned()));
        let storage = BackupStorage::new(folder, dir.path(), StepRunner::for_changes());
        check_chain(&storage, cluster, &coverage).await.unwrap();
        coverage.has_gap_after(5)
    }

    #[tokio::test]
    async fn missing_or_resized_file_after_the_backup_leaves_a_gap() {
        assert!(!finds_gap([WHOLE; 3]).await);
        assert!(!finds_gap([None, WHOLE, WHOLE]).await);
        for contents in [
            [WHOLE, None, WHOLE],
            [WHOLE, Some(""), WHOLE],
            [WHOLE, WHOLE, None],
            [WHOLE, WHOLE, Some("row")],
            [None; 3],
        ] {
            assert!(finds_gap(contents).await, "{contents:?}");
        }
    }
}
