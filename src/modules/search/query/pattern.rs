//! Conditions on the text of a term or a tag.

use base::glob;
use base::resp::Error;

use crate::schema::arguments::error;
use crate::work::Allowance;

const GLOB_BYTES_MAX: usize = 2000;
const FUZZY_CHARS_MAX: usize = 127;

#[derive(Clone, Debug)]
pub enum Pattern {
    /// In the syntax of [`glob`].
    Glob(Vec<u8>),
    /// All texts within a Levenshtein distance of the word.
    Fuzzy { word: Vec<char>, distance: u8 },
}

impl Pattern {
    /// Returns `*text`, `text*` or `*text*`.
    pub(super) fn affix(star_before: bool, text: &[u8], star_after: bool) -> Result<Self, Error> {
        let mut glob = Vec::from_iter(star_before.then_some(b'*'));
        text.iter().for_each(|&byte| push_literal(&mut glob, byte));
        glob.extend(star_after.then_some(b'*'));
        Pattern::glob(glob)
    }

    /// Takes the content of `w'…'`, in which only `*`, `?` and `\` are special.
    pub(super) fn wildcard(text: &[u8]) -> Result<Self, Error> {
        let mut glob = Vec::new();
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            match byte {
                b'*' | b'?' => glob.push(byte),
                b'\\' => push_literal(&mut glob, bytes.next().unwrap_or(byte)),
                _ => push_literal(&mut glob, byte),
            }
        }
        Pattern::glob(glob)
    }

    fn glob(glob: Vec<u8>) -> Result<Self, Error> {
        if glob.len() > GLOB_BYTES_MAX {
            return Err(error(format_args!("A pattern is limited to {GLOB_BYTES_MAX} bytes")));
        }
        Ok(Pattern::Glob(glob))
    }

    /// Fails if the term is very long.
    pub fn fuzzy(term: &[u8], distance: u8) -> Result<Self, Error> {
        let word = Vec::from_iter(String::from_utf8_lossy(term).chars().take(FUZZY_CHARS_MAX + 1));
        if word.len() > FUZZY_CHARS_MAX {
            return Err(error(format_args!(
                "A fuzzy term is limited to {FUZZY_CHARS_MAX} letters"
            )));
        }
        Ok(Pattern::Fuzzy { word, distance })
    }

    /// Returns bytes with which each match begins.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Pattern::Glob(glob) => glob::literal_prefix(glob),
            Pattern::Fuzzy { .. } => &[],
        }
    }

    pub fn matches(&self, text: &[u8], allowance: &mut Allowance) -> bool {
        match self {
            Pattern::Glob(glob) => {
                allowance.spend(12 + text.len() * glob.len().div_ceil(16) / 2);
                glob::matches(glob, text)
            }
            Pattern::Fuzzy { word, distance } => {
                allowance.spend(12 + word.len() * word.len().div_ceil(8) + text.len() / 8);
                !text.is_empty() && is_within(word, &String::from_utf8_lossy(text), *distance)
            }
        }
    }
}

fn push_literal(glob: &mut Vec<u8>, byte: u8) {
    if b"*?[\\".contains(&byte) {
        glob.push(b'\\');
    }
    glob.push(byte);
}

/// The algorithm of Wagner and Fischer. It stops when a whole row exceeds the distance.
fn is_within(word: &[char], text: &str, distance: u8) -> bool {
    if text.chars().count().abs_diff(word.len()) > distance.into() {
        return false;
    }
    let mut row: [u8; FUZZY_CHARS_MAX + 1] = std::array::from_fn(|column| column as u8);
    for letter in text.chars() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (column, &wanted) in word.iter().enumerate() {
            let replaced = diagonal + u8::from(letter != wanted);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
        if row[..=word.len()].iter().all(|&edits| edits > distance) {
            return false;
        }
    }
    row[word.len()] <= distance
}
