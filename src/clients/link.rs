//! The state of a client that is a *link*: a connection over which another node (the *proxy node*)
//! forwards its clients' requests (`proxy`). It authenticates as that node. The requests
//! of each client (a *per-node batch*) follow a CLIENT FORWARD *header*, which names the user to
//! impersonate.

use base::resp::Error;
use base::slots::SlotSet;
use config::Config;
use config::acl::{Acl, UserId};
use xxhash_rust::xxh3::xxh3_64;

use super::client::{ClientFlags, ClientKind};
use super::{Client, ClientId};

/// The state of a link. Every header resets all fields except the first two.
#[derive(Debug)]
pub struct ProxyLink {
    /// The user as which the proxy node authenticated.
    node_user: UserId,
    /// Whether the proxy node has proved that it has `cluster-secret`.
    pub has_secret: bool,
    /// The address of the client whose requests are running.
    address: String,
    /// That client's ID, if its requests depend on it.
    pub client: Option<ClientId>,
    pub verdict: BatchVerdict,
    /// The digest of the slots that the proxy node expects this node to serve.
    pub slots: Option<i64>,
    /// Whether the header included all the scripts that the proxy node has.
    pub has_scripts: bool,
    /// The per-node batch is cut short once the link's total output exceeds this many bytes.
    pub output_max: u64,
}

/// What happens to the remaining requests of a per-node batch.
#[derive(Debug)]
pub enum BatchVerdict {
    Runs,
    /// They are refused, and the proxy node resends them.
    Refused,
    /// They fail with this error.
    Denied(Error),
    /// The link has become a feed ([`super::feeds`]), whose requests are not commands.
    Feed,
}

/// Hashes a slot set, so that two nodes can cheaply check that they agree on it.
pub fn slots_digest(slots: &SlotSet) -> i64 {
    xxh3_64(slots.as_bytes()) as i64
}

impl Client {
    /// Returns the state of the link, if the client is one.
    #[inline]
    pub fn link(&self) -> Option<&ProxyLink> {
        match &self.kind {
            ClientKind::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn link_mut(&mut self) -> Option<&mut ProxyLink> {
        match &mut self.kind {
            ClientKind::Link(link) => Some(link),
            _ => None,
        }
    }

    /// Whether the client may act as any user. That is nothing new for a user with all permissions.
    /// The password of `masteruser` is not enough, because every replica has it.
    pub fn may_be_link(&self, has_secret: bool, acl: &Acl, config: &Config) -> bool {
        let user = self.link().map_or(self.user, |link| link.node_user);
        let is_unrestricted = acl.get(user).is_some_and(|user| user.is_unrestricted());
        is_unrestricted || (has_secret && acl.is_node_user(user, config))
    }

    /// Starts a per-node batch. The impersonated client never counts as local, even if the link is.
    pub fn act_as(
        &mut self,
        acl: &Acl,
        user: Result<UserId, Error>,
        address: &str,
    ) -> &mut ProxyLink {
        if !self.is_link() {
            self.name = Some(b"forwarding-link"[..].into());
            self.kind = ClientKind::Link(Box::new(ProxyLink {
                node_user: self.user,
                has_secret: false,
                address: String::new(),
                client: None,
                verdict: BatchVerdict::Runs,
                slots: None,
                has_scripts: false,
                output_max: 0,
            }));
        }

        self.flags -= ClientFlags::LOOPBACK | ClientFlags::UNIX_SOCKET;
        self.flags |= ClientFlags::NO_EVICT;
        self.authenticate_as(acl, *user.as_ref().unwrap_or(&UserId::NOBODY));

        let link = self.link_mut().expect("the client is a link");
        address.clone_into(&mut link.address);
        link.verdict = match user {
            Ok(_) => BatchVerdict::Runs,
            Err(error) => BatchVerdict::Denied(error),
        };
        link
    }

    /// The address of the client that has sent the running request.
    pub fn origin(&self) -> &str {
        self.link().map_or(&self.peer, |link| &link.address)
    }

    /// Updates the link after users have changed. Returns false if it must be closed. If only the
    /// impersonated user was deleted, just the rest of its per-node batch fails, because the link
    /// serves other clients too.
    pub(super) fn renew_link(&mut self, acl: &Acl, config: &Config) -> bool {
        let user = if acl.get(self.user).is_some() { self.user } else { UserId::NOBODY };
        self.authenticate_as(acl, user);
        self.may_be_link(self.link().is_some_and(|link| link.has_secret), acl, config)
    }
}
