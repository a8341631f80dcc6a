//! The security modes of cluster bus links. A node normally has one mode, but two while its
//! `cluster-secret` is being rotated. It then tries both in turn on outgoing links, and detects the
//! peer's mode from the first bytes on incoming links.

use ring::hmac;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;

use super::credentials::Credentials;
use super::{ClientAuth, Tls, TlsSettings, secret};
use crate::sort::CompactSort;

/// The first byte of a TLS handshake. A packet of the bus begins with another byte.
const HANDSHAKE_RECORD: u8 = 22;

/// How the two ends of a link authenticate each other.
#[derive(Clone, Debug)]
pub enum LinkSecurity {
    /// No authentication or encryption.
    Plain,
    /// TLS with certificates from a trusted CA (`tls-cluster`).
    Certificate(Tls),
    /// TLS with a key derived from `cluster-secret`. The server name (SNI) identifies the secret.
    Secret(Tls),
}

/// Keeps a proof from being valid for any other use of the secret.
const PROOF_LABEL: &[u8] = b"redis-rust link to ";

impl LinkSecurity {
    /// [`LinkSecurity::choose`] decides with at most this many bytes.
    pub const FIRST_BYTES_MAX: usize = 4096;

    /// Returns the modes that the settings allow, in the order in which a link tries them. Plain
    /// comes last, because it has no handshake that could fail.
    pub(super) fn allowed_by(
        settings: &TlsSettings,
        credentials: Option<&Credentials>,
    ) -> Result<Vec<LinkSecurity>, String> {
        let mode_for = |secret: &Option<Vec<u8>>| match (secret, credentials) {
            (Some(secret), _) => secret::settings(secret)
                .map(|tls| LinkSecurity::Secret(tls.for_bus()))
                .map_err(|error| error.to_string()),
            (None, _) if !settings.cluster => Ok(LinkSecurity::Plain),
            // The bus has no passwords. So a node always needs a certificate, as in Redis.
            (None, Some(credentials)) => Tls::with(credentials, settings, ClientAuth::Required)
                .map(|tls| LinkSecurity::Certificate(tls.for_bus())),
            (None, None) => unreachable!("tls-cluster needs the files"),
        };

        let mut modes =
            settings.cluster_secrets.iter().map(mode_for).collect::<Result<Vec<_>, _>>()?;
        modes.compact_sort_by_key(LinkSecurity::is_plain);
        Ok(modes)
    }

    /// Whether the link is unauthenticated.
    pub fn is_plain(&self) -> bool {
        matches!(self, LinkSecurity::Plain)
    }

    /// Returns `None` for a plain link.
    pub fn tls(&self) -> Option<&Tls> {
        match self {
            LinkSecurity::Plain => None,
            LinkSecurity::Certificate(tls) | LinkSecurity::Secret(tls) => Some(tls),
        }
    }

    /// Returns the bytes that show the node `receiver` that their sender has this secret, on a
    /// connection to its client port. They are an HMAC-SHA-256, and no other node accepts them.
    /// Returns `None` for a mode without a secret.
    pub fn proof(&self, receiver: &[u8]) -> Option<[u8; 32]> {
        let tag = hmac::sign(self.tls()?.proof_key.as_deref()?, &[PROOF_LABEL, receiver].concat());
        Some(tag.as_ref().try_into().expect("the length of SHA-256"))
    }

    /// Whether `proof` is the [`LinkSecurity::proof`] for `receiver`. It takes constant time.
    pub fn accepts_proof(&self, receiver: &[u8], proof: &[u8]) -> bool {
        let key = self.tls().and_then(|tls| tls.proof_key.as_deref());
        key.is_some_and(|key| hmac::verify(key, &[PROOF_LABEL, receiver].concat(), proof).is_ok())
    }

    /// Whether a peer that connected with the mode `other` meets the requirements of this mode.
    pub fn covers(&self, other: &LinkSecurity) -> bool {
        match (self, other) {
            (LinkSecurity::Plain, _)
            | (LinkSecurity::Certificate(_), LinkSecurity::Certificate(_)) => true,
            (LinkSecurity::Secret(mine), LinkSecurity::Secret(theirs)) => {
                mine.server_name == theirs.server_name
            }
            (LinkSecurity::Certificate(_) | LinkSecurity::Secret(_), _) => false,
        }
    }

    /// Detects the mode of a peer from its `first_bytes`. Returns `None` if more bytes are needed.
    /// If no mode matches, returns the first one, so that its handshake fails with a useful error.
    pub fn choose<'a>(modes: &'a [LinkSecurity], first_bytes: &[u8]) -> Option<&'a LinkSecurity> {
        if *first_bytes.first()? != HANDSHAKE_RECORD {
            return modes.iter().find(|mode| mode.is_plain()).or(modes.first());
        }

        let mut acceptor = Acceptor::default();
        let _ = acceptor.read_tls(&mut &first_bytes[..]);
        let name = match acceptor.accept() {
            Ok(Some(accepted)) => accepted.client_hello().server_name().map(str::to_owned),
            Ok(None) if first_bytes.len() < LinkSecurity::FIRST_BYTES_MAX => return None,
            Ok(None) | Err(_) => None,
        };
        let name = name.and_then(|name| ServerName::try_from(name).ok());
        modes
            .iter()
            .find(|mode| matches!(mode, LinkSecurity::Secret(tls) if tls.server_name == name))
            .or_else(|| modes.iter().find(|mode| matches!(mode, LinkSecurity::Certificate(_))))
            .or(modes.first())
    }
}
