//! The test's own knowledge of which nodes and links work.

use std::collections::BTreeSet;

/// The voters of a cluster and their current faults. Nodes are given by zero-based index.
#[derive(Debug, Clone)]
pub struct Topology {
    voters: usize,
    /// The nodes that are stopped, or whose disk or network doesn't work.
    pub broken_nodes: BTreeSet<usize>,
    /// The pairs of nodes that can't reach each other.
    pub cut_links: Vec<[usize; 2]>,
}

impl Topology {
    /// Returns a cluster without faults.
    pub fn new(voters: usize) -> Self {
        Self { voters, broken_nodes: BTreeSet::new(), cut_links: Vec::new() }
    }

    /// Returns the nodes that are not broken.
    pub fn working_nodes(&self) -> Vec<usize> {
        (0..self.voters).filter(|node| !self.broken_nodes.contains(node)).collect()
    }

    /// Returns whether a majority of the voters works, with working links between all of them.
    pub fn has_working_majority(&self) -> bool {
        let nodes = self.working_nodes();
        if nodes.len() * 2 <= self.voters {
            return false;
        }

        for &[first, second] in &self.cut_links {
            if nodes.contains(&first) && nodes.contains(&second) {
                // The majority can contain only one end of a cut link, so try it without each end.
                // The recursion handles the other cut links.
                return self.can_lose(first) || self.can_lose(second);
            }
        }
        true
    }

    /// Returns whether a working majority remains without `node`.
    pub fn can_lose(&self, node: usize) -> bool {
        let mut remainder = self.clone();
        remainder.broken_nodes.insert(node);
        remainder.has_working_majority()
    }

    /// Returns the working nodes without which there is no working majority.
    pub fn indispensable_nodes(&self) -> Vec<usize> {
        self.working_nodes().into_iter().filter(|node| !self.can_lose(*node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_needs_working_nodes_and_links_between_them() {
        let mut topology = Topology::new(3);
        assert!(topology.indispensable_nodes().is_empty());

        topology.cut_links.push([1, 2]);
        assert_eq!(topology.indispensable_nodes(), [0]);

        topology.broken_nodes.insert(2);
        assert!(topology.has_working_majority());
        assert_eq!(topology.indispensable_nodes(), [0, 1]);

        topology.cut_links.push([0, 1]);
        assert!(!topology.has_working_majority());
    }
}
