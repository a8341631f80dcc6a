//! Authentication and authorization for `http-port` and `http-tls-port`.
//!
//! The HTTP port reveals only what the same user could get from the client port. A visitor
//! therefore authenticates as an ACL user (with HTTP Basic authentication or a certificate), and
//! each piece of data is tied to the command that returns the same information. That command is
//! then checked against the command table, the user's permissions and the node's state, as if a
//! client had sent it.

use std::net::IpAddr;

use base::glob;
use base::resp::OwnedArgs;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clients::{Client, ClientId};
use config::TlsAuthClients;
use config::acl::{DEFAULT_USER, DenialReason, User, UserId};
use engine::core::{Actor, Core};
use engine::dispatch::{Registered, Table, gates, permissions};

use super::request::{HttpPeer, HttpRequest};
use super::response::HttpResponse;

/// The authenticated sender of an HTTP request.
pub struct Visitor<'a> {
    pub core: &'a Core,
    table: &'a Table,
    user: &'a User,
    /// The selected database, on which ACL permissions may depend.
    db: usize,
}

impl<'a> Visitor<'a> {
    /// Authenticates the sender of a request. The error is the response to send.
    pub fn authenticate(
        core: &'a mut Core,
        table: &'a Table,
        peer: &HttpPeer,
        request: &HttpRequest<'_>,
    ) -> Result<Self, HttpResponse> {
        check_client_port(core, peer)?;
        if core.awaits_users() {
            return Err(HttpResponse::text(503, "This node is updating its users. Try again.\n"));
        }

        let user = match request.authorization {
            Some(header) => check_authorization(core, table, peer, header),
            None => {
                let names = peer.certificate_names.as_deref().unwrap_or_default();
                core.user_of_certificate(names).or(core.acl.is_open().then_some(UserId::DEFAULT))
            }
        };
        let user = user.and_then(|user| core.acl.get(user)).ok_or_else(unauthorized)?;

        if user.lacks_password() {
            check_host(core, request.host)?;
        }
        Ok(Visitor { core, table, user, db: 0 })
    }

    /// Returns the same visitor in another database, as after SELECT.
    pub fn select(&self, db: usize) -> Result<Self, HttpResponse> {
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
    pub fn require(&self, request: &str) -> Result<&'a Registered, HttpResponse> {
        self.allowed_command(request).ok_or_else(|| {
            let user = String::from_utf8_lossy(&self.user.name);
            HttpResponse::text(403, &format!("The user {user} may not run {request}.\n"))
        })
    }

    /// Like `require`, for a request that reads keys. The node must also serve its keys right now.
    pub fn require_keys(&self, request: &str) -> Result<(), HttpResponse> {
        let entry = self.require(request)?;
        gates::check_readable(self.core, entry)
            .map_err(|error| HttpResponse::text(503, &format!("{error}\n")))
    }

    /// Returns the command of a request if the visitor may send it. A key argument stands for all
    /// keys.
    fn allowed_command(&self, request: &str) -> Option<&'a Registered> {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        let entry = find_command(self.table, &args)?;
        let dbs = permissions::Dbs { selected: self.db, count: self.core.keyspace.databases() };
        let is_allowed = if entry.command.may_have_keys() {
            permissions::allows_any_key(self.user, dbs, entry, args.args())
        } else {
            permissions::denied(self.user, dbs, entry, args.args()).is_ok()
        };
        is_allowed.then_some(entry)
    }
}

/// Looks up the command of a request, unless `rename-command` has removed or renamed it. The new
/// name is a secret that the visitor has not proven to know.
fn find_command<'a>(table: &'a Table, args: &OwnedArgs) -> Option<&'a Registered> {
    let entry = table.lookup(args.args())?;
    let declared = entry.full_name.split('|').next()?;
    declared.as_bytes().eq_ignore_ascii_case(args.args().at(0)).then_some(entry)
}

/// Refuses a visitor who could not connect as a client, because clients need a certificate that it
/// has not presented, or access to the Unix socket.
fn check_client_port(core: &Core, peer: &HttpPeer) -> Result<(), HttpResponse> {
    let ports = core.ports();
    let lacks_certificate =
        core.config.tls_auth_clients == TlsAuthClients::Yes && peer.certificate_names.is_none();
    if ports.client != 0 || (ports.tls != 0 && !lacks_certificate) {
        return Ok(());
    }
    let message = "Clients of this node need a certificate or its Unix socket. Without a \
                   certificate on http-tls-port, only the health checks are available.\n";
    Err(HttpResponse::text(403, message))
}

/// Verifies the `Authorization` header, as AUTH or HELLO would.
fn check_authorization(
    core: &mut Core,
    table: &Table,
    peer: &HttpPeer,
    header: &[u8],
) -> Option<UserId> {
    let (name, password) = credentials(header)?;
    let exists = |name: &[u8]| find_command(table, &OwnedArgs::from_parts([name].into_iter()));
    exists(b"auth").or_else(|| exists(b"hello"))?;

    let user = core.acl.authenticate(&name, &password);
    if user.is_none() {
        // An entry of ACL LOG needs a client, so this creates a client without a connection.
        let mut client = Client::new(ClientId(0), Client::UNCONNECTED, core.now().ms());
        client.peer = peer.address.clone().into();
        core.log_denied(&client, Actor::Client, DenialReason::Auth, b"HTTP", Some(&name));
    }
    user
}

/// Extracts the user name and password from an `Authorization: Basic …` header. As with AUTH, an
/// empty name means the default user.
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

fn unauthorized() -> HttpResponse {
    HttpResponse::text(401, "Authenticate with the name and password of a Redis user.\n")
        .with("WWW-Authenticate", "Basic realm=\"Redis\", charset=\"UTF-8\"")
}

/// Refuses unknown names in the `Host` header, to prevent DNS rebinding: a hostile website could
/// point its domain at this machine and then read from the node through a browser. Such a site
/// knows no password, so only users without a password need this check.
fn check_host(core: &Core, host: &[u8]) -> Result<(), HttpResponse> {
    if is_safe_host(host, core.config.http_allowed_hosts.as_deref().unwrap_or_default()) {
        return Ok(());
    }
    let message = "Without a password, use the IP address of this node, or add the host name to \
                   http-allowed-hosts.\n";
    Err(HttpResponse::text(403, message))
}

/// Whether a host name cannot belong to an attacker. `allowed` is the value of
/// `http-allowed-hosts`.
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
