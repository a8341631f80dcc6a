//! Checks of the texts that some directives accept.

use std::net::{Ipv4Addr, Ipv6Addr};

use base::text::{is_base_name, is_label};

/// Longest host name, including the terminator (Redis: NET_HOST_STR_LEN).
const HOST_NAME_BYTES: usize = 256;
/// Longest address of a node on the cluster bus, including the terminator (Redis: NET_IP_STR_LEN).
const ADDRESS_BYTES: usize = 46;

/// Minimum length of `cluster-secret`. A shorter secret could be guessed.
const SECRET_BYTES_MIN: usize = 16;

type Check = Result<(), &'static str>;

pub(crate) fn dbfilename(name: &[u8]) -> Check {
    is_base_name(name).then_some(()).ok_or("dbfilename can't be a path, just a filename")
}

pub(crate) fn appendfilename(name: &[u8]) -> Check {
    if name.is_empty() {
        return Err("appendfilename can't be empty");
    }
    is_base_name(name).then_some(()).ok_or("appendfilename can't be a path, just a filename")
}

pub(crate) fn appenddirname(name: &[u8]) -> Check {
    if name.is_empty() {
        return Err("appenddirname can't be empty");
    }
    is_base_name(name).then_some(()).ok_or("appenddirname can't be a path, just a dirname")
}

pub fn cluster_secret(secret: &[u8]) -> Check {
    let fits = secret.is_empty() || secret.len() >= SECRET_BYTES_MIN;
    fits.then_some(())
        .ok_or("cluster-secret must have at least 16 characters. `openssl rand -hex 32` makes one")
}

pub(crate) fn old_cluster_secret(secret: &[u8]) -> Check {
    if secret == super::access::NO_VALUE { Ok(()) } else { cluster_secret(secret) }
}

/// Refuses an address that is too long for the packets of the cluster bus. Redis would cut it off,
/// and then could not reach this node.
pub(crate) fn announced_address(address: &[u8]) -> Check {
    if address.len() >= ADDRESS_BYTES {
        return Err("Addresses must be less than 46 characters. \
                    Announce a longer host name with cluster-announce-hostname");
    }
    let valid = |b: &u8| b.is_ascii_graphic() && !b",@\"'\\".contains(b);
    address.iter().all(valid).then_some(()).ok_or("Addresses may only contain an IP or a host name")
}

pub(crate) fn announced_hostname(name: &[u8]) -> Check {
    if name.len() >= HOST_NAME_BYTES {
        return Err("Hostnames must be less than 256 characters");
    }
    let valid = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
    name.iter()
        .all(valid)
        .then_some(())
        .ok_or("Hostnames may only contain alphanumeric characters, hyphens or dots")
}

pub(crate) fn announced_nodename(name: &[u8]) -> Check {
    let valid = |b: &u8| !b"!#$%&()*+:;<>?@[]^{|}~".contains(b);
    name.iter()
        .all(valid)
        .then_some(())
        .ok_or("Announced human node name contained invalid character")
}

pub(crate) fn ipv4(address: &[u8]) -> Check {
    let parses = str::from_utf8(address).is_ok_and(|text| text.parse::<Ipv4Addr>().is_ok());
    (parses || address.is_empty()).then_some(()).ok_or("Invalid IPv4 address")
}

pub(crate) fn ipv6(address: &[u8]) -> Check {
    let parses = str::from_utf8(address).is_ok_and(|text| text.parse::<Ipv6Addr>().is_ok());
    (parses || address.is_empty()).then_some(()).ok_or("Invalid IPv6 address")
}

pub fn availability_zone(name: &[u8]) -> Check {
    is_label(name).then_some(()).ok_or("A zone must be printable text of less than 256 bytes")
}

pub(crate) fn group_name(name: &[u8]) -> Check {
    let valid = |b: &u8| b.is_ascii_alphanumeric() || b"-._".contains(b);
    let fits = name.len() < HOST_NAME_BYTES && name.iter().all(valid);
    fits.then_some(()).ok_or("A group name may only contain letters, digits and the signs -._")
}

pub(crate) fn proc_title_template(template: &[u8]) -> Check {
    let expanded = super::title::expand(template, |variable| {
        super::title::VARIABLES.contains(&variable).then(|| match variable {
            // Like Redis, check the template with an empty title and an empty server mode.
            b"title" | b"server-mode" => Vec::new(),
            other => other.to_vec(),
        })
    });
    expanded
        .filter(|title| !title.is_empty())
        .map(|_| ())
        .ok_or("template format is invalid or contains unknown variables")
}
