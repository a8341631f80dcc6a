//! A client that is a link of another node (`forward/`). It has logged in as that node, and acts
//! as the user of each section in turn.

use base::resp::Error;

use super::Client;
use super::client::ClientFlags;
use crate::acl::{Acl, UserId};
use crate::config::Config;

#[derive(Debug)]
pub struct Link {
    /// The user with which the other node has logged in.
    login: UserId,
    /// The address of the client whose requests run.
    address: String,
    pub verdict: Verdict,
    /// The digest of the slots that the entry expects on this node.
    pub slots: Option<i64>,
    /// Whether the entry has sent the scripts that it has.
    pub has_scripts: bool,
    /// The section is full when the link has had this much output, in bytes.
    pub output_max: u64,
}

/// What happens to the remaining requests of a section.
#[derive(Debug)]
pub enum Verdict {
    Runs,
    /// The entry sends them again.
    Refused,
    Denied(Error),
}

impl Client {
    /// Whether the client may act as any user.
    pub fn may_be_link(&self, acl: &Acl, config: &Config) -> bool {
        acl.may_forward(self.link.as_ref().map_or(self.user, |link| link.login), config)
    }

    /// Begins a section. The client that it acts for is never local, even if the link is.
    pub fn act_as(&mut self, acl: &Acl, user: Result<UserId, Error>, address: &str) -> &mut Link {
        let login = self.link.as_ref().map_or(self.user, |link| link.login);
        self.flags -= ClientFlags::LOOPBACK | ClientFlags::UNIX_SOCKET;
        self.flags |= ClientFlags::FORWARDED | ClientFlags::NO_EVICT;
        self.log_in(acl, *user.as_ref().unwrap_or(&UserId::NOBODY));
        let link = self.link.get_or_insert_with(|| {
            self.name = Some(b"forwarding-link"[..].into());
            let (address, verdict) = (String::new(), Verdict::Runs);
            Box::new(Link {
                login,
                address,
                verdict,
                slots: None,
                has_scripts: false,
                output_max: 0,
            })
        });
        address.clone_into(&mut link.address);
        link.verdict = user.map_or_else(Verdict::Denied, |_| Verdict::Runs);
        link
    }

    /// The address of the client that has sent the running request.
    pub fn origin(&self) -> &str {
        self.link.as_ref().map_or(&self.peer, |link| &link.address)
    }

    /// Follows a change of the users. Returns false if the link must be closed. Otherwise a deleted
    /// user loses only the rest of its section, because the link serves other clients, too.
    pub(super) fn renew_link(&mut self, acl: &Acl, config: &Config) -> bool {
        self.log_in(acl, if acl.get(self.user).is_some() { self.user } else { UserId::NOBODY });
        self.may_be_link(acl, config)
    }
}
