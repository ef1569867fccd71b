//! Identifies members by their certificates, if peers speak TLS.
//!
//! A certificate from the right authority is not enough: the owner of one member's certificate must
//! not act as another member. So the cluster stores a name for each member, taken from its
//! certificate. This is the host of its address, if the certificate contains it. Else it is the
//! first URI or DNS name that belongs to no other member.
//!
//! The leader stores the name when the member first sends a health report over TLS that contains
//! the correct incarnation (the random id of its data directory). From then on, nodes require this
//! name in the certificate, both for calls from that node id and for calls to it. A removed
//! member's name stays reserved until another member presents the same certificate, so the removed
//! node can't pose as a new member.
//!
//! While TLS is preferred but not required, nodes accept every caller: checking names is pointless
//! if a caller may simply omit its certificate. This mode is for transitions, in which some members
//! have not been restarted yet, or are getting new names, which the leader then stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use jeton_core::command::NameMember;
use jeton_tls::{
    Dialer, Handshake, IncomingConnection, PeerVerifier, SubjectAltNames, TlsMode, TlsPort,
};
use parking_lot::{Mutex, RwLock};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tracing::warn;

use super::{Connector, MemberAddresses};
use crate::types::{Member, NodeId};

type StoredNames = BTreeMap<NodeId, Arc<str>>;

/// Maps each member to the name that its TLS certificate must contain, and authenticates peers by
/// these names.
#[derive(Default)]
pub(crate) struct MemberNames {
    /// The TLS settings and the certificate of the peer port, or `None` if TLS is off.
    port: Option<Arc<TlsPort>>,
    /// The certificate name of each member, as stored in the replicated state.
    stored_names: RwLock<StoredNames>,
    /// The names in the certificates that members have presented while this node was the leader.
    presented_names: Mutex<BTreeMap<NodeId, SubjectAltNames>>,
    /// The members whose certificate contains only names that belong to other members, and about
    /// which a warning has already been logged.
    warned_members: Mutex<BTreeSet<NodeId>>,
    addresses: OnceLock<Arc<MemberAddresses>>,
}

impl MemberNames {
    /// Creates an empty registry. If `port` is `None`, TLS is off and every caller is accepted.
    pub(crate) fn new(port: Option<Arc<TlsPort>>) -> Arc<Self> {
        Arc::new(Self { port, ..Self::default() })
    }

    /// Returns a TLS connector for calling members, or `None` if TLS is off.
    pub(crate) fn connector(self: &Arc<Self>) -> Option<Arc<dyn Connector>> {
        let port = Arc::clone(self.port.as_ref()?);
        Some(Arc::new(TlsConnector(Dialer::members(
            port,
            Arc::clone(self) as Arc<dyn PeerVerifier>,
        ))))
    }

    /// Returns the TLS settings of the peer port, or `None` if TLS is off.
    pub(crate) fn port(&self) -> Option<&TlsPort> {
        self.port.as_deref()
    }

    /// Accepts an incoming connection from a member.
    pub(crate) fn accept(&self, stream: TcpStream) -> IncomingConnection {
        match &self.port {
            Some(port) => port.accept(stream),
            None => IncomingConnection::plain(stream),
        }
    }

    /// Sets the members' addresses.
    pub(crate) fn set_addresses(&self, addresses: Arc<MemberAddresses>) {
        // `set` fails only on a second call, and this method is called only once, at startup.
        let _ = self.addresses.set(addresses);
    }

    /// The stored name of a member.
    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<str>> {
        self.stored_names.read().get(&node).cloned()
    }

    /// Checks that the certificate in `handshake` allows the caller to act as member `node`.
    pub(crate) fn check_member_certificate(
        &self,
        node: NodeId,
        handshake: Option<&Handshake>,
    ) -> Result<(), String> {
        // If certificates are required, a caller without one has already been refused.
        let Some(certificate) = handshake.and_then(Handshake::certificate) else { return Ok(()) };
        self.check_names(node, &certificate.names)
    }

    fn check_names(&self, node: NodeId, names: &SubjectAltNames) -> Result<(), String> {
        if !self.is_certificate_required() {
            return Ok(());
        }
        let find_member = |node| self.addresses.get().and_then(|all| all.get_from_log(node));
        check_identity(&self.stored_names.read(), find_member, node, names)
    }

    /// Whether callers need a certificate.
    pub(crate) fn is_certificate_required(&self) -> bool {
        self.port.as_ref().is_some_and(|port| port.mode() == TlsMode::Require)
    }

    /// Records the names in a member's certificate. The member must already have proved its
    /// identity with the id of its data directory.
    pub(crate) fn record_presented(&self, node: NodeId, names: SubjectAltNames) {
        self.presented_names.lock().insert(node, names);
    }

    /// The names in this node's own certificate.
    pub(crate) fn local_names(&self) -> Option<SubjectAltNames> {
        self.port.as_ref().map(|port| port.certificate().names)
    }

    /// If TLS is required, checks that this node's certificate contains the name that the cluster
    /// has stored for this node.
    pub(crate) fn check_own_name(&self) -> Result<(), String> {
        let Some(port) = &self.port else { return Ok(()) };
        port.check_name().map_err(|why| why.to_string())
    }

    /// Forgets the certificates that members have presented to this node as leader.
    pub(crate) fn forget_presented(&self) {
        self.presented_names.lock().clear();
    }

    /// Replaces the cached names with those that the cluster has stored.
    pub(crate) fn set_stored(&self, stored: StoredNames, local_id: NodeId) {
        if let Some(port) = &self.port {
            let local_name =
                if self.is_certificate_required() { stored.get(&local_id) } else { None };
            port.set_required_name(local_name.map(|name| &**name));
        }
        *self.stored_names.write() = stored;
    }

    /// Returns the commands that store a certificate name for each member that needs one. A member
    /// needs a name if it has none yet, or if TLS is optional and its certificate no longer
    /// contains the stored name. A removed member's name may be reassigned.
    pub(crate) fn pending_assignments(&self, members: &[(NodeId, Member)]) -> Vec<NameMember> {
        let all_names = self.stored_names.read().clone();
        let presented_names = self.presented_names.lock();
        let is_member = |node: &NodeId| members.iter().any(|(member, _)| member == node);
        let (mut stored, removed_names): (StoredNames, StoredNames) =
            all_names.into_iter().partition(|(node, _)| is_member(node));

        let mut commands = Vec::new();
        for (node, member) in members {
            let Some(names) = presented_names.get(node) else { continue };

            // Keep a member's stored name if its certificate contains that name. If the certificate
            // doesn't, the name may be replaced only while TLS is optional.
            if let Some(stored_name) = stored.get(node)
                && (names.covers(stored_name) || self.is_certificate_required())
            {
                continue;
            }

            let Some(name) = choose_name(&stored, names, member) else {
                if self.warned_members.lock().insert(*node) {
                    let names = names.to_list_text();
                    warn!(node, names, "a member's certificate has no name of its own");
                }
                continue;
            };

            // If the name is still assigned to a removed member, delete that assignment first.
            let former_owners = removed_names.iter().filter(|(_, taken)| **taken == name);
            commands.extend(
                former_owners.map(|(member, _)| NameMember { member: *member, name: None }),
            );
            commands.push(NameMember { member: *node, name: Some(Arc::clone(&name)) });
            stored.insert(*node, name);
        }

        commands
    }
}

struct TlsConnector(Dialer);

impl Connector for TlsConnector {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.0.clone())
    }
}

/// The host in a member's peer address.
fn host(member: &Member) -> &str {
    member.peer_addr.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
}

/// Chooses an unused name from a member's certificate, preferably its host name.
fn choose_name(stored: &StoredNames, names: &SubjectAltNames, member: &Member) -> Option<Arc<str>> {
    let host = host(member);
    let is_free = |name: &str| stored.values().all(|taken| &**taken != name);
    let is_dns_name = host.parse::<std::net::IpAddr>().is_err();
    if is_dns_name && names.covers(host) && is_free(host) {
        return Some(Arc::from(host));
    }
    names.all().find(|name| is_free(name)).map(Arc::from)
}

/// Checks that a certificate with `names` may act as `node`. The error describes the mismatch.
///
/// `SubjectAltNames::covers` also matches through a wildcard, whereas `SubjectAltNames::has`
/// doesn't.
fn check_identity(
    stored: &StoredNames,
    find_member: impl Fn(NodeId) -> Option<Member>,
    node: NodeId,
    names: &SubjectAltNames,
) -> Result<(), String> {
    if let Some(name) = stored.get(&node) {
        return if names.covers(name) {
            Ok(())
        } else {
            Err(format!(
                "this certificate is for {}, but node {node} is registered as {name}",
                names.to_list_text()
            ))
        };
    }

    // The cluster has stored no certificate name for this node yet. The rules are then:
    // - A member's certificate must contain a name that no other member has.
    // - A member's certificate may match a removed member's name only if it also matches the
    //   member's own host. That shows that the member replaces the removed one.
    // - The certificate of a node that is not a known member must not match any stored name.
    let (members, removed): (Vec<_>, Vec<_>) =
        stored.iter().partition(|(id, _)| find_member(**id).is_some());
    let covers_any_name =
        |taken: &[(&NodeId, &Arc<str>)]| taken.iter().any(|(_, name)| names.covers(name));

    let is_allowed = match find_member(node) {
        Some(member) => {
            let is_taken = |name: &str| members.iter().any(|&(_, taken)| &**taken == name);
            names.all().any(|name| !is_taken(name))
                && (!covers_any_name(&removed) || names.covers(host(&member)))
        }
        // Accept an unknown node whose certificate matches a member's name only through a wildcard.
        // The unknown node may be a leader that was added while this node was lagging. This adds no
        // risk: the holder of a shared wildcard certificate can act as any member anyway.
        None if members.iter().any(|(_, name)| names.covers(name) && !names.has(name)) => true,
        None => !covers_any_name(&members) && !covers_any_name(&removed),
    };

    if is_allowed {
        Ok(())
    } else {
        Err(format!(
            "this certificate is for {}, which belongs to another member: node {node} needs a \
             certificate with a DNS name or URI of its own",
            names.to_list_text()
        ))
    }
}

impl PeerVerifier for MemberNames {
    fn admit(&self, member: Option<NodeId>, names: &SubjectAltNames) -> Result<(), String> {
        // If the connection was not opened to a specific member, there is no name to check yet. The
        // called node identifies itself later.
        let Some(member) = member else { return Ok(()) };
        self.check_names(member, names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dns: &[&str]) -> SubjectAltNames {
        SubjectAltNames {
            dns: dns.iter().map(|name| (*name).to_owned()).collect(),
            ..SubjectAltNames::default()
        }
    }

    fn member_at(address: &str) -> Member {
        Member { peer_addr: address.to_owned(), client_addr: String::new() }
    }

    fn assignments(
        names: &MemberNames,
        members: &[(NodeId, Member)],
    ) -> Vec<(NodeId, Option<String>)> {
        let commands = names.pending_assignments(members).into_iter();
        commands
            .map(|command| (command.member, command.name.map(|name| name.to_string())))
            .collect()
    }

    #[test]
    fn members_sharing_a_certificate_get_distinct_names() {
        let registry = MemberNames::default();
        let members = [
            (1, member_at("127.0.0.1:1")),
            (2, member_at("b.example:2")),
            (3, member_at("127.0.0.1:3")),
        ];
        for node in [1, 2, 3] {
            registry.record_presented(node, names(&["a.example", "b.example", "c.example"]));
        }

        let some_name = |some_name: &str| Some(some_name.to_owned());
        let first_assignments = assignments(&registry, &members);
        assert_eq!(
            first_assignments,
            [(1, some_name("a.example")), (2, some_name("b.example")), (3, some_name("c.example"))]
        );

        // Node 9 was removed, and node 2 now presents a certificate with the name that node 9 had.
        *registry.stored_names.write() =
            StoredNames::from([(1, "a.example".into()), (9, "b.example".into())]);
        let second_assignments = assignments(&registry, &members);
        assert_eq!(
            second_assignments[0],
            (9, None),
            "the removed member's name must be released first"
        );
        assert_eq!(
            second_assignments[1..],
            [(2, some_name("b.example")), (3, some_name("c.example"))]
        );

        registry.record_presented(1, names(&["d.example"]));
        *registry.stored_names.write() =
            StoredNames::from([(1, "a.example".into()), (9, "x.example".into())]);
        assert_eq!(
            assignments(&registry, &members[..1]),
            [(1, some_name("d.example"))],
            "a member with a new certificate gets a new name"
        );
    }

    #[test]
    fn member_cannot_impersonate_another_member() {
        let stored = [(1, "a.example"), (2, "b.example"), (4, "gone.example")];
        let stored_names = StoredNames::from(stored.map(|(node, name)| (node, name.into())));
        let find_member = |host| move |node| (node <= 3).then(|| member_at(host));
        let check_at = |host, node, names: &SubjectAltNames| {
            check_identity(&stored_names, find_member(host), node, names)
        };
        let check_identity =
            |_: &StoredNames, node, names: &SubjectAltNames| check_at("10.0.0.3:7402", node, names);

        assert!(check_identity(&stored_names, 1, &names(&["a.example"])).is_ok());
        assert!(check_identity(&stored_names, 1, &names(&["*.example"])).is_ok());
        assert!(check_identity(&stored_names, 1, &names(&["b.example"])).is_err());
        assert!(check_identity(&stored_names, 1, &names(&[])).is_err());
        assert!(
            check_identity(&stored_names, 3, &names(&["c.example"])).is_ok(),
            "the name is unused"
        );
        assert!(check_identity(&stored_names, 3, &names(&["b.example"])).is_err());

        let removed_names = names(&["gone.example", "all.example"]);
        assert!(check_at("gone.example:7402", 3, &removed_names).is_ok(), "it replaces node 4");
        assert!(check_at("c.example:7402", 3, &removed_names).is_err(), "not node 4's host");
        for removed in [&["gone.example"][..], &["gone.example", "all.example"]] {
            assert!(
                check_identity(&stored_names, 5, &names(removed)).is_err(),
                "node 4 was removed"
            );
        }
        assert!(check_identity(&stored_names, 5, &names(&["a.example"])).is_err());
    }

    #[test]
    fn unknown_node_is_accepted_if_its_wildcard_certificate_matches_a_current_member() {
        let stored_names =
            StoredNames::from([(1, "a.example".into()), (2, "gone.elsewhere".into())]);
        let find_member = |node| (node == 1).then(|| member_at("a.example:7402"));
        assert!(check_identity(&stored_names, find_member, 384, &names(&["*.example"])).is_ok());
        assert!(check_identity(&stored_names, find_member, 384, &names(&["*.elsewhere"])).is_err());
    }
}
