//! Access rights. Clients of http-port are users of Redis: they log in with the user's name and
//! password (Basic authentication), and need the rights for the commands that return the same data.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::request::{Peer, Request};
use super::response::Response;
use crate::acl::{DEFAULT_USER, Reason, UserId};
use crate::core::{Actor, Client, ClientId, Core};
use crate::dispatch::{Registered, Table, rights};
use crate::resp::OwnedArgs;

/// Returns an error response if the user of a request may not run all of these commands. Commands
/// are named as in the command table (`slowlog|get`). For commands with a key, the user must have
/// access to every key.
pub fn check(
    core: &mut Core,
    table: &Table,
    peer: &Peer,
    request: &Request<'_>,
    commands: &[&str],
) -> Result<(), Response> {
    let user = log_in(core, peer, request)?;
    let Some(user) = core.acl.get(user) else { return Err(unauthorized()) };
    for name in commands {
        let words: Vec<&[u8]> = name.split('|').map(str::as_bytes).chain([&b"0"[..]]).collect();
        let args = OwnedArgs::from_parts(words.into_iter());
        let allowed = |entry: &Registered| match entry.command.may_have_keys() {
            true => rights::allows_any_key(user, entry, args.args()),
            false => rights::denied(user, entry, args.args()).is_ok(),
        };
        if !table.by_declared_name(name.as_bytes()).is_some_and(allowed) {
            let user = String::from_utf8_lossy(&user.name);
            let words = format!("The user {user} may not run {}.\n", name.replace('|', " "));
            return Err(Response::text(403, &words));
        }
    }
    Ok(())
}

fn log_in(core: &mut Core, peer: &Peer, request: &Request<'_>) -> Result<UserId, Response> {
    let Some(given) = request.authorization else {
        return if core.acl.is_open() { Ok(UserId::DEFAULT) } else { Err(unauthorized()) };
    };
    let Some((name, password)) = credentials(given) else { return Err(unauthorized()) };
    if let Some(user) = core.acl.authenticate(&name, &password) {
        return Ok(user);
    }
    // An entry of ACL LOG needs a client, so this creates a client without a connection.
    let mut client = Client::new(ClientId(0), Client::UNCONNECTED, core.now.ms());
    client.peer = peer.address.clone().into();
    core.log_denied(&client, Actor::Client, (Reason::Auth, b"HTTP"), Some(&name));
    Err(unauthorized())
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

/// Refuses a request with a domain name in its `Host` header. A hostile website could point its
/// domain to this machine, and then read from this node through a browser (DNS rebinding). Only
/// local clients are checked, and only if protected-mode is on and the default user has no
/// password. IP addresses and `localhost` are always accepted.
pub fn check_host(core: &Core, peer: &Peer, request: &Request<'_>) -> Result<(), Response> {
    let at_risk = peer.is_local && core.config.protected_mode && core.acl.lacks_password();
    if !at_risk || is_safe_host(request.host) {
        return Ok(());
    }
    let words = "Open this page by its address, for example http://127.0.0.1. Names are accepted \
                 if the default user has a password, or if protected-mode is off.\n";
    Err(Response::text(403, words))
}

fn is_safe_host(host: &[u8]) -> bool {
    let host = String::from_utf8_lossy(host);
    let without_port = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next(),
        None => host.split(':').next(),
    };
    let name = without_port.unwrap_or_default();
    name.is_empty()
        || name.eq_ignore_ascii_case("localhost")
        || name.to_ascii_lowercase().ends_with(".localhost")
        || name.parse::<IpAddr>().is_ok()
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
            assert!(is_safe_host(safe.as_bytes()), "{safe}");
        }
        for other in ["evil.example:9121", "localhost.evil.example", "127.0.0.1.evil.example"] {
            assert!(!is_safe_host(other.as_bytes()), "{other}");
        }
    }
}
