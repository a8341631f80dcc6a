//! HIGHLIGHT and SUMMARIZE of FT.SEARCH: puts tags around the matching words of a text, and cuts
//! the text down to their surroundings.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use base::resp::{Cursor, Error};

use crate::matcher::Matcher;
use crate::schema::arguments::{count, error, list, shown, value};
use crate::schema::{Definition, IndexFlags, Kind, text};

/// A tag or a separator is repeated for each match, so its length multiplies that of the reply.
const MARKUP_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub struct Highlighter {
    tags: Option<Tags>,
    summary: Option<Summary>,
}

/// The names after FIELDS. An empty set stands for all fields.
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
    fragments: usize,
    /// The words around a match, on both sides together.
    context_words: usize,
    separator: Vec<u8>,
}

impl Highlighter {
    /// Takes HIGHLIGHT or SUMMARIZE with its values. Returns false if neither comes next.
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

    /// Fails if the options do not fit the index.
    pub fn check(&self, definition: &Definition) -> Result<(), Error> {
        let of_tags = self.tags.iter().map(|tags| &tags.fields);
        for fields in of_tags.chain(self.summary.iter().map(|summary| &summary.fields)) {
            if definition.flags.intersects(IndexFlags::NOHL | IndexFlags::NOOFFSETS) {
                return Err(error("Cannot use HIGHLIGHT or SUMMARIZE with NOOFFSETS or NOHL"));
            }
            if let Some(name) = fields.iter().find(|name| definition.field_named(name).is_none()) {
                return Err(error(format_args!("Property `{}` is not in schema", shown(name))));
            }
        }
        Ok(())
    }

    /// Returns what the reply shows for the value of a field, or `None` if the value stays.
    pub fn apply(
        &self,
        matcher: &Matcher,
        definition: &Definition,
        field: usize,
        text: &[u8],
    ) -> Option<Vec<u8>> {
        let Kind::Text { .. } = definition.fields[field].kind else { return None };
        let name = &definition.fields[field].name;
        let is_among = |fields: &Fields| fields.is_empty() || fields.contains(name);
        let tags = self.tags.as_ref().filter(|tags| is_among(&tags.fields));
        let summary = self.summary.as_ref().filter(|summary| is_among(&summary.fields));
        if tags.is_none() && summary.is_none() {
            return None;
        }
        let marks = matcher.marks(definition, field, text);
        let parts = match summary {
            Some(summary) => summary.fragments(text, &marks),
            None => Vec::from_iter(Some(0..text.len())),
        };
        let mut out = Vec::new();
        for mut part in parts {
            if let Some(tags) = tags {
                for mark in marks_in(&marks, &part) {
                    let (before, word) = (&text[part.start..mark.start], &text[mark.clone()]);
                    out.extend([before, &tags.open, word, &tags.close].concat());
                    part.start = mark.end;
                }
            }
            out.extend(&text[part]);
            if let Some(summary) = summary
                && !marks.is_empty()
            {
                out.extend(&summary.separator);
            }
        }
        Some(out)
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
            open: parse_markup(cursor, "TAGS")?,
            close: parse_markup(cursor, "TAGS")?,
        })
    }
}

impl Summary {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Summary, Error> {
        let (fields, separator) = (parse_fields(cursor)?, b"... ".into());
        let mut summary = Summary { fields, fragments: 3, context_words: 20, separator };
        loop {
            if cursor.take_word("FRAGS") {
                summary.fragments = count(cursor, "FRAGS")?;
            } else if cursor.take_word("LEN") {
                summary.context_words = count(cursor, "LEN")?;
            } else if cursor.take_word("SEPARATOR") {
                summary.separator = parse_markup(cursor, "SEPARATOR")?;
            } else {
                return Ok(summary);
            }
        }
    }

    /// Returns the stretches with the most marks. Without marks, returns the beginning of the text.
    fn fragments(&self, text: &[u8], marks: &[Range<usize>]) -> Vec<Range<usize>> {
        if marks.is_empty() {
            let cut = text::words(text).nth(self.context_words.saturating_mul(self.fragments));
            let head = cut.map_or(text, |word| text[..word.start].trim_ascii_end());
            return Vec::from_iter(Some(0..head.len()));
        }
        let (words, side) = (Vec::from_iter(text::words(text)), self.context_words / 2);
        let (mut fragments, mut end) = (Vec::new(), 0);
        for mark in marks {
            let nth = words.partition_point(|word| word.start < mark.start);
            if nth >= end {
                let first = nth.saturating_sub(side).max(end);
                end = words.len().min(nth + side + 1);
                fragments.push(words[first].start..words[end - 1].end);
            }
        }
        fragments.sort_by_key(|fragment| Reverse(marks_in(marks, fragment).len()));
        fragments.truncate(self.fragments);
        fragments
    }
}

fn marks_in<'a>(marks: &'a [Range<usize>], part: &Range<usize>) -> &'a [Range<usize>] {
    let before = |offset| marks.partition_point(|mark| mark.start < offset);
    &marks[before(part.start)..before(part.end)]
}

fn parse_fields(cursor: &mut Cursor<'_>) -> Result<Fields, Error> {
    let names = if cursor.take_word("FIELDS") { list(cursor, "FIELDS")? } else { Vec::new() };
    Ok(names.into_iter().map(Vec::from).collect())
}

fn parse_markup(cursor: &mut Cursor<'_>, option: &str) -> Result<Vec<u8>, Error> {
    let markup = value(cursor, option)?;
    if markup.len() > MARKUP_BYTES_MAX {
        return Err(error(format_args!("{option} is limited to {MARKUP_BYTES_MAX} bytes")));
    }
    Ok(markup.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postings::Postings;
    use crate::query::tests::query;
    use crate::schema::tests::{definition, with_cursor};

    fn show(options: &str, sought: &str) -> Option<String> {
        let definition = definition("SCHEMA t TEXT u TEXT");
        let mut highlighter = Highlighter::default();
        with_cursor(options, |cursor| while highlighter.parse_option(cursor).unwrap() {});
        highlighter.check(&definition).unwrap();
        let query = query(&definition, sought, "").unwrap();
        let matcher = Matcher::new(query, &Postings::new(&definition), false);
        let shown =
            highlighter.apply(&matcher, &definition, 0, b"Dogs bark, the old dog runs far.");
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
}
