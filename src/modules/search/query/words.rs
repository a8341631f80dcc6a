//! Turns the words, phrases and patterns of a query into nodes, using the tokenizer of documents.
//!
//! What the syntax treats as one word may have several tokens, as in `covid-19`, `l’hôtel` or
//! `数据库`. All of them must match, and those that touch each other must do so as a phrase. The
//! exception is a sentence in a script without spaces. A document will hardly contain it verbatim,
//! so any of its bigrams matches, and the score decides.
//!
//! All text in this file still has its backslashes.

use base::resp::Error;

use super::parser::{Parsed, Parser, intersection, union};
use super::{FieldScope, Pattern, Proximity, QueryNode, Word};
use crate::schema::arguments::error;
use crate::schema::phonetic;
use crate::schema::text::{self, Token, TokenKind, escape, term_of, unescape};

const PHRASE: Proximity = Proximity { slop: Some(0), in_order: true };
/// The cost of normalizing one byte beyond ASCII.
const NORMALIZATION_UNITS: usize = 2;

/// Unspaced text that is longer than this is taken for a sentence. The unit is a character of a
/// phonetic script. An ideograph says about as much as three of those, and a word as much as six.
const KEYWORD_LENGTH_MAX: usize = 15;
const IDEOGRAPH_LENGTH: usize = 3;
const WORD_LENGTH: usize = 6;

/// How the tokens of a text are matched.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Matching {
    Exact,
    /// Words also match their synonyms, their other forms, and words that sound like them.
    Expanded,
    /// There is a `*` before the first token, or after the last one.
    Affix {
        star_before: bool,
        star_after: bool,
    },
    /// Within this Levenshtein distance.
    Fuzzy(u8),
}

impl Parser<'_> {
    /// Builds the node for text without quotes or stars.
    pub(super) fn bare_word(&mut self, text: &[u8]) -> Parsed {
        let matching = if self.options.is_verbatim { Matching::Exact } else { Matching::Expanded };
        // Excluding every document that shares a bigram with a sentence would leave few.
        if text.is_ascii() || self.is_negated {
            return self.all_of(text, matching);
        }

        let plain = unescape(text);
        let tokens = self.tokenize(&plain)?;
        let has_question_mark = self.scanner.rest().starts_with(b"?");
        if !is_sentence(&plain, &tokens, has_question_mark) {
            return self.all_of(text, matching);
        }

        let mut operands = Vec::new();
        for token in &tokens {
            let term = term_of(&plain[token.range.clone()]);
            operands.extend(match token.kind {
                TokenKind::Word => self.token(&term, token.kind, matching)?,
                TokenKind::Bigram => self.word(&term, false)?,
                TokenKind::RunEnd => None,
            });
        }
        if operands.is_empty() {
            return self.all_of(text, matching);
        }
        if matching == Matching::Expanded {
            operands.extend(self.synonyms(&term_of(text))?);
        }
        Ok(union(operands))
    }

    /// Requires every token of `text`. Tokens without a separator between them form a phrase.
    pub(super) fn all_of(&mut self, text: &[u8], matching: Matching) -> Parsed {
        let tokens = self.tokenize(text)?;
        let touch = |a: &Token, b: &Token| {
            a.kind == TokenKind::Bigram || (a.range.end == b.range.start && a.kind != b.kind)
        };

        let mut operands = Vec::new();
        for group in tokens.chunk_by(touch) {
            let range = group[0].range.start..group[group.len() - 1].range.end;
            let is_first = range.start == tokens[0].range.start;
            let is_last = range.end == tokens[tokens.len() - 1].range.end;
            let matching = matching.for_part(is_first, is_last);
            if let [Token { kind: TokenKind::Word, .. }] = group {
                operands.extend(self.adjacent(text, group, matching)?);
                continue;
            }

            // Stop words and synonyms are whole words, which may consist of several bigrams.
            let whole = term_of(&text[range]);
            let is_literal = matches!(matching, Matching::Exact | Matching::Expanded);
            if is_literal && self.is_stop_word(&whole) {
                continue;
            }
            let mut alternatives = Vec::from_iter(self.adjacent(text, group, matching)?);
            if matching == Matching::Expanded {
                alternatives.extend(self.synonyms(&whole)?);
            }
            operands.extend(union(alternatives));
        }
        Ok(intersection(operands, self.options.proximity))
    }

    pub(super) fn phrase(&mut self, text: &[u8]) -> Parsed {
        let tokens = self.tokenize(text)?;
        self.adjacent(text, &tokens, Matching::Exact)
    }

    /// Builds the node for the content of `w'…'`.
    pub(super) fn wildcard(&mut self, text: &[u8]) -> Parsed {
        if text.is_ascii() || self.tokenize(text)?.iter().all(|token| token.kind == TokenKind::Word)
        {
            return self.pattern(Pattern::wildcard(&text::normalize(text))?);
        }

        // No single term holds a whole run, so look for the parts between the wildcards, in order.
        let mut operands = Vec::new();
        let mut end = 0;
        for part in text.split(|byte| b"*?".contains(byte)) {
            let star_before = end > 0;
            end += part.len() + 1;
            let matching = Matching::Affix { star_before, star_after: end <= text.len() };
            operands.extend(self.all_of(part, matching)?);
        }
        Ok(intersection(operands, Proximity { slop: None, in_order: true }))
    }

    fn tokenize(&mut self, text: &[u8]) -> Result<Vec<Token>, Error> {
        if !text.is_ascii() {
            self.budget.spend(NORMALIZATION_UNITS * text.len())?;
        }

        let mut tokens = Vec::new();
        for token in text::tokens(text) {
            self.charge(1, size_of::<Token>())?;
            tokens.push(token);
        }
        Ok(tokens)
    }

    /// Requires the tokens at consecutive positions.
    fn adjacent(&mut self, text: &[u8], mut tokens: &[Token], matching: Matching) -> Parsed {
        // The last run may continue in the document, and its last bigram covers its last character.
        if let [.., Token { kind: TokenKind::Bigram, .. }, _] = tokens {
            tokens = &tokens[..tokens.len() - 1];
        }

        let mut operands = Vec::new();
        for (nth, token) in tokens.iter().enumerate() {
            let term = term_of(&text[token.range.clone()]);
            let is_last = nth + 1 == tokens.len();
            if is_last && token.kind == TokenKind::RunEnd {
                // Wherever a character occurs, a term starts with it.
                operands.extend(self.pattern(Pattern::affix(false, &term, true)?)?);
            } else {
                let matching = matching.for_part(nth == 0, is_last);
                operands.extend(self.token(&term, token.kind, matching)?);
            }
        }
        Ok(intersection(operands, PHRASE))
    }

    fn token(&mut self, term: &[u8], kind: TokenKind, matching: Matching) -> Parsed {
        match (kind, matching) {
            // Normalization can remove a whole token. As a prefix, it would match every document.
            (_, Matching::Affix { .. } | Matching::Fuzzy(_)) if term.is_empty() => Ok(None),
            (TokenKind::Word, Matching::Expanded) => {
                let mut operands = Vec::from_iter(self.word(term, true)?);
                if !operands.is_empty() {
                    operands.extend(self.sound_of(term)?);
                }
                operands.extend(self.synonyms(term)?);
                Ok(union(operands))
            }
            (TokenKind::Word, Matching::Affix { star_before, star_after }) => {
                self.pattern(Pattern::affix(star_before, term, star_after)?)
            }
            (TokenKind::Word, Matching::Fuzzy(distance)) => {
                self.pattern(Pattern::fuzzy(term, distance)?)
            }
            // With two edits, a bigram would match every other one.
            (TokenKind::Bigram, Matching::Fuzzy(_)) => self.pattern(Pattern::fuzzy(term, 1)?),
            _ => self.word(term, false),
        }
    }

    fn synonyms(&mut self, term: &[u8]) -> Result<Vec<QueryNode>, Error> {
        let mut nodes = Vec::new();
        for synonym in self.definition.synonyms.of(term, self.budget)? {
            nodes.extend(self.phrase(&escape(synonym))?);
        }
        Ok(nodes)
    }

    /// Builds the node for the terms that sound like `term`, if a PHONETIC field is in scope.
    fn sound_of(&mut self, term: &[u8]) -> Parsed {
        self.budget.spend(self.phonetic_fields.len())?;
        let in_scope = self.phonetic_fields.iter().filter(|&&field| self.scope().contains(field));
        let fields = Vec::from_iter(in_scope.copied());
        if fields.is_empty() {
            return Ok(None);
        }

        self.charge_clause()?;
        self.charge(text::STEM_UNITS + term.len(), size_of_val(&fields[..]))?;
        let Some(code) = phonetic::code(term) else { return Ok(None) };
        let word = Word { term: code.clone(), stem: Some(code), scope: FieldScope::of(fields) };
        self.query.words.push(word);
        Ok(Some(QueryNode::Word(self.query.words.len() - 1)))
    }

    /// Applies the `$phonetic` attribute. Words match by sound wherever they can, so enabling it
    /// only checks that they can.
    pub(super) fn set_phonetic(&mut self, node: &mut QueryNode, is_on: bool) -> Result<(), Error> {
        self.budget.spend(1 + self.phonetic_fields.len())?;
        match node {
            QueryNode::Word(nth) => {
                let word = &self.query.words[*nth];
                if is_on && !self.phonetic_fields.iter().any(|&field| word.scope.contains(field)) {
                    return Err(error("field does not support phonetics"));
                }
                if !is_on && word.is_phonetic() {
                    *node = QueryNode::Nothing;
                }
            }
            QueryNode::And(operands, _) | QueryNode::Or(operands) => {
                for operand in operands {
                    self.set_phonetic(operand, is_on)?;
                }
            }
            QueryNode::Not(operand)
            | QueryNode::Optional(operand)
            | QueryNode::Weighted(operand, _) => self.set_phonetic(operand, is_on)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn pattern(&mut self, pattern: Pattern) -> Parsed {
        self.charge_clause()?;
        self.query.patterns.push((pattern, self.scope().clone()));
        Ok(Some(QueryNode::Pattern(self.query.patterns.len() - 1)))
    }

    /// Adds one term to the query, unless it is a stop word. If `is_stemmed` is set, it also
    /// matches other terms with the same stem.
    pub(super) fn word(&mut self, term: &[u8], is_stemmed: bool) -> Parsed {
        self.charge_clause()?;
        self.budget.hold(2 * term.len())?;
        if self.is_stop_word(term) {
            return Ok(None);
        }

        let stem = if is_stemmed {
            self.budget.spend(text::STEM_UNITS)?;
            Some(self.query.language.stem(term).unwrap_or_else(|| term.into()))
        } else {
            None
        };
        self.query.words.push(Word { term: term.into(), stem, scope: self.scope().clone() });
        Ok(Some(QueryNode::Word(self.query.words.len() - 1)))
    }

    fn is_stop_word(&self, term: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.definition.stop_words.contains(term)
    }
}

impl Matching {
    /// Returns how a part of the text is matched. A star only applies to the part next to it.
    fn for_part(self, is_first: bool, is_last: bool) -> Matching {
        let Matching::Affix { star_before, star_after } = self else { return self };
        match (star_before && is_first, star_after && is_last) {
            (false, false) => Matching::Exact,
            (star_before, star_after) => Matching::Affix { star_before, star_after },
        }
    }
}

/// Returns true if the text has an unspaced script, and is either too long for a keyword or
/// punctuated like a sentence.
fn is_sentence(text: &[u8], tokens: &[Token], has_question_mark: bool) -> bool {
    if tokens.iter().all(|token| token.kind == TokenKind::Word) {
        return false;
    }

    let length_of = |token: &Token| match text::first_char(&text[token.range.clone()]) {
        _ if token.kind == TokenKind::Word => WORD_LENGTH,
        Some(character) if text::is_ideograph(character) => IDEOGRAPH_LENGTH,
        _ => 1,
    };
    has_question_mark
        || ["?", "？", "。"].iter().any(|end| text.ends_with(end.as_bytes()))
        || tokens.iter().map(length_of).sum::<usize>() > KEYWORD_LENGTH_MAX
}
