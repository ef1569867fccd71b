//! Decides whether another cluster is a *double*, that is, a second cluster of the same deployment,
//! or an unrelated cluster that reuses an address. The younger of two doubles *yields*: it refuses
//! new logins. A *search* is one round of probes to the addresses in `--join`.

/// A conclusion that rests on addresses alone needs this many consecutive searches, about a minute.
/// That outlasts the usual lifetime of a stale DNS record.
const CONFIRMING_SEARCHES: u32 = 12;

/// What a node knows about another cluster at one address of its `--join`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    pub(super) address: AddressOwner,
    /// The other cluster has also found this one, through its `--join` or its members' addresses.
    pub(super) is_mutual: bool,
    /// This cluster was restored or recovered from data that the other cluster also holds.
    pub(super) is_copy: bool,
    /// This cluster is new or empty, so its `--join` is unlikely to be outdated.
    pub(super) is_new_cluster: bool,
    /// The number of consecutive searches that have found the other cluster.
    pub(super) searches: u32,
}

/// How this cluster has used the address at which another cluster responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressOwner {
    /// The address of a current member.
    Member,
    /// A member has responded there, and has since moved or been removed.
    FormerMember,
    /// This node has not seen a member there since it started.
    Unknown,
}

/// How another cluster is related to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// The other cluster is only reported.
    Unrelated,
    /// The younger cluster yields while it sees the other.
    ProbableDouble,
    /// The younger cluster may yield permanently.
    Double,
}

impl Evidence {
    pub(super) fn relation(self) -> Relation {
        let is_related = self.is_mutual || self.is_copy;
        let is_confirmed = is_related && self.searches >= CONFIRMING_SEARCHES;
        match self.address {
            AddressOwner::FormerMember if is_confirmed => Relation::Double,
            AddressOwner::Unknown if is_confirmed || self.is_new_cluster => Relation::Double,
            AddressOwner::Unknown if is_related => Relation::ProbableDouble,
            _ => Relation::Unrelated,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LASTING: Evidence = Evidence {
        address: AddressOwner::Unknown,
        is_mutual: true,
        is_copy: false,
        is_new_cluster: false,
        searches: CONFIRMING_SEARCHES,
    };

    #[test]
    fn established_clusters_count_as_duplicates_only_if_they_keep_finding_each_other() {
        assert_eq!(Evidence { is_mutual: false, ..LASTING }.relation(), Relation::Unrelated);
        assert_eq!(Evidence { searches: 1, ..LASTING }.relation(), Relation::ProbableDouble);
        assert_eq!(LASTING.relation(), Relation::Double);
    }

    #[test]
    fn new_cluster_treats_another_cluster_at_a_members_address_as_unrelated() {
        let new = Evidence { is_new_cluster: true, searches: 1, ..LASTING };
        assert_eq!(Evidence { is_mutual: false, ..new }.relation(), Relation::Double);
        for address in [AddressOwner::Member, AddressOwner::FormerMember] {
            assert_eq!(Evidence { address, ..new }.relation(), Relation::Unrelated);
        }
    }
}
