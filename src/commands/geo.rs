//! Geospatial commands. An index is a sorted set whose scores are geohashes. `data::geohash`
//! computes geohashes, and the cells that a search has to visit.
//!
//! GEORADIUS, GEOSEARCH and their variants all go through [`find`]. It parses a [`Query`], looks up
//! the members within its shape, and replies with them or stores them.

use base::numbers;
use base::resp::cursor::{Cursor, Keyword, parse_i32};
use base::resp::{Args, Error, Reply};
use engine::core::value_limits::of_zsets as limits;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use storage::data::geohash::{Outline, Point, Shape};
use storage::data::listpack::Element;
use storage::value::Zset;
use storage::value::scored::ScoresBuilder;
use storage::value::zset::range::{ScoreBound, ScoreRange};

use super::computed;
use super::zset_ranges::store_at;
use super::zsets::{ZaddOptions, add_members, read_zset, reply_member};

/// The number of decimal places of a distance in replies.
const DISTANCE_DECIMALS: u32 = 4;

// ---- arguments

fn parse_number(arg: &[u8], message: &str) -> Result<f64, Error> {
    numbers::parse_f64(arg).ok_or_else(|| Error::err(message))
}

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Error> {
    let parse = |arg: &[u8]| numbers::parse_f64(arg).ok_or(Error::NotAFloat);
    let point = Point { longitude: parse(longitude)?, latitude: parse(latitude)? };
    if point.is_valid() {
        return Ok(point);
    }
    let Point { longitude, latitude } = point;
    Err(Error::err(format_args!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// Parses a unit. Returns its length in meters.
fn parse_unit(word: &[u8]) -> Result<f64, Error> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    let message = "unsupported unit provided. please use M, KM, FT, MI";
    found.map(|(_, meters)| meters).ok_or_else(|| Error::err(message))
}

/// Parses a radius and its unit.
fn parse_circle(radius: &[u8], unit: &[u8]) -> Result<(Outline<'static>, f64), Error> {
    let radius = parse_number(radius, "need numeric radius")?;
    if radius < 0.0 {
        return Err(Error::err("radius cannot be negative"));
    }
    Ok((Outline::Circle { radius }, parse_unit(unit)?))
}

/// Parses a width, a height and their unit.
fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Outline<'static>, f64), Error> {
    let width = parse_number(width, "need numeric width")?;
    let height = parse_number(height, "need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::err("height or width cannot be negative"));
    }
    Ok((Outline::Box { width, height }, parse_unit(unit)?))
}

/// Parses the number of vertices, and the vertices.
fn parse_polygon(values: &mut Cursor<'_>) -> Result<Vec<Point>, Error> {
    let count = parse_i32(values.required()?);
    let count = count.map_err(|_| Error::err("invalid number of vertices"))?;
    if count < 3 || count as usize > values.remaining() / 2 {
        return Err(Error::err("GEOSEARCH BYPOLYGON must have at least 3 vertices"));
    }
    (0..count).map(|_| parse_point(values.required()?, values.required()?)).collect()
}

/// Returns the position of a member.
fn point_of(zset: &Zset, member: &[u8]) -> Option<Point> {
    zset.score(member).map(Point::of_score)
}

// ---- adding members, positions and distances

/// GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]
pub(super) fn geoadd(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let (rules, first) = ZaddOptions::parse_geo(&args);
    if !(args.len() - first).is_multiple_of(3) || rules.is_contradictory() {
        return Err(Error::Syntax);
    }

    let places = (first..args.len()).step_by(3);
    let scored: Result<Vec<_>, Error> = places
        .map(|at| {
            let point = parse_point(args.at(at), args.at(at + 1))?;
            Ok((point.to_score(), args.at(at + 2)))
        })
        .collect();
    let scored = scored?;
    if scored.is_empty() {
        return Err(Error::Syntax);
    }

    let first_member = scored[0].1;
    let dirty_before = ctx.core.keyspace.dirty;
    add_members(ctx, rules, first_member, scored.iter().copied().map(Ok))?;
    if ctx.propagates() && ctx.core.keyspace.dirty != dirty_before {
        propagate_scores(ctx, first, &scored);
    }
    Ok(())
}

/// Propagates GEOADD as ZADD, with the positions as scores.
fn propagate_scores(ctx: &mut Context<'_>, first: usize, scored: &[(f64, &[u8])]) {
    let scores: Vec<String> = scored.iter().map(|(score, _)| format!("{score:.0}")).collect();
    let mut args: Vec<&[u8]> = vec![b"zadd"];
    args.extend(ctx.args.iter_from(1).take(first - 1));
    for (score, (_, member)) in scores.iter().zip(scored) {
        args.extend([score.as_bytes(), member]);
    }
    ctx.propagate(&args);
}

/// GEODIST key member1 member2 [M | KM | FT | MI]
pub(super) fn geodist(ctx: &mut Context<'_>) -> Result<(), Error> {
    let args = ctx.args;
    let unit_m = match args.len() {
        4 => 1.0,
        5 => parse_unit(args.at(4))?,
        _ => return Err(Error::Syntax),
    };

    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let point = |at: usize| point_of(zset?, args.at(at));
    let reply = &mut ctx.client.reply;
    match (point(2), point(3)) {
        (Some(from), Some(to)) => reply_distance(reply, from.distance_m(to) / unit_m),
        _ => reply.null(),
    }
    Ok(())
}

fn reply_distance(reply: &mut Reply, distance: f64) {
    let mut text = Vec::new();
    numbers::write_fixed(&mut text, distance, DISTANCE_DECIMALS);
    reply.bulk(&text);
}

/// GEOHASH key [member …]
pub(super) fn geohash(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_points(ctx, |reply, point| match point {
        Some(point) => reply.bulk(&point.to_geohash()),
        None => reply.null(),
    })
}

/// GEOPOS key [member …]
pub(super) fn geopos(ctx: &mut Context<'_>) -> Result<(), Error> {
    reply_points(ctx, |reply, point| match point {
        Some(point) => reply_point(reply, point),
        None => reply.null_array(),
    })
}

fn reply_points(
    ctx: &mut Context<'_>,
    put: impl Fn(&mut Reply, Option<Point>),
) -> Result<(), Error> {
    let key = ctx.key(1);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let members = ctx.args.iter_from(2);
    let reply = &mut ctx.client.reply;
    reply.array(members.len());
    for member in members {
        put(reply, zset.and_then(|zset| point_of(zset, member)));
    }
    Ok(())
}

fn reply_point(reply: &mut Reply, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        let digits = format!("{degrees:.17}");
        let digits = digits.trim_end_matches('0').trim_end_matches('.');
        reply.double_text(if digits == "-0" { "0" } else { digits }.as_bytes());
    }
}

// ---- searching

/// The variants of the search command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchCommand {
    /// GEORADIUS, GEORADIUSBYMEMBER, and their read-only variants.
    Radius {
        by_member: bool,
        may_store: bool,
    },
    Search,
    SearchStore,
}

impl SearchCommand {
    fn is_search(self) -> bool {
        matches!(self, SearchCommand::Search | SearchCommand::SearchStore)
    }

    /// Returns the index of the key to search, and the index of the first option.
    fn layout(self) -> (usize, usize) {
        match self {
            SearchCommand::Radius { by_member: true, .. } => (1, 5),
            SearchCommand::Radius { by_member: false, .. } => (1, 6),
            SearchCommand::Search => (1, 2),
            SearchCommand::SearchStore => (2, 3),
        }
    }

    /// Iterates over the options that this variant accepts, each with a cursor at its values.
    fn options(
        self,
        cursor: Cursor<'_>,
    ) -> impl Iterator<Item = Result<(Word, Cursor<'_>), Error>> {
        let stores: &[Keyword<Word>] = match self {
            SearchCommand::Radius { may_store: true, .. } => &[
                ("STORE", 1, Word::Store { distance: false }),
                ("STOREDIST", 1, Word::Store { distance: true }),
            ],
            SearchCommand::SearchStore => &[("STOREDIST", 0, Word::StoreDistance)],
            SearchCommand::Radius { may_store: false, .. } | SearchCommand::Search => &[],
        };
        let shapes = if self.is_search() { SHAPE_KEYWORDS } else { &[] };
        cursor.options(KEYWORDS.iter().chain(stores).chain(shapes))
    }

    /// Finds the keys of GEORADIUS and GEORADIUSBYMEMBER: the key that they read, and the key of
    /// the last STORE or STOREDIST, which they overwrite.
    fn find_keys(self, args: Args<'_>, out: &mut Vec<KeyRef>) {
        find_keys::push(args, out, 1, find_keys::READ);
        let options = self.options(Cursor::new(args, self.layout().1)).flatten();
        if let Some((_, key)) =
            options.filter(|(word, _)| matches!(word, Word::Store { .. })).last()
        {
            find_keys::push(args, out, key.position(), find_keys::OVERWRITE);
        }
    }
}

const RADIUS: SearchCommand = SearchCommand::Radius { by_member: false, may_store: true };
const RADIUS_BY_MEMBER: SearchCommand = SearchCommand::Radius { by_member: true, may_store: true };

/// An option of a search command.
#[derive(Clone, Copy)]
enum Word {
    WithDistance,
    WithHash,
    WithPoint,
    Any,
    Order(Order),
    Count,
    /// STORE or STOREDIST with a key.
    Store {
        distance: bool,
    },
    /// STOREDIST without a key.
    StoreDistance,
    FromMember,
    FromPlace,
    ByRadius,
    ByBox,
    ByPolygon,
}

/// The options of all variants, each with the number of values that follow it.
const KEYWORDS: &[Keyword<Word>] = &[
    ("WITHDIST", 0, Word::WithDistance),
    ("WITHHASH", 0, Word::WithHash),
    ("WITHCOORD", 0, Word::WithPoint),
    ("ANY", 0, Word::Any),
    ("ASC", 0, Word::Order(Order::Ascending)),
    ("DESC", 0, Word::Order(Order::Descending)),
    ("COUNT", 1, Word::Count),
];

/// The options for the center and the shape of GEOSEARCH and GEOSEARCHSTORE.
const SHAPE_KEYWORDS: &[Keyword<Word>] = &[
    ("FROMMEMBER", 1, Word::FromMember),
    ("FROMLONLAT", 2, Word::FromPlace),
    ("BYRADIUS", 2, Word::ByRadius),
    ("BYBOX", 3, Word::ByBox),
    // The first value says how many values follow.
    ("BYPOLYGON", 2, Word::ByPolygon),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

/// The parsed arguments of a search, in any variant.
#[derive(Debug, Default)]
struct Query {
    /// `None` if the center is a member and the index does not exist.
    center: Option<Point>,
    /// Whether FROMMEMBER was given.
    from_member: bool,
    /// Whether FROMLONLAT was given.
    from_place: bool,
    /// The shape, and the length of its unit in meters.
    outline: Option<(Outline<'static>, f64)>,
    /// The vertices of BYPOLYGON. A polygon needs neither `center` nor `outline`.
    polygon: Option<Vec<Point>>,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    order: Option<Order>,
    count: Option<usize>,
    /// ANY: stop after `count` matches, instead of finding the nearest ones.
    any: bool,
    /// The index of the argument with the destination key.
    store_at: Option<usize>,
    /// STOREDIST: store distances as the scores, instead of geohashes.
    store_distance: bool,
}

impl Query {
    fn parse(args: &Args<'_>, form: SearchCommand, zset: Option<&Zset>) -> Result<Self, Error> {
        let mut query = Query::default();
        match form {
            SearchCommand::Radius { by_member: false, .. } => {
                query.center = Some(parse_point(args.at(2), args.at(3))?);
                query.outline = Some(parse_circle(args.at(4), args.at(5))?);
            }
            // As in Redis, the distance is not checked if the index does not exist.
            SearchCommand::Radius { by_member: true, .. } => {
                if let Some(zset) = zset {
                    query.center = Some(center_at(zset, args.at(2))?);
                    query.outline = Some(parse_circle(args.at(3), args.at(4))?);
                }
            }
            SearchCommand::SearchStore => query.store_at = Some(1),
            SearchCommand::Search => {}
        }

        let mut options = form.options(Cursor::new(*args, form.layout().1));
        while let Some((word, mut values)) = options.next().transpose()? {
            query.set(word, &mut values, zset)?;
            // A polygon has a variable number of values, so continue after the last one read.
            if let Word::ByPolygon = word {
                options = form.options(values);
            }
        }
        query.check(args, form)?;
        Ok(query)
    }

    /// Applies one option, reading its values. Fails if it conflicts with an earlier option.
    fn set(
        &mut self,
        word: Word,
        values: &mut Cursor<'_>,
        zset: Option<&Zset>,
    ) -> Result<(), Error> {
        let is_circle = matches!(self.outline, Some((Outline::Circle { .. }, _)));
        let is_box = matches!(self.outline, Some((Outline::Box { .. }, _)));
        match word {
            Word::WithDistance => self.with_distance = true,
            Word::WithHash => self.with_hash = true,
            Word::WithPoint => self.with_point = true,
            Word::Any => self.any = true,
            Word::Order(order) => self.order = Some(order),
            Word::Count => {
                let count = usize::try_from(values.required_i64()?).ok().filter(|n| *n > 0);
                self.count = Some(count.ok_or_else(|| Error::err("COUNT must be > 0"))?);
            }
            Word::Store { distance } => {
                self.store_at = Some(Cursor::position(values));
                self.store_distance = distance;
            }
            Word::StoreDistance => self.store_distance = true,
            Word::FromMember | Word::FromPlace | Word::ByRadius | Word::ByBox
                if self.polygon.is_some() =>
            {
                return Err(Error::Syntax);
            }
            Word::ByPolygon if !(self.from_member || self.from_place || is_circle || is_box) => {
                self.polygon = Some(parse_polygon(values)?);
            }
            Word::FromMember if !self.from_place => {
                let member = values.required()?;
                self.center = zset.map(|zset| center_at(zset, member)).transpose()?;
                self.from_member = true;
            }
            Word::FromPlace if !self.from_member => {
                self.center = Some(parse_point(values.required()?, values.required()?)?);
                self.from_place = true;
            }
            Word::ByRadius if !is_box => {
                self.outline = Some(parse_circle(values.required()?, values.required()?)?);
            }
            Word::ByBox if !is_circle => {
                let width = values.required()?;
                let height = values.required()?;
                self.outline = Some(parse_box(width, height, values.required()?)?);
            }
            Word::FromMember | Word::FromPlace | Word::ByRadius | Word::ByBox | Word::ByPolygon => {
                return Err(Error::Syntax);
            }
        }
        Ok(())
    }

    /// Returns an error if options are missing or contradict each other.
    fn check(&self, args: &Args<'_>, form: SearchCommand) -> Result<(), Error> {
        if self.store_at.is_some() && (self.with_distance || self.with_hash || self.with_point) {
            let who = match form {
                SearchCommand::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(Error::err(format_args!(
                "{who} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }

        // Errors show the command's name as the client wrote it.
        let name = String::from_utf8_lossy(args.at(0));
        let needs_shape = form.is_search() && self.polygon.is_none();
        if needs_shape && !self.from_member && !self.from_place {
            return Err(Error::err(format_args!(
                "exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if needs_shape && self.outline.is_none() {
            return Err(Error::err(format_args!(
                "exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.any && self.count.is_none() {
            return Err(Error::err("the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// Returns the area to search. `None` if the center is a member of a missing index.
    fn shape(&self) -> Option<Shape<'_>> {
        if let Some(vertices) = &self.polygon {
            return Some(Shape::polygon(vertices));
        }
        let (outline, unit_m) = self.outline?;
        Some(Shape { center: self.center?, unit_m, outline })
    }

    /// Returns the results in order, with distances in the unit of the query.
    fn run<'z>(&self, zset: &'z Zset) -> Vec<Hit<'z>> {
        let Some(shape) = self.shape() else { return Vec::new() };
        let wanted = self.count.unwrap_or(usize::MAX);
        let mut hits = search(zset, &shape, if self.any { wanted } else { usize::MAX });

        let by_distance = |a: &Hit<'_>, b: &Hit<'_>| a.distance.total_cmp(&b.distance);
        match self.order {
            Some(Order::Descending) => hits.sort_by(|a, b| by_distance(b, a)),
            Some(Order::Ascending) => hits.sort_by(by_distance),
            // COUNT without ANY selects the nearest members.
            None if self.count.is_some() && !self.any => hits.sort_by(by_distance),
            None => {}
        }

        hits.truncate(wanted);
        for hit in &mut hits {
            hit.distance /= shape.unit_m;
        }
        hits
    }
}

/// Returns the position of the member that is the center of a search.
fn center_at(zset: &Zset, member: &[u8]) -> Result<Point, Error> {
    let message = "could not decode requested zset member";
    point_of(zset, member).ok_or_else(|| Error::err(message))
}

/// A member that a search found.
#[derive(Clone, Copy, Debug)]
struct Hit<'z> {
    member: Element<'z>,
    score: f64,
    point: Point,
    distance: f64,
}

/// Returns up to `limit` members within a shape, in no particular order. Distances are in meters.
fn search<'z>(zset: &'z Zset, shape: &Shape<'_>, limit: usize) -> Vec<Hit<'z>> {
    let mut hits = Vec::new();
    for cell in shape.cells() {
        let (min, max) = cell.scores();
        let range = ScoreRange {
            min: ScoreBound { score: min, open: false },
            max: ScoreBound { score: max, open: true },
        };
        for (member, score) in zset.range(zset.ranks_by_score(&range)) {
            if hits.len() >= limit {
                return hits;
            }
            let point = Point::of_score(score);
            if let Some(distance) = shape.distance_m(point) {
                hits.push(Hit { member, score, point, distance });
            }
        }
    }
    hits
}

/// Runs any variant of the search command.
fn find(ctx: &mut Context<'_>, form: SearchCommand) -> Result<(), Error> {
    let args = ctx.args;
    let limits = limits(ctx.core);
    let key = ctx.key(form.layout().0);
    let zset = read_zset(&mut ctx.core.keyspace, ctx.client.db, &key)?;
    let query = Query::parse(&args, form, zset)?;
    let hits = zset.map(|zset| query.run(zset)).unwrap_or_default();

    let Some(store) = query.store_at else {
        reply_hits(&mut ctx.client.reply, &hits, &query);
        return Ok(());
    };

    let count = hits.len();
    let event = if form.is_search() { "geosearchstore" } else { "georadiusstore" };
    let mut members = ScoresBuilder::default();
    let mut digits = itoa::Buffer::new();
    for hit in hits {
        let score = if query.store_distance { hit.distance } else { hit.score };
        members.add(hit.member.bytes(&mut digits), |_| score);
    }
    let result = Zset::from_members(members, limits);

    // Not every replica knows BYPOLYGON, so it gets the result instead of the command.
    if query.polygon.is_some() {
        computed::propagate_zset(ctx, store, &result);
    }
    store_at(ctx, store, result, event, count as u64);
    Ok(())
}

fn reply_hits(reply: &mut Reply, hits: &[Hit<'_>], query: &Query) {
    let extras = [query.with_distance, query.with_hash, query.with_point];
    let extras = extras.into_iter().filter(|wanted| *wanted).count();
    reply.array(hits.len());
    for hit in hits {
        if extras > 0 {
            reply.array(1 + extras);
        }
        reply_member(reply, hit.member);
        if query.with_distance {
            reply_distance(reply, hit.distance);
        }
        if query.with_hash {
            reply.int(hit.score as i64);
        }
        if query.with_point {
            reply_point(reply, hit.point);
        }
    }
}

/// GEORADIUS key longitude latitude radius M | KM | FT | MI [options] [STORE | STOREDIST key]
pub(super) fn georadius(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, RADIUS)
}

/// GEORADIUS_RO key longitude latitude radius M | KM | FT | MI [options]
pub(super) fn georadius_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, SearchCommand::Radius { by_member: false, may_store: false })
}

/// GEORADIUSBYMEMBER key member radius M | KM | FT | MI [options] [STORE | STOREDIST key]
pub(super) fn georadiusbymember(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, RADIUS_BY_MEMBER)
}

/// GEORADIUSBYMEMBER_RO key member radius M | KM | FT | MI [options]
pub(super) fn georadiusbymember_ro(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, SearchCommand::Radius { by_member: true, may_store: false })
}

/// GEOSEARCH key [FROMMEMBER … | FROMLONLAT …] BYRADIUS … | BYBOX … | BYPOLYGON … [options]
pub(super) fn geosearch(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, SearchCommand::Search)
}

/// GEOSEARCHSTORE destination source [FROMMEMBER … | FROMLONLAT …] BYRADIUS … | BYBOX … | BYPOLYGON
/// … [options]
pub(super) fn geosearchstore(ctx: &mut Context<'_>) -> Result<(), Error> {
    find(ctx, SearchCommand::SearchStore)
}

pub const COMMANDS: &[Command] = &[
    Command::new("geoadd", -5, geoadd)
        .footprint(Footprint::Elements)
        .summary("Adds members with their positions to a geospatial index.")
        .syntax("key [NX | XX]:condition@6.2.0 [CH:change]@6.2.0 <longitude latitude member>...")
        .since("3.2.0", Group::Geo)
        .complexity("O(log(N)) per added member, N members of the index")
        .flags(&[WRITE, DENYOOM])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RW, UPDATE])]),
    Command::new("geodist", -4, geodist)
        .summary("Returns the distance between two members of a geospatial index.")
        .syntax("key member1 member2 [M | KM | FT | MI]:unit")
        .since("3.2.0", Group::Geo)
        .complexity("O(1)")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("geohash", -2, geohash)
        .summary("Returns the positions of members as geohash strings.")
        .syntax("key [member...]")
        .since("3.2.0", Group::Geo)
        .complexity("O(1) per member")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("geopos", -2, geopos)
        .summary("Returns the longitude and latitude of members.")
        .syntax("key [member...]")
        .since("3.2.0", Group::Geo)
        .complexity("O(1) per member")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("georadius", -6, georadius)
        .summary("Finds the members within a distance of a point. Can store the result.")
        .syntax(
            "key longitude latitude radius <M | KM | FT | MI>:unit [WITHCOORD] [WITHDIST] \
             [WITHHASH] [COUNT count [ANY]@6.2.0]:count-block [ASC | DESC]:order \
             [STORE key:storekey | STOREDIST key:storedistkey]:store",
        )
        .since("3.2.0", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[WRITE, DENYOOM])
        .categories(&[GEO])
        .keys(&[
            KeySpec::key(1, &[RO, ACCESS]),
            KeySpec::after("STORE", 6, &[OW, UPDATE]),
            KeySpec::after("STOREDIST", 6, &[OW, UPDATE]),
        ])
        .find_keys(|args, out| RADIUS.find_keys(args, out))
        .deprecated("6.2.0", "`GEOSEARCH` or `GEOSEARCHSTORE` with `BYRADIUS`"),
    Command::new("georadius_ro", -6, georadius_ro)
        .summary("Finds the members within a distance of a point.")
        .syntax(
            "key longitude latitude radius <M | KM | FT | MI>:unit [WITHCOORD] [WITHDIST] \
             [WITHHASH] [COUNT count [ANY]@6.2.0]:count-block [ASC | DESC]:order",
        )
        .since("3.2.10", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`GEOSEARCH` with `BYRADIUS`"),
    Command::new("georadiusbymember", -5, georadiusbymember)
        .summary("Finds the members within a distance of another member. Can store the result.")
        .syntax(
            "key member radius <M | KM | FT | MI>:unit [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]]:count-block [ASC | DESC]:order [STORE key:storekey \
             | STOREDIST key:storedistkey]:store",
        )
        .since("3.2.0", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[WRITE, DENYOOM])
        .categories(&[GEO])
        .keys(&[
            KeySpec::key(1, &[RO, ACCESS]),
            KeySpec::after("STORE", 5, &[OW, UPDATE]),
            KeySpec::after("STOREDIST", 5, &[OW, UPDATE]),
        ])
        .find_keys(|args, out| RADIUS_BY_MEMBER.find_keys(args, out))
        .deprecated("6.2.0", "`GEOSEARCH` or `GEOSEARCHSTORE` with `FROMMEMBER` and `BYRADIUS`"),
    Command::new("georadiusbymember_ro", -5, georadiusbymember_ro)
        .summary("Finds the members within a distance of another member.")
        .syntax(
            "key member radius <M | KM | FT | MI>:unit [WITHCOORD] [WITHDIST] [WITHHASH] \
             [COUNT count [ANY]]:count-block [ASC | DESC]:order",
        )
        .since("3.2.10", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])])
        .deprecated("6.2.0", "`GEOSEARCH` with `FROMMEMBER` and `BYRADIUS`"),
    Command::new("geosearch", -7, geosearch)
        .summary("Finds the members within a circle, a box or a polygon.")
        .syntax(
            "key [FROMMEMBER member | FROMLONLAT <longitude latitude>]:from \
             <<BYRADIUS radius <M | KM | FT | MI>:unit>:circle \
             | <BYBOX width height <M | KM | FT | MI>:unit>:box \
             | <BYPOLYGON num-vertices:integer <longitude latitude>:vertices...>:polygon@9.0.0>:by \
             [ASC | DESC]:order [COUNT count [ANY]]:count-block [WITHCOORD] [WITHDIST] [WITHHASH]",
        )
        .since("6.2.0", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[READONLY])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[RO, ACCESS])]),
    Command::new("geosearchstore", -8, geosearchstore)
        .summary("Stores the members within a circle, a box or a polygon.")
        .syntax(
            "destination source [FROMMEMBER member | FROMLONLAT <longitude latitude>]:from \
             <<BYRADIUS radius <M | KM | FT | MI>:unit>:circle \
             | <BYBOX width height <M | KM | FT | MI>:unit>:box \
             | <BYPOLYGON num-vertices:integer <longitude latitude>:vertices...>:polygon@9.0.0>:by \
             [ASC | DESC]:order [COUNT count [ANY]]:count-block [STOREDIST]",
        )
        .since("6.2.0", Group::Geo)
        .complexity("O(N+log(M)) for M members, N of them in the box around the area")
        .flags(&[WRITE, DENYOOM])
        .categories(&[GEO])
        .keys(&[KeySpec::key(1, &[OW, UPDATE]), KeySpec::key(2, &[RO, ACCESS])]),
];
