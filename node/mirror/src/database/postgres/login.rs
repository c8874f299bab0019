//! Tries each address of each host in turn, as libpq does. The driver's own loop has no time limit for TLS and the login.

use std::net::IpAddr;

use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::Client;

use super::errors::classify_login;
use crate::database::{Result, tls};
use crate::error::MirrorError;
use crate::target::{Host, Server};

/// Connects to the first available address. A refusal, such as a wrong password, ends the search.
pub(super) async fn to_any_host(server: &Server, has_had_tables: bool) -> Result<Client> {
    let mut failures = Vec::new();
    for host in &server.hosts {
        let mut note = |error| match error {
            MirrorError::Unavailable(cause) => {
                failures.push(format!("{host}: {cause}"));
                Ok(())
            }
            error => Err(error),
        };
        let addresses = in_time(server, resolve(host)).await;
        for address in addresses.or_else(|error| note(error).map(|()| Vec::new()))? {
            match in_time(server, log_in(server, host, address, has_had_tables)).await {
                Ok(client) => return Ok(client),
                Err(error) => note(error)?,
            }
        }
    }
    failures.dedup();
    Err(MirrorError::Unavailable(failures.join("; ")))
}

async fn in_time<T>(server: &Server, work: impl Future<Output = Result<T>>) -> Result<T> {
    let limit = server.connect_timeout;
    let stalled = |_| MirrorError::Unavailable(format!("the server did not answer within {} s", limit.as_secs()));
    timeout(limit, work).await.map_err(stalled)?
}

/// A Unix socket has the one address `None`.
async fn resolve(host: &Host) -> Result<Vec<Option<IpAddr>>> {
    if host.name.starts_with('/') {
        return Ok(vec![None]);
    }
    let found = lookup_host((host.name.as_str(), host.port)).await;
    let found = found.map_err(|error| MirrorError::of_database(&error, true))?;
    Ok(found.map(|address| Some(address.ip())).collect())
}

async fn log_in(server: &Server, host: &Host, address: Option<IpAddr>, has_had_tables: bool) -> Result<Client> {
    let mut config = server.config_with_password()?;
    config.host(&host.name).port(host.port).ssl_mode(host.ssl_mode);
    address.map(|address| config.hostaddr(address));
    let connected = config.connect(tls::connector(server, host)?).await;
    let (client, socket) = connected.map_err(|error| classify_login(&error, has_had_tables))?;
    if let Some(encoding) = socket.parameter("server_encoding").filter(|name| !["UTF8", "SQL_ASCII"].contains(name)) {
        return Err(MirrorError::Refused(format!(
            "the database's encoding {encoding:?} cannot hold every key and value; create one with ENCODING 'UTF8'"
        )));
    }
    tokio::spawn(socket);
    Ok(client)
}
