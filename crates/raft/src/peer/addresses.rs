//! The current address of each member. The log contains the address at its last change. A member
//! that has moved since has reported its new address itself ([`crate::membership::introductions`]).
//! The more recent address wins.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::types::{Member, NodeId};

/// The current address of each member, from the log or from the member itself.
#[derive(Default)]
pub(crate) struct Addresses(Mutex<BTreeMap<NodeId, KnownAddress>>);

struct KnownAddress {
    /// The address in the log; `None` until the log was read.
    logged: Option<Member>,
    now: Member,
}

impl Addresses {
    /// Updates the members and their addresses from the log.
    pub(crate) fn log_says<'a>(&self, members: impl Iterator<Item = (&'a NodeId, &'a Member)>) {
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for (node, member) in members {
            let now = match before.remove(node) {
                Some(KnownAddress { logged, now })
                    if logged.as_ref().is_none_or(|it| it == member) =>
                {
                    now
                }
                _ => member.clone(),
            };
            known.insert(*node, KnownAddress { logged: Some(member.clone()), now });
        }
    }

    /// Records an address that the member reported. Returns whether the address changed.
    pub(crate) fn moved(&self, node: NodeId, to: &Member) -> bool {
        let mut known = self.0.lock();
        match known.get_mut(&node) {
            Some(known) if known.now == *to => return false,
            Some(known) => known.now = to.clone(),
            None => drop(known.insert(node, KnownAddress { logged: None, now: to.clone() })),
        }
        true
    }

    /// The current addresses of a member.
    pub(crate) fn of(&self, node: NodeId) -> Option<Member> {
        self.0.lock().get(&node).map(|known| known.now.clone())
    }

    /// The addresses of a member in the log; `None` if the log, as far as it was read, has no such
    /// member.
    pub(crate) fn logged(&self, node: NodeId) -> Option<Member> {
        self.0.lock().get(&node)?.logged.clone()
    }

    /// The peer addresses of all members.
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.lock().values().map(|known| known.now.peer_addr.clone()).collect()
    }

    /// Members that have moved, but whose new addresses are not yet in the log.
    pub(crate) fn strayed(&self) -> BTreeMap<NodeId, Member> {
        let known = self.0.lock();
        let strayed =
            known.iter().filter(|(_, it)| it.logged.as_ref().is_some_and(|l| *l != it.now));
        strayed.map(|(node, it)| (*node, it.now.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> Member {
        Member { peer_addr: address.to_owned(), client_addr: String::new() }
    }

    #[test]
    fn the_later_word_counts() {
        let addresses = Addresses::default();
        let log_says = |address: &str| addresses.log_says([(&3, &at(address))].into_iter());
        log_says("a");
        assert_eq!(addresses.of(3), Some(at("a")));
        assert!(addresses.moved(3, &at("b")));
        assert!(!addresses.moved(3, &at("b")), "no news");
        log_says("a");
        assert_eq!(addresses.of(3), Some(at("b")), "the log only repeats what it said before");
        assert_eq!(addresses.strayed(), BTreeMap::from([(3, at("b"))]));
        log_says("c");
        assert_eq!(addresses.of(3), Some(at("c")));
        assert!(addresses.strayed().is_empty());
    }

    #[test]
    fn an_address_that_arrived_before_the_log_was_read_stays() {
        let addresses = Addresses::default();
        assert!(addresses.moved(3, &at("b")));
        addresses.log_says([(&3, &at("a"))].into_iter());
        assert_eq!(addresses.of(3), Some(at("b")));
        addresses.log_says(std::iter::empty());
        assert_eq!(addresses.of(3), None, "it was removed");
    }
}
