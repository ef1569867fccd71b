//! Finds unused loopback ports.
//!
//! They are below the range that the kernel uses for outgoing connections. So a restarted node
//! finds its port still free.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail};

const FIRST_PORT: u32 = 15_000;
const PORT_COUNT: u32 = 16_000;

/// Number of ports that this process has tried. Processes start at different ports, so that they
/// find a free one soon.
static PORTS_TRIED: AtomicU32 = AtomicU32::new(0);

/// One socket for each address that this process was given. Nothing is sent over them: they keep
/// other processes from taking an address before a node listens there.
static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Returns a loopback address that is free now. No process gets it again while this one runs.
pub fn free_address() -> Result<SocketAddr> {
    let start = std::process::id().wrapping_mul(331);
    for _ in 0..PORT_COUNT {
        let step = PORTS_TRIED.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(FIRST_PORT + start.wrapping_add(step) % PORT_COUNT)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if reserve(address) {
            return Ok(address);
        }
    }
    bail!("no free loopback port between {FIRST_PORT} and {}", FIRST_PORT + PORT_COUNT)
}

fn reserve(address: SocketAddr) -> bool {
    let Ok(reservation) = UdpSocket::bind(address) else { return false };
    let free = TcpListener::bind(address).is_ok();
    if free {
        RESERVED.lock().unwrap_or_else(PoisonError::into_inner).push(reservation);
    }
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_differ_and_can_be_bound() {
        let a = free_address().unwrap();
        let b = free_address().unwrap();
        assert_ne!(a, b);
        let first = TcpListener::bind(a).unwrap();
        let second = TcpListener::bind(b).unwrap();
        assert_eq!(first.local_addr().unwrap(), a);
        assert_eq!(second.local_addr().unwrap(), b);
    }
    #[test]
    fn address_is_reserved_before_anything_listens_on_it() {
        let address = free_address().unwrap();
        assert!(!reserve(address));
        assert!(TcpListener::bind(address).is_ok());
    }
}
