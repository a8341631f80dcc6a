//! Tests of definitions and of the rules for text.

use base::resp::{Cursor, OwnedArgs, Protocol, Reply};

use super::*;

pub fn with_cursor<R>(line: &str, read: impl FnOnce(&mut Cursor<'_>) -> R) -> R {
    let line = format!("command {line}");
    let args = OwnedArgs::from_parts(line.split_whitespace().map(str::as_bytes));
    read(&mut Cursor::new(args.args(), 1))
}

pub fn definition(line: &str) -> IndexDefinition {
    with_cursor(line, IndexDefinition::parse).unwrap()
}

#[test]
fn bad_definitions_are_refused() {
    for (line, message) in [
        ("ON HASH", "No schema"),
        ("SCHEMA", "missing"),
        ("PREFIX 9999999999999 a", "Bad arguments for PREFIX"),
        ("SCORE 2 SCHEMA a TEXT", "Invalid score"),
        ("LANGUAGE klingon SCHEMA a TEXT", "Invalid language"),
        ("SCHEMA a NUMERIC NOSTEM", "does not have a type"),
        ("SCHEMA a TEXT WEIGHT -1", "Bad arguments for WEIGHT"),
        ("SCHEMA a TEXT b AS a TAG", "Duplicate"),
    ] {
        let error = with_cursor(line, IndexDefinition::parse).unwrap_err().to_string();
        assert!(error.contains(message), "{line}: {error}");
    }
}

#[test]
fn a_failed_addition_changes_nothing() {
    let before = definition("SCHEMA a TEXT weight NUMERIC");
    let mut after = before.clone();
    assert!(with_cursor("b TAG weight GEO", |cursor| after.add_fields(cursor)).is_err());
    assert_eq!(after, before);
}

#[test]
fn info_has_a_shape_for_each_protocol() {
    let info = |protocol| {
        let mut reply = Reply { protocol, ..Reply::default() };
        assert_eq!(definition("PREFIX 1 p SCHEMA a AS b TAG SORTABLE").write_info(&mut reply), 3);
        let text = String::from_utf8(Vec::from_iter(reply.output.iter()).concat()).unwrap();
        Vec::from_iter(text.lines().filter(|line| !line.starts_with('$'))).join(" ")
    };
    let pairs = "+identifier a +attribute b +type TAG +SEPARATOR ,";
    assert!(info(Protocol::Resp2).contains("*8 +key_type HASH +prefixes *1 p +default_score 1"));
    assert!(info(Protocol::Resp2).ends_with(&format!("*1 *9 {pairs} +SORTABLE")));
    assert!(info(Protocol::Resp3).ends_with(&format!("*1 %5 {pairs} +flags *1 +SORTABLE")));
}

#[test]
fn folding_keeps_invalid_bytes() {
    assert_eq!(&text::fold(b"A\xffB")[..], b"a\xffb");
}

proptest::proptest! {
    #[test]
    fn each_stemmer_takes_any_word(word in "[a-zäéıα-ωа-яا-يא-תա-ֆक-्க-்😀']{1,9}") {
        for language in Language::all() {
            assert_ne!(language.stem(word.as_bytes()).as_deref(), Some(word.as_bytes()));
        }
    }
}
