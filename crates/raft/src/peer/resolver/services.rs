//! Looks up SRV records, which the C library's resolver doesn't support. Queries the name servers
//! in `/etc/resolv.conf`, one after the other, over UDP, and over TCP if the answer is too long.
//! The name is used unchanged: no search list, no cache.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use jeton_storage::disk::{Disk as _, RealDisk};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::host::random::random;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Timeout for each name server.
const DNS_QUERY_TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum size of a UDP response.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// The name servers of this machine.
pub(super) fn name_servers() -> io::Result<Vec<SocketAddr>> {
    let text = RealDisk.open_to_read(Path::new(RESOLV_CONF))?.read_all()?;
    Ok(parse_resolv_conf(&String::from_utf8_lossy(&text)))
}

fn parse_resolv_conf(resolv_conf: &str) -> Vec<SocketAddr> {
    let servers = resolv_conf.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        if fields.next()? != "nameserver" {
            return None;
        }
        let address = fields.next()?;
        Some(SocketAddr::new(address.parse().ok()?, DNS_PORT))
    });
    servers.collect()
}

/// Returns the hosts and ports in the SRV records of `name`, from the first name server that
/// responds successfully.
pub(super) async fn look_up(servers: &[SocketAddr], name: &str) -> io::Result<Vec<(String, u16)>> {
    let mut error = io::Error::other("there is no name server in /etc/resolv.conf");
    for server in servers {
        match timeout(DNS_QUERY_TIMEOUT, query_server(*server, name)).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(failed)) => error = failed,
            Err(_) => error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(error)
}

/// A parsed DNS response.
enum DnsResponse {
    Found(Vec<(String, u16)>),
    /// The response was truncated.
    Truncated,
    /// The packet is not a response to this query.
    Unrelated,
}

async fn query_server(server: SocketAddr, name: &str) -> io::Result<Vec<(String, u16)>> {
    let id = u16::from_ne_bytes(random()?);
    let query = encode_query(id, name)?;

    // Query over UDP first.
    let local_ip: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((local_ip, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;

    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = socket.recv(&mut response).await?;
        match parse_response(id, &response[..length])? {
            DnsResponse::Found(found) => return Ok(found),
            DnsResponse::Truncated => break,
            DnsResponse::Unrelated => {}
        }
    }

    // The response was truncated, so retry over TCP, where each message has a two-byte length
    // prefix.
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &query].concat()).await?;

    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    match parse_response(id, &response)? {
        DnsResponse::Found(found) => Ok(found),
        DnsResponse::Truncated | DnsResponse::Unrelated => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn encode_query(id: u16, name: &str) -> io::Result<Vec<u8>> {
    let name = Name::new(name.trim_end_matches('.')).map_err(io::Error::other)?;
    let mut packet = Packet::new_query(id);
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let mdns_unicast = false;
    packet.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), mdns_unicast));
    packet.build_bytes_vec().map_err(io::Error::other)
}

fn parse_response(id: u16, response: &[u8]) -> io::Result<DnsResponse> {
    let packet = Packet::parse(response).map_err(io::Error::other)?;
    if packet.id() != id || !packet.has_flags(PacketFlag::RESPONSE) {
        return Ok(DnsResponse::Unrelated);
    }
    if packet.has_flags(PacketFlag::TRUNCATION) {
        return Ok(DnsResponse::Truncated);
    }
    if packet.rcode() != RCODE::NoError {
        return Err(io::Error::other(format!("the name server answered {:?}", packet.rcode())));
    }

    let services = packet.answers.iter().filter_map(|record| match &record.rdata {
        RData::SRV(service) => Some((service.target.to_string(), service.port)),
        _ => None,
    });
    Ok(DnsResponse::Found(services.collect()))
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;
    use tokio::net::TcpListener;

    use super::*;

    /// Builds a response with three nodes, or a truncated response.
    fn reply(query: &[u8], truncated: bool) -> Vec<u8> {
        let packet = Packet::parse(query).unwrap();
        let name = packet.questions[0].qname.clone();
        assert_eq!(name.to_string(), "_peer._tcp.jeton");
        let mut reply = packet.into_reply();
        if truncated {
            reply.set_flags(PacketFlag::TRUNCATION);
            return reply.build_bytes_vec().unwrap();
        }

        for (host, port) in [("a.jeton", 1), ("b.jeton", 2), ("c.jeton", 3)] {
            let target = Name::new(host).unwrap();
            let data = RData::SRV(SRV { priority: 0, weight: 0, port, target });
            reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, data));
        }
        reply.build_bytes_vec().unwrap()
    }

    #[tokio::test]
    async fn truncated_srv_response_is_retried_over_tcp() {
        for truncated in [false, true] {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let server = tcp.local_addr().unwrap();
            let udp = UdpSocket::bind(server).await.unwrap();

            let server_task = tokio::spawn(async move {
                let mut query = vec![0; 512];
                let (length, from) = udp.recv_from(&mut query).await.unwrap();
                udp.send_to(&reply(&query[..length], truncated), from).await.unwrap();
                if truncated {
                    let (mut stream, _) = tcp.accept().await.unwrap();
                    let mut query = vec![0; usize::from(stream.read_u16().await.unwrap())];
                    stream.read_exact(&mut query).await.unwrap();
                    let reply = reply(&query, false);
                    stream.write_u16(reply.len() as u16).await.unwrap();
                    stream.write_all(&reply).await.unwrap();
                }
            });

            // The first server is unreachable.
            let unreachable_server =
                UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
            let srv_targets =
                look_up(&[unreachable_server, server], "_peer._tcp.jeton.").await.unwrap();
            let hosts = [("a.jeton", 1), ("b.jeton", 2), ("c.jeton", 3)];
            assert_eq!(srv_targets, hosts.map(|(host, port)| (host.to_owned(), port)));
            server_task.await.unwrap();
        }
    }

    #[test]
    fn name_servers_are_parsed_from_resolv_conf() {
        let text =
            "# mine\nsearch x\nnameserver 10.0.0.2\nnameserver fd00::2 # two\nnameserver ?\n";
        let servers = parse_resolv_conf(text);
        assert_eq!(servers, ["10.0.0.2:53".parse().unwrap(), "[fd00::2]:53".parse().unwrap()]);
    }
}
