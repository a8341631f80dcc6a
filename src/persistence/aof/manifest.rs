//! The AOF manifest, a text file that lists the parts of the AOF in order. This module reads and
//! writes Redis 7's format, and chooses the names and sequence numbers of new parts.

use std::fmt;

use base::text::{is_base_name, is_space, repr_into, split_args};

use super::checksum::BaseChecksums;

/// Begins the comment with the [`BaseChecksums`].
const BASE_LABEL: &str = "# redis-rust base ";
/// The longest line with its line end (Redis: MANIFEST_MAX_LINE).
const LINE_BYTES_MAX: usize = 1024;
/// The minimum number of words in a line: three names with their values.
const LINE_WORDS_MIN: usize = 6;

/// One of the files that make up the AOF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AofPart {
    /// The file's name within the AOF directory.
    pub name: Vec<u8>,
    /// The sequence number among the parts of the same type. Never 0.
    pub seq: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaseFormat {
    Rdb,
    /// A file of commands.
    Aof,
}

/// The list of all parts of the AOF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The keyspace at the time of the last rewrite.
    base: Option<AofPart>,
    /// Parts that rewrites have replaced, newest first. Their files can be deleted.
    history: Vec<AofPart>,
    /// The commands after the base, oldest first. Their sequence numbers increase.
    incr_files: Vec<AofPart>,
    /// The highest sequence number of a base so far.
    base_seq: i64,
    /// The highest sequence number of an incremental file so far.
    incr_seq: i64,
    base_checksums: Option<BaseChecksums>,
}

/// The reason why a manifest is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManifestErrorKind {
    Empty,
    /// A line is too long or has no line end.
    LongLine,
    /// A line does not consist of pairs of words, or one of the three required values is missing.
    Format,
    /// A file name contains a directory.
    Path,
    SecondBase,
    /// The sequence number of an incremental file is not higher than the previous one.
    Order,
    /// The type is not `b`, `h` or `i`.
    Type,
}

/// An error in a manifest, with the line that caused it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestError {
    pub problem: ManifestErrorKind,
    /// The number of the line, from 1, and its text. `None` if the line could not be read.
    pub line: Option<(usize, Vec<u8>)>,
}

impl fmt::Display for ManifestErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ManifestErrorKind::Empty => "Found an empty AOF manifest",
            ManifestErrorKind::LongLine => "The AOF manifest file contains too long line",
            ManifestErrorKind::Format => "Invalid AOF manifest file format",
            ManifestErrorKind::Path => "File can't be a path, just a filename",
            ManifestErrorKind::SecondBase => "Found duplicate base file information",
            ManifestErrorKind::Order => "Found a non-monotonic sequence number",
            ManifestErrorKind::Type => "Unknown AOF file type",
        })
    }
}

impl ManifestError {
    /// The messages that Redis logs for this error.
    pub fn report(&self) -> Vec<String> {
        let mut lines = vec!["\n*** FATAL AOF MANIFEST FILE ERROR ***\n".to_string()];
        if let Some((number, text)) = &self.line {
            lines.push(format!("Reading the manifest file, at line {number}\n"));
            lines.push(format!(">>> '{}'\n", String::from_utf8_lossy(text)));
        }
        lines.push(format!("{}\n", self.problem));
        lines
    }
}

fn parse_base_checksums(comment: &[u8]) -> Option<BaseChecksums> {
    let numbers = str::from_utf8(comment).ok()?.strip_prefix(BASE_LABEL)?;
    let (base, replaced) = numbers.trim_end().split_once(' ')?;
    let parse = |digits| u32::from_str_radix(digits, 16).ok();
    Some(BaseChecksums { base: parse(base)?, replaced: parse(replaced)? })
}

impl Manifest {
    pub fn parse(text: &[u8]) -> Result<Manifest, ManifestError> {
        let mut manifest = Manifest::default();
        if text.is_empty() {
            return Err(ManifestError { problem: ManifestErrorKind::Empty, line: None });
        }

        for (index, line) in text.split_inclusive(|&byte| byte == b'\n').enumerate() {
            if line.starts_with(b"#") {
                manifest.base_checksums = parse_base_checksums(line).or(manifest.base_checksums);
                continue;
            }
            if !line.ends_with(b"\n") || line.len() > LINE_BYTES_MAX {
                return Err(ManifestError { problem: ManifestErrorKind::LongLine, line: None });
            }
            let line = trimmed(line);
            manifest.read_line(line).map_err(|problem| ManifestError {
                problem,
                line: Some((index + 1, line.to_vec())),
            })?;
        }
        Ok(manifest)
    }

    /// Parses a line of the form `file <name> seq <number> type <b|h|i>`, and adds its part.
    fn read_line(&mut self, line: &[u8]) -> Result<(), ManifestErrorKind> {
        let words = split_args(line).ok_or(ManifestErrorKind::Format)?;
        if words.len() < LINE_WORDS_MIN || !words.len().is_multiple_of(2) {
            return Err(ManifestErrorKind::Format);
        }

        let mut name = None;
        let mut seq = 0;
        let mut kind = None;
        for pair in words.chunks_exact(2) {
            // Unknown names may belong to later versions. They are ignored.
            match &*pair[0].to_ascii_lowercase() {
                b"file" if !is_base_name(&pair[1]) => return Err(ManifestErrorKind::Path),
                b"file" => name = Some(pair[1].clone()),
                b"seq" => seq = leading_number(&pair[1]),
                b"type" => kind = pair[1].first().copied(),
                _ => {}
            }
        }

        let (Some(name), 1.., Some(kind)) = (name, seq, kind) else {
            return Err(ManifestErrorKind::Format);
        };
        self.add(kind, AofPart { name, seq })
    }

    /// Adds a part of the type `kind`: `b` for base, `h` for history, or `i` for incremental.
    fn add(&mut self, kind: u8, part: AofPart) -> Result<(), ManifestErrorKind> {
        match kind {
            b'b' if self.base.is_some() => return Err(ManifestErrorKind::SecondBase),
            b'b' => {
                self.base_seq = part.seq;
                self.base = Some(part);
            }
            b'h' => self.history.push(part),
            b'i' if part.seq <= self.incr_seq => return Err(ManifestErrorKind::Order),
            b'i' => {
                self.incr_seq = part.seq;
                self.incr_files.push(part);
            }
            _ => return Err(ManifestErrorKind::Type),
        }
        Ok(())
    }

    /// Returns the manifest as text: the base, then the history, then the incremental files.
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        let base = self.base.iter().map(|part| (part, 'b'));
        let history = self.history.iter().map(|part| (part, 'h'));
        let incr_files = self.incr_files.iter().map(|part| (part, 'i'));

        for (part, kind) in base.chain(history).chain(incr_files) {
            text.extend_from_slice(b"file ");
            if part.name.iter().any(needs_quotes) {
                repr_into(&mut text, &part.name);
            } else {
                text.extend_from_slice(&part.name);
            }
            text.extend_from_slice(format!(" seq {} type {kind}\n", part.seq).as_bytes());
        }
        if let Some(BaseChecksums { base, replaced }) = self.base_checksums {
            text.extend_from_slice(format!("{BASE_LABEL}{base:08x} {replaced:08x}\n").as_bytes());
        }
        text
    }

    pub fn base_checksums(&self) -> Option<BaseChecksums> {
        self.base_checksums
    }

    pub fn set_base_checksums(&mut self, checksums: Option<BaseChecksums>) {
        self.base_checksums = checksums;
    }

    pub fn base(&self) -> Option<&AofPart> {
        self.base.as_ref()
    }

    /// The parts to load after the base, in order.
    pub fn incr_files(&self) -> &[AofPart] {
        &self.incr_files
    }

    pub fn history(&self) -> &[AofPart] {
        &self.history
    }

    /// The parts to load, in order.
    pub fn parts(&self) -> impl Iterator<Item = &AofPart> {
        self.base.iter().chain(&self.incr_files)
    }

    /// Whether there is no part to load.
    pub fn is_empty(&self) -> bool {
        self.base.is_none() && self.incr_files.is_empty()
    }

    /// Makes a Redis 6 AOF the base.
    pub fn take_over(&mut self, name: &[u8]) {
        self.base = Some(AofPart { name: name.to_vec(), seq: 1 });
        self.base_seq = 1;
    }

    /// Adds a new base. The old one moves to the history. `prefix` is the directive
    /// `appendfilename`.
    pub fn replace_base(&mut self, prefix: &[u8], format: BaseFormat) -> &AofPart {
        self.history.splice(0..0, self.base.take());
        self.base_seq = self.base_seq.saturating_add(1);
        let suffix = match format {
            BaseFormat::Rdb => "rdb",
            BaseFormat::Aof => "aof",
        };
        let name = [prefix, format!(".{}.base.{suffix}", self.base_seq).as_bytes()].concat();
        self.base.insert(AofPart { name, seq: self.base_seq })
    }

    /// Appends a new incremental file. `prefix` is the directive `appendfilename`.
    pub fn add_incr_file(&mut self, prefix: &[u8]) -> &AofPart {
        let name_of = |seq: i64| [prefix, format!(".{seq}.incr.aof").as_bytes()].concat();
        // The history may have higher numbers if the manifest was read without incremental files.
        let replaced = self.history.iter().filter(|part| part.name == name_of(part.seq));
        let last_seq = replaced.map(|part| part.seq).fold(self.incr_seq, i64::max);
        // In a hand-edited manifest, the number in a part's name may differ from its `seq`.
        let is_free = |seq: &i64| self.parts().all(|part| part.name != name_of(*seq));
        self.incr_seq = (last_seq.saturating_add(1)..i64::MAX).find(is_free).unwrap_or(i64::MAX);

        let name = name_of(self.incr_seq);
        self.incr_files.push(AofPart { name, seq: self.incr_seq });
        &self.incr_files[self.incr_files.len() - 1]
    }

    /// Moves all but the last `kept` incremental files to the history, since a new base replaces
    /// them.
    pub fn retire_incr_files(&mut self, kept: usize) {
        let retired = self.incr_files.len().saturating_sub(kept);
        self.history.splice(0..0, self.incr_files.drain(..retired));
    }

    pub fn forget_history(&mut self) {
        self.history.clear();
    }
}

/// Removes blanks at both ends.
fn trimmed(line: &[u8]) -> &[u8] {
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let start = line.iter().position(|byte| !is_blank(byte)).unwrap_or(line.len());
    let end = line.iter().rposition(|byte| !is_blank(byte)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// The number at the start of a text, or 0 (C: atoll).
fn leading_number(text: &[u8]) -> i64 {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    str::from_utf8(&text[..digits]).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Whether a file name that contains this byte is written in quotes (Redis: sdsneedsrepr).
fn needs_quotes(byte: &u8) -> bool {
    matches!(byte, b'\\' | b'"' | b'\'') || is_space(*byte) || !(b' '..=b'~').contains(byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn problem(text: &str) -> ManifestErrorKind {
        Manifest::parse(text.as_bytes()).expect_err("an error").problem
    }

    #[test]
    fn a_manifest_of_redis() {
        let text = b"file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
            file a.4.incr.aof seq 4 type i\nfile a.6.incr.aof seq 6 type i\n";
        let manifest = Manifest::parse(text).unwrap();
        assert_eq!(manifest.base().unwrap().name, b"a.2.base.rdb");
        assert_eq!(manifest.history()[0].seq, 1);
        assert_eq!(manifest.incr_files().iter().map(|part| part.seq).collect::<Vec<_>>(), [4, 6]);
        assert_eq!(manifest.to_text(), text);
    }

    #[test]
    fn comments_case_and_unknown_names_are_ignored() {
        let text = b"# a comment\nFILE a SEQ 1 TYPE base new value\n# another, without an end";
        let manifest = Manifest::parse(text).unwrap();
        assert_eq!(manifest.to_text(), b"file a seq 1 type b\n");
        assert!(Manifest::parse(b"#\n").unwrap().is_empty());
    }

    #[test]
    fn invalid_manifests_are_refused() {
        assert_eq!(problem(""), ManifestErrorKind::Empty);
        assert_eq!(problem("\n"), ManifestErrorKind::Format);
        assert_eq!(problem("file a seq 1 type"), ManifestErrorKind::LongLine);
        assert_eq!(problem("file a seq 1 type\n"), ManifestErrorKind::Format);
        assert_eq!(problem("file a seq 1 type i newkey\n"), ManifestErrorKind::Format);
        assert_eq!(problem("filx a seq 1 type i\n"), ManifestErrorKind::Format);
        assert_eq!(problem("file a seq 0 type i\n"), ManifestErrorKind::Format);
        assert_eq!(problem("file \"a seq 1 type i\n"), ManifestErrorKind::Format);
        assert_eq!(problem("file a/b seq 1 type i\n"), ManifestErrorKind::Path);
        assert_eq!(problem("file a seq 1 type x\n"), ManifestErrorKind::Type);
        let twice = "file a seq 1 type b\nfile b seq 2 type b\n";
        assert_eq!(problem(twice), ManifestErrorKind::SecondBase);
        let order = "file a seq 2 type i\nfile b seq 1 type i\n";
        assert_eq!(problem(order), ManifestErrorKind::Order);
        let long = format!("file a seq 1 type b {}\n", "x y ".repeat(300));
        assert_eq!(problem(&long), ManifestErrorKind::LongLine);
        let report = Manifest::parse(b"file a seq 1 type b\n !!!\n").unwrap_err().report();
        assert_eq!(report[1..3], ["Reading the manifest file, at line 2\n", ">>> '!!!'\n"]);
    }

    #[test]
    fn a_rewrite() {
        let mut manifest = Manifest::default();
        manifest.take_over(b"a");
        assert_eq!(manifest.add_incr_file(b"a").name, b"a.1.incr.aof");
        assert_eq!(manifest.add_incr_file(b"a").name, b"a.2.incr.aof");
        assert_eq!(manifest.replace_base(b"a", BaseFormat::Rdb).name, b"a.2.base.rdb");
        manifest.retire_incr_files(1);
        let expected = b"file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
            file a seq 1 type h\nfile a.2.incr.aof seq 2 type i\n";
        assert_eq!(manifest.to_text(), expected);
        manifest.forget_history();
        assert_eq!(manifest.parts().count(), 2);
    }

    proptest! {
        #[test]
        fn any_file_name_survives_a_round_trip(name in prop::collection::vec(any::<u8>(), 1..40)) {
            prop_assume!(is_base_name(&name));
            let mut manifest = Manifest::default();
            manifest.replace_base(&name, BaseFormat::Aof);
            manifest.add_incr_file(&name);
            prop_assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest));
        }
    }
}
