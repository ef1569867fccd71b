//! The files that a run saves after a violation, or on request.
//!
//! ```text
//! violations.txt   each violation, with its operations
//! faults.txt       when each fault started and ended
//! history.txt      all operations on families, codes and locks
//! node-1/log, …    the output of each node, over all its restarts
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use jeton_nodes::scratch::ScratchDir;

use crate::history::History;

/// The violations, fault timeline and operation history of a run.
pub(super) struct Evidence<'e> {
    pub violations: &'e [String],
    pub faults: &'e [String],
    pub history: &'e History,
}

impl Evidence<'_> {
    /// Writes the evidence into the run's directory, next to the nodes' logs.
    pub fn write(&self, dir: &Path) -> Result<()> {
        for (name, lines) in [("violations.txt", self.violations), ("faults.txt", self.faults)] {
            write_file(&dir.join(name), |writer| {
                lines.iter().try_for_each(|line| writeln!(writer, "{line}"))
            })?;
        }
        write_file(&dir.join("history.txt"), |writer| self.history.write(writer))
    }

    /// Writes the evidence into `destination`, and copies the nodes' logs there from `run_dir`.
    /// Returns the path of `destination`, which is no longer removed automatically. The nodes'
    /// disks may hold gigabytes, so they are not copied.
    pub fn save_to(
        &self,
        destination: ScratchDir,
        run_dir: &Path,
        nodes: &[&str],
    ) -> Result<PathBuf> {
        self.write(destination.path())?;

        for node in nodes {
            let from = run_dir.join(node);
            let node_destination = destination.path().join(node);
            let copy_result = std::fs::create_dir(&node_destination)
                .and_then(|()| std::fs::copy(from.join("log"), node_destination.join("log")));
            copy_result.with_context(|| format!("can't copy the log of {node}"))?;
        }

        destination.keep()
    }
}

/// Creates a new file, and fills it by calling `write_contents`.
fn write_file(
    path: &Path,
    write_contents: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> Result<()> {
    let context = || format!("can't write {}", path.display());
    let file = OpenOptions::new().create_new(true).write(true).open(path).with_context(context)?;
    let mut writer = BufWriter::new(file);
    write_contents(&mut writer).with_context(context)?;
    writer.flush().with_context(context)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{Fence, LockName};

    use super::*;
    use crate::history::{Call, Hold, Tick};

    #[test]
    #[allow(clippy::disallowed_methods)] // the files belong to the test alone
    fn saved_history_and_node_logs_survive_removal_of_the_run_directory() {
        let parent = tempfile::tempdir().unwrap();
        let run = ScratchDir::new_in(parent.path()).unwrap();
        std::fs::create_dir(run.path().join("node-1")).unwrap();
        std::fs::write(run.path().join("node-1/log"), "a warning").unwrap();

        let held = Some(Call { invoked: Tick(1), returned: Tick(2) });
        let hold = Hold { lock: LockName::new("upstream").unwrap(), fence: Fence(7), held };
        let history = History { holds: vec![hold], ..History::default() };
        let evidence = Evidence { violations: &["lost".into()], faults: &[], history: &history };

        let destination = ScratchDir::new_in(parent.path()).unwrap();
        let destination = evidence.save_to(destination, run.path(), &["node-1"]).unwrap();

        // Remove the run's directory, and create a new scratch directory to trigger the cleanup of
        // abandoned directories. The saved files in `destination` must survive both.
        drop((run, ScratchDir::new_in(parent.path()).unwrap()));

        let read = |name| std::fs::read_to_string(destination.join(name)).unwrap();
        assert_eq!(read("violations.txt"), "lost\n");
        assert_eq!(read("node-1/log"), "a warning");
        let line = "00:00:00.000001 to 00:00:00.000002  upstream is held with fence 7";
        assert!(read("history.txt").contains(line));
    }
}
