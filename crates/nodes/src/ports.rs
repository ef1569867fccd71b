//! Finds unused loopback ports.
//!
//! The ports are below the kernel's ephemeral range, so no outgoing connection can take the port of
//! a node while that node restarts.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, bail};

const FIRST_PORT: u32 = 15_000;
const PORT_COUNT: u32 = 16_000;
/// The distance between the first ports that processes with consecutive ids try.
const PORT_STRIDE_PER_PID: u32 = 331;

/// The number of ports that this process has tried so far. The next search continues after them.
static PORTS_TRIED: AtomicU32 = AtomicU32::new(0);

/// A UDP socket for each address that [`free_address`] has returned. The sockets carry no traffic.
/// They act as locks, so that other test processes don't pick an address before its node listens
/// there.
static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Returns a free loopback address, and reserves it against all other callers of this function
/// until this process exits.
pub fn free_address() -> Result<SocketAddr> {
    // Each process starts its search at a different port, which makes collisions rare.
    let first_port_offset = std::process::id().wrapping_mul(PORT_STRIDE_PER_PID);
    for _ in 0..PORT_COUNT {
        let attempt_number = PORTS_TRIED.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(
            FIRST_PORT + first_port_offset.wrapping_add(attempt_number) % PORT_COUNT,
        )?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if reserve_address(address) {
            return Ok(address);
        }
    }
    bail!("no free loopback port between {FIRST_PORT} and {}", FIRST_PORT + PORT_COUNT)
}

/// Reserves `address` if both its UDP port and its TCP port are free. Returns whether they were.
fn reserve_address(address: SocketAddr) -> bool {
    let Ok(reservation) = UdpSocket::bind(address) else { return false };
    let is_free = TcpListener::bind(address).is_ok();
    if is_free {
        RESERVED.lock().unwrap_or_else(PoisonError::into_inner).push(reservation);
    }
    is_free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_differ_and_can_be_bound() {
        let first_address = free_address().unwrap();
        let second_address = free_address().unwrap();
        assert_ne!(first_address, second_address);

        let first = TcpListener::bind(first_address).unwrap();
        let second = TcpListener::bind(second_address).unwrap();
        assert_eq!(first.local_addr().unwrap(), first_address);
        assert_eq!(second.local_addr().unwrap(), second_address);
    }

    #[test]
    fn address_is_reserved_before_anything_listens_on_it() {
        let address = free_address().unwrap();
        assert!(!reserve_address(address));
        assert!(TcpListener::bind(address).is_ok());
    }
}
