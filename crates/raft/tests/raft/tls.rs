//! Tests of TLS between peers. A node rejects a peer whose certificate is missing, comes from
//! another CA, or belongs to another member.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{ClusterId, Position};
use jeton_pki::{Authority, Purpose};
use jeton_raft::peer::handler::Identity;
use jeton_raft::peer::{Connector, Peers, TcpConnector};
use jeton_raft::{Member, Node, NodeId, StartError};
use jeton_storage::disk::MemDisk;
use jeton_tls::{Callers, Dial, Files, Mode, Names, Oldest, PeerVerifier, Port};
use tempfile::TempDir;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::harness::{Cluster, create_tenant, deadline, done, new_family, pause};

const DAY: Duration = Duration::from_secs(86_400);

/// A certificate authority that issues node certificates into a temporary directory.
struct Office {
    authority: Authority,
    dir: TempDir,
}

impl Office {
    fn new() -> Self {
        let (authority, _) = Authority::new("test", DAY).unwrap();
        Self { authority, dir: tempfile::tempdir().unwrap() }
    }

    fn port(&self, name: &str, mode: Mode) -> Arc<Port> {
        let names = [name.to_owned()];
        let issued = self.authority.issue(Purpose::Node, &names, DAY).unwrap();
        let write = |file: String, text: &str| {
            let path = self.dir.path().join(file);
            jeton_pki::write(&path, text, true, "").unwrap();
            path
        };
        let files = Files {
            certificate: write(format!("{name}.pem"), &issued.certificate),
            key: write(format!("{name}-key.pem"), &issued.key),
            authorities: write("ca.pem".to_owned(), self.authority.certificate()),
        };
        Port::open(mode, Oldest::V1_3, Callers::Members, files).unwrap()
    }

    async fn cluster(&self, mode: Mode) -> Cluster {
        Cluster::start_adjusted(3, |at, _, seams| {
            seams.tls = Some(self.port(&format!("node{at}.example"), mode));
        })
        .await
    }
}

/// Waits until all members have registered certificate names, and returns the names.
async fn named(cluster: &Cluster) -> Vec<String> {
    let until = deadline();
    loop {
        let members = cluster.nodes[0].status().members;
        let names: Vec<_> = members.iter().filter_map(|member| member.name.clone()).collect();
        if names.len() == cluster.nodes.len() {
            return names.iter().map(ToString::to_string).collect();
        }
        pause(until).await;
    }
}

struct AnyCaller;

impl PeerVerifier for AnyCaller {
    fn admit(&self, _: Option<u64>, _: &Names) -> Result<(), String> {
        Ok(())
    }
}

struct With(Dial);

impl Connector for With {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.0.clone())
    }
}

/// Sends a request to `to` as the member `from`, and returns the response or error as text.
async fn answer_to(
    connector: Arc<dyn Connector>,
    cluster: ClusterId,
    from: NodeId,
    to: &Node,
    address: &str,
) -> String {
    let identity = Identity { cluster, node: from };
    let peers = Peers::new(connector, identity, Arc::new(MemDisk::new()));
    let member = Member { peer_addr: address.to_owned(), client_addr: String::new() };
    let soon = Instant::now() + Duration::from_secs(5);
    match peers.applied(to.id(), &member, Position(1), soon).await {
        Ok(applied) => format!("applied: {applied}"),
        Err(error) => error.to_string(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_with_their_own_certificates_are_answered() {
    let office = Office::new();
    let stranger = Office::new();
    let cluster = office.cluster(Mode::Require).await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    new_family(&cluster.nodes[1]).await;
    let mut names = named(&cluster).await;
    names.sort();
    assert_eq!(names, ["node0.example", "node1.example", "node2.example"]);

    let node = &cluster.nodes[0];
    let address = &cluster.places[0].addr;
    let id = node.cluster();
    let others = |at: usize| cluster.nodes[at].id();
    let with = |port: Arc<Port>| -> Arc<dyn Connector> {
        Arc::new(With(Dial::members(port, Arc::new(AnyCaller))))
    };
    let second = office.port("node1.example", Mode::Require);
    let right = answer_to(with(Arc::clone(&second)), id, others(1), node, address).await;
    assert_eq!(right, "applied: true");
    for (who, connector, cluster, from, words) in [
        ("nobody", Arc::new(TcpConnector) as Arc<dyn Connector>, id, others(1), ""),
        ("a stranger", with(stranger.port("node1.example", Mode::Require)), id, others(1), ""),
        (
            "another member",
            with(Arc::clone(&second)),
            id,
            others(2),
            "is registered as node2.example",
        ),
        (
            "a new one",
            with(office.port("node9.example", Mode::Require)),
            id,
            others(2),
            "is registered as node2.example",
        ),
        ("another cluster", with(second), ClusterId([9; 16]), others(1), "belongs to cluster"),
    ] {
        let answer = answer_to(connector, cluster, from, node, address).await;
        assert!(!answer.starts_with("applied") && answer.contains(words), "{who}: {answer}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_required_only_once_all_members_have_shown_that_they_speak_it() {
    let office = Office::new();
    let mut cluster = Cluster::start(3).await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    let port = |at: usize, mode| Some(office.port(&format!("node{at}.example"), mode));
    let refused = cluster.try_restart(0, |seams| seams.tls = port(0, Mode::Require)).await;
    match refused {
        Err(StartError::Config(words)) => {
            assert!(words.contains("has not presented a certificate of its own yet"), "{words}");
        }
        other => panic!("it started: {:?}", other.is_ok()),
    }
    for mode in [Mode::Prefer, Mode::Require] {
        for at in 0..3 {
            cluster.try_restart(at, |seams| seams.tls = port(at, mode)).await.unwrap();
            // Peers still reach the restarted node, with or without TLS.
            new_family(&cluster.nodes[at]).await;
        }
        named(&cluster).await;
    }
    let renamed = Some(office.port("other.example", Mode::Require));
    let Err(StartError::Config(why)) =
        cluster.try_restart(0, |seams| seams.tls.clone_from(&renamed)).await
    else {
        panic!("it started under a name that nobody knows");
    };
    assert!(why.contains("this node is registered as node0.example"), "{why}");
    for at in 0..3 {
        let name = if at == 0 { "other.example".to_owned() } else { format!("node{at}.example") };
        let port = Some(office.port(&name, Mode::Prefer));
        cluster.try_restart(at, |seams| seams.tls.clone_from(&port)).await.unwrap();
    }
    let until = deadline();
    while !named(&cluster).await.contains(&"other.example".to_owned()) {
        pause(until).await;
    }
    cluster.stop().await;
}
