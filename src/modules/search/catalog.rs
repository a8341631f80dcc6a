//! The catalog has all that clients have defined: indexes, aliases and dictionaries.
//!
//! The *text* of an entry is the commands that create it, in RESP. Files, shared items and backups
//! carry this text. A handler only computes [`Edit`]s, so one node and a cluster share its code.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::numbers::parse_i64;
use base::resp::{Encoded, Error, OwnedArgs, Scanner, write_command};

/// The longest text of an entry. It fits into a shared item.
const TEXT_BYTES_MAX: usize = 500_000;

/// An alias comes after its index, so the texts can run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `FT.CREATE name ...`, and an `FT.SYNUPDATE name ...` for each change of its synonyms.
    Index,
    /// `FT.ALIASADD name index`
    Alias,
    /// `FT.DICTADD name term...`
    Dictionary,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Index, Kind::Alias, Kind::Dictionary];

    fn word(self) -> &'static str {
        ["index", "alias", "dictionary"][self as usize]
    }

    /// The first command of a text.
    pub fn command(self) -> &'static [u8] {
        ["FT.CREATE", "FT.ALIASADD", "FT.DICTADD"][self as usize].as_bytes()
    }
}

/// The command that may follow FT.CREATE in a text.
pub const SYNUPDATE: &[u8] = b"FT.SYNUPDATE";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub db: usize,
    pub kind: Kind,
    pub bytes: Box<[u8]>,
}

/// The new text of an entry, or `None` for its removal.
pub type Edit = (Name, Option<Vec<u8>>);

impl Name {
    pub fn new(db: usize, kind: Kind, bytes: &[u8]) -> Name {
        Name { db, kind, bytes: bytes.into() }
    }

    /// For example `0/index/books`.
    pub fn encode(&self) -> Vec<u8> {
        [format!("{}/{}/", self.db, self.kind.word()).as_bytes(), &self.bytes].concat()
    }

    /// Returns `None` also for a kind of a later release.
    pub fn parse(encoded: &[u8]) -> Option<Name> {
        let mut parts = encoded.splitn(3, |&byte| byte == b'/');
        let (db, word) = (parse_i64(parts.next()?)?.try_into().ok()?, parts.next()?);
        let kind = Kind::ALL.into_iter().find(|kind| kind.word().as_bytes() == word)?;
        Some(Name::new(db, kind, parts.next()?))
    }

    /// Encodes a command with this name as its first argument.
    pub fn command<'a>(&'a self, name: &'a [u8], rest: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let words: Vec<&[u8]> = [name, &self.bytes].into_iter().chain(rest).collect();
        let mut text = Vec::new();
        write_command(&mut text, words.into_iter());
        text
    }

    /// Splits a text into its commands. Each has at least three words. Refuses commands that do not
    /// belong to this entry, because a text may come from a damaged file.
    pub fn commands(&self, mut text: &[u8]) -> Result<Vec<OwnedArgs>, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::err(format_args!(
                "A definition has at most {TEXT_BYTES_MAX} bytes"
            )));
        }
        let mut commands = Vec::new();
        while commands.is_empty() || !text.is_empty() {
            let is_later = !commands.is_empty() && self.kind == Kind::Index;
            let head = [if is_later { SYNUPDATE } else { self.kind.command() }, &self.bytes];
            let words = take_words(&mut text).filter(|it| it.len() > 2 && it.starts_with(&head));
            let words = words.ok_or_else(|| Error::err("The definition is damaged"))?;
            commands.push(OwnedArgs::from_parts(words.into_iter()));
        }
        Ok(commands)
    }
}

/// Takes an array of strings from the front of `text`.
pub fn take_words<'a>(text: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let length = Scanner::default().scan(text).ok()??;
    Encoded(text.split_off(..length)?).elements().map(Encoded::string).collect()
}

/// Each text has passed [`Name::commands`].
#[derive(Debug, Default)]
pub struct Catalog(pub(super) BTreeMap<Name, Arc<[u8]>>);

impl Catalog {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn last_db(&self) -> Option<usize> {
        self.0.last_key_value().map(|(name, _)| name.db)
    }

    pub fn text(&self, name: &Name) -> Option<&[u8]> {
        self.0.get(name).map(AsRef::as_ref)
    }

    /// The words after the name in the first command of an entry.
    pub fn words(&self, name: &Name) -> Option<Vec<&[u8]>> {
        Some(take_words(&mut self.text(name)?)?.split_off(2))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Arc<[u8]>)> {
        self.0.iter()
    }

    pub fn names(&self, db: usize, kind: Kind) -> impl Iterator<Item = &Name> {
        let later = self.0.range(Name::new(db, kind, b"")..).map(|(name, _)| name);
        later.take_while(move |name| (name.db, name.kind) == (db, kind))
    }

    /// The index for which an alias stands.
    pub fn target(&self, alias: &Name) -> Option<Name> {
        Some(Name::new(alias.db, Kind::Index, self.words(alias)?[0]))
    }

    pub fn aliases<'a>(&'a self, index: &'a Name) -> impl Iterator<Item = &'a Name> {
        self.names(index.db, Kind::Alias).filter(|it| self.target(it).as_ref() == Some(index))
    }
}
