//! The catalog of everything that clients have defined: indexes, aliases and dictionaries.
//!
//! Each entry is stored as its *text*: the RESP encoding of the commands that create it. RDB and
//! AOF files, cluster-wide items and backups all carry this text. Command handlers only compute
//! [`CatalogEdit`]s and do not apply them, so the same handlers work with and without a cluster.
//!
//! *Cluster-wide items* are the named values that all nodes of a cluster share; `shared_items.rs`
//! maps entries to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::numbers::parse_i64;
use base::resp::{Encoded, Error, OwnedArgs, Scanner, write_command};

/// The maximum length of an entry's text, chosen so that it fits into a cluster-wide item.
const TEXT_BYTES_MAX: usize = 500_000;

/// The type of a catalog entry. Indexes sort before aliases, so replaying the entries in order
/// creates each index before the aliases that refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatalogKind {
    /// `FT.CREATE name ...`, and an `FT.SYNUPDATE name ...` for each change of its synonyms.
    Index,
    /// `FT.ALIASADD name index`
    Alias,
    /// `FT.DICTADD name term...`
    Dictionary,
}

impl CatalogKind {
    const ALL: [CatalogKind; 3] = [CatalogKind::Index, CatalogKind::Alias, CatalogKind::Dictionary];

    /// The name of this kind within an encoded [`CatalogName`].
    fn word(self) -> &'static str {
        ["index", "alias", "dictionary"][self as usize]
    }

    /// Returns the name of the command with which the text of such an entry starts.
    pub fn command(self) -> &'static [u8] {
        ["FT.CREATE", "FT.ALIASADD", "FT.DICTADD"][self as usize].as_bytes()
    }
}

/// The command that may follow FT.CREATE in a text.
pub const SYNUPDATE: &[u8] = b"FT.SYNUPDATE";

/// The key of a catalog entry. Each database has a separate namespace for each kind of entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogName {
    pub db: usize,
    pub kind: CatalogKind,
    pub bytes: Box<[u8]>,
}

/// The new text of an entry, or `None` for its removal.
pub type CatalogEdit = (CatalogName, Option<Vec<u8>>);

impl CatalogName {
    pub fn new(db: usize, kind: CatalogKind, bytes: &[u8]) -> CatalogName {
        CatalogName { db, kind, bytes: bytes.into() }
    }

    /// Encodes the name as `<db>/<kind>/<name>`, for example `0/index/books`.
    pub fn encode(&self) -> Vec<u8> {
        [format!("{}/{}/", self.db, self.kind.word()).as_bytes(), &self.bytes].concat()
    }

    /// The inverse of [`Self::encode`]. Returns `None` if the name is malformed or has a kind that
    /// was introduced by a later release.
    pub fn parse(encoded: &[u8]) -> Option<CatalogName> {
        let mut parts = encoded.splitn(3, |&byte| byte == b'/');
        let db = parse_i64(parts.next()?)?.try_into().ok()?;
        let word = parts.next()?;
        let kind = CatalogKind::ALL.into_iter().find(|kind| kind.word().as_bytes() == word)?;
        Some(CatalogName::new(db, kind, parts.next()?))
    }

    /// Encodes a command with this name as its first argument.
    pub fn command<'a>(&'a self, name: &'a [u8], rest: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let words: Vec<&[u8]> = [name, &self.bytes].into_iter().chain(rest).collect();
        let mut text = Vec::new();
        write_command(&mut text, words.into_iter());
        text
    }

    /// Splits the text of this entry into its commands, each of which has at least three words.
    ///
    /// Fails if the text is too long, is malformed, or contains a command that does not belong to
    /// this entry. We check this because the text may come from a corrupt file.
    pub fn commands(&self, mut text: &[u8]) -> Result<Vec<OwnedArgs>, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::err(format_args!(
                "A definition has at most {TEXT_BYTES_MAX} bytes"
            )));
        }

        let mut commands = Vec::new();
        while commands.is_empty() || !text.is_empty() {
            let is_update = !commands.is_empty() && self.kind == CatalogKind::Index;
            let expected_start =
                [if is_update { SYNUPDATE } else { self.kind.command() }, &self.bytes];
            let words = take_words(&mut text)
                .filter(|words| words.len() > 2 && words.starts_with(&expected_start))
                .ok_or_else(|| Error::err("The definition is corrupt"))?;
            commands.push(OwnedArgs::from_parts(words.into_iter()));
        }
        Ok(commands)
    }
}

/// Removes one RESP array of strings from the front of `text` and returns its elements. Returns
/// `None` if `text` does not start with such an array.
pub fn take_words<'a>(text: &mut &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let length = Scanner::default().scan(text).ok()??;
    Encoded(text.split_off(..length)?).elements().map(Encoded::string).collect()
}

/// Maps each name to the text of its entry. Every text has been validated by
/// [`CatalogName::commands`].
#[derive(Debug, Default)]
pub struct Catalog(pub(super) BTreeMap<CatalogName, Arc<[u8]>>);

impl Catalog {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the highest database number that has an entry.
    pub fn last_db(&self) -> Option<usize> {
        self.0.last_key_value().map(|(name, _)| name.db)
    }

    pub fn text(&self, name: &CatalogName) -> Option<&[u8]> {
        self.0.get(name).map(AsRef::as_ref)
    }

    /// Returns the arguments that follow the name in the first command of an entry.
    pub fn words(&self, name: &CatalogName) -> Option<Vec<&[u8]>> {
        Some(take_words(&mut self.text(name)?)?.split_off(2))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&CatalogName, &Arc<[u8]>)> {
        self.0.iter()
    }

    pub fn names(&self, db: usize, kind: CatalogKind) -> impl Iterator<Item = &CatalogName> {
        let from_first = self.0.range(CatalogName::new(db, kind, b"")..).map(|(name, _)| name);
        from_first.take_while(move |name| (name.db, name.kind) == (db, kind))
    }

    /// Returns the name of the index to which an alias refers.
    pub fn target(&self, alias: &CatalogName) -> Option<CatalogName> {
        Some(CatalogName::new(alias.db, CatalogKind::Index, self.words(alias)?[0]))
    }

    pub fn aliases<'a>(&'a self, index: &'a CatalogName) -> impl Iterator<Item = &'a CatalogName> {
        self.names(index.db, CatalogKind::Alias)
            .filter(|alias| self.target(alias).as_ref() == Some(index))
    }
}
