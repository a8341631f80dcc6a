//! Splits text into tokens, and normalizes them to terms.
//!
//! ASCII text is split as in Redis: a word consists of letters, digits, underscores and characters
//! that are escaped with a backslash. Other characters act like their ASCII counterparts, according
//! to their Unicode general category. Unlike in UAX #29, an apostrophe or a period therefore always
//! ends a word. Each emoji is a word of its own, and invalid UTF-8 counts as letters.
//!
//! Finding the words of Chinese, Japanese, Thai and other *unspaced* scripts would take a
//! dictionary. Instead, a *run* of such characters (grapheme clusters) yields overlapping bigrams,
//! followed by its last character. Every character thus has one position, and the term at that
//! position starts with it. Korean is treated in the same way, because it attaches particles to its
//! words.

use std::ops::Range;

use unicode_normalization::char::canonical_combining_class;
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfkc_quick};
use unicode_properties::{GeneralCategory, GeneralCategoryGroup};
use unicode_properties::{UnicodeEmoji, UnicodeGeneralCategory};
use unicode_segmentation::UnicodeSegmentation;

/// Some Thai and Khmer texts have this between their words, but queries rarely do.
const ZERO_WIDTH_SPACE: char = '\u{200b}';
const COMBINING_DOT_ABOVE: char = '\u{307}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    Word,
    /// A character of a run, together with the next one.
    Bigram,
    /// The last character of a run.
    RunEnd,
}

#[derive(Clone, Debug)]
pub struct Token {
    pub kind: TokenKind,
    /// The bytes from which the term is made.
    pub range: Range<usize>,
    /// The end of the first character of a bigram. For other tokens, the end of `range`.
    pub own_end: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Letter,
    /// Continues a word, but does not start one.
    Mark,
    /// A backslash and the ASCII character that it protects, which is not a letter or a digit.
    Escape,
    Unspaced,
    Emoji,
    Separator,
}

pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Returns true for the ideographs of Chinese and Japanese.
pub fn is_ideograph(character: char) -> bool {
    matches!(
        u32::from(character),
        0x2e80..=0x2fdf | 0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xf900..=0xfaff | 0x20000..=0x3ffff
    )
}

/// Returns true for the Unicode blocks of the other unspaced scripts.
fn is_in_unspaced_block(character: char) -> bool {
    matches!(
        u32::from(character),
        0x0e00..=0x0eff // Thai and Lao
        | 0x1000..=0x109f | 0xa9e0..=0xa9ff | 0xaa60..=0xaa7f // Myanmar
        | 0x1780..=0x17ff // Khmer
        | 0x3005..=0x3007 // The iteration mark, the closing mark and zero
        | 0x3040..=0x31ff | 0xff66..=0xffdc // Kana, Bopomofo and the letters of Hangul
        | 0x1100..=0x11ff | 0xa960..=0xa97f | 0xac00..=0xd7ff // Hangul
    )
}

/// Returns true for characters that writers may add or omit without changing the word.
fn is_ignorable(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x34f | 0x2060..=0x2064 | 0xfeff // The soft hyphen, and invisible joiners
        | 0x61c | 0x200b..=0x200f | 0x202a..=0x202e | 0x2066..=0x2069 // Joining and direction
        | 0x180b..=0x180f | 0xfe00..=0xfe0f | 0xe0100..=0xe01ef // Variation selectors
        | 0x20e3 | 0x1f3fb..=0x1f3ff // The keycap and the skin tones of emoji
        | 0x591..=0x5bd | 0x5bf | 0x5c1 | 0x5c2 | 0x5c4 | 0x5c5 | 0x5c7 // Hebrew points
        | 0x640 | 0x64b..=0x652 | 0x670 // Arabic elongation and vowel signs
    )
}

/// Classifies a character beyond ASCII.
fn classify(character: char) -> Class {
    /// Earlier symbols, such as the trademark sign, are rarely meant as emoji.
    const FIRST_EMOJI: char = '\u{2190}';
    /// Unicode counts this one as a letter.
    const MODIFIER_APOSTROPHE: char = '\u{2bc}';

    if is_ideograph(character) {
        return Class::Unspaced;
    }
    if character == ZERO_WIDTH_SPACE || character == MODIFIER_APOSTROPHE {
        return Class::Separator;
    }
    if is_ignorable(character) {
        return Class::Mark;
    }

    use GeneralCategoryGroup::{Letter, Mark, Number, Symbol};
    match character.general_category_group() {
        // Normalization may reorder these, so they must stay in one token.
        Mark if canonical_combining_class(character) != 0 => Class::Mark,
        Letter | Mark if is_in_unspaced_block(character) => Class::Unspaced,
        Number if character == '〇' => Class::Unspaced,
        Letter | Number => Class::Letter,
        Mark => Class::Mark,
        Symbol if character >= FIRST_EMOJI && character.is_emoji_char() => Class::Emoji,
        _ => match character.general_category() {
            GeneralCategory::ConnectorPunctuation
            | GeneralCategory::PrivateUse
            | GeneralCategory::Unassigned => Class::Letter,
            _ => Class::Separator,
        },
    }
}

/// Decodes the first character, unless the text is empty or starts with invalid UTF-8.
pub fn first_char(text: &[u8]) -> Option<char> {
    let length = text.first()?.leading_ones().max(1) as usize;
    str::from_utf8(text.get(..length)?).ok()?.chars().next()
}

/// Returns the class and the length of the first character, including any backslash before it.
#[inline]
fn first_class(text: &[u8]) -> (Class, usize) {
    match *text {
        [b'\\', next, ..] if !is_word_byte(next) => (Class::Escape, 2),
        [b'\\', next, ..] if next.is_ascii() => (Class::Letter, 2),
        // Some libraries escape all that is not an ASCII letter or digit, but only in queries. So
        // beyond ASCII, a backslash has no effect.
        [b'\\', _, ..] => {
            let (class, length) = first_class_beyond_ascii(&text[1..]);
            (class, length + 1)
        }
        [byte, ..] if !byte.is_ascii() => first_class_beyond_ascii(text),
        [byte, ..] if is_word_byte(byte) => (Class::Letter, 1),
        _ => (Class::Separator, 1),
    }
}

fn first_class_beyond_ascii(text: &[u8]) -> (Class, usize) {
    match first_char(text) {
        Some(character) => (classify(character), character.len_utf8()),
        None => (Class::Letter, 1),
    }
}

/// Iterates over the tokens of a text, in order.
pub fn tokens(text: &[u8]) -> Tokens<'_> {
    Tokens { text, offset: 0, next_in_run: None, valid: "", valid_end: 0 }
}

pub struct Tokens<'a> {
    text: &'a [u8],
    offset: usize,
    /// The second character of the previous token, if that was a bigram. It ends at `offset`.
    next_in_run: Option<Range<usize>>,
    /// The valid UTF-8 that ends at `valid_end`. It is kept so that no byte is validated twice.
    valid: &'a str,
    valid_end: usize,
}

impl Iterator for Tokens<'_> {
    type Item = Token;

    #[inline]
    fn next(&mut self) -> Option<Token> {
        if let Some(character) = self.next_in_run.take() {
            return Some(self.continue_run(character));
        }

        while self.offset < self.text.len() {
            let (class, length) = first_class(&self.text[self.offset..]);
            let range = match class {
                Class::Letter | Class::Escape => self.take_word(),
                Class::Emoji => self.take_grapheme(),
                Class::Unspaced => {
                    let character = self.take_grapheme();
                    return Some(self.continue_run(character));
                }
                Class::Mark | Class::Separator => {
                    self.offset += length;
                    continue;
                }
            };
            if !range.is_empty() {
                return Some(Token { kind: TokenKind::Word, own_end: range.end, range });
            }
        }
        None
    }
}

impl Tokens<'_> {
    /// Consumes a word. Escaped punctuation cannot join it to a run, so that is left out, and the
    /// result may be empty.
    #[inline]
    fn take_word(&mut self) -> Range<usize> {
        let start = self.offset;
        let mut letters_end = start;
        loop {
            let rest = &self.text[self.offset..];
            let plain = rest.iter().take_while(|&&byte| byte.is_ascii() && is_word_byte(byte));
            let (class, length) = match plain.count() {
                0 => first_class(rest),
                length => (Class::Letter, length),
            };

            match class {
                Class::Letter | Class::Mark => letters_end = self.offset + length,
                Class::Escape => {}
                Class::Unspaced => return start..letters_end,
                Class::Emoji | Class::Separator => return start..self.offset,
            }
            self.offset += length;
        }
    }

    /// Consumes a grapheme cluster, which must start with a valid character beyond ASCII.
    fn take_grapheme(&mut self) -> Range<usize> {
        let start = self.offset;
        self.offset += usize::from(self.text[start] == b'\\');
        if self.offset >= self.valid_end {
            let chunk = self.text[self.offset..].utf8_chunks().next();
            self.valid = chunk.expect("a character comes next").valid();
            self.valid_end = self.offset + self.valid.len();
        }

        let rest = &self.valid[self.valid.len() - (self.valid_end - self.offset)..];
        self.offset += rest.graphemes(true).next().expect("the character is valid").len();
        start..self.offset
    }

    /// Returns the token that starts with the character that was just consumed.
    fn continue_run(&mut self, character: Range<usize>) -> Token {
        // A mark that is not part of the character, or an invisible space, does not end the run.
        let mut class;
        loop {
            let rest = &self.text[self.offset..];
            let length;
            (class, length) = first_class(rest);
            if class != Class::Mark && first_char(rest) != Some(ZERO_WIDTH_SPACE) {
                break;
            }
            self.offset += length;
        }

        let own_end = character.end;
        if class == Class::Unspaced {
            self.next_in_run = Some(self.take_grapheme());
            return Token { kind: TokenKind::Bigram, range: character.start..self.offset, own_end };
        }

        while let (Class::Escape, length) = first_class(&self.text[self.offset..]) {
            self.offset += length;
        }
        Token { kind: TokenKind::RunEnd, range: character, own_end }
    }
}

/// Returns the term for the text of a token. `buffer` is used if the two differ.
#[inline]
pub fn term_in<'a>(token: &'a [u8], buffer: &'a mut Vec<u8>) -> &'a [u8] {
    if token.iter().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
        return token;
    }

    buffer.clear();
    if token.contains(&b'\\') {
        push_normalized(&unescape(token), buffer);
    } else {
        push_normalized(token, buffer);
    }
    buffer
}

pub fn unescape(text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied();
    while let Some(byte) = bytes.next() {
        plain.push(if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    }
    plain
}

/// Escapes all ASCII punctuation and whitespace, so that it does not separate words.
pub fn escape(text: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(text.len());
    for &byte in text {
        if !is_word_byte(byte) {
            escaped.push(b'\\');
        }
        escaped.push(byte);
    }
    escaped
}

/// Converts text to the form that terms have: NFKC, with folded case, and without ignorable
/// characters. Invalid UTF-8 is copied unchanged.
pub fn normalize(text: &[u8]) -> Vec<u8> {
    let mut normalized = Vec::with_capacity(text.len());
    push_normalized(text, &mut normalized);
    normalized
}

fn push_normalized(text: &[u8], out: &mut Vec<u8>) {
    if text.is_ascii() {
        out.extend(text.iter().map(u8::to_ascii_lowercase));
        return;
    }

    for chunk in text.utf8_chunks() {
        let characters = chunk.valid().chars();
        let is_simple = characters.clone().all(|c| c != 'İ' && !is_ignorable(c))
            && is_nfkc_quick(characters.clone()) == IsNormalized::Yes;
        if is_simple {
            for character in characters.flat_map(char::to_lowercase) {
                push_folded(character, out);
            }
        } else {
            // The Turkish İ decomposes to I and a dot, which the lower-case letter already has.
            let mut previous = ' ';
            let lower = characters.nfkd().flat_map(char::to_lowercase).filter(|&character| {
                let follows_i = std::mem::replace(&mut previous, character) == 'i';
                !(is_ignorable(character) || (follows_i && character == COMBINING_DOT_ABOVE))
            });
            for character in lower.nfc() {
                push_folded(character, out);
            }
        }
        out.extend_from_slice(chunk.invalid());
    }
}

/// Appends a lower-case character. Two letters are replaced because they do not survive a round
/// trip through upper case.
fn push_folded(character: char, out: &mut Vec<u8>) {
    match character {
        'ß' => out.extend_from_slice(b"ss"),
        'ς' => out.extend_from_slice("σ".as_bytes()),
        _ => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schema::text::for_each_term;

    fn terms(text: impl AsRef<[u8]>) -> Vec<Vec<u8>> {
        let mut terms = Vec::new();
        for_each_term(text.as_ref(), |term| terms.push(term.to_vec()));
        terms
    }

    #[test]
    fn text_becomes_terms() {
        for (text, expected) in [
            ("Foo-bar_1,\nÄRGER a\\.B \\", "foo bar_1 ärger a.b"),
            ("“Acme’s” price—10\u{a0}€… l\\’hôtel Redis™", "acme s price 10 l hôtel redis"),
            ("İstanbul cafe\u{301} Ｒｅｄｉｓ７ ﬁn co\u{ad}op", "istanbul café redis7 fin coop"),
            ("Straße ΟΔΟΣ οδος", "strasse οδοσ οδοσ"),
            ("हिन्दी भाषा। كَتَبَ، שָׁלוֹם", "हिन्दी भाषा كتب שלום"),
            ("party🎉👍🏽❤\u{fe0f}🇫🇷🇩🇪", "party 🎉 👍 ❤ 🇫🇷 🇩🇪"),
            ("用Redis作缓存。好", "用 redis 作缓 缓存 存 好"),
            ("\\(缓\\存\\)\\-a\\.b\\.猫", "缓存 存 a.b 猫"),
            ("ﾃﾞｰﾀ・\u{1112}\u{1161}\u{11ab}글", "デー ータ タ 한글 글"),
            ("กิน\u{200b}ข้าว", "กิน นข้ ข้า าว ว"),
        ] {
            assert_eq!(String::from_utf8(terms(text).join(&b' ')).unwrap(), expected);
        }
        assert_eq!(terms(b"A\xffB \xe4\xb8"), [&b"a\xffb"[..], b"\xe4\xb8"]);
    }

    const MIXED: &str =
        "[aI_ .\\\\éİǰΐ가각がｶﾞ猫กิ่းកា👍🏽🇫≠\u{301}\u{323}\u{200b}\u{200d}\u{64e}أ]{0,12}";

    proptest! {
        #[test]
        fn ascii_is_split_as_in_redis(text in "[aZ0_ .\\\\-]{0,12}") {
            let mut expected = vec![Vec::new()];
            let mut bytes = text.bytes();
            while let Some(byte) = bytes.next() {
                let kept = match byte {
                    b'\\' => bytes.next(),
                    _ => Some(byte).filter(|&byte| is_word_byte(byte)),
                };
                match kept {
                    Some(byte) => expected.last_mut().unwrap().push(byte.to_ascii_lowercase()),
                    None => expected.push(Vec::new()),
                }
            }
            expected.retain(|word| !word.is_empty());
            prop_assert_eq!(terms(&text), expected);
        }

        #[test]
        fn composed_and_decomposed_text_have_the_same_terms(text in MIXED) {
            let text = text.replace('\\', "");
            let composed = terms(String::from_iter(text.nfc()));
            prop_assert_eq!(terms(String::from_iter(text.nfd())), composed);
        }

        #[test]
        fn tokens_of_corrupt_text_are_in_order(text in MIXED, cut in 0..40usize) {
            let mut text = text.into_bytes();
            if cut < text.len() {
                text.remove(cut);
            }

            let mut end = 0;
            for Token { range, own_end, .. } in tokens(&text) {
                prop_assert!(end <= range.start && range.start < own_end && own_end <= range.end);
                end = own_end;
            }
            prop_assert!(terms(&text).iter().all(|term| !term.is_empty()));
        }
    }
}
