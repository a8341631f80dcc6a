//! TS.CREATE and TS.ALTER.

use base::resp::Error;
use engine::module::{Context, values};
use storage::keyspace::Key;

use crate::directives;
use crate::errors::tsdb;
use crate::series::{self, Series};
use crate::settings::WriteOptions;

/// TS.CREATE key [options]
pub fn create(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let series = parse(ctx, WriteOptions::new(ctx.args, 2))?;
    check_absent(ctx, &key)?;

    store(ctx, &key, series);
    values::changed(ctx, &key, "ts.create");
    ctx.client.reply.ok();
    Ok(())
}

pub fn check_absent(ctx: &mut Context<'_>, key: &Key<'_>) -> Result<(), Error> {
    match ctx.core.keyspace_mut().lookup_write(ctx.client.db, key) {
        Some(_) => Err(tsdb("key already exists")),
        None => Ok(()),
    }
}

/// Returns the empty series that the options and the directives describe.
pub fn parse(ctx: &Context<'_>, options: WriteOptions<'_>) -> Result<Series, Error> {
    if options.find("ENCODING").is_some_and(|values| values.get(0).is_none()) {
        return Err(Error::WrongArity(ctx.command.full_name.into()));
    }

    let labels = options.labels()?.unwrap_or_default();
    let settings = options.apply_to(directives::default_settings(ctx.core.config()))?;
    Ok(Series::new(settings, labels))
}

/// Stores a new series. It is propagated as a TS.CREATE with every setting spelled out, because a
/// replica or a later start may have other directives.
pub fn store(ctx: &mut Context<'_>, key: &Key<'_>, series: Series) {
    if ctx.propagates() {
        let settings = &series.settings;
        let options = format!(
            "RETENTION {} ENCODING {} CHUNK_SIZE {} DUPLICATE_POLICY {} IGNORE {} {:?} LABELS",
            settings.retention_ms,
            settings.encoding_name(),
            settings.format.bytes_max,
            settings.policy(ctx.core.config()).name(),
            settings.ignore_time_diff_ms,
            settings.ignore_value_diff,
        );

        let mut command: Vec<&[u8]> = vec![b"TS.CREATE", key.bytes()];
        command.extend(options.split(' ').map(str::as_bytes));
        command.extend(series.labels.texts());
        ctx.propagate(&command);
    }
    values::store(ctx, key, Box::new(series));
}

/// TS.ALTER key [options]
pub fn alter(ctx: &mut Context<'_>) -> Result<(), Error> {
    let key = ctx.key(1);
    let options = WriteOptions::new(ctx.args, 2);
    let labels = options.labels()?;
    let series = series::edit(ctx, &key)?;

    // As in Redis, the encoding of a series is final.
    let is_compressed = series.settings.format.is_compressed;
    series.settings = options.apply_to(series.settings)?;
    series.settings.format.is_compressed = is_compressed;

    series.apply_retention();
    if let Some(labels) = labels {
        series.labels = labels;
        ctx.core.keyspace_mut().reindex(ctx.client.db, &key);
    }

    values::changed(ctx, &key, "ts.alter");
    ctx.client.reply.ok();
    Ok(())
}
