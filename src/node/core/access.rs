//! Connects the users with the cluster bus: the bus should be as closed as the client port.

use cluster::{Cluster, Signing};

use crate::acl::{Acl, DEFAULT_USER, User, hash_of_password};
use crate::config::Config;

/// Gives the cluster the passwords for its signatures, and warns when the bus begins to be more
/// open than the client port. Call this after each change of the directives or the users.
pub(super) fn configure_signing(cluster: Option<&mut Cluster>, config: &Config, acl: &Acl) {
    let Some(cluster) = cluster else { return };

    let own = config.masterauth.as_deref().map(hash_of_password);
    let is_exposed = config.has_open_bus() && !acl.is_open();
    let user = config.masteruser.as_deref().unwrap_or(DEFAULT_USER);
    let mut demanded = if is_exposed { acl.password_hashes(user) } else { None };
    demanded.iter_mut().for_each(|hashes| hashes.extend(own));

    if demanded.is_some()
        && !cluster.peers().signing.is_demanded()
        && !config.cluster_allow_open_bus
    {
        log::warn!(
            "WARNING Clients need a password, but the cluster bus is open. Anybody who reaches \
             it can join the cluster, and get masterauth and the keys. Set cluster-secret or \
             tls-cluster. If only the nodes can reach the bus, set cluster-allow-open-bus."
        );
    }
    cluster.set_signing(Signing::new(own, demanded));
    cluster.shared_mut().set_exposed(config.has_open_bus() && acl.iter().any(User::is_guarded));
}
