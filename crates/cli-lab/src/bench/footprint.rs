//! Measures the memory and disk space of the nodes, and how much each family needs.

use anyhow::Result;
use jeton_nodes::cluster::Cluster;

use super::report::{as_f64, rounded_ratio};
use jeton_cli_base::output::{CliOutput, or_dash};

/// Each node's memory usage at three stages, and its final disk usage. Memory values are `None` if
/// the system doesn't report them.
#[derive(Debug, Clone, Default)]
pub struct Footprint {
    /// Memory of each node before any family existed.
    memory_empty_bytes: Vec<Option<u64>>,
    /// Memory of each node after all families were created.
    memory_filled_bytes: Vec<Option<u64>>,
    /// Memory of each node at the end.
    memory_end_bytes: Vec<Option<u64>>,
    /// The largest memory growth of any node, divided by the number of families.
    pub memory_bytes_per_family: Option<f64>,
    /// Disk space of each node's data at the end.
    disk_bytes: Vec<u64>,
    /// The largest of `disk_bytes`, divided by the number of families.
    pub disk_bytes_per_family: f64,
}

impl Footprint {
    /// Starts the measurement by recording each node's memory usage before any family exists.
    pub fn empty(cluster: &Cluster) -> Self {
        Self { memory_empty_bytes: memory_per_node(cluster), ..Self::default() }
    }

    /// Records the memory of the nodes after all families were created.
    pub fn record_filled(&mut self, cluster: &Cluster) {
        self.memory_filled_bytes = memory_per_node(cluster);
    }

    /// Records memory and disk space at the end of the run.
    pub fn record_end(&mut self, cluster: &Cluster, family_count: usize) -> Result<()> {
        self.set_final_usage(memory_per_node(cluster), cluster.disk_bytes()?, family_count);
        Ok(())
    }

    fn set_final_usage(&mut self, memory: Vec<Option<u64>>, disk: Vec<u64>, family_count: usize) {
        let per_family =
            |bytes: u64| rounded_ratio(as_f64(bytes), as_f64(family_count as u64)).round();
        let mut growth_per_node = Vec::new();
        for (end_bytes, empty) in memory.iter().zip(&self.memory_empty_bytes) {
            if let (Some(end_bytes), Some(empty)) = (end_bytes, empty) {
                growth_per_node.push(end_bytes.saturating_sub(*empty));
            }
        }
        self.memory_bytes_per_family = growth_per_node.into_iter().max().map(per_family);
        self.disk_bytes_per_family = per_family(disk.iter().copied().max().unwrap_or_default());

        self.memory_end_bytes = memory;
        self.disk_bytes = disk;
    }

    /// Returns the highest memory usage of any node at the end of the run.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.memory_end_bytes.iter().copied().flatten().max()
    }

    /// Returns the disk space of the largest data directory.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.iter().copied().max().unwrap_or_default()
    }

    /// Formats the memory and disk usage for the benchmark's report.
    pub fn output(&self) -> CliOutput {
        let per_family = self.memory_bytes_per_family;
        let disk: Vec<_> = self.disk_bytes.iter().copied().map(Some).collect();
        let memory_rows = [
            ("memory_empty_bytes", "nodes' memory, empty", &self.memory_empty_bytes),
            ("memory_filled_bytes", "nodes' memory, filled", &self.memory_filled_bytes),
            ("memory_end_bytes", "nodes' memory, at the end", &self.memory_end_bytes),
        ];

        let mut output = CliOutput::default();
        for (name, label, bytes) in memory_rows {
            output = output.json(name, bytes.as_slice()).row(label, format_mebibytes(bytes));
        }
        output
            .json("memory_bytes_per_family", per_family)
            .row(
                "of this, a family and node",
                or_dash(per_family.map(|bytes| format!("{bytes:.0} B"))),
            )
            .json("disk_bytes", disk.as_slice())
            .row("nodes' disk", format_mebibytes(&disk))
            .json("disk_bytes_per_family", self.disk_bytes_per_family)
    }
}

fn memory_per_node(cluster: &Cluster) -> Vec<Option<u64>> {
    cluster.memory().into_iter().map(|memory| Some(memory?.now_bytes)).collect()
}

fn format_mebibytes(bytes_per_node: &[Option<u64>]) -> String {
    let format_node = |bytes: &Option<u64>| {
        or_dash(bytes.map(|bytes| format!("{:.0}", as_f64(bytes) / as_f64(1 << 20))))
    };
    bytes_per_node.iter().map(format_node).collect::<Vec<_>>().join(", ") + " MiB"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_disk_per_family_are_computed_from_the_node_that_grew_most() {
        let memory_when_empty = vec![Some(30 << 20), Some(20 << 20), None];
        let mut footprint =
            Footprint { memory_empty_bytes: memory_when_empty, ..Footprint::default() };
        let memory_at_end = vec![Some((30 << 20) + 5_000), Some((20 << 20) + 9_000), Some(1 << 30)];
        footprint.set_final_usage(memory_at_end, vec![7_000, 8_000, 1_000], 10);

        // The second node's memory has grown most. The third node's initial memory is unknown, so
        // that node is ignored.
        assert_eq!(footprint.memory_bytes_per_family, Some(900.0));
        assert_eq!(footprint.disk_bytes_per_family, 800.0);
        assert_eq!(format_mebibytes(&footprint.memory_end_bytes), "30, 20, 1024 MiB");

        footprint.set_final_usage(vec![None; 3], Vec::new(), 0);
        assert_eq!(footprint.memory_bytes_per_family, None);
    }
}
