//! Checks the rules of the source code that clippy cannot check: the length of lines, which
//! modules may use the system, calls that hide a condition, and the direction of imports inside a
//! crate. The tests read the source as text. The compiler checks the layers between the crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const COLUMNS_MAX: usize = 100;

/// Words, and the only files and directories of `src` that may contain them outside of tests.
const CONFINED: &[(&str, &[&str])] = &[
    // The simulator replaces sockets and files, so a node must reach them through `io`.
    ("mio", &["base/io", "server/process"]),
    ("socket2", &["base/io", "server/process"]),
    ("fs", &["base/io", "base/alloc", "config/load", "server/process", "tools", "program"]),
    // The state of a subject belongs to a type of its own, and not to these two.
    ("impl EventLoop", &["server/event_loop"]),
    ("impl Core", &["engine/core"]),
];

/// The crates in which the imports between top-level directories must point one way.
const LAYERED_CRATES: &[&str] =
    &["config", "clients", "persistence", "proxy", "engine", "change_feed"];

/// The crates that reach the change feed only through traits. Its directive is in `config`.
const BELOW_CHANGE_FEED: &[&str] = &["clients", "persistence", "proxy", "engine"];

/// Words that would give a module the whole node instead of a `ModuleCore`.
const WHOLE_NODE: &[&str] = &["Core", "Command::new("];
/// This file declares FT.CONFIG SET, which is CONFIG SET under another name.
const WHOLE_NODE_EXCEPTION: &str = "modules/search/commands/settings";

/// Calls that hide a condition or an effect. Code in `src` uses `if` or `match` instead.
const DISGUISES: &[&str] = &[".filter(|_|", ".inspect("];

/// The largest size, or the count, found for each rule and place.
type Findings = BTreeMap<(&'static str, String), usize>;

/// A source file, split into code and comments. Both parts keep the file's length and line breaks.
/// In each part, spaces replace the other part's text and the contents of strings.
struct Source {
    path: String,
    text: String,
    code: String,
    comments: String,
}

impl Source {
    fn new(path: &str, text: String) -> Source {
        let kinds = classify(text.as_bytes());
        let only = |wanted: Kind| {
            let keep = |(&b, &kind)| if kind == wanted || b == b'\n' { b } else { b' ' };
            let kept: Vec<u8> = text.as_bytes().iter().zip(&kinds).map(keep).collect();
            String::from_utf8(kept).unwrap_or_else(|e| panic!("{path}: {e}"))
        };
        let (code, comments) = (only(Kind::Code), only(Kind::Comment));
        Source { path: path.to_string(), text, code, comments }
    }

    /// `place` is a file without its extension, or a directory, in `src`.
    fn is_in(&self, place: &str) -> bool {
        let rest = self.path.strip_prefix("src/").and_then(|path| path.strip_prefix(place));
        rest.is_some_and(|rest| rest.starts_with(['/', '.']))
    }

    /// The code that is part of the binary.
    fn without_tests(&self) -> &str {
        let is_test_helper = self.path.ends_with("/testing.rs");
        if self.path.contains("tests") || is_test_helper || self.is_in("simulator") {
            return "";
        }
        self.code.split("mod tests {").next().unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Code,
    Comment,
    Text,
}

/// The kind of every byte. The quotes of a string count as part of it.
fn classify(text: &[u8]) -> Vec<Kind> {
    let mut kinds = Vec::with_capacity(text.len());
    while kinds.len() < text.len() {
        let at = kinds.len();
        let rest = &text[at..];
        let after_word = at > 0 && is_word(text[at - 1]);
        let (kind, length) = if rest.starts_with(b"//") {
            (Kind::Comment, rest.iter().position(|&b| b == b'\n').unwrap_or(rest.len()))
        } else if rest.starts_with(b"/*") {
            (Kind::Comment, block_comment_length(rest))
        } else if let Some(length) = raw_string_length(rest).filter(|_| !after_word) {
            (Kind::Text, length)
        } else if rest[0] == b'"' {
            (Kind::Text, quoted_length(rest, b'"'))
        } else if rest[0] == b'\'' && is_char_literal(rest) {
            (Kind::Text, quoted_length(rest, b'\''))
        } else {
            (Kind::Code, 1)
        };
        kinds.resize(at + length, kind);
    }
    kinds
}

fn is_word(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_'
}

fn block_comment_length(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0, 0);
    while at < rest.len() {
        if rest[at..].starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if rest[at..].starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                break;
            }
        } else {
            at += 1;
        }
    }
    at
}

/// The length of `r"…"`, `r#"…"#` or `br"…"` at the front of `rest`.
fn raw_string_length(rest: &[u8]) -> Option<usize> {
    let prefix = rest.iter().take_while(|&&b| b == b'b' || b == b'c').count().min(1);
    let hashes_start = prefix + usize::from(rest.get(prefix) == Some(&b'r'));
    if hashes_start == prefix {
        return None;
    }
    let hashes = rest[hashes_start..].iter().take_while(|&&b| b == b'#').count();
    if rest.get(hashes_start + hashes) != Some(&b'"') {
        return None;
    }
    let mut end = vec![b'"'];
    end.resize(1 + hashes, b'#');
    let body = hashes_start + hashes + 1;
    let length = rest[body..].windows(end.len()).position(|w| w == end);
    Some(length.map_or(rest.len(), |n| body + n + end.len()))
}

fn quoted_length(rest: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while at < rest.len() && rest[at] != quote {
        at += if rest[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(rest.len())
}

/// Distinguishes `'a'` and `'\n'` from a lifetime.
fn is_char_literal(rest: &[u8]) -> bool {
    match rest.get(1) {
        Some(b'\\') => true,
        Some(b) if b.is_ascii() => rest.get(2) == Some(&b'\''),
        _ => true,
    }
}

/// Positions where `word` is a whole word in `code`.
fn word_starts<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let bytes = code.as_bytes();
    let edge = |at: Option<usize>| at.and_then(|at| bytes.get(at)).is_none_or(|&b| !is_word(b));
    code.match_indices(word).map(|(at, _)| at).filter(move |&at| {
        let ends_in_word = word.ends_with(|c: char| c.is_ascii_alphanumeric());
        let starts_in_word = word.starts_with(|c: char| c.is_ascii_alphanumeric());
        (!starts_in_word || edge(at.checked_sub(1)))
            && (!ends_in_word || edge(Some(at + word.len())))
    })
}

fn check_columns(source: &Source, findings: &mut Findings) {
    let widest = source.text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    if widest > COLUMNS_MAX {
        findings.insert(("columns", source.path.clone()), widest);
    }
}

/// Whether a file starts with documentation. The file may also include the documentation.
fn opens_with_docs(text: &str) -> bool {
    text.starts_with("//!") || text.starts_with("#![doc = include_str!")
}

fn check_words(source: &Source, findings: &mut Findings) {
    let mut note = |rule, count: usize| {
        if count > 0 {
            *findings.entry((rule, source.path.clone())).or_default() += count;
        }
    };
    note("file opens with //!", usize::from(!opens_with_docs(&source.text)));
    note("#[ignore", word_starts(&source.code, "#[ignore").count());
    note("fixme in a comment", word_starts(&source.comments, concat!("FIX", "ME")).count());
    if !source.path.starts_with("src/") {
        return;
    }
    if !source.is_in("consensus/tests") {
        for call in DISGUISES {
            note(call, word_starts(&source.code, call).count());
        }
    }
    if BELOW_CHANGE_FEED.iter().any(|name| source.is_in(name)) {
        let code = &source.code;
        let count = code.matches("change_feed").count() + code.matches("ChangeFeed").count();
        note("names the change feed", count);
    }
    if source.is_in("modules") && !source.is_in(WHOLE_NODE_EXCEPTION) {
        for word in WHOLE_NODE {
            note("a module gets the whole node", word_starts(&source.code, word).count());
        }
    }
    for (word, places) in CONFINED {
        if !places.iter().any(|place| source.is_in(place)) {
            note(word, word_starts(source.without_tests(), word).count());
        }
    }
}

/// The names at the root of its crate to which a file refers. `depth` is the number of modules from
/// the root down to the file.
fn names_from_root(source: &Source, depth: usize) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for prefix in ["crate::".to_string(), "super::".repeat(depth)] {
        let code = source.without_tests();
        for (at, _) in code.match_indices(&prefix) {
            let rest = &code[at + prefix.len()..];
            let paths = match rest.strip_prefix('{') {
                Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
                None => vec![rest],
            };
            for path in paths {
                let path = path.trim_start();
                names.insert(&path[..path.bytes().take_while(|&byte| is_word(byte)).count()]);
            }
        }
    }
    names
}

/// Finds the top-level directories of a crate that are on an import cycle, or that import one.
fn check_layers(sources: &[Source], crate_name: &str, findings: &mut Findings) {
    let root = format!("src/{crate_name}/");
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for source in sources {
        let Some(path) = source.path.strip_prefix(&root) else { continue };
        let Some((directory, _)) = path.split_once('/') else { continue };

        let depth = path.trim_end_matches("/mod.rs").split('/').count();
        let mut names = names_from_root(source, depth);
        names.remove(directory);
        imports.entry(directory).or_default().append(&mut names);
    }

    // Remove the lowest layer until none is left.
    while let Some((&lowest, _)) =
        imports.iter().find(|(_, names)| !names.iter().any(|name| imports.contains_key(name)))
    {
        imports.remove(lowest);
    }
    for (directory, names) in &imports {
        let count = names.iter().filter(|name| imports.contains_key(*name)).count();
        findings.insert(("import cycle", format!("{root}{directory}")), count);
    }
}

fn rust_files(dir: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() {
            rust_files(&path, files);
        } else if path.extension().is_some_and(|e| e == "rs") {
            files.push(path);
        }
    }
}

fn check(source: &Source) -> Findings {
    let mut findings = Findings::new();
    check_columns(source, &mut findings);
    check_words(source, &mut findings);
    findings
}

#[test]
fn the_source_is_tidy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for dir in ["src", "tests", "benches"] {
        rust_files(&root.join(dir), &mut files);
    }

    let mut sources = Vec::new();
    for file in &files {
        let path = file.strip_prefix(root).unwrap_or(file).to_string_lossy().into_owned();
        let text = fs::read_to_string(file).unwrap_or_else(|e| panic!("{path}: {e}"));
        sources.push(Source::new(&path, text));
    }

    let mut findings: Findings = sources.iter().flat_map(check).collect();
    for crate_name in LAYERED_CRATES {
        check_layers(&sources, crate_name, &mut findings);
    }

    let problems: Vec<_> =
        findings.iter().map(|((rule, place), n)| format!("{rule}: {place} ({n})")).collect();
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn strings_and_comments_are_not_code() {
    let text = "let a = \"unsafe // \\\" {\"; // unsafe {\nlet b = r#\"}\"\"#; /* /* x */ } */ 'a'";
    let source = Source::new("src/base/x.rs", text.to_string());
    assert!(!source.code.contains("unsafe") && !source.code.contains(['{', '}']));
    assert!(source.comments.contains("// unsafe {") && !source.comments.contains("let"));
    let lifetimes = "fn f<'a>(x: &'a u8) -> char { '\"' } // \"";
    let source = Source::new("src/base/x.rs", lifetimes.to_string());
    assert!(source.code.contains("<'a>(x: &'a u8)") && source.code.contains('}'));
}

#[test]
fn imports_between_directories_point_one_way() {
    let has_cycle = |lower_path: &str, lower_text: &str| {
        let sources = [
            Source::new("src/engine/upper/mod.rs", "use crate::lower::A;".to_string()),
            Source::new(lower_path, lower_text.to_string()),
        ];
        let mut findings = Findings::new();
        check_layers(&sources, "engine", &mut findings);
        !findings.is_empty()
    };

    assert!(has_cycle("src/engine/lower/x.rs", "crate::upper::run()"));
    assert!(has_cycle("src/engine/lower/x.rs", "use crate::{other, upper};"));
    assert!(has_cycle("src/engine/lower/mod.rs", "use super::upper::B;"));
    assert!(!has_cycle("src/engine/lower/x.rs", "use super::upper::B; // crate::upper"));
}

#[test]
fn every_rule_finds_its_violation() {
    let offences = [
        ("columns", "x".repeat(101)),
        ("mio", "use mio::Poll;".to_string()),
        ("fs", "use std::{fs, io};".to_string()),
        ("impl Core", "impl Core {}".to_string()),
        ("names the change feed", "core.config.change_feed_size".to_string()),
        (".filter(|_|", "link.filter(|_| is_due)".to_string()),
        (".inspect(", "next.inspect(|next| accept(next))".to_string()),
        ("#[ignore", "#[ignore = \"slow\"]".to_string()),
        ("fixme in a comment", concat!("// FIX", "ME later").to_string()),
    ];
    for (rule, text) in offences {
        let findings = check(&Source::new("src/engine/dispatch/x.rs", format!("//! x\n{text}\n")));
        let rules: Vec<&str> = findings.keys().map(|(rule, _)| *rule).collect();
        assert_eq!(rules, [rule], "{text}");
    }
    let module = Source::new("src/modules/json/x.rs", "//! x\nfn f(core: &Core) {}\n".to_string());
    assert_eq!(check(&module).len(), 1);

    let in_tests = "//! x\nmod tests {\n    use std::fs;\n}\n";
    assert!(check(&Source::new("src/engine/dispatch/x.rs", in_tests.to_string())).is_empty());
}
