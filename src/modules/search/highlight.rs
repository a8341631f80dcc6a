//! The HIGHLIGHT and SUMMARIZE options of FT.SEARCH. HIGHLIGHT wraps the matching words of a text
//! in tags, and SUMMARIZE cuts the text down to the fragments around them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use base::budget::OverBudget;
use base::resp::{Cursor, Error};
use base::sort::CompactSort;

use crate::matcher::Matcher;
use crate::schema::arguments::{count, error, list, shown, value};
use crate::schema::{FieldType, IndexDefinition, IndexFlags, text};
use crate::work::WorkBudget;

/// The parsed options: `tags` is set by HIGHLIGHT, and `summary` by SUMMARIZE.
#[derive(Clone, Debug, Default)]
pub struct Highlighter {
    tags: Option<Tags>,
    summary: Option<Summary>,
}

/// The field names given after FIELDS. An empty set means all fields.
type Fields = BTreeSet<Vec<u8>>;

#[derive(Clone, Debug)]
struct Tags {
    fields: Fields,
    open: Vec<u8>,
    close: Vec<u8>,
}

#[derive(Clone, Debug)]
struct Summary {
    fields: Fields,
    /// The maximum number of fragments (FRAGS).
    fragments: usize,
    /// The total number of words before and after a match.
    context_words: usize,
    separator: Vec<u8>,
}

impl Highlighter {
    /// Consumes HIGHLIGHT or SUMMARIZE and its arguments. Returns false if neither comes next.
    pub fn parse_option(&mut self, cursor: &mut Cursor<'_>) -> Result<bool, Error> {
        if cursor.take_word("HIGHLIGHT") {
            self.tags = Some(Tags::parse(cursor)?);
        } else if cursor.take_word("SUMMARIZE") {
            self.summary = Some(Summary::parse(cursor)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Fails if the index does not support highlighting, or if FIELDS names an unknown field.
    pub fn check(&self, definition: &IndexDefinition) -> Result<(), Error> {
        let tag_fields = self.tags.iter().map(|tags| &tags.fields);
        for fields in tag_fields.chain(self.summary.iter().map(|summary| &summary.fields)) {
            if definition.flags.intersects(IndexFlags::NOHL | IndexFlags::NOOFFSETS) {
                return Err(error("Cannot use HIGHLIGHT or SUMMARIZE with NOOFFSETS or NOHL"));
            }
            if let Some(name) = fields.iter().find(|name| definition.field_named(name).is_none()) {
                return Err(error(format_args!("Property `{}` is not in schema", shown(name))));
            }
        }
        Ok(())
    }

    /// Returns the highlighted or summarized text of a field, or `None` if neither option applies
    /// to it.
    pub fn apply(
        &self,
        matcher: &Matcher,
        definition: &IndexDefinition,
        field: usize,
        text: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<Option<Vec<u8>>, OverBudget> {
        let FieldType::Text { .. } = definition.fields[field].kind else { return Ok(None) };
        let name = &definition.fields[field].name;
        let is_selected = |fields: &Fields| fields.is_empty() || fields.contains(name);
        let tags = self.tags.as_ref().filter(|tags| is_selected(&tags.fields));
        let summary = self.summary.as_ref().filter(|summary| is_selected(&summary.fields));
        if tags.is_none() && summary.is_none() {
            return Ok(None);
        }

        let matches = matcher.matching_words(definition, field, text, budget)?;
        let fragments = match summary {
            Some(summary) => summary.fragments(text, &matches),
            None => Vec::from_iter(Some(0..text.len())),
        };

        // Tags and separators are repeated, so long ones multiply the size of the text.
        let tag_bytes = tags.map_or(0, |tags| tags.open.len() + tags.close.len());
        let separator_bytes = summary.map_or(0, |summary| summary.separator.len());

        let mut out = Vec::new();
        for mut fragment in fragments {
            let tagged = matches_in(&matches, &fragment);
            budget.hold(fragment.len() + tagged.len() * tag_bytes + separator_bytes)?;
            if let Some(tags) = tags {
                for matched in tagged {
                    let before = &text[fragment.start..matched.start];
                    let word = &text[matched.clone()];
                    out.extend([before, &tags.open, word, &tags.close].concat());
                    fragment.start = matched.end;
                }
            }
            out.extend(&text[fragment]);
            if let Some(summary) = summary
                && !matches.is_empty()
            {
                out.extend(&summary.separator);
            }
        }
        Ok(Some(out))
    }
}

impl Tags {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Tags, Error> {
        let fields = parse_fields(cursor)?;
        if !cursor.take_word("TAGS") {
            return Ok(Tags { fields, open: b"<b>".into(), close: b"</b>".into() });
        }
        Ok(Tags {
            fields,
            open: value(cursor, "TAGS")?.into(),
            close: value(cursor, "TAGS")?.into(),
        })
    }
}

impl Summary {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Summary, Error> {
        let fields = parse_fields(cursor)?;
        let mut summary =
            Summary { fields, fragments: 3, context_words: 20, separator: b"... ".into() };
        loop {
            if cursor.take_word("FRAGS") {
                summary.fragments = count(cursor, "FRAGS")?;
            } else if cursor.take_word("LEN") {
                summary.context_words = count(cursor, "LEN")?;
            } else if cursor.take_word("SEPARATOR") {
                summary.separator = value(cursor, "SEPARATOR")?.into();
            } else {
                return Ok(summary);
            }
        }
    }

    /// Returns the byte ranges of the fragments with the most matches. If there are no matches,
    /// returns the start of the text.
    fn fragments(&self, text: &[u8], matches: &[Range<usize>]) -> Vec<Range<usize>> {
        // In a script without spaces, each character counts as a word.
        let mut words = text::tokens(text).map(|token| token.range.start..token.own_end);
        if matches.is_empty() {
            let first_omitted = words.nth(self.context_words.saturating_mul(self.fragments));
            let head = first_omitted.map_or(text, |word| text[..word.start].trim_ascii_end());
            return Vec::from_iter(Some(0..head.len()));
        }

        let words = Vec::from_iter(words);
        let words_per_side = self.context_words / 2;
        let mut fragments = Vec::new();
        // The index of the first word after the last fragment. Fragments never overlap.
        let mut end = 0;
        for matched in matches {
            let nth = words.partition_point(|word| word.start < matched.start);
            if nth >= end {
                let first = nth.saturating_sub(words_per_side).max(end);
                end = words.len().min(nth + words_per_side + 1);

                // A match may span several characters, and must not be cut.
                let last = &matches[matches.partition_point(|m| m.start < words[end - 1].end) - 1];
                end = end.max(words.partition_point(|word| word.start < last.end));
                fragments.push(words[first].start..words[end - 1].end);
            }
        }

        fragments.compact_sort_by_key(|fragment| Reverse(matches_in(matches, fragment).len()));
        fragments.truncate(self.fragments);
        fragments
    }
}

/// Returns the matches that start within the byte range `part`. `matches` must be sorted.
fn matches_in<'a>(matches: &'a [Range<usize>], part: &Range<usize>) -> &'a [Range<usize>] {
    let before = |offset| matches.partition_point(|matched| matched.start < offset);
    &matches[before(part.start)..before(part.end)]
}

fn parse_fields(cursor: &mut Cursor<'_>) -> Result<Fields, Error> {
    let names = if cursor.take_word("FIELDS") { list(cursor, "FIELDS")? } else { Vec::new() };
    Ok(names.into_iter().map(Vec::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postings::Postings;
    use crate::query::tests::query;
    use crate::schema::tests::{definition, with_cursor};

    fn show(options: &str, sought: &str) -> Option<String> {
        show_in("Dogs bark, the old dog runs far.", options, sought)
    }

    fn show_in(text: &str, options: &str, sought: &str) -> Option<String> {
        let definition = definition("SCHEMA t TEXT u TEXT");
        let mut highlighter = Highlighter::default();
        with_cursor(options, |cursor| while highlighter.parse_option(cursor).unwrap() {});
        highlighter.check(&definition).unwrap();
        let query = query(&definition, sought, "").unwrap();
        let budget = &mut WorkBudget::new(0);
        let matcher = Matcher::new(query, &Postings::new(&definition), false, budget).unwrap();
        let text = text.as_bytes();
        let shown = highlighter.apply(&matcher, &definition, 0, text, budget).unwrap();
        shown.map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn matches_get_tags_and_fragments() {
        let tagged = show("HIGHLIGHT TAGS [ ]", "dog fa* -old @u:bark");
        assert_eq!(tagged.unwrap(), "[Dogs] bark, the old [dog] runs [far].");
        let best = show("HIGHLIGHT SUMMARIZE FRAGS 1 LEN 2", "dog run");
        assert_eq!(best.unwrap(), "old <b>dog</b> <b>runs</b>... ");
        assert_eq!(show("SUMMARIZE LEN 1", "cat").unwrap(), "Dogs bark, the");
        assert_eq!(show("HIGHLIGHT FIELDS 1 u", "dog"), None);
    }

    #[test]
    fn bigrams_are_marked_as_whole_words() {
        let show = |options, sought| show_in("用“Redis”数据库作缓存。", options, sought).unwrap();
        assert_eq!(show("HIGHLIGHT TAGS [ ]", "redis 数据库 缓"), "用“[Redis]”[数据库]作[缓]存。");
        assert_eq!(show("HIGHLIGHT TAGS [ ] SUMMARIZE LEN 0", "数据库"), "[数据库]... ");
        assert_eq!(show("SUMMARIZE LEN 2", "作"), "库作缓... ");
    }
}
