//! The commands that read a vector set.

use std::ops::{Bound, RangeBounds};

use base::budget::Budget;
use base::numbers::{parse_f64, parse_i64};
use base::resp::cursor::Keyword;
use base::resp::draws::{self, Draw};
use base::resp::{Cursor, Error, Protocol, Reply};
use engine::module::values::read;
use engine::module::{Context, ModuleParts};
use hnsw::{NodeId, VectorSpace};

use super::filter::FilterExpression;
use super::set::{SetSettings, VectorSet};
use super::similar::{SimilarityQuery, SimilaritySearch};
use super::vector::{Quantization, Vector};
use super::{EF_RANGE, invalid, parse_count, parse_numbers, wrong_dimensions, wrong_inputs};

/// The time and the memory of one random element in a reply, without its name.
const DRAW_UNITS: usize = 3;
const DRAW_BYTES: usize = 12;
/// The work after which VSIM lets other clients run, in the units of a [`Budget`]. It takes a
/// millisecond or two, and is several times what a search without a filter usually needs.
const SLICE_UNITS: usize = 200_000;

/// Looks up the set named by the first argument, and also returns the reply buffer.
fn open<'c>(ctx: &'c mut Context<'_>) -> Result<(Option<&'c VectorSet>, &'c mut Reply), Error> {
    let key = ctx.key(1);
    Ok((read(ctx.core.keyspace_mut(), ctx.client.db, &key)?, &mut ctx.client.reply))
}

/// Calls `describe` to reply about the element named by the second argument. Replies with null if
/// the element does not exist.
fn with_element(
    ctx: &mut Context<'_>,
    describe: &dyn Fn(&VectorSet, NodeId, &mut Reply),
) -> Result<(), Error> {
    let name = ctx.args.at(2);
    let (set, reply) = open(ctx)?;
    match set.and_then(|set| Some((set, set.elements().find(name)?))) {
        Some((set, node)) => describe(set, node, reply),
        None => reply.null(),
    }
    Ok(())
}

fn wrong_arity(ctx: &Context<'_>) -> Error {
    Error::WrongArity(ctx.command.full_name.into())
}

pub fn card(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (set, reply) = open(ctx)?;
    reply.int(set.map_or(0, VectorSet::len) as i64);
    Ok(())
}

pub fn dimensions(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (Some(set), reply) = open(ctx)? else { return Err(Error::err("key does not exist")) };
    reply.int(set.settings().format.dimensions as i64);
    Ok(())
}

pub fn is_member(ctx: &mut Context<'_>) -> Result<(), Error> {
    let name = ctx.args.at(2);
    let (set, reply) = open(ctx)?;
    reply.boolean(set.is_some_and(|set| set.elements().find(name).is_some()));
    Ok(())
}

pub fn attributes(ctx: &mut Context<'_>) -> Result<(), Error> {
    with_element(ctx, &reply_attributes)
}

fn reply_attributes(set: &VectorSet, node: NodeId, reply: &mut Reply) {
    match set.elements().at(node).attributes {
        [] => reply.null(),
        attributes => reply.bulk(attributes),
    }
}

/// VEMB key element [RAW]
pub fn embedding(ctx: &mut Context<'_>) -> Result<(), Error> {
    if !ctx.cursor(3).all(|word| word.eq_ignore_ascii_case(b"RAW")) {
        return Err(invalid("option"));
    }
    let is_raw = ctx.args.len() > 3;
    with_element(ctx, &|set, node, reply| {
        let format = set.settings().format;
        let vector = set.elements().at(node).vector;

        let numbers = match format.quantization {
            _ if !is_raw => format.decode(vector),
            Quantization::Byte => vec![vector.norm(), vector.range()],
            Quantization::Float | Quantization::Bit => vec![vector.norm()],
        };

        reply.array(numbers.len() + if is_raw { 2 } else { 0 });
        if is_raw {
            reply.simple(format.quantization.name());
            reply.bulk(vector.body());
        }
        for number in numbers {
            reply.double(number.into());
        }
    })
}

pub fn info(ctx: &mut Context<'_>) -> Result<(), Error> {
    let (set, reply) = open(ctx)?;
    let Some(set) = set else {
        reply.null_array();
        return Ok(());
    };

    let SetSettings { format, m, projection } = set.settings();
    let fields = [
        ("hnsw-m", *m),
        ("vector-dim", format.dimensions),
        ("projection-input-dim", projection.as_ref().map_or(0, |projection| projection.inputs)),
        ("size", set.len()),
        ("max-level", set.graph().links().entry().map_or(0, |(top, _)| top)),
        ("attributes-count", set.elements().with_attributes()),
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.insertions() as usize),
    ];

    reply.map(1 + fields.len());
    reply.simple("quant-type");
    reply.simple(format.quantization.name());
    for (name, value) in fields {
        reply.simple(name);
        reply.int(value as i64);
    }
    Ok(())
}

pub fn links(ctx: &mut Context<'_>) -> Result<(), Error> {
    let mut cursor = ctx.cursor(3);
    let columns = Columns { scores: cursor.take_word("WITHSCORES"), attributes: false };
    cursor.end().map_err(|_| wrong_arity(ctx))?;
    with_element(ctx, &|set, node, reply| {
        let links = set.graph().links();
        reply.array(links.height(node));
        for layer in (0..links.height(node)).rev() {
            let rows =
                links.of(layer, node).iter().map(|&to| (set.elements().distance(node, to), to));
            columns.reply(set, &Vec::from_iter(rows), reply);
        }
    })
}

pub fn random_members(ctx: &mut Context<'_>) -> Result<(), Error> {
    if ctx.args.len() > 3 {
        return Err(wrong_arity(ctx));
    }
    let key = ctx.key(1);
    let bytes_max = ctx.client.output_bytes_max(ctx.core.config());
    let (draw, _) = draws::parse(&ctx.args, b"", bytes_max).map_err(|error| match error {
        Error::NotAnInteger => Error::err("COUNT value is not an integer"),
        error => error,
    })?;

    let budget = &mut ctx.budget();
    let ModuleParts { keyspace, rng, .. } = ctx.core.parts();
    let set: Option<&VectorSet> = match draw {
        Draw::Different(0) => None,
        _ => read(keyspace, ctx.client.db, &key)?,
    };

    let reply = &mut ctx.client.reply;
    let mut pick = |set: &VectorSet| rng.below(set.len() as u64) as NodeId;
    match (set, draw) {
        (None, Draw::One) => reply.null(),
        (None, _) => reply.array(0),
        (Some(set), Draw::One) => reply.bulk(set.elements().at(pick(set)).name),
        (Some(set), Draw::Repeated(count)) => {
            budget.allow_for_data(set.heap_bytes());
            budget.spend((count as usize).saturating_mul(DRAW_UNITS))?;
            let mut nodes = Vec::new();
            for _ in 0..count {
                let node = pick(set);
                budget.hold(DRAW_BYTES + set.elements().at(node).name.len())?;
                nodes.push(node);
            }

            reply.array(nodes.len());
            for node in nodes {
                reply.bulk(set.elements().at(node).name);
            }
        }
        (Some(set), Draw::Different(count)) => {
            reply.array(count.min(set.len()));
            for node in rng.distinct_below(set.len(), count) {
                reply.bulk(set.elements().at(node as NodeId).name);
            }
        }
    }
    Ok(())
}

pub fn range(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    if args.len() > 5 {
        return Err(wrong_arity(ctx));
    }
    let count = args.get(4).map_or(Some(-1), parse_i64).ok_or_else(|| invalid("COUNT value"))?;

    let bound = |index, name| match args.at(index) {
        b"-" | b"+" => Ok(Bound::Unbounded),
        bound @ [b'[', _, ..] => Ok(Bound::Included(&bound[1..])),
        bound @ [b'(', _, ..] => Ok(Bound::Excluded(&bound[1..])),
        _ => Err(invalid(name)),
    };
    let bounds = (bound(2, "start range format")?, bound(3, "end range format")?);
    if args.at(2) == b"+" || args.at(3) == b"-" {
        return Err(Error::err("'-' can only be used as first argument, '+' only as second"));
    }

    let (set, reply) = open(ctx)?;
    let elements = set.into_iter().flat_map(|set| set.elements().sorted_from(bounds.0));
    let inside =
        elements.take_while(|element| RangeBounds::<[u8]>::contains(&bounds, element.name));
    let begun = reply.array_deferred();
    let mut len = 0;
    for element in inside.take(usize::try_from(count).unwrap_or(usize::MAX)) {
        reply.bulk(element.name);
        len += 1;
    }
    reply.end(begun, len);
    Ok(())
}

#[derive(Clone, Copy)]
enum SimOption {
    Scores,
    Attributes,
    Count,
    Epsilon,
    Ef,
    Filter,
    Effort,
    Truth,
    NoThread,
}

const OPTIONS: &[Keyword<SimOption>] = &[
    ("WITHSCORES", 0, SimOption::Scores),
    ("WITHATTRIBS", 0, SimOption::Attributes),
    ("COUNT", 1, SimOption::Count),
    ("EPSILON", 1, SimOption::Epsilon),
    ("EF", 1, SimOption::Ef),
    ("FILTER", 1, SimOption::Filter),
    ("FILTER-EF", 1, SimOption::Effort),
    ("TRUTH", 0, SimOption::Truth),
    ("NOTHREAD", 0, SimOption::NoThread),
];

/// A VSIM that has used up its time slice.
struct PausedSearch {
    /// A copy-on-write clone, so that the reply shows the set as it was when the command began.
    set: VectorSet,
    search: SimilaritySearch,
    budget: Budget,
}

/// VSIM key (ELE | FP32 | VALUES) ... [option ...]
pub fn similar(ctx: &mut Context<'_>) -> Result<(), Error> {
    if let Some(paused) = ctx.resume() {
        return resume_similar(ctx, paused);
    }

    let mut cursor = ctx.cursor(2);
    let mut budget = ctx.budget();
    let may_pause = ctx.may_pause();
    let (set, reply) = open(ctx)?;
    let Some(set) = set else {
        reply.array(0);
        return Ok(());
    };

    let vector = set.settings().format.encode(&parse_origin(set, &mut cursor)?);
    let request = parse_options(Vector(&vector), &mut cursor, &mut budget)?;
    let units = if may_pause && !request.is_blocking { SLICE_UNITS } else { usize::MAX };

    let mut search = SimilaritySearch::default();
    match search.advance(&request.query, set, &mut budget, units)? {
        Some(rows) => request.reply(set, rows, reply),
        None => {
            budget.suspend();
            let paused = PausedSearch { set: set.clone(), search, budget };
            ctx.pause(Box::new(paused));
        }
    }
    Ok(())
}

fn resume_similar(ctx: &mut Context<'_>, mut paused: Box<PausedSearch>) -> Result<(), Error> {
    let outcome = run_slice(ctx, &mut paused);
    if matches!(outcome, Ok(false)) {
        ctx.pause(paused);
    } else {
        // If the key has been deleted meanwhile, this frees all of its elements.
        ctx.core.drop_later(paused);
    }
    outcome.map(drop)
}

/// Continues a paused VSIM, and returns true if it has replied.
fn run_slice(ctx: &mut Context<'_>, paused: &mut PausedSearch) -> Result<bool, Error> {
    let PausedSearch { set, search, budget } = paused;

    // The query borrows from the arguments, so it is parsed again. The slice is lengthened in
    // proportion, because a long filter would otherwise be parsed more than it is used.
    let mut cursor = ctx.cursor(2);
    let mut parsing = ctx.budget();
    let vector = set.settings().format.encode(&parse_origin(set, &mut cursor)?);
    let request = parse_options(Vector(&vector), &mut cursor, &mut parsing)?;
    let units = SLICE_UNITS + parsing.spent();

    budget.resume();
    let rows = search.advance(&request.query, set, budget, units)?;
    budget.suspend();

    let Some(rows) = rows else { return Ok(false) };
    request.reply(set, rows, &mut ctx.client.reply);
    Ok(true)
}

/// The parsed arguments of VSIM.
struct SimilarityRequest<'a> {
    query: SimilarityQuery<'a>,
    columns: Columns,
    epsilon: f32,
    /// Set by NOTHREAD, which makes other clients wait until the search has ended.
    is_blocking: bool,
}

impl SimilarityRequest<'_> {
    fn reply(&self, set: &VectorSet, mut rows: Vec<(f64, NodeId)>, reply: &mut Reply) {
        // Distances range from 0 to 2, whereas EPSILON and scores range from 0 to 1.
        rows.retain(|(distance, _)| distance / 2.0 <= f64::from(self.epsilon));
        self.columns.reply(set, &rows, reply);
    }
}

fn parse_options<'a, 'args: 'a>(
    vector: Vector<'a>,
    cursor: &mut Cursor<'args>,
    budget: &mut Budget,
) -> Result<SimilarityRequest<'a>, Error> {
    let mut query = SimilarityQuery::new(vector);
    let mut columns = Columns::default();
    let mut epsilon = 1.0;
    let mut is_blocking = false;
    for option in cursor.options(OPTIONS) {
        let (option, mut value) = option.map_err(|_| Error::err("syntax error in VSIM command"))?;
        let mut positive = |name| parse_count(&mut value, 1..=usize::MAX, name);
        match option {
            SimOption::Scores => columns.scores = true,
            SimOption::Attributes => columns.attributes = true,
            SimOption::Count => query.count = positive("COUNT")?,
            SimOption::Epsilon => {
                let number = parse_f64(value.required()?).filter(|&number| number > 0.0);
                epsilon = number.ok_or_else(|| invalid("EPSILON"))? as f32;
            }
            SimOption::Ef => query.ef = parse_count(&mut value, EF_RANGE, "EF")?,
            SimOption::Filter => {
                query.filter = Some(FilterExpression::parse(value.required()?, budget)?)
            }
            SimOption::Effort => query.effort = Some(positive("FILTER-EF")?),
            SimOption::Truth => query.is_exact = true,
            SimOption::NoThread => is_blocking = true,
        }
    }
    Ok(SimilarityRequest { query, columns, epsilon, is_blocking })
}

/// Parses the query vector of VSIM. As in Redis, it is not projected if it already has the
/// dimensions of the set.
fn parse_origin(set: &VectorSet, cursor: &mut Cursor<'_>) -> Result<Vec<f32>, Error> {
    let SetSettings { format, projection, .. } = set.settings();
    if cursor.take_word("ELE") {
        let node = set.elements().find(cursor.required()?);
        let node = node.ok_or_else(|| Error::err("element not found in set"))?;
        return Ok(format.decode(set.elements().at(node).vector));
    }
    let numbers = parse_numbers(cursor)?;
    match projection {
        _ if numbers.len() == format.dimensions => Ok(numbers),
        Some(projection) if numbers.len() == projection.inputs => Ok(projection.apply(&numbers)),
        Some(projection) => Err(wrong_inputs(numbers.len(), projection.inputs)),
        None => Err(wrong_dimensions(numbers.len(), format.dimensions)),
    }
}

/// What a reply includes in addition to the element names.
#[derive(Clone, Copy, Default)]
struct Columns {
    scores: bool,
    attributes: bool,
}

impl Columns {
    /// A row is a distance and a node.
    fn reply(self, set: &VectorSet, rows: &[(f64, NodeId)], reply: &mut Reply) {
        let count = usize::from(self.scores) + usize::from(self.attributes);
        if count > 0 && reply.protocol == Protocol::Resp3 {
            reply.map(rows.len());
        } else {
            reply.array(rows.len() * (1 + count));
        }

        for &(distance, node) in rows {
            reply.bulk(set.elements().at(node).name);
            if count == 2 {
                reply.pair();
            }
            if self.scores {
                reply.double(1.0 - distance / 2.0);
            }
            if self.attributes {
                reply_attributes(set, node, reply);
            }
        }
    }
}
