//! The client side of the Sentinel protocol, which failover groups speak too.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail};
use harness::resp::Reply;

use super::server::query_at;

/// The port on which each host answers Sentinel commands.
pub const SENTINEL_PORT: u16 = 26_379;
/// The name of the failover group, which Sentinel calls the master name.
pub const GROUP_NAME: &str = "jobs";

/// Asks the Sentinel on a host for the address of the primary.
pub fn discover_primary(sentinel: Ipv4Addr, timeout: Duration) -> Result<Ipv4Addr> {
    let request = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP_NAME];
    match query_at((sentinel, SENTINEL_PORT).into(), timeout, &request)? {
        Reply::Array(address) if !address.is_empty() => Ok(address[0].text().parse()?),
        _ => bail!("the Sentinel on {sentinel} knows no primary"),
    }
}
