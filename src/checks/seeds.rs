//! Whether the *seeds*, the nodes that a cluster's URL names, belong to one cluster. No I/O.

use std::collections::HashSet;

use super::Finding;

/// The position of the first slot range in a line of `CLUSTER NODES`. The node's id is at 0.
const FIRST_SLOTS: usize = 8;

/// The finding if the seeds belong to several clusters. Each comes with its text of `CLUSTER NODES`.
pub(super) fn warning(nodes_by_seed: &[(String, String)]) -> Option<Finding> {
    let views = nodes_by_seed.iter().map(|(seed, nodes)| SeedView::parse(seed, nodes));
    let mut clusters: Vec<Vec<SeedView<'_>>> = Vec::new();
    // A node that is new or was removed knows no slots, so it leads no client astray.
    for view in views.filter(|view| !view.slot_owners.is_empty()) {
        let same = clusters.extract_if(.., |cluster| cluster.iter().any(|other| other.agrees_with(&view)));
        let mut merged = Vec::from_iter(same.flatten());
        merged.push(view);
        clusters.push(merged);
    }
    if clusters.len() < 2 {
        return None;
    }

    let lists =
        clusters.iter().map(|cluster| Vec::from_iter(cluster.iter().map(|view| view.seed)).join(", "));
    let text = format!(
        "the URL names nodes of different clusters, ({}), so instances can move from one to another, which can give two \
         leaders and lose tasks; keep only the nodes of your cluster in the URL",
        Vec::from_iter(lists).join(") and (")
    );
    Some(Finding::warning("seeds", &text))
}

/// The ids of the nodes that one seed knows.
struct SeedView<'a> {
    seed: &'a str,
    nodes: HashSet<&'a str>,
    slot_owners: HashSet<&'a str>,
}

impl<'a> SeedView<'a> {
    fn parse(seed: &'a str, nodes: &'a str) -> Self {
        let id = |line: &'a str| line.split_whitespace().next();
        let with_slots = nodes.lines().filter(|line| line.split_whitespace().nth(FIRST_SLOTS).is_some());
        Self {
            seed,
            nodes: nodes.lines().filter_map(id).collect(),
            slot_owners: with_slots.filter_map(id).collect(),
        }
    }

    /// Whether each knows one of the other's slot owners, which also holds during a failover or a resharding. Any common
    /// node would not do: one that has moved to another cluster can keep its id.
    fn agrees_with(&self, other: &Self) -> bool {
        !self.slot_owners.is_disjoint(&other.nodes) && !other.slot_owners.is_disjoint(&self.nodes)
    }
}
