//! Tests of the syntax.

use base::budget::Budget;
use base::resp::Error;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::schema::IndexDefinition;
use crate::schema::tests::{definition, with_cursor};

pub fn query(definition: &IndexDefinition, text: &str, arguments: &str) -> Result<Query, Error> {
    let mut options = QueryOptions { dialect: 2, ..QueryOptions::default() };
    with_cursor(arguments, |cursor| {
        while options.parse_option(cursor)? {}
        if cursor.take_word("FILTER") {
            options.parse_numeric_filter(cursor)?;
        }
        cursor.end()
    })?;
    Query::parse(text.as_bytes(), &options, definition, &mut Budget::new(1_000_000, 1 << 20))
}

fn schema() -> IndexDefinition {
    definition(
        "SCHEMA t TEXT u TEXT c TAG INDEXMISSING n NUMERIC g GEO \
         v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    )
}

fn explain(query: Query) -> String {
    query.explain(&schema(), &mut Budget::unlimited()).unwrap()
}

fn parse(text: &str, dialect: u8) -> Result<Query, Error> {
    query(&schema(), text, &format!("DIALECT {dialect} PARAMS 6 b abcd k 3 w X-y"))
}

#[test]
fn queries_equal_their_plain_forms() {
    for (dialect, text, plain) in [
        (1, "-x y", "-(x y)"),
        (2, "-x y", "(-x) y"),
        (1, "@t:x y @u:z", "@t:(x y) @u:z"),
        (2, "@t: x y", "(@t:x) y"),
        (1, "x y | \"z\" q", "((x y) | \"z\") q"),
        (2, "x y | z q", "(x y) | (z q)"),
        (1, "@t:x|y | @u:z", "(@t:(x|y)) | @u:z"),
        (1, "( (@t:'br*') (-@c:{x}) )", "@t:br* -@c:{x}"),
        (1, "-((@c:{x})| -(@n:[-inf (40]))", "-(@c:{x} | -@n<40)"),
        (1, "@c:(@n:[1 2])", "@n:[1 2]"),
        (2, "(~@t:(x | the) AND @c:{y})", "~@t:x @c:{y}"),
        (2, "john's 'x of y'", "john s \"x y\""),
        (2, "@t:covid-19 -x-y -z", "@t:(covid 19) -(x y) (-z)"),
        (2, "*x-y-z* x-(y)", "(*x \"y\" z*) (x) -y"),
        (2, "“l’hôtel” — -x\u{3000}y", "(l hôtel) -x y"),
        (2, "$w x\\-y", "x\\-y $w"),
        (2, "数据库 数据库* *数据库 w'*数据库*'", "\"数据库\" \"数据库\" \"数据库\" \"数据库\""),
        (2, "北京，上海", "北京 上海"),
        (2, "什么是Redis\\?", "什么 | 么是 | redis"),
        (2, "如何学习编程", "如何|何学|学习|习编|编程"),
        (2, "-如何学习编程", "-\"如何学习编程\""),
        (2, "@c:{ New York | $w | z\\  }", "@c:{\"z \"|x\\-y|new\\ york}"),
        (2, "@c:{*oo*} *$b", "@c:{w'*oo*'} w'*abcd'"),
        (2, "@n:[(-$k +inf] @n!=1e3", "@n > -3 -@n:[1000]"),
        (2, "@g:[-1.5 2 $k KM]", "@g:[-1.5,2,3000,m]"),
        (2, "(\"x\" \"y\") => { $slop: 0; $INORDER: true; }", "\"x y\""),
        (1, "(*)=>[KNN $k @v $b]", "*=>[knn 3 @v $b]=>{$yield_distance_as: __v_score}"),
    ] {
        let tree = |text, dialect| explain(parse(text, dialect).expect(text));
        assert_eq!(tree(text, dialect), tree(plain, 2), "{text}");
    }
}

#[test]
fn vector_clauses_have_their_attributes() {
    let text = "@v:[VECTOR_RANGE .5 $b]=>{$YIELD_DISTANCE_AS: r; $EPSILON: 0.1}\
                =>[KNN 2 @v $b EF_RUNTIME $k HYBRID_POLICY ADHOC_BF AS d]";
    let Query { knn: Some(knn), ranges, .. } = parse(text, 2).unwrap() else { panic!("no KNN") };
    assert_eq!((knn.k, knn.ef_runtime, knn.policy), (2, Some(3), Some(HybridPolicy::Exact)));
    assert_eq!((ranges[0].radius, ranges[0].epsilon), (0.5, Some(0.1)));
    assert_eq!((knn.name, &ranges[0].name), (b"d".into(), &Some(b"r".into())));
}

#[test]
fn bad_queries_are_refused() {
    for (text, message) in [
        ("(x", "Syntax error"),
        ("x |", "Syntax error"),
        ("@c:{}", "Syntax error"),
        ("@n:[1 nan]", "Syntax error"),
        ("@t:(@n:[1 2])", "Syntax error"),
        ("@nope:x", "Unknown field"),
        ("@t:{x}", "Expected a TAG field"),
        ("$nope", "No such parameter"),
        ("@t:''", "INDEXEMPTY"),
        ("ismissing(@t)", "INDEXMISSING"),
        ("*=>[KNN 1 @v $k]", "blob size (1)"),
        (&"(".repeat(parser::DEPTH_MAX + 1), "levels"),
        (&"x* ".repeat(10_000), "memory budget"),
    ] {
        let error = parse(text, 2).expect_err(text).to_string();
        assert!(error.contains(message), "{text}: {error}");
    }
}

const PIECES: &str = "x, ,é,猫,猫狗？,—,\u{3000},\
    (,),|,-,~,*,%,\\,\",',w',@t:,@c:{,},@n:[,],1,$,$b,=>,{$slop:,[KNN 1 @v,@n<";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn any_text_gives_a_tree_or_an_error(
        pieces in prop::collection::vec(select(Vec::from_iter(PIECES.split(','))), 0..8),
        dialect in 1..=2u8,
    ) {
        if let Ok(query) = parse(&pieces.concat(), dialect) {
            prop_assert!(explain(query).ends_with('\n'));
        }
    }
}
