//! The ways in which a link of the cluster bus may be protected. A node has one way, or two while
//! its `cluster-secret` changes. It then tries both ways for its own links, one after the other.
//! For an accepted link, the first bytes show which way the peer has chosen.

use rustls::pki_types::ServerName;
use rustls::server::Acceptor;

use super::{ClientAuth, Settings, Tls, secret};

/// The first byte of a TLS handshake. A packet of the bus begins with another byte.
const HANDSHAKE_RECORD: u8 = 22;

/// What both ends of a link prove to each other.
#[derive(Clone, Debug)]
pub enum Way {
    /// Nothing: anybody may use the link.
    Plain,
    /// A certificate of the authority (`tls-cluster`).
    Certificate(Tls),
    /// A `cluster-secret`. The name that a link asks for (SNI) says which one.
    Secret(Tls),
}

impl Way {
    /// [`Way::choose`] decides with at most this many bytes.
    pub const FIRST_BYTES_MAX: usize = 4096;

    /// All ways that the settings allow, in the order in which a link tries them. The plain way is
    /// the last, because it has no handshake that could fail.
    pub(super) fn allowed_by(settings: &Settings) -> Result<Vec<Way>, String> {
        let way = |secret: &Option<Vec<u8>>| {
            let named = |tls: Tls| tls.for_peers("a cluster node");
            match secret {
                Some(secret) => secret::settings(secret)
                    .map(|tls| Way::Secret(named(tls)))
                    .map_err(|error| error.to_string()),
                // The bus has no passwords. So a node always needs a certificate, as in Redis.
                None if settings.cluster => {
                    Tls::read(settings, ClientAuth::Required).map(|it| Way::Certificate(named(it)))
                }
                None => Ok(Way::Plain),
            }
        };
        let mut ways = settings.cluster_secrets.iter().map(way).collect::<Result<Vec<_>, _>>()?;
        ways.sort_by_key(Way::is_plain);
        Ok(ways)
    }

    /// Whether the peer proves nothing.
    pub fn is_plain(&self) -> bool {
        matches!(self, Way::Plain)
    }

    /// `None` for the plain way.
    pub fn tls(&self) -> Option<&Tls> {
        match self {
            Way::Plain => None,
            Way::Certificate(tls) | Way::Secret(tls) => Some(tls),
        }
    }

    /// Whether a peer that has come on the way `other` has proved all that this way asks for.
    pub fn covers(&self, other: &Way) -> bool {
        match (self, other) {
            (Way::Plain, _) | (Way::Certificate(_), Way::Certificate(_)) => true,
            (Way::Secret(mine), Way::Secret(theirs)) => mine.server_name == theirs.server_name,
            (Way::Certificate(_) | Way::Secret(_), _) => false,
        }
    }

    /// The way of the peer that has sent `first_bytes`. Returns `None` if more bytes are needed. If
    /// no way fits, returns the first one, whose handshake then fails and says why.
    pub fn choose<'a>(ways: &'a [Way], first_bytes: &[u8]) -> Option<&'a Way> {
        if *first_bytes.first()? != HANDSHAKE_RECORD {
            return ways.iter().find(|way| way.is_plain()).or(ways.first());
        }
        let mut acceptor = Acceptor::default();
        let _ = acceptor.read_tls(&mut &first_bytes[..]);
        let name = match acceptor.accept() {
            Ok(Some(accepted)) => accepted.client_hello().server_name().map(str::to_owned),
            Ok(None) if first_bytes.len() < Way::FIRST_BYTES_MAX => return None,
            Ok(None) | Err(_) => None,
        };
        let name = name.and_then(|name| ServerName::try_from(name).ok());
        ways.iter()
            .find(|way| matches!(way, Way::Secret(tls) if tls.server_name == name))
            .or_else(|| ways.iter().find(|way| matches!(way, Way::Certificate(_))))
            .or(ways.first())
    }
}
