//! Moves slots between two nodes. A move that fails or loses data ends the benchmark.

mod big;
mod keys;
mod pair;

use bench::{Options, Result, Rows, Subcommand, Table, rounds};
use big::{Kind, Way};
use pair::{Grammar, Pair};

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "migration",
    about: "Time, errors, delays and memory while slots and big keys move.\n\
            keys:         4,096 slots with a million keys of 200 bytes, under writes\n\
            atomic-KIND:  the slot of one value of 500 MB, or with 5 million elements\n\
            migrate-KIND: MIGRATE of such a value",
    options: &[
        rounds("3"),
        ("percent N", "100", "of the full size of all data"),
        ("redis-grammar", "", "prefer CLUSTER MIGRATION to CLUSTER MIGRATESLOTS"),
    ],
    run,
};

#[derive(Clone, Copy)]
enum Part {
    Keys,
    Big(Way, Kind),
}

const PARTS: [(&str, Part); 9] = [
    ("keys", Part::Keys),
    ("atomic-string", Part::Big(Way::Atomic, Kind::String)),
    ("atomic-zset", Part::Big(Way::Atomic, Kind::Zset)),
    ("migrate-string", Part::Big(Way::Migrate, Kind::String)),
    ("migrate-text", Part::Big(Way::Migrate, Kind::Text)),
    ("migrate-zset", Part::Big(Way::Migrate, Kind::Zset)),
    ("migrate-hash", Part::Big(Way::Migrate, Kind::Hash)),
    ("migrate-list", Part::Big(Way::Migrate, Kind::List)),
    ("migrate-set", Part::Big(Way::Migrate, Kind::Set)),
];

fn run(options: &Options) -> Result {
    let (percent, mut grammars) = (options.get("percent")?, [Grammar::Valkey, Grammar::Redis]);
    if options.has("redis-grammar") {
        grammars.reverse();
    }
    for (name, part) in PARTS {
        Table::new(name, options).measure("", |spec| {
            let pair = Pair::form(spec, grammars)?;
            let rows = match part {
                Part::Keys | Part::Big(Way::Atomic, _) if pair.grammar.is_none() => Rows::new(),
                Part::Keys => keys::measure(&pair, percent)?,
                Part::Big(way, kind) => big::measure(&pair, way, kind, percent)?,
            };
            // The table shows only medians, which would hide one bad round.
            eprintln!("{name}, {}: {:.2?}", spec.title, Vec::from_iter(rows.iter().map(|it| it.1)));
            Ok(rows)
        })?;
    }
    Ok(())
}
