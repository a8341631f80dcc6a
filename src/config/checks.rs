//! Validators for the string values of some directives.

use std::net::{Ipv4Addr, Ipv6Addr};

use base::text::{is_base_name, is_label};

/// Longest host name, including the terminator (Redis: NET_HOST_STR_LEN).
const HOST_NAME_BYTES: usize = 256;
/// Longest address of a node on the cluster bus, including the terminator (Redis: NET_IP_STR_LEN).
const ADDRESS_BYTES: usize = 46;

/// Minimum length of `cluster-secret`. A shorter secret could be guessed.
const SECRET_BYTES_MIN: usize = 16;

type Check = Result<(), &'static str>;

fn require(is_valid: bool, message: &'static str) -> Check {
    if is_valid { Ok(()) } else { Err(message) }
}

pub(crate) fn dbfilename(name: &[u8]) -> Check {
    require(is_base_name(name), "dbfilename can't be a path, just a filename")
}

pub(crate) fn appendfilename(name: &[u8]) -> Check {
    if name.is_empty() {
        return Err("appendfilename can't be empty");
    }
    require(is_base_name(name), "appendfilename can't be a path, just a filename")
}

pub(crate) fn backupdirname(name: &[u8]) -> Check {
    require(!name.is_empty(), "backupdirname can't be empty")?;
    require(is_base_name(name), "backupdirname can't be a path, just a dirname")
}

pub(crate) fn preload_file(value: &[u8]) -> Check {
    let path = value.strip_prefix(b"aof:").or(value.strip_prefix(b"rdb:"));
    let is_valid = value.is_empty() || path.is_some_and(|path| !path.is_empty());
    require(is_valid, "preload-file must be aof:<path> or rdb:<path>")
}

pub(crate) fn appenddirname(name: &[u8]) -> Check {
    if name.is_empty() {
        return Err("appenddirname can't be empty");
    }
    require(is_base_name(name), "appenddirname can't be a path, just a dirname")
}

pub fn cluster_secret(secret: &[u8]) -> Check {
    let fits = secret.is_empty() || secret.len() >= SECRET_BYTES_MIN;
    require(
        fits,
        "cluster-secret must have at least 16 characters. `openssl rand -hex 32` makes one",
    )
}

pub(crate) fn old_cluster_secret(secret: &[u8]) -> Check {
    if secret == super::access::NO_VALUE { Ok(()) } else { cluster_secret(secret) }
}

/// Refuses an address that is too long for cluster bus packets. Redis would truncate it, and then
/// fail to reach this node.
pub(crate) fn announced_address(address: &[u8]) -> Check {
    if address.len() >= ADDRESS_BYTES {
        return Err("Addresses must be less than 46 characters. \
                    Announce a longer host name with cluster-announce-hostname");
    }
    let valid = |b: &u8| b.is_ascii_graphic() && !b",@\"'\\".contains(b);
    require(address.iter().all(valid), "Addresses may only contain an IP or a host name")
}

pub(crate) fn announced_hostname(name: &[u8]) -> Check {
    if name.len() >= HOST_NAME_BYTES {
        return Err("Hostnames must be less than 256 characters");
    }
    let valid = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
    require(
        name.iter().all(valid),
        "Hostnames may only contain alphanumeric characters, hyphens or dots",
    )
}

pub(crate) fn announced_nodename(name: &[u8]) -> Check {
    let valid = |b: &u8| !b"!#$%&()*+:;<>?@[]^{|}~".contains(b);
    require(name.iter().all(valid), "Announced human node name contained invalid character")
}

pub(crate) fn ipv4(address: &[u8]) -> Check {
    let parses = str::from_utf8(address).is_ok_and(|text| text.parse::<Ipv4Addr>().is_ok());
    require(parses || address.is_empty(), "Invalid IPv4 address")
}

pub(crate) fn ipv6(address: &[u8]) -> Check {
    let parses = str::from_utf8(address).is_ok_and(|text| text.parse::<Ipv6Addr>().is_ok());
    require(parses || address.is_empty(), "Invalid IPv6 address")
}

pub fn availability_zone(name: &[u8]) -> Check {
    require(is_label(name), "A zone must be printable text of less than 256 bytes")
}

pub(crate) fn group_name(name: &[u8]) -> Check {
    let valid = |b: &u8| b.is_ascii_alphanumeric() || b"-._".contains(b);
    let fits = name.len() < HOST_NAME_BYTES && name.iter().all(valid);
    require(fits, "A group name may only contain letters, digits and the signs -._")
}

pub(crate) fn proc_title_template(template: &[u8]) -> Check {
    let expanded = super::title::expand(template, |variable| match variable {
        // Like Redis, check the template with an empty title and an empty server mode.
        b"title" | b"server-mode" => Some(Vec::new()),
        known if super::title::VARIABLES.contains(&known) => Some(known.to_vec()),
        _ => None,
    });
    require(
        expanded.is_some_and(|title| !title.is_empty()),
        "template format is invalid or contains unknown variables",
    )
}
