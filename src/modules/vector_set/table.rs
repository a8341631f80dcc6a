//! Declares the commands for vector sets.

use engine::dispatch::declare::*;
use engine::module::Handler;

use super::{GROUP_NAME, read, write};

const GROUP: Group = Group::Extension(GROUP_NAME);
const COMPLEXITY: &str = "O(log(N)) for N elements";
const READ_KEY: &[KeySpec] = &[KeySpec::key(1, &[RO, ACCESS])];
const EDITED_KEY: &[KeySpec] = &[KeySpec::key(1, &[RW, ACCESS, UPDATE])];

const fn reads(name: &'static str, arity: i32, handler: Handler) -> Command {
    let command =
        Command::of_module(name, arity, handler).since("8.0.0", GROUP).complexity(COMPLEXITY);
    command.flags(&[READONLY]).keys(READ_KEY)
}

const fn writes(name: &'static str, arity: i32, handler: Handler) -> Command {
    let command =
        Command::of_module(name, arity, handler).since("8.0.0", GROUP).complexity(COMPLEXITY);
    command.flags(&[WRITE]).keys(EDITED_KEY)
}

pub const COMMANDS: &[Command] = &[
    writes("vadd", -5, write::add)
        .summary("Adds an element to a vector set, or replaces its vector.")
        .syntax(
            "key [REDUCE dim:integer] <FP32 blob | VALUES <num:integer number:double...>>:vector \
             element [CAS] [NOQUANT | BIN | Q8]:quantization [EF ef:integer] \
             [SETATTR attributes] [M numlinks:integer]",
        )
        .flags(&[DENYOOM]),
    reads("vcard", 2, read::card)
        .summary("Returns the number of elements in a vector set.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("vdim", 2, read::dimensions)
        .summary("Returns the dimensions of the stored vectors of a vector set.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("vemb", -3, read::embedding)
        .summary("Returns the stored vector of an element.")
        .syntax("key element [RAW]")
        .flags(&[FAST]),
    reads("vgetattr", 3, read::attributes)
        .summary("Returns the attributes of an element of a vector set.")
        .syntax("key element")
        .flags(&[FAST]),
    reads("vinfo", 2, read::info)
        .summary("Describes a vector set.")
        .syntax("key")
        .complexity("O(1)")
        .flags(&[FAST]),
    reads("vismember", 3, read::is_member)
        .summary("Returns whether a vector set has an element.")
        .syntax("key element")
        .since("8.2.0", GROUP),
    reads("vlinks", -3, read::links)
        .summary("Returns the neighbours of an element in each layer of the graph.")
        .syntax("key element [WITHSCORES]")
        .flags(&[FAST]),
    reads("vrandmember", -2, read::random_members)
        .summary("Returns random elements of a vector set.")
        .syntax("key [count]")
        .complexity("O(N) for N returned elements"),
    reads("vrange", -4, read::range)
        .summary("Returns the elements of a vector set in a range of names.")
        .syntax("key start:string end:string [count]")
        .since("8.4.0", GROUP)
        .complexity("O(log(N)+M) for N elements, of which M are returned"),
    writes("vrem", 3, write::remove)
        .summary("Removes an element from a vector set.")
        .syntax("key element"),
    writes("vsetattr", 4, write::set_attributes)
        .summary("Replaces or removes the attributes of an element of a vector set.")
        .syntax("key element attributes")
        .flags(&[DENYOOM, FAST]),
    reads("vsim", -4, read::similar)
        .summary("Returns the elements that are most similar to a vector or to an element.")
        .syntax(
            "key <ELE element | FP32 blob | VALUES <num:integer number:double...>>:origin \
             [WITHSCORES] [WITHATTRIBS] [COUNT count] [EPSILON delta:double] [EF ef:integer] \
             [FILTER expression] [FILTER-EF effort:integer] [TRUTH] [NOTHREAD]",
        )
        .complexity("O(log(N)) for N elements. O(N) with TRUTH, or if few elements match FILTER."),
];
