//! Tests of TLS between peers. A node rejects a peer whose certificate is missing, comes from
//! another CA, or belongs to another member.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{ClusterId, Position};
use jeton_pki::{Authority, CertificatePurpose};
use jeton_raft::peer::handler::NodeIdentity;
use jeton_raft::peer::{Connector, Peers, TcpConnector};
use jeton_raft::{Member, Node, NodeId, ProblemKind, StartError};
use jeton_storage::disk::MemDisk;
use jeton_tls::{
    CallerKind, Dialer, MinTlsVersion, PeerVerifier, PemFiles, SubjectAltNames, TlsMode, TlsPort,
};
use tempfile::TempDir;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::harness::{
    Cluster, create_tenant, new_family, poll_delay, propose_ok, test_deadline, wait_for_alarm,
};

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate authority that issues node certificates into a temporary directory.
struct TestCa {
    authority: Authority,
    dir: TempDir,
}

impl TestCa {
    fn new() -> Self {
        let (authority, _) = Authority::new("test", DAY).unwrap();
        Self { authority, dir: tempfile::tempdir().unwrap() }
    }

    /// Issues a certificate for `name`, and returns the TLS configuration of a peer port that uses
    /// it.
    fn create_tls_port(&self, name: &str, mode: TlsMode) -> Arc<TlsPort> {
        let names = [name.to_owned()];
        let issued_certificate =
            self.authority.issue(CertificatePurpose::Node, &names, DAY).unwrap();

        let write = |file: String, text: &str| {
            let path = self.dir.path().join(file);
            jeton_pki::write(&path, text, true, "").unwrap();
            path
        };
        let files = PemFiles {
            certificate: write(format!("{name}.pem"), &issued_certificate.certificate),
            key: write(format!("{name}-key.pem"), &issued_certificate.key),
            authorities: write("ca.pem".to_owned(), self.authority.certificate()),
        };
        TlsPort::open(mode, MinTlsVersion::V1_3, CallerKind::Members, files).unwrap()
    }

    async fn cluster(&self, mode: TlsMode) -> Cluster {
        Cluster::start_with_config(3, |index, _, dependencies| {
            dependencies.tls = Some(self.create_tls_port(&format!("node{index}.example"), mode));
        })
        .await
    }
}

/// Waits until all members have registered certificate names, and returns the names.
async fn wait_for_member_names(cluster: &Cluster) -> Vec<String> {
    let deadline = test_deadline();
    loop {
        let members = cluster.nodes[0].status().members;
        let names: Vec<_> = members.iter().filter_map(|member| member.name.clone()).collect();
        if names.len() == cluster.nodes.len() {
            return names.iter().map(ToString::to_string).collect();
        }
        poll_delay(deadline).await;
    }
}

struct AcceptAllVerifier;

impl PeerVerifier for AcceptAllVerifier {
    fn admit(&self, _: Option<u64>, _: &SubjectAltNames) -> Result<(), String> {
        Ok(())
    }
}

struct TlsConnector(Dialer);

impl Connector for TlsConnector {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.0.clone())
    }
}

/// Sends a request to `to` as the member `from`, and returns the response or error as text.
async fn request_as_member(
    connector: Arc<dyn Connector>,
    cluster: ClusterId,
    from: NodeId,
    to: &Node,
    address: &str,
) -> String {
    let identity = NodeIdentity { cluster, node: from };
    let peers = Peers::new(connector, identity, Arc::new(MemDisk::new()));
    let member = Member { peer_addr: address.to_owned(), client_addr: String::new() };
    let request_deadline = Instant::now() + Duration::from_secs(5);
    match peers.wait_until_applied(to.id(), &member, Position(1), request_deadline).await {
        Ok(applied) => format!("applied: {applied}"),
        Err(error) => error.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_must_present_its_own_member_certificate() {
    let ca = TestCa::new();
    let foreign_ca = TestCa::new();
    let cluster = ca.cluster(TlsMode::Require).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    new_family(&cluster.nodes[1]).await;

    let mut names = wait_for_member_names(&cluster).await;
    names.sort();
    assert_eq!(names, ["node0.example", "node1.example", "node2.example"]);

    let node = &cluster.nodes[0];
    let address = &cluster.slots[0].addr;
    let cluster_id = node.cluster();
    let node_id = |index: usize| cluster.nodes[index].id();
    let tls_connector = |port: Arc<TlsPort>| -> Arc<dyn Connector> {
        Arc::new(TlsConnector(Dialer::members(port, Arc::new(AcceptAllVerifier))))
    };

    let node1_port = ca.create_tls_port("node1.example", TlsMode::Require);
    let member_request_result = request_as_member(
        tls_connector(Arc::clone(&node1_port)),
        cluster_id,
        node_id(1),
        node,
        address,
    )
    .await;
    assert_eq!(member_request_result, "applied: true");

    // All these requests must be rejected. `message` is a part of the expected error.
    for (label, connector, cluster, from, message) in [
        ("no TLS", Arc::new(TcpConnector) as Arc<dyn Connector>, cluster_id, node_id(1), ""),
        (
            "another CA",
            tls_connector(foreign_ca.create_tls_port("node1.example", TlsMode::Require)),
            cluster_id,
            node_id(1),
            "",
        ),
        (
            "another member",
            tls_connector(Arc::clone(&node1_port)),
            cluster_id,
            node_id(2),
            "is registered as node2.example",
        ),
        (
            "an unregistered name",
            tls_connector(ca.create_tls_port("node9.example", TlsMode::Require)),
            cluster_id,
            node_id(2),
            "is registered as node2.example",
        ),
        (
            "another cluster",
            tls_connector(node1_port),
            ClusterId([9; 16]),
            node_id(1),
            "belongs to cluster",
        ),
    ] {
        let response = request_as_member(connector, cluster, from, node, address).await;
        assert!(
            !response.starts_with("applied") && response.contains(message),
            "{label}: {response}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_can_be_required_only_after_all_members_present_certificates() {
    let ca = TestCa::new();
    let mut cluster = Cluster::start(3).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let create_tls_port =
        |index: usize, mode| Some(ca.create_tls_port(&format!("node{index}.example"), mode));

    let restart_result = cluster
        .try_restart(0, |dependencies| dependencies.tls = create_tls_port(0, TlsMode::Require))
        .await;
    match restart_result {
        Err(StartError::Config(message)) => {
            assert!(
                message.contains("has not presented a certificate of its own yet"),
                "{message}"
            );
        }
        other => panic!("expected a configuration error; started: {:?}", other.is_ok()),
    }

    // Enable TLS with two rolling restarts.
    for mode in [TlsMode::Prefer, TlsMode::Require] {
        for index in 0..3 {
            cluster
                .try_restart(index, |dependencies| dependencies.tls = create_tls_port(index, mode))
                .await
                .unwrap();
            // Peers still reach the restarted node, with or without TLS.
            new_family(&cluster.nodes[index]).await;
        }
        wait_for_member_names(&cluster).await;
        // Each node looks for the names in its own state when it starts.
        for node in &cluster.nodes {
            node.wait_ready(test_deadline()).await.unwrap();
        }
    }

    // A node can't change its certificate's name while TLS is required.
    let port_with_other_name = Some(ca.create_tls_port("other.example", TlsMode::Require));
    let Err(StartError::Config(reason)) = cluster
        .try_restart(0, |dependencies| dependencies.tls.clone_from(&port_with_other_name))
        .await
    else {
        panic!("the node must not start with an unregistered certificate name");
    };
    assert!(reason.contains("this node is registered as node0.example"), "{reason}");

    // A node may change its certificate's name while the TLS mode is `Prefer` rather than
    // `Require`.
    for index in 0..3 {
        let name =
            if index == 0 { "other.example".to_owned() } else { format!("node{index}.example") };
        let port = Some(ca.create_tls_port(&name, TlsMode::Prefer));
        cluster
            .try_restart(index, |dependencies| dependencies.tls.clone_from(&port))
            .await
            .unwrap();
    }

    let deadline = test_deadline();
    while !wait_for_member_names(&cluster).await.contains(&"other.example".to_owned()) {
        poll_delay(deadline).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_that_members_refuse_is_reported_while_old_connections_still_work() {
    let ca = TestCa::new();
    let ports = ["a.example", "b.example"].map(|name| ca.create_tls_port(name, TlsMode::Require));
    let cluster = Cluster::start_with_dependencies(2, |index, dependencies| {
        dependencies.tls = Some(Arc::clone(&ports[index]));
    })
    .await;

    // Only the first node learns of a new CA, and gets a certificate from it.
    let new_ca = TestCa { authority: Authority::new("new", DAY).unwrap().0, dir: ca.dir };
    new_ca.create_tls_port("a.example", TlsMode::Require);
    let both = [ca.authority.certificate(), new_ca.authority.certificate()].concat();
    jeton_pki::write(&new_ca.dir.path().join("ca.pem"), &both, true, "").unwrap();
    assert!(ports[0].reload().unwrap());

    let refused = wait_for_alarm(&cluster.nodes[0], ProblemKind::CertificateRefused).await;
    assert!(refused.contains("an authority that it doesn't trust"), "{refused}");
    let refusing = wait_for_alarm(&cluster.nodes[1], ProblemKind::RestartFails).await;
    assert!(refusing.contains("not trusted here"), "{refusing}");
    cluster.stop().await;
}
