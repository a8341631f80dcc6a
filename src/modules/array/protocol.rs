//! The arguments and replies that several commands share.

use base::limits::SHARED_STRING_BYTES_MIN;
use base::numbers::parse_u64;
use base::resp::{Args, Error, Reply, cursor};
use engine::module::{Context, values};
use storage::data::listpack::Element;

use crate::tree::Span;
use crate::{Array, INDEX_MAX};

/// Looks up the key of a read command. Also returns the reply, which the array's borrow would hide.
pub fn open<'c>(ctx: &'c mut Context<'_>) -> Result<(Option<&'c Array>, &'c mut Reply), Error> {
    let key = ctx.key(1);
    let array = values::read(ctx.core.keyspace_mut(), ctx.client.db, &key)?;
    Ok((array, &mut ctx.client.reply))
}

pub fn wrong_arity(ctx: &Context<'_>) -> Error {
    Error::WrongArity(ctx.command.full_name.into())
}

pub fn invalid_index() -> Error {
    Error::err("invalid array index")
}

pub fn parse_index(arg: &[u8]) -> Result<u64, Error> {
    parse_u64(arg).filter(|&index| index <= INDEX_MAX).ok_or_else(invalid_index)
}

/// Parses every `step`th argument after the key as an index.
pub fn parse_indexes(args: Args<'_>, step: usize) -> Result<Vec<u64>, Error> {
    args.iter_from(2).step_by(step).map(parse_index).collect()
}

/// Parses the two arguments after the key.
pub fn parse_span(args: Args<'_>) -> Result<Span, Error> {
    Ok(Span::new(parse_index(args.at(2))?, parse_index(args.at(3))?))
}

pub fn parse_limit(arg: &[u8]) -> Result<u64, Error> {
    match cursor::parse_i64(arg)? {
        limit @ 1.. => Ok(limit as u64),
        _ => Err(Error::err("LIMIT must be positive")),
    }
}

/// Writes an integer, or a big number if it is beyond the signed range of RESP.
pub fn reply_unsigned(reply: &mut Reply, number: u64) {
    match i64::try_from(number) {
        Ok(number) => reply.int(number),
        Err(_) => reply.big_number(itoa::Buffer::new().format(number).as_bytes()),
    }
}

/// Writes an element, or null for a gap.
pub fn reply_element(reply: &mut Reply, element: Option<Element<'_>>) {
    match element {
        Some(Element::Blob(blob)) if blob.len() >= SHARED_STRING_BYTES_MIN => {
            reply.bulk_blob(blob, 0..blob.len());
        }
        Some(element) => reply.bulk(element.bytes(&mut itoa::Buffer::new())),
        None => reply.null(),
    }
}
