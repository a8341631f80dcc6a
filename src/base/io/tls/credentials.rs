//! A node's own certificates and its trusted CAs, and what can be wrong with them: whether they
//! are valid, when they expire, and whether they may replace the ones in use.
//!
//! A node cannot know whom its peers trust. It assumes that other nodes have the same CAs as
//! itself, but only once these CAs have accepted its own certificate.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;

use super::certificate::{Certificate, TlsRole, Validity};
use super::failures::explain;
use super::trust::Trust;
use super::{ClientAuth, TlsSettings, files};
use crate::sort::CompactSort;

/// A certificate expires soon if less than its lifetime divided by this is left. Tools renew
/// certificates earlier, typically when a third is left, however short the lifetime is.
const WARNING_DIVISOR: u64 = 4;
/// The warning begins at most this long before the expiry.
const WARNING_S_MAX: u64 = 14 * 24 * 3600;

/// The contents of the TLS files. They are read once, so that what is checked is what is used.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) trust: Arc<Trust>,
    server: CertifiedKey,
    /// `None` if outgoing connections use `server`.
    client: Option<CertifiedKey>,
}

/// The validity periods of the certificates in use.
#[derive(Debug, Default)]
pub struct Validities {
    pub server: Option<Validity>,
    /// `None` if outgoing connections use the certificate of the server.
    pub client: Option<Validity>,
    /// The trusted certificate that expires first.
    pub authority: Option<Validity>,
    /// No client can connect unless all of these are valid.
    for_clients: Vec<Validity>,
    /// Some peers cannot connect unless all of these are valid. Includes `for_clients`.
    required: Vec<Validity>,
    /// The trusted certificates that no later one with the same subject replaces. An expired one
    /// does no harm in itself, and is common in a bundle.
    trusted: Vec<Validity>,
}

impl Validities {
    /// Whether TLS clients can connect at this time, in seconds since the epoch.
    pub fn admit_clients(&self, unix_s: u64) -> bool {
        self.for_clients.iter().all(|validity| validity.contains(unix_s))
    }

    /// Whether a certificate that the node depends on has expired or is not valid yet.
    pub fn has_invalid(&self, unix_s: u64) -> bool {
        !self.required.iter().all(|validity| validity.contains(unix_s))
    }

    /// Whether a certificate is still valid, but overdue for renewal.
    pub fn has_expiring(&self, unix_s: u64) -> bool {
        self.required.iter().chain(&self.trusted).any(|validity| {
            let lifetime_s = validity.until_s.saturating_sub(validity.from_s);
            let warning_s = (lifetime_s / WARNING_DIVISOR).min(WARNING_S_MAX);
            validity.contains(unix_s) && validity.until_s - unix_s < warning_s
        })
    }
}

fn parse<'a>(
    encoded: impl IntoIterator<Item = &'a CertificateDer<'static>>,
) -> Vec<Certificate<'a>> {
    encoded.into_iter().filter_map(|der| Certificate::read(der)).collect()
}

/// The directive that names the certificate of a role.
fn directive(role: TlsRole) -> &'static str {
    match role {
        TlsRole::Server => "tls-cert-file",
        TlsRole::Client => "tls-client-cert-file",
    }
}

impl Credentials {
    /// Reads the files, and checks that each key belongs to its certificate.
    pub(super) fn read(settings: &TlsSettings) -> Result<Self, String> {
        Ok(Credentials {
            trust: Arc::new(Trust::read(settings)?),
            server: files::server_identity(settings)?,
            client: files::client_identity(settings)?,
        })
    }

    /// The certificate chain and the key with which this node takes a role.
    pub(super) fn identity(&self, role: TlsRole) -> &CertifiedKey {
        match (role, &self.client) {
            (TlsRole::Client, Some(client)) => client,
            _ => &self.server,
        }
    }

    /// The chain of a role, beginning with this node's own certificate.
    fn chain(&self, role: TlsRole) -> Vec<Certificate<'_>> {
        parse(&self.identity(role).cert)
    }

    /// The periods that every peer checks: that of this node's certificate, and that of its issuer
    /// if the chain includes it. A peer may not need the rest of the chain.
    fn presented(&self, role: TlsRole) -> Vec<Validity> {
        let chain = self.chain(role);
        let issuers = chain[1..].iter().filter(|other| chain[0].names_issuer(other));
        let issuer = issuers.map(Certificate::validity).max_by_key(|validity| validity.until_s);
        [chain[0].validity()].into_iter().chain(issuer).collect()
    }

    /// Checks the chain of a role as a node with the same CAs would.
    fn verify(&self, role: TlsRole, unix_s: u64) -> Result<(), String> {
        let chain = &self.identity(role).cert;
        let time = UnixTime::since_unix_epoch(Duration::from_secs(unix_s));
        let verdict = self.trust.verify(&chain[0], &chain[1..], role, time);
        verdict.map_err(|error| explain(&error.into()))
    }

    /// The certificate with whose expiry the trusted CAs stop accepting the chain of a role. `None`
    /// if they never accept it.
    fn first_to_expire(&self, role: TlsRole) -> Option<Validity> {
        let all = parse(self.identity(role).cert.iter().chain(self.trust.certificates()));
        let mut candidates: Vec<Validity> = all.iter().map(Certificate::validity).collect();
        let own_until_s = candidates[0].until_s;
        candidates.retain(|validity| validity.until_s <= own_until_s);
        candidates.compact_sort_by_key(|validity| validity.until_s);
        candidates.into_iter().rfind(|validity| self.verify(role, validity.until_s).is_ok())
    }

    pub(super) fn validities(&self, settings: &TlsSettings) -> Validities {
        let authorities = parse(self.trust.certificates());
        let is_newest = |old: &&Certificate<'_>| {
            let renews = |new: &Certificate<'_>| {
                new.has_subject_of(old) && new.validity().until_s > old.validity().until_s
            };
            !authorities.iter().any(renews)
        };
        let trusted: Vec<_> =
            authorities.iter().filter(is_newest).map(Certificate::validity).collect();

        // Nobody is trusted once the last CA has expired. One that is not valid yet is harmless.
        let last_authority = trusted.iter().max_by_key(|validity| validity.until_s);
        let any_authority = last_authority.map(|last| Validity { from_s: 0, ..last.clone() });
        let mut for_clients = self.presented(TlsRole::Server);
        if settings.client_auth == ClientAuth::Required {
            for_clients.extend(any_authority.clone());
        }

        let mut required = for_clients.clone();
        required.extend(any_authority);
        required.extend(self.presented(TlsRole::Client));
        required.extend(self.first_to_expire(TlsRole::Server));
        required.extend(self.first_to_expire(TlsRole::Client));

        let own = |role| self.chain(role)[0].validity();
        Validities {
            server: Some(own(TlsRole::Server)),
            client: self.client.as_ref().map(|_| own(TlsRole::Client)),
            authority: authorities.iter().map(Certificate::validity).min_by_key(|ca| ca.until_s),
            for_clients,
            required,
            trusted,
        }
    }

    /// Why no peer would accept the chain of a role, whomever it trusts.
    fn defect(&self, role: TlsRole, unix_s: u64) -> Option<&'static str> {
        let presented = self.presented(role);
        let own = &self.chain(role)[0];
        if presented.iter().any(|validity| unix_s > validity.until_s) {
            Some("has expired")
        } else if presented.iter().any(|validity| unix_s < validity.from_s) {
            Some("is not valid yet")
        } else if !own.may_act_as(role) || !own.allows_role(role) {
            Some("has a key usage that forbids this purpose")
        } else {
            None
        }
    }

    /// Whether the chain lacks an intermediate CA that was in the chain of `old`, as it does if its
    /// file is only half written.
    fn lacks_intermediate_of(&self, old: &Credentials, role: TlsRole) -> bool {
        let chain = self.chain(role);
        let is_missing = |authority: &Certificate<'_>| {
            !authority.names_issuer(authority)
                && chain[0].names_issuer(authority)
                && !chain.iter().any(|other| other.has_subject_of(authority))
        };
        old.chain(role)[1..].iter().any(is_missing)
    }

    fn has_valid_authority(&self, unix_s: u64) -> bool {
        parse(self.trust.certificates()).iter().any(|ca| ca.validity().contains(unix_s))
    }

    /// Fails if these credentials would break something that works with the `old` ones. Defects
    /// that the old ones have too are accepted, so that they never block a partial repair.
    pub(super) fn check_replacing(
        &self,
        old: &Credentials,
        settings: &TlsSettings,
        unix_s: u64,
    ) -> Result<(), String> {
        let has_links = settings.replication || settings.cluster;
        let asks_clients = settings.client_auth != ClientAuth::Off;
        let bus_asks = settings.cluster && settings.cluster_secrets.contains(&None);
        let links_ask = has_links && (asks_clients || bus_asks);

        for (role, is_used, nodes_verify) in [
            (TlsRole::Server, true, has_links),
            (TlsRole::Client, links_ask || self.client.is_some(), links_ask),
        ] {
            if !is_used || old.defect(role, unix_s).is_some() {
                continue;
            }

            let file = directive(if self.client.is_some() { role } else { TlsRole::Server });
            if let Some(defect) = self.defect(role, unix_s) {
                return Err(format!("the certificate in {file} {defect}"));
            }
            let Err(reason) = self.verify(role, unix_s) else { continue };
            if self.lacks_intermediate_of(old, role) {
                return Err(format!("{file} lacks the certificate of its intermediate CA"));
            }
            if nodes_verify && old.verify(role, unix_s).is_ok() {
                return Err(format!(
                    "nodes with these CAs would reject the certificate in {file} ({reason}). To \
                     change the CA, first trust both the old and the new one on all nodes"
                ));
            }
        }

        let needs_authority = asks_clients || has_links;
        if needs_authority && old.has_valid_authority(unix_s) && !self.has_valid_authority(unix_s) {
            return Err("no trusted CA certificate is within its validity period".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_depends_on_the_lifetime() {
        const DAY_S: u64 = 24 * 3600;
        for (lifetime_s, warning_s) in [(DAY_S, DAY_S / 4), (365 * DAY_S, 14 * DAY_S)] {
            let validity = Validity { serial: String::new(), from_s: 1, until_s: 1 + lifetime_s };
            let until_s = validity.until_s;
            let all = Validities { required: vec![validity], ..Validities::default() };
            let state = |unix_s| (all.has_expiring(unix_s), all.has_invalid(unix_s));

            assert_eq!(state(0), (false, true));
            assert_eq!(state(until_s - warning_s), (false, false));
            assert_eq!(state(until_s - warning_s + 1), (true, false));
            assert_eq!(state(until_s + 1), (false, true));
        }
    }
}
