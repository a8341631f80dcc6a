//! Derives the cluster bus's authentication from the ACL users, so that the bus is no more open
//! than the client port.

use cluster::{Cluster, Signing};
use config::Config;
use config::acl::{Acl, DEFAULT_USER, User, hash_of_password};

/// Gives the cluster the passwords with which to sign its messages, and warns when the bus becomes
/// more open than the client port. Call this after every change to the directives or users.
pub(super) fn configure_signing(cluster: Option<&mut Cluster>, config: &Config, acl: &Acl) {
    let Some(cluster) = cluster else { return };

    // This node signs with `masterauth`. If the bus has no protection of its own but clients need a
    // password, peers must sign with that, or with a password of the user as which nodes
    // authenticate.
    let own_hash = config.masterauth.as_deref().map(hash_of_password);
    let is_exposed = config.has_open_bus() && !acl.is_open();
    let user = config.masteruser.as_deref().unwrap_or(DEFAULT_USER);
    let mut accepted_hashes = if is_exposed { acl.password_hashes(user) } else { None };
    if let Some(hashes) = &mut accepted_hashes {
        hashes.extend(own_hash);
    }

    if accepted_hashes.is_some()
        && !cluster.peers().signing.is_required_from_peers()
        && !config.cluster_allow_open_bus
    {
        log::warn!(
            "WARNING Clients need a password, but the cluster bus is open. Anybody who reaches \
             it can join the cluster, and get masterauth and the keys. Set cluster-secret or \
             tls-cluster. If only the nodes can reach the bus, set cluster-allow-open-bus."
        );
    }
    cluster.peers_mut().signing = Signing::new(own_hash, accepted_hashes);
    cluster.shared_mut().set_exposed(config.has_open_bus() && acl.iter().any(User::is_guarded));
}
