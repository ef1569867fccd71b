//! Reports the node's state to a service manager by systemd's notify protocol (`sd_notify(3)`): why
//! it doesn't serve yet, that it serves, that it reloads its configuration, that it stops.
//!
//! A node that waits for other nodes counts as started after [`START_TIME`]. Otherwise `systemctl
//! restart` would never return on the first node after a full stop, and a script never come to the
//! second one.
//!
//! Without `NOTIFY_SOCKET` in the environment nothing happens. A manager that doesn't read its
//! socket never blocks the node, and a crash leaves nothing behind.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::future::pending;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

/// The variable with the address of the manager's socket.
const SOCKET: &str = "NOTIFY_SOCKET";
/// How long a start may take for the manager, and so for the command that waits for it.
const START_TIME: Duration = Duration::from_secs(30);
/// How long a manager may take to make room for a message.
const SEND_TIME: Duration = Duration::from_secs(1);

/// The socket on which the service manager receives notifications, if there is one.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<UnixDatagram>,
    /// Whether the manager takes the node for started. Messages about a reload would imply that,
    /// too.
    knows: AtomicBool,
}

impl ServiceManager {
    /// Connects to the manager that started this process, if it wants messages.
    pub fn of_environment() -> Self {
        let socket = std::env::var_os(SOCKET).filter(|name| !name.is_empty()).and_then(|name| {
            let connected = connect(&name);
            connected.inspect_err(|error| warn!(%error, ?name, "can't use {SOCKET}")).ok()
        });
        Self { socket, knows: AtomicBool::new(false) }
    }

    /// Reports why the node doesn't serve yet, and then that it serves; after [`START_TIME`] that
    /// it has started, in any case.
    pub async fn follow(&self, mut why_not: watch::Receiver<Option<String>>) -> Infallible {
        let started = sleep(START_TIME);
        tokio::pin!(started);
        loop {
            let Some(why) = why_not.borrow_and_update().clone() else { break };
            self.notify(&format!("STATUS={why}"));
            tokio::select! {
                changed = why_not.changed() => if changed.is_err() {
                    return pending().await;
                },
                () = &mut started, if !self.knows.load(Ordering::Relaxed) => {
                    self.knows.store(true, Ordering::Relaxed);
                    self.notify("READY=1");
                }
            }
        }
        self.knows.store(true, Ordering::Relaxed);
        self.notify("READY=1\nSTATUS=");
        pending().await
    }

    /// Reloads the configuration, and reports its beginning and end.
    pub fn reloading(&self, reload: impl FnOnce()) {
        let now = clock_gettime(ClockId::Monotonic);
        let now_us = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
        if self.knows.load(Ordering::Relaxed) {
            self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={now_us}"));
        }
        reload();
        if self.knows.load(Ordering::Relaxed) {
            self.notify("READY=1");
        }
    }

    /// Reports that the node is stopping.
    pub fn stopping(&self) {
        self.knows.store(false, Ordering::Relaxed);
        self.notify("STOPPING=1");
    }

    fn notify(&self, message: &str) {
        if let Some(socket) = &self.socket
            && let Err(error) = socket.send(message.as_bytes())
        {
            warn!(%error, message, "the service manager could not be notified");
        }
    }
}

fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIME))?;
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        socket.connect_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?;
        return Ok(socket);
    }
    socket.connect(name)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_waits_for_others_counts_as_started_after_a_while() {
        let (socket, manager) = UnixDatagram::pair().unwrap();
        manager.set_nonblocking(true).unwrap();
        let received = || {
            let mut message = [0; 100];
            let length = manager.recv(&mut message).ok()?;
            Some(String::from_utf8_lossy(&message[..length]).into_owned())
        };
        let node = ServiceManager { socket: Some(socket), knows: AtomicBool::new(false) };
        let (why_not, followed) = watch::channel(Some("waits".to_owned()));
        let mut following = std::pin::pin!(node.follow(followed));
        assert!(timeout(START_TIME / 2, &mut following).await.is_err());
        assert_eq!([received(), received()], [Some("STATUS=waits".to_owned()), None]);
        assert!(timeout(START_TIME, &mut following).await.is_err());
        assert_eq!(received().as_deref(), Some("READY=1"));
        assert_eq!(received().as_deref(), Some("STATUS=waits"));
        why_not.send(None).unwrap();
        assert!(timeout(START_TIME, &mut following).await.is_err());
        assert_eq!([received(), received()], [Some("READY=1\nSTATUS=".to_owned()), None]);
    }
}
