//! The data directory and the ports of one node, and the command line that follows from them.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::ports::free_address;
use crate::process::{Process, ProcessSpec};

/// Where one node keeps its data, and where it listens.
#[derive(Debug, Clone)]
pub struct NodePlace {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The address of the client port.
    pub client: SocketAddr,
    /// The address of the peer port.
    pub peer: SocketAddr,
}

impl NodePlace {
    /// Reserves two loopback ports for a node with this data directory.
    pub fn new(data_dir: impl Into<PathBuf>) -> Result<Self> {
        Ok(Self { data_dir: data_dir.into(), client: free_address()?, peer: free_address()? })
    }

    /// Returns the client address, as clients take it.
    pub fn endpoint(&self) -> String {
        self.client.to_string()
    }

    /// Returns the arguments of `jeton` that run the node, followed by `flags`. This is for a test
    /// that needs its own pipes or environment.
    pub fn args(&self, flags: &[&str]) -> Vec<OsString> {
        let mut args = vec!["server".into(), "--data-dir".into(), self.data_dir.clone().into()];
        args.extend(["--client-listen".into(), self.client.to_string().into()]);
        args.extend(["--peer-listen".into(), self.peer.to_string().into()]);
        args.extend(flags.iter().map(OsString::from));
        args
    }

    /// Starts the node with the program `binary`. Its output is appended to the file `log`.
    pub fn start(&self, binary: &Path, flags: &[&str], log: &Path) -> Result<Process> {
        let binary = binary.to_owned();
        let args = self.args(flags);
        Process::start(ProcessSpec { binary, args, log: log.to_owned(), network: None })
    }
}
