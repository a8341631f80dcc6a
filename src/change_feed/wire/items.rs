//! The reply of CHANGES ITEMS: users, directives, function libraries and index definitions.
//!
//! A cluster does not order these with its keys, so they are not records of the feed. A consumer
//! polls their current values instead, and applies the differences.

use base::resp::{Error, OwnedArgs};
use config::acl::DEFAULT_USER;
use engine::module::{SavedDefinition, index_hooks};

/// What a [`FeedItem`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FeedItemKind {
    /// The value has the ACL rules, with the hashes of the passwords.
    User,
    /// The value is that of CONFIG GET.
    Directive,
    /// The value is the source code of a library.
    Function,
    /// An index, an alias or a dictionary, with a name such as `0/index/books`. The value is the
    /// RESP encoding of the commands that create it.
    Index,
}

impl FeedItemKind {
    pub const ALL: [FeedItemKind; 4] = [Self::User, Self::Directive, Self::Function, Self::Index];

    /// The name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            FeedItemKind::User => "user",
            FeedItemKind::Directive => "directive",
            FeedItemKind::Function => "function",
            FeedItemKind::Index => "index",
        }
    }

    /// The inverse of [`FeedItemKind::name`].
    pub fn parse(name: &[u8]) -> Option<FeedItemKind> {
        FeedItemKind::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

/// One element of the reply. Its kind and its name identify it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FeedItem {
    pub kind: FeedItemKind,
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

/// The commands that create or delete an item.
#[derive(Debug)]
pub struct ItemCommands {
    /// The database that must be selected. It is 0 unless the item is an index definition.
    pub db: usize,
    /// Items can refer to each other, so create them in ascending order of this number, and delete
    /// them in descending order.
    pub rank: u8,
    pub commands: Vec<OwnedArgs>,
}

impl FeedItem {
    /// Builds an item from the three strings of a reply. Returns `None` for an unknown kind.
    pub fn parse(kind: &[u8], name: &[u8], value: &[u8]) -> Option<FeedItem> {
        let kind = FeedItemKind::parse(kind)?;
        Some(FeedItem { kind, name: name.to_vec(), value: value.to_vec() })
    }

    /// Returns the commands that create the item. They replace an earlier value, except that an
    /// index definition has to be deleted first.
    ///
    /// # Errors
    ///
    /// Fails if an index definition is corrupt, or if this build lacks its module.
    pub fn create_commands(&self) -> Result<ItemCommands, Error> {
        let words: Vec<&[u8]> = match self.kind {
            FeedItemKind::User => {
                let rules = self.value.split(|&byte| byte == b' ');
                [&b"ACL"[..], b"SETUSER", &self.name, b"reset"].into_iter().chain(rules).collect()
            }
            FeedItemKind::Directive => vec![b"CONFIG", b"SET", &self.name, &self.value],
            FeedItemKind::Function => vec![b"FUNCTION", b"LOAD", b"REPLACE", &self.value],
            FeedItemKind::Index => {
                let SavedDefinition { db, rank, commands, .. } = self.definition()?;
                return Ok(ItemCommands { db, rank, commands });
            }
        };
        Ok(ItemCommands::single(&words))
    }

    /// Returns the commands that delete the item. There are none for a directive and for the
    /// default user. Deleting an index also deletes its aliases, but no keys.
    ///
    /// # Errors
    ///
    /// Fails like [`FeedItem::create_commands`].
    pub fn delete_commands(&self) -> Result<ItemCommands, Error> {
        Ok(match self.kind {
            FeedItemKind::User if self.name != DEFAULT_USER => {
                ItemCommands::single(&[b"ACL", b"DELUSER", &self.name])
            }
            FeedItemKind::User | FeedItemKind::Directive => {
                ItemCommands { db: 0, rank: 0, commands: Vec::new() }
            }
            FeedItemKind::Function => ItemCommands::single(&[b"FUNCTION", b"DELETE", &self.name]),
            FeedItemKind::Index => {
                let SavedDefinition { db, rank, delete_command, .. } = self.definition()?;
                ItemCommands { db, rank, commands: vec![delete_command] }
            }
        })
    }

    fn definition(&self) -> Result<SavedDefinition, Error> {
        let parsed =
            index_hooks().find_map(|hooks| (hooks.parse_definition)(&self.name, &self.value));
        parsed.unwrap_or_else(|| {
            let name = self.name.escape_ascii();
            Err(Error::err(format_args!("This build has no module for the definition {name}")))
        })
    }
}

impl ItemCommands {
    fn single(words: &[&[u8]]) -> ItemCommands {
        ItemCommands {
            db: 0,
            rank: 0,
            commands: vec![OwnedArgs::from_parts(words.iter().copied())],
        }
    }
}
