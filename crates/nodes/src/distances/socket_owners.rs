//! Finds the process that has opened a TCP connection on loopback.
//!
//! Reading the kernel's table of sockets is slow, so concurrent lookups share one read. Otherwise
//! they delay each other until the nodes time out and reconnect, which causes yet more lookups.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The state of a closed socket. Most lines of a busy machine's table have it.
const TIME_WAIT: &str = "06";

/// The local and the remote port of a socket.
type Ports = (u16, u16);

/// Looks up the owners of sockets.
#[derive(Default)]
pub(super) struct SocketOwners(Mutex<SocketTable>);

#[derive(Default)]
struct SocketTable {
    /// When the latest read began.
    read_at: Option<Instant>,
    /// Each open socket, with the name that it has among a process's file descriptors.
    sockets: Vec<(Ports, PathBuf)>,
}

impl SocketOwners {
    /// Returns the index in `pids` of the process that has the socket open. The call blocks.
    pub(super) fn find(&self, ports: Ports, pids: &[u32]) -> io::Result<Option<usize>> {
        let called_at = Instant::now();
        let mut table = self.0.lock();
        if table.read_at <= Some(called_at) {
            let read_at = Some(Instant::now());
            let text = std::fs::read_to_string("/proc/net/tcp")?;
            let sockets = text.lines().filter_map(parse_open_socket).collect();
            *table = SocketTable { read_at, sockets };
        }

        let mut matches = table.sockets.iter().filter(|(other, _)| *other == ports);
        Ok(matches.find_map(|(_, name)| pids.iter().position(|pid| has_open(*pid, name))))
    }
}

fn parse_open_socket(line: &str) -> Option<(Ports, PathBuf)> {
    let mut columns = line.split_ascii_whitespace();
    let local = columns.nth(1)?;
    let remote = columns.next()?;
    if columns.next()? == TIME_WAIT {
        return None;
    }

    let inode = columns.nth(5)?;
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    Some(((port(local)?, port(remote)?), format!("socket:[{inode}]").into()))
}

fn has_open(pid: u32, name: &Path) -> bool {
    // The process may have ended.
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target == name))
}
