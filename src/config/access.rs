//! Who may use the client port and the cluster bus, as far as directives decide that. The password
//! and the secret can each have an old value next to the new one, so that they can be rotated in a
//! rolling update.

use super::Config;

/// The old value that means "there was no password or secret". An empty string cannot express this,
/// because CONFIG GET shows an unset directive that way.
pub(super) const NO_VALUE: &[u8] = b"none";

/// Why a node with `cluster-seeds` and an unauthenticated cluster bus cannot have a password.
pub const OPEN_BUS: &str = "with cluster-seeds and a password, the cluster bus must be \
    closed, because anybody who reaches it could join, and get the password and the keys. Set \
    cluster-secret or tls-cluster. If only the nodes can reach the bus, set \
    cluster-allow-open-bus to yes";

/// Why a configuration is refused if [`Config::violates_bus_protection`] is true.
pub(super) const UNPROTECTED_BUS: &str = "cluster-bus-port-protected-mode is enabled, but the \
    cluster bus is open. Set cluster-secret (without cluster-secret-old none) or tls-cluster. If \
    only the nodes can reach the bus, set cluster-bus-port-protected-mode to no";

/// Returns the accepted values, the new one first. `None` stands for peers that have no value.
fn accepted<'a>(new: Option<&'a [u8]>, old: Option<&'a [u8]>) -> Vec<Option<&'a [u8]>> {
    let mut values = vec![new];
    values.extend(old.map(|old| (old != NO_VALUE).then_some(old)));
    values.dedup();
    values
}

impl Config {
    /// `requirepass` and `requirepass-old`. With `None` among them, no password is needed.
    pub fn accepted_passwords(&self) -> Vec<Option<&[u8]>> {
        accepted(self.requirepass.plain(), self.requirepass_old.plain())
    }

    /// `cluster-secret` and `cluster-secret-old`. With `None` among them, no secret is needed.
    pub(crate) fn accepted_secrets(&self) -> Vec<Option<&[u8]>> {
        accepted(self.cluster_secret.as_deref(), self.cluster_secret_old.as_deref())
    }

    /// `masteruser` counts only together with `masterauth`.
    pub fn effective_masteruser(&self) -> Option<&[u8]> {
        self.masterauth.as_ref().and(self.masteruser.as_deref())
    }

    /// The user as which the nodes authenticate to each other.
    pub fn node_user(&self) -> &[u8] {
        self.effective_masteruser().unwrap_or(b"default")
    }

    /// Whether the node has a cluster bus that requires neither a secret nor a certificate.
    pub fn has_open_bus(&self) -> bool {
        self.has_bus() && !self.tls_cluster && self.accepted_secrets().contains(&None)
    }

    /// Whether the bus is open although `cluster-bus-port-protected-mode` forbids that.
    pub(super) fn violates_bus_protection(&self) -> bool {
        self.cluster_bus_port_protected_mode && self.has_open_bus()
    }

    /// Whether a password must be refused, for the reason given in [`OPEN_BUS`].
    pub fn forbids_password(&self) -> bool {
        self.has_open_bus() && !self.cluster_seeds.is_empty() && !self.cluster_allow_open_bus
    }
}
