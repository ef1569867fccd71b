//! Emulates `SENTINEL` and `CLUSTER`, so that clients in those modes discover all nodes.
//!
//! Every node can serve every command. So each node reports itself as the master of all keys, and
//! the other nodes as sentinels or replicas. If a node fails, its clients ask another node, which
//! then reports itself as the master.

use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::reply::RedisReply;

use super::handshake::{map_reply, text};
use super::{CommandResult, RedisConnectionState};

/// The master names that `SENTINEL MASTERS` lists. Other subcommands accept any name.
const MASTER_NAMES: [&str; 2] = ["jeton", "mymaster"];
/// The number of hash slots in a Redis cluster.
const HASH_SLOTS: i64 = 16_384;

/// A node's id in Redis' format, and the address at which clients reach the node.
struct NodeAddress {
    id: String,
    host: String,
    port: i64,
}

impl NodeAddress {
    fn parse(node: u64, address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Some(Self { id: format!("{node:040x}"), host, port: port.parse().ok()? })
    }

    fn to_slots_entry(&self) -> RedisReply {
        let host = text(&*self.host);
        let port = RedisReply::Int(self.port);
        RedisReply::List(vec![host, port, text(&*self.id), RedisReply::List(Vec::new())])
    }

    fn to_shards_entry(&self, role: &str) -> RedisReply {
        map_reply([
            ("id", text(&*self.id)),
            ("port", RedisReply::Int(self.port)),
            ("ip", text(&*self.host)),
            ("endpoint", text(&*self.host)),
            ("role", text(role)),
            ("replication-offset", RedisReply::Int(1)),
            ("health", text("online")),
        ])
    }

    /// Formats a line of `CLUSTER NODES`. `flags` ends with the master's id, or `-` for a master.
    /// The fixed `0 0 1` stands for the last ping, the last pong and the config epoch.
    fn to_nodes_line(&self, flags: &str, slots: &str) -> String {
        let Self { id, host, port } = self;
        // Clients expect a port for the cluster bus. The offset is Redis' convention.
        let bus_port = port + 10_000;
        format!("{id} {host}:{port}@{bus_port} {flags} 0 0 1 connected{slots}\n")
    }

    fn to_sentinel_entry(&self, name: &str, flags: &str, other_sentinels: usize) -> RedisReply {
        map_reply([
            ("name", text(name)),
            ("ip", text(&*self.host)),
            ("port", text(self.port.to_string())),
            ("runid", text(&*self.id)),
            ("flags", text(flags)),
            ("num-other-sentinels", text(other_sentinels.to_string())),
            ("quorum", text("1")),
        ])
    }
}

impl RedisConnectionState {
    /// Returns the addresses of this node and of the other members.
    fn node_addresses(&self) -> Result<(NodeAddress, Vec<NodeAddress>), RedisError> {
        let status = self.server.services_if_serving()?.node.status();
        if !status.ready() {
            let message = "LOADING this node can't answer now: use another one";
            return Err(RedisError::new(message));
        }

        let mut local_node = None;
        let mut other_nodes = Vec::new();
        for member in &status.members {
            let address = NodeAddress::parse(member.id, &member.member.client_addr);
            if member.id == status.node {
                local_node = address
            } else {
                other_nodes.extend(address)
            }
        }

        let message = "ERR this node has no address for clients: set client_advertise";
        Ok((local_node.ok_or_else(|| RedisError::new(message))?, other_nodes))
    }

    /// Returns the reply to `WAIT`, which is the size of a majority minus one. Every acknowledged
    /// write is on the disks of at least that many other nodes.
    pub(crate) fn durable_replicas(&self) -> Result<usize, RedisError> {
        let status = self.server.services_if_serving()?.node.status();
        Ok(status.members.iter().filter(|member| member.voter).count() / 2)
    }

    pub(crate) fn cluster(&self, subcommand: &str, args: &[Bytes]) -> CommandResult {
        let (local, others) = self.node_addresses()?;
        let all_slots = || [0, HASH_SLOTS - 1].map(RedisReply::Int);
        Ok(match subcommand {
            "slots" => {
                let nodes = std::iter::once(&local).chain(&others).map(NodeAddress::to_slots_entry);
                RedisReply::List(vec![RedisReply::List(
                    all_slots().into_iter().chain(nodes).collect(),
                )])
            }
            "shards" => {
                let replicas = others.iter().map(|node| node.to_shards_entry("replica"));
                let nodes = std::iter::once(local.to_shards_entry("master")).chain(replicas);
                RedisReply::List(vec![map_reply([
                    ("slots", RedisReply::List(all_slots().to_vec())),
                    ("nodes", RedisReply::List(nodes.collect())),
                ])])
            }
            "nodes" => {
                let slot_range = format!(" 0-{}", HASH_SLOTS - 1);
                let mut lines = local.to_nodes_line("myself,master -", &slot_range);
                let replica_flags = format!("slave {}", local.id);
                for node in &others {
                    lines.push_str(&node.to_nodes_line(&replica_flags, ""));
                }
                text(lines)
            }
            "info" => text(format!(
                "cluster_state:ok\r\ncluster_slots_assigned:{HASH_SLOTS}\r\n\
                 cluster_known_nodes:{}\r\n\
                 cluster_size:1\r\n",
                others.len() + 1
            )),
            "myid" => text(local.id),
            "countkeysinslot" | "keyslot" if !args.is_empty() => RedisReply::Int(0),
            _ => return Err(RedisError::new("ERR unknown subcommand of CLUSTER")),
        })
    }

    pub(crate) fn sentinel(&self, subcommand: &str, args: &[Bytes]) -> CommandResult {
        let (local, others) = self.node_addresses()?;
        let other_node_count = others.len();
        Ok(match subcommand {
            "get-master-addr-by-name" => {
                RedisReply::List(vec![text(local.host), text(local.port.to_string())])
            }
            "master" => {
                let name = args
                    .first()
                    .map_or(MASTER_NAMES[0].into(), |name| String::from_utf8_lossy(name));
                local.to_sentinel_entry(&name, "master", other_node_count)
            }
            // redis-py searches this list for its configured master name.
            "masters" => RedisReply::List(
                MASTER_NAMES
                    .map(|name| local.to_sentinel_entry(name, "master", other_node_count))
                    .into(),
            ),
            "sentinels" => {
                let other_sentinels = others
                    .iter()
                    .map(|node| node.to_sentinel_entry(&node.id, "sentinel", other_node_count));
                RedisReply::List(other_sentinels.collect())
            }
            "slaves" | "replicas" => RedisReply::List(Vec::new()),
            _ => return Err(RedisError::new("ERR unknown subcommand of SENTINEL")),
        })
    }
}
