//! Reports the node's state to a service manager with systemd's notify protocol (`sd_notify(3)`):
//! not ready (with the reason), ready, reloading or stopping.
//!
//! A node that is still waiting for its peers is reported as started after [`STARTUP_TIMEOUT`].
//! Otherwise, if all nodes were stopped, `systemctl restart` would block forever on the first node,
//! and a script would never get to start the peers that this node is waiting for.
//!
//! If `NOTIFY_SOCKET` is not set, no notifications are sent. Sending has a timeout, so a manager
//! that doesn't read its socket can't hang the node. The node creates no socket file that a crash
//! could leave behind.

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
const SOCKET_ENV_VAR: &str = "NOTIFY_SOCKET";
/// The time after which the node is reported as started even if it is not ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for sending a notification while the manager's socket is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The socket on which the service manager receives notifications, if there is one.
#[derive(Debug)]
pub struct ServiceManager {
    socket: Option<UnixDatagram>,
    /// Whether `READY=1` has been sent. Until then, configuration reloads are not reported. The end
    /// of a reload is also signalled by `READY=1`, which systemd would mistake for the end of
    /// startup.
    ready_sent: AtomicBool,
}

impl ServiceManager {
    /// Connects to the socket in `NOTIFY_SOCKET`, if that variable is set.
    pub fn from_env() -> Self {
        let mut socket = None;
        if let Some(name) = std::env::var_os(SOCKET_ENV_VAR)
            && !name.is_empty()
        {
            match connect(&name) {
                Ok(connected) => socket = Some(connected),
                Err(error) => warn!(%error, ?name, "can't use {SOCKET_ENV_VAR}"),
            }
        }
        Self { socket, ready_sent: AtomicBool::new(false) }
    }

    /// Keeps the service's status text set to the reason why the node is not ready. Sends `READY=1`
    /// when the node becomes ready, or after [`STARTUP_TIMEOUT`] at the latest. Never returns.
    pub async fn report_readiness(
        &self,
        mut not_ready_reason: watch::Receiver<Option<String>>,
    ) -> Infallible {
        let startup_timer = sleep(STARTUP_TIMEOUT);
        tokio::pin!(startup_timer);

        loop {
            let Some(reason) = not_ready_reason.borrow_and_update().clone() else { break };
            self.notify(&format!("STATUS={reason}"));
            tokio::select! {
                changed = not_ready_reason.changed() => if changed.is_err() {
                    // The sender is gone, so there will be nothing more to report.
                    return pending().await;
                },
                () = &mut startup_timer, if !self.ready_sent.load(Ordering::Relaxed) => {
                    self.ready_sent.store(true, Ordering::Relaxed);
                    self.notify("READY=1");
                }
            }
        }

        // The node is ready. The empty `STATUS=` clears the status text.
        self.ready_sent.store(true, Ordering::Relaxed);
        self.notify("READY=1\nSTATUS=");
        pending().await
    }

    /// Calls `reload`, and notifies the manager before and after.
    pub fn notify_reload(&self, reload: impl FnOnce()) {
        let now = clock_gettime(ClockId::Monotonic);
        let now_us = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
        // The protocol requires a monotonic timestamp with `RELOADING=1`.
        if self.ready_sent.load(Ordering::Relaxed) {
            self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={now_us}"));
        }

        reload();
        if self.ready_sent.load(Ordering::Relaxed) {
            self.notify("READY=1");
        }
    }

    /// Reports that the node is stopping. A later reload then no longer reports it as ready.
    pub fn notify_stopping(&self) {
        self.ready_sent.store(false, Ordering::Relaxed);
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
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;

    // A leading `@` denotes a socket in Linux's abstract namespace.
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
    async fn systemd_is_notified_when_the_startup_timeout_passes() {
        let (socket, manager) = UnixDatagram::pair().unwrap();
        manager.set_nonblocking(true).unwrap();
        let receive = || {
            let mut message = [0; 100];
            let length = manager.recv(&mut message).ok()?;
            Some(String::from_utf8_lossy(&message[..length]).into_owned())
        };
        let node = ServiceManager { socket: Some(socket), ready_sent: AtomicBool::new(false) };
        let (not_ready_reason, receiver) = watch::channel(Some("waits".to_owned()));
        let mut reporter = std::pin::pin!(node.report_readiness(receiver));

        // Before `STARTUP_TIMEOUT`, the node sends only its status text, and not `READY=1`.
        assert!(timeout(STARTUP_TIMEOUT / 2, &mut reporter).await.is_err());
        assert_eq!([receive(), receive()], [Some("STATUS=waits".to_owned()), None]);

        // After `STARTUP_TIMEOUT`, the node sends `READY=1` although it is still not ready.
        assert!(timeout(STARTUP_TIMEOUT, &mut reporter).await.is_err());
        assert_eq!(receive().as_deref(), Some("READY=1"));
        assert_eq!(receive().as_deref(), Some("STATUS=waits"));

        // Once the node is ready, the status is cleared.
        not_ready_reason.send(None).unwrap();
        assert!(timeout(STARTUP_TIMEOUT, &mut reporter).await.is_err());
        assert_eq!([receive(), receive()], [Some("READY=1\nSTATUS=".to_owned()), None]);
    }
}
