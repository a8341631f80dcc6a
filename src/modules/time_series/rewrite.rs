//! Recreates a series with commands of bounded size, for slot migration and for an AOF without an
//! RDB preamble.
//!
//! TS.ADD cannot serve here, because it would compact the samples a second time, and because no
//! public command sets an open bucket. The internal command TS.LOADCHUNK carries the fields of the
//! RDB encoding instead: first the header, and then one chunk at a time. Each field is an argument,
//! whose first byte gives its kind.

use base::resp::{Args, Error};
use engine::dispatch::linked_keys;
use engine::module::{Context, values};
use storage::value::ValueRef;
use storage::value::extension::{Extension, ModuleField, ModuleFields};

use crate::errors::tsdb;
use crate::samples::{Sample, TIMESTAMP_MAX};
use crate::series::{self, Series};
use crate::{create, file, write};

const HEADER: &[u8] = b"HEADER";
const SAMPLES: &[u8] = b"SAMPLES";

const UNSIGNED: u8 = b'u';
const DOUBLE: u8 = b'd';
const STRING: u8 = b's';

pub fn emit(series: &Series, key: &[u8], bytes_max: usize, out: &mut dyn FnMut(&[&[u8]])) {
    let mut send = |part: &[u8], fields: &[Vec<u8>]| {
        let mut command: Vec<&[u8]> = vec![b"TS.LOADCHUNK", key, part];
        command.extend(fields.iter().map(Vec::as_slice));
        out(&command);
    };

    let mut fields = Vec::new();
    file::save_header(series, &mut |field| fields.push(to_argument(field)));
    send(HEADER, &fields);

    let samples_max = bytes_max.div_ceil(size_of::<Sample>()).max(1);
    let mut samples = series.samples.range(0, TIMESTAMP_MAX).peekable();
    while samples.peek().is_some() {
        let chunk: Vec<Sample> = samples.by_ref().take(samples_max).collect();
        fields.clear();
        let format = series.settings.format;
        file::save_chunk(&chunk, format, &mut |field| fields.push(to_argument(field)));
        send(SAMPLES, &fields);
    }
}

fn to_argument(field: ModuleField<'_>) -> Vec<u8> {
    let kind = match field {
        ModuleField::Unsigned(_) => UNSIGNED,
        ModuleField::Double(_) => DOUBLE,
        _ => STRING,
    };
    let mut argument = vec![kind];
    field.visit_bytes(&mut |bytes| argument.extend_from_slice(bytes));
    argument
}

/// The arguments that have not been read yet.
struct ArgumentFields<'a>(Args<'a>);

impl ModuleFields for ArgumentFields<'_> {
    fn field(&mut self) -> Option<ModuleField<'_>> {
        let (kind, bytes) = self.0.get(0)?.split_first()?;
        self.0 = self.0.skip(1);
        match *kind {
            UNSIGNED => Some(ModuleField::Unsigned(u64::from_le_bytes(bytes.try_into().ok()?))),
            DOUBLE => Some(ModuleField::Double(f64::from_le_bytes(bytes.try_into().ok()?))),
            STRING => Some(ModuleField::String(bytes)),
            _ => None,
        }
    }
}

/// Visits the source and the compactions of the series that a TS.LOADCHUNK creates.
pub fn header_links(args: Args<'_>, visit: &mut dyn FnMut(&[u8])) {
    if args.get(2).is_some_and(|part| part.eq_ignore_ascii_case(HEADER))
        && let Some(series) = file::load_header(&mut ArgumentFields(args.skip(3)))
    {
        Extension::links(&series, visit);
    }
}

/// TS.LOADCHUNK key HEADER|SAMPLES field [field ...]
pub fn loadchunk(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let part = ctx.args.at(2);
    let mut fields = ArgumentFields(ctx.args.skip(3));
    let corrupt = || tsdb("received bad data");

    if part.eq_ignore_ascii_case(HEADER) {
        let series = file::load_header(&mut fields).ok_or_else(corrupt)?;
        create::check_absent(ctx, &key)?;
        linked_keys::check_revived(ctx, ctx.client.db, &key, ValueRef::Extension(&series))?;
        values::store(ctx, &key, Box::new(series));
        values::changed(ctx, &key, "ts.create");
    } else if part.eq_ignore_ascii_case(SAMPLES) {
        // The chunk is loaded separately first, so that a corrupt one changes nothing.
        let series = series::edit(ctx, &key)?;
        let mut loaded = Series::new(series.settings, Default::default());
        file::load_chunk(&mut loaded, &mut fields).ok_or_else(corrupt)?;
        let ends = series.samples.last().zip(loaded.samples.first());
        if ends.is_some_and(|(last, first)| first.timestamp <= last.timestamp) {
            return Err(corrupt());
        }

        for sample in loaded.samples.range(0, TIMESTAMP_MAX) {
            series.store(sample);
        }
        write::samples_changed(ctx, &key, "ts.add");
    } else {
        return Err(Error::Syntax);
    }

    ctx.client.reply.ok();
    Ok(())
}
