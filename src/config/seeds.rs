//! `cluster-seeds`: the hosts at which a node looks for the other nodes of its cluster.

use std::fmt;
use std::net::Ipv6Addr;

use super::setting::{Before, Rewrite, Setting, SettingError};

/// `host`, `host:port` or `host:port@bus-port`. An IPv6 address with a port has brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// An IP address, or a name that may have many addresses.
    pub host: String,
    /// The port for clients. `None` means the port of this node.
    pub port: Option<u16>,
    /// The cluster bus port. `None` means the default for `port`.
    pub bus_port: Option<u16>,
}

impl Seed {
    fn parse(word: &str) -> Option<Seed> {
        let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
        // The colons of a bare IPv6 address do not introduce a port.
        let (host, ports) = match word.rsplit_once(':') {
            Some((host, ports)) if !is_ipv6(word) => (host, Some(ports)),
            _ => (word, None),
        };

        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_name = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
        let host = match bracketed {
            Some(inner) if is_ipv6(inner) => inner,
            None if is_ipv6(word) || (!host.is_empty() && host.bytes().all(is_name)) => host,
            _ => return None,
        };

        let number = |text: &str| text.parse().ok().filter(|&port: &u16| port != 0);
        let (port, bus_port) = match ports {
            Some(ports) => match ports.split_once('@') {
                Some((port, bus_port)) => (Some(number(port)?), Some(number(bus_port)?)),
                None => (Some(number(ports)?), None),
            },
            None => (None, None),
        };
        Some(Seed { host: host.into(), port, bus_port })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.port) {
            (host, None) => write!(f, "{host}")?,
            (host, Some(port)) if host.contains(':') => write!(f, "[{host}]:{port}")?,
            (host, Some(port)) => write!(f, "{host}:{port}")?,
        }
        self.bus_port.map_or(Ok(()), |port| write!(f, "@{port}"))
    }
}

impl Setting for Vec<Seed> {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "list of `host`, `host:port` or `host:port@bus-port`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let words = args.iter().flat_map(|arg| arg.split(|b| b" ,".contains(b)));
        let seeds = words.filter(|word| !word.is_empty());
        let seeds = seeds.map(|word| Seed::parse(str::from_utf8(word).ok()?));
        let seeds: Option<Vec<Seed>> = seeds.collect();
        seeds.ok_or_else(|| "a seed must be host, host:port or host:port@bus-port".into())
    }

    fn show(&self, _: &()) -> Vec<u8> {
        self.iter().map(Seed::to_string).collect::<Vec<_>>().join(" ").into_bytes()
    }

    fn rewrite(&self, (): &(), default: &Self) -> Rewrite {
        if !self.is_empty() {
            Rewrite::line(self.show(&()), true)
        } else if default.is_empty() {
            Rewrite::Remove
        } else {
            Rewrite::line(b"\"\"".to_vec(), true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_shown_as_it_was_written() {
        for word in ["redis", "a.b-c_d:7000", "10.0.0.1:1@2", "::1", "[::1]:7000", "[::1]:1@2"] {
            assert_eq!(Seed::parse(word).unwrap().to_string(), word);
        }
        for word in ["a:", ":1", "a:0", "a:65536", "a@1", "a:1@", "[a]:1", "a b", "a:b:1", "\""] {
            assert_eq!(Seed::parse(word), None, "{word}");
        }
    }
}
