//! Access rights. The rule: http-port shows a visitor only what the visitor could get from the
//! client port. So a visitor logs in as a Redis user (Basic authentication), and each piece of data
//! names the request that returns the same data. The command table and the gates judge that
//! request.

use std::net::IpAddr;

use base::glob;
use base::resp::OwnedArgs;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use node::acl::{DEFAULT_USER, Reason, User, UserId};
use node::clients::{Client, ClientId};
use node::config::TlsAuthClients;
use node::core::{Actor, Core};
use node::dispatch::{Registered, Table, gates, rights};

use super::request::{Peer, Request};
use super::response::Response;

/// The sender of a request, after the login.
pub struct Visitor<'a> {
    pub core: &'a Core,
    table: &'a Table,
    user: &'a User,
    db: usize,
}

impl<'a> Visitor<'a> {
    /// Logs the sender of a request in. The error is the response.
    pub fn log_in(
        core: &'a mut Core,
        table: &'a Table,
        peer: &Peer,
        request: &Request<'_>,
    ) -> Result<Self, Response> {
        check_client_port(core)?;
        let user = match request.authorization {
            Some(header) => authenticate(core, table, peer, header),
            None => core.acl.is_open().then_some(UserId::DEFAULT),
        };
        let user = user.and_then(|user| core.acl.get(user)).ok_or_else(unauthorized)?;
        if user.lacks_password() {
            check_host(core, request.host)?;
        }
        Ok(Visitor { core, table, user, db: 0 })
    }

    /// Returns the same visitor in another database, as after SELECT.
    pub fn select(&self, db: usize) -> Result<Self, Response> {
        if db != self.db {
            self.require(&format!("select {db}"))?;
        }
        Ok(Visitor { db, ..*self })
    }

    /// Whether the visitor may send this request, for example `slowlog get`.
    pub fn may_run(&self, request: &str) -> bool {
        self.allowed_command(request).is_some()
    }

    /// Returns an error response unless the visitor may send this request.
    pub fn require(&self, request: &str) -> Result<&'a Registered, Response> {
        self.allowed_command(request).ok_or_else(|| {
            let user = String::from_utf8_lossy(&self.user.name);
            Response::text(403, &format!("The user {user} may not run {request}.\n"))
        })
    }

    /// Like `require`, for a request that reads keys. The node must also serve its keys right now.
    pub fn require_keys(&self, request: &str) -> Result<(), Response> {
        let entry = self.require(request)?;
        gates::check_readable(self.core, entry)
            .map_err(|error| Response::text(503, &format!("{error}\n")))
    }

    /// Returns the command of a request if the visitor may send it. A key in the request stands for
    /// all keys.
    fn allowed_command(&self, request: &str) -> Option<&'a Registered> {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        let entry = find_command(self.table, &args)?;
        let dbs = rights::Dbs { selected: self.db, count: self.core.keyspace.databases() };
        let is_allowed = match entry.command.may_have_keys() {
            true => rights::allows_any_key(self.user, dbs, entry, args.args()),
            false => rights::denied(self.user, dbs, entry, args.args()).is_ok(),
        };
        is_allowed.then_some(entry)
    }
}

/// Finds the command of a request, unless rename-command has removed or renamed it. A new name is a
/// secret, and a visitor has not shown to know it.
fn find_command<'a>(table: &'a Table, args: &OwnedArgs) -> Option<&'a Registered> {
    let entry = table.lookup(args.args())?;
    let declared = entry.full_name.split('|').next()?;
    declared.as_bytes().eq_ignore_ascii_case(args.args().at(0)).then_some(entry)
}

/// Refuses everybody if clients need more than a TCP connection and a password: a certificate, or
/// access to the Unix socket. A visitor can show neither.
fn check_client_port(core: &Core) -> Result<(), Response> {
    let ports = core.ports;
    let needs_certificate = core.config.tls_auth_clients == TlsAuthClients::Yes;
    if ports.client != 0 || ports.tls != 0 && !needs_certificate {
        return Ok(());
    }
    let words = "Clients of this node need a certificate or its Unix socket. So this port answers \
                 only /livez and /readyz.\n";
    Err(Response::text(403, words))
}

/// Checks the header `Authorization`, as AUTH or HELLO would.
fn authenticate(core: &mut Core, table: &Table, peer: &Peer, header: &[u8]) -> Option<UserId> {
    let (name, password) = credentials(header)?;
    let exists = |name: &[u8]| find_command(table, &OwnedArgs::from_parts([name].into_iter()));
    exists(b"auth").or_else(|| exists(b"hello"))?;
    let user = core.acl.authenticate(&name, &password);
    if user.is_none() {
        // An entry of ACL LOG needs a client, so this creates a client without a connection.
        let mut client = Client::new(ClientId(0), Client::UNCONNECTED, core.now.ms());
        client.peer = peer.address.clone().into();
        core.log_denied(&client, Actor::Client, Reason::Auth, b"HTTP", Some(&name));
    }
    user
}

/// The name and the password in the header `Authorization: Basic …`. As for AUTH, a login without a
/// name is for the default user.
fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = header.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"Basic ") {
        return None;
    }
    let pair = STANDARD.decode(encoded.trim_ascii()).ok()?;
    let colon = pair.iter().position(|&b| b == b':')?;
    let name = if colon == 0 { DEFAULT_USER } else { &pair[..colon] };
    Some((name.to_vec(), pair[colon + 1..].to_vec()))
}

fn unauthorized() -> Response {
    Response::text(401, "Log in with the name and the password of a Redis user.\n")
        .with("WWW-Authenticate", "Basic realm=\"Redis\", charset=\"UTF-8\"")
}

/// Refuses an unknown name in the header `Host`. A hostile website could point its domain to this
/// machine, and then read from this node through a browser (DNS rebinding). The website knows no
/// password, so only users without a password need this check.
fn check_host(core: &Core, host: &[u8]) -> Result<(), Response> {
    if is_safe_host(host, core.config.http_allowed_hosts.as_deref().unwrap_or_default()) {
        return Ok(());
    }
    let words = "Without a password, use the IP address of this node, or add the host name to \
                 http-allowed-hosts.\n";
    Err(Response::text(403, words))
}

/// Whether no stranger can own a host name. `allowed` is the value of `http-allowed-hosts`.
fn is_safe_host(host: &[u8], allowed: &[u8]) -> bool {
    let host = String::from_utf8_lossy(host);
    let without_port = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next(),
        None => host.split(':').next(),
    };
    let name = without_port.unwrap_or_default();
    let mut patterns = allowed.split(|&b| b == b' ').chain([&b"localhost"[..], b"*.localhost"]);
    // Browsers always send a host.
    host.is_empty()
        || name.parse::<IpAddr>().is_ok()
        || patterns.any(|pattern| glob::matches_nocase(pattern, name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_decoded() {
        let decoded = |text: &str| {
            let header = format!("basic {}", STANDARD.encode(text));
            credentials(header.as_bytes())
        };
        assert_eq!(decoded("ann:a:b"), Some((b"ann".to_vec(), b"a:b".to_vec())));
        assert_eq!(decoded(":secret"), Some((b"default".to_vec(), b"secret".to_vec())));
        assert_eq!(decoded("secret"), None);
        assert_eq!(credentials(b"Bearer x"), None);
        assert_eq!(credentials(b"Basic !!"), None);
        assert_eq!(credentials(b""), None);
    }

    #[test]
    fn hosts_of_other_sites_are_not_safe() {
        for safe in ["127.0.0.1:9121", "localhost", "a.localhost:80", "[::1]:9121", "10.1.2.3", ""]
        {
            assert!(is_safe_host(safe.as_bytes(), b""), "{safe}");
        }
        for other in ["evil.example:9121", "localhost.evil.example", "127.0.0.1.evil.example"] {
            assert!(!is_safe_host(other.as_bytes(), b""), "{other}");
        }
    }
}
