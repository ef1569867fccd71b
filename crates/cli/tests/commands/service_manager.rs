//! Tests the notifications that a server sends to its service manager.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Stdio;

use jeton_nodes::node::NodePlace;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::TEST_TIMEOUT;
use super::user_input::command;

/// The service manager's end of the notification socket. Reads block.
struct ServiceManager(UnixDatagram);

impl ServiceManager {
    fn new(socket: std::io::Result<UnixDatagram>) -> Self {
        let socket = socket.expect("the socket can be bound");
        socket.set_read_timeout(Some(TEST_TIMEOUT)).expect("the read timeout can be set");
        Self(socket)
    }

    /// Receives the next notification.
    fn next_message(&self) -> String {
        let mut message = [0; 4_096];
        let length = self.0.recv(&mut message).expect("a notification arrives in time");
        String::from_utf8(message[..length].to_vec()).expect("UTF-8")
    }

    /// Receives the next notification that is not just a `STATUS` update.
    fn next_state_change(&self) -> String {
        loop {
            let message = self.next_message();
            if !message.starts_with("STATUS=") {
                return message;
            }
        }
    }
}

/// Starts a server that sends its notifications to `socket`.
fn spawn_server(socket: &str, dir: &tempfile::TempDir, extra_args: &[&str]) -> Child {
    let place = NodePlace::new(dir.path().join("data")).expect("free ports");
    let mut server = command(&[], &[("NOTIFY_SOCKET", socket)]);
    server.args(place.args(extra_args));
    server.stderr(Stdio::piped()).spawn().expect("jeton starts")
}

fn send_signal(server: &Child, send_signal: Signal) {
    let pid = server.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("still running");
    kill_process(pid, send_signal).expect("the server can be signalled");
}

#[tokio::test]
async fn manager_is_notified_of_start_reload_and_stop() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = ServiceManager::new(UnixDatagram::bind(&path));
    let mut server = spawn_server(path.to_str().unwrap(), &dir, &[]);
    assert_eq!(manager.next_state_change(), "READY=1\nSTATUS=");

    send_signal(&server, Signal::HUP);
    let reload_message = manager.next_message();
    let since_boot = reload_message.strip_prefix("RELOADING=1\nMONOTONIC_USEC=");
    assert!(since_boot.is_some_and(|us| us.parse::<u64>().is_ok()), "{reload_message}");
    assert_eq!(manager.next_message(), "READY=1");

    send_signal(&server, Signal::TERM);
    assert_eq!(manager.next_message(), "STOPPING=1");
    assert!(server.wait().await.unwrap().success());
}

#[tokio::test]
async fn server_without_a_cluster_stays_unready_after_a_reload() {
    let dir = tempfile::tempdir().unwrap();
    let socket_name = format!("jeton-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&socket_name).unwrap();
    let manager = ServiceManager::new(UnixDatagram::bind_addr(&address));

    // With `--bootstrap-expect 0`, the server waits for `cluster init` and is not ready.
    let mut server = spawn_server(&format!("@{socket_name}"), &dir, &["--bootstrap-expect", "0"]);
    while !manager.next_message().contains("cluster init") {}

    send_signal(&server, Signal::HUP);
    let mut log = BufReader::new(server.stderr.take().unwrap()).lines();
    while !log.next_line().await.unwrap().expect("the server is running").contains("was reloaded") {
    }

    // The reload must not have sent `READY=1`, so the next state change is the shutdown.
    send_signal(&server, Signal::TERM);
    assert_eq!(manager.next_state_change(), "STOPPING=1");
    assert!(server.wait().await.unwrap().success());
}
