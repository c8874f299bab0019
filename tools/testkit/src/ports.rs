//! Loopback ports for the servers that tests start.
//!
//! Tests run in parallel processes, and stop and restart their servers. A port that is merely free at one moment may
//! therefore belong to another test, so each port is reserved with a file lock until the test's process ends.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{env, io};

/// Below the ports of `quipu network up`, and below those that the system gives to outgoing connections.
/// Browsers and Node.js refuse some ports, of which 10080 is the highest.
const PORTS: Range<u16> = 10_081..20_000;

/// Returns an address on 127.0.0.1 whose port is free for UDP and TCP. No other test gets it while this process runs.
///
/// # Panics
/// If no port is free, or the lock files cannot be created.
#[must_use]
pub fn reserve_address() -> SocketAddr {
    static LOCKS: Mutex<Vec<File>> = Mutex::new(Vec::new());
    // One directory for each user, who may be unable to write to another's.
    let dir = env::temp_dir().join(format!("quipu-test-ports-{}", env::var("USER").unwrap_or_default()));
    // A random start avoids the ports that a killed test's servers may still be closing.
    let skipped = usize::try_from(RandomState::new().hash_one(()) >> 32).unwrap_or(0);
    let ports = PORTS.cycle().skip(skipped.checked_rem(PORTS.len()).unwrap_or(0));
    match reserve_first(&dir, ports.take(PORTS.len())) {
        Ok((address, lock)) => {
            LOCKS.lock().unwrap_or_else(PoisonError::into_inner).push(lock);
            address
        }
        Err(error) => panic!("cannot reserve a port with a lock in {}: {error}", dir.display()),
    }
}

/// Reserves the first of `ports` that is free and has no locked file in `dir`. Closing the returned file releases it.
///
/// # Errors
/// If none is, or `dir` cannot be written.
pub fn reserve_first(dir: &Path, ports: impl IntoIterator<Item = u16>) -> io::Result<(SocketAddr, File)> {
    fs::create_dir_all(dir)?;
    for port in ports {
        let lock = File::create(dir.join(port.to_string()))?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if lock.try_lock().is_ok() && UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok() {
            return Ok((address, lock));
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}
