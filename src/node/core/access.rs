//! Connects the users with the cluster bus: the bus should be as closed as the client port.

use base::io::net::Address;
use cluster::Signing;

use super::Core;
use crate::acl::{DEFAULT_USER, User, hash_of_password};

impl Core {
    /// Whether `protected-mode` refuses a peer that shows neither a secret nor a password.
    pub fn is_protected_from(&self, peer: &Address) -> bool {
        self.config.protected_mode && self.acl.lacks_password() && !peer.is_loopback()
    }

    /// Gives the cluster the passwords for its signatures, and warns when the bus begins to be more
    /// open than the client port. Call this after each change of the directives or the users.
    pub(super) fn configure_signing(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        let config = &self.config;
        let own = config.masterauth.as_deref().map(hash_of_password);
        let is_exposed = config.has_open_bus() && !self.acl.is_open();
        let user = config.masteruser.as_deref().unwrap_or(DEFAULT_USER);
        let mut demanded = if is_exposed { self.acl.password_hashes(user) } else { None };
        demanded.iter_mut().for_each(|hashes| hashes.extend(own));
        if demanded.is_some()
            && !cluster.peers.signing.is_demanded()
            && !config.cluster_allow_open_bus
        {
            log::warn!(
                "WARNING Clients need a password, but the cluster bus is open. Anybody who reaches \
                 it can join the cluster, and get masterauth and the keys. Set cluster-secret or \
                 tls-cluster. If only the nodes can reach the bus, set cluster-allow-open-bus."
            );
        }
        cluster.peers.signing = Signing::new(own, demanded);
        cluster.shared.set_exposed(config.has_open_bus() && self.acl.iter().any(User::is_guarded));
    }
}
