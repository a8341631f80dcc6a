//! CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR: client-side caching. `clients::tracking`
//! stores which keys clients have read, and sends the invalidation messages.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use base::limits::{TRACKING_PREFIX_BYTES_MAX, TRACKING_PREFIXES_MAX};
use base::resp::{Cursor, Error};
use clients::tracking::{ClientTracking, TrackingMode};
use clients::{Client, ClientId};
use engine::dispatch::Context;

/// The options of CLIENT TRACKING. They may still contradict each other.
#[derive(Debug, Default)]
struct Options<'a> {
    redirect: Option<ClientId>,
    prefixes: Vec<&'a [u8]>,
    bcast: bool,
    optin: bool,
    optout: bool,
    noloop: bool,
}

/// Behind a load balancer, the target of REDIRECT may exist, but on another node.
fn unknown_redirect(client: &Client) -> Error {
    let advice = if client.is_proxy_client() {
        " on this node. Connect both clients to the same node, or use RESP3 without REDIRECT"
    } else {
        ""
    };
    Error::err(format_args!("The client ID you want redirect to does not exist{advice}"))
}

impl<'a> Options<'a> {
    fn parse(mut args: Cursor<'a>, ctx: &Context<'_>) -> Result<Self, Error> {
        let mut options = Options::default();
        while args.remaining() > 0 {
            match () {
                () if args.remaining() > 1 && args.take_word("REDIRECT") => {
                    if options.redirect.is_some() {
                        return Err(Error::err(
                            "A client can only redirect to a single other client",
                        ));
                    }
                    let id = ClientId(args.required_i64()? as u64);
                    if ctx.core.clients.token_of(id).is_none() {
                        return Err(unknown_redirect(ctx.client));
                    }
                    options.redirect = Some(id);
                }
                () if args.remaining() > 1 && args.take_word("PREFIX") => {
                    options.prefixes.push(args.required()?);
                }
                () if args.take_word("BCAST") => options.bcast = true,
                () if args.take_word("OPTIN") => options.optin = true,
                () if args.take_word("OPTOUT") => options.optout = true,
                () if args.take_word("NOLOOP") => options.noloop = true,
                () => return Err(Error::Syntax),
            }
        }
        Ok(options)
    }

    /// Returns the mode for these options. Fails if they contradict each other or the current mode
    /// of the client.
    fn mode(&self, current: Option<&TrackingMode>) -> Result<TrackingMode, Error> {
        if !self.bcast && !self.prefixes.is_empty() {
            return Err(Error::err("PREFIX option requires BCAST mode to be enabled"));
        }
        let broadcasts = matches!(current, Some(TrackingMode::Broadcast(_)));
        if current.is_some() && broadcasts != self.bcast {
            return Err(cannot_switch("BCAST mode on/off"));
        }
        if self.bcast && (self.optin || self.optout) {
            return Err(Error::err("OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.optin && self.optout {
            return Err(Error::err("You can't specify both OPTIN mode and OPTOUT mode"));
        }

        match current {
            Some(TrackingMode::OptOut { .. }) if self.optin => {
                Err(cannot_switch("OPTIN/OPTOUT mode"))
            }
            Some(TrackingMode::OptIn { .. }) if self.optout => {
                Err(cannot_switch("OPTIN/OPTOUT mode"))
            }
            Some(TrackingMode::Broadcast(existing)) => self.broadcast(existing),
            _ if self.bcast => self.broadcast(&BTreeSet::new()),
            _ if self.optin => Ok(TrackingMode::OptIn { caching: None }),
            _ if self.optout => Ok(TrackingMode::OptOut { caching: None }),
            _ => Ok(TrackingMode::Read),
        }
    }

    /// Returns the BCAST mode for the given prefixes. Fails if they overlap each other or the
    /// client's `existing` prefixes, or if together they exceed the limits.
    fn broadcast(&self, existing: &BTreeSet<Box<[u8]>>) -> Result<TrackingMode, Error> {
        let all_prefixes =
            || existing.iter().map(|prefix| &**prefix).chain(self.prefixes.iter().copied());
        if all_prefixes().count() > TRACKING_PREFIXES_MAX
            || all_prefixes().map(<[u8]>::len).sum::<usize>() > TRACKING_PREFIX_BYTES_MAX
        {
            return Err(Error::err(format_args!(
                "A client can track at most {TRACKING_PREFIXES_MAX} prefixes with at most \
                 {TRACKING_PREFIX_BYTES_MAX} bytes together."
            )));
        }

        let mut prefixes = BTreeSet::new();
        for &prefix in &self.prefixes {
            if let Some(other) = find_overlap(existing, prefix) {
                return Err(overlapping(prefix, "an existing", other));
            }
            if let Some(earlier) = find_overlap(&prefixes, prefix) {
                return Err(overlapping(earlier, "another provided", prefix));
            }
            prefixes.insert(prefix.into());
        }

        // Without PREFIX, the empty prefix tracks all keys.
        if prefixes.is_empty() {
            prefixes.insert(Box::default());
        }
        Ok(TrackingMode::Broadcast(prefixes))
    }
}

fn cannot_switch(what: &str) -> Error {
    Error::err(format_args!(
        "You can't switch {what} before disabling tracking for this client, and then re-enabling \
         it with a different mode."
    ))
}

/// Finds a prefix in `known` such that a key can begin with both prefixes. Only the neighbours of
/// `prefix` and the empty prefix can overlap, because other known prefixes do not overlap.
fn find_overlap<'k>(known: &'k BTreeSet<Box<[u8]>>, prefix: &[u8]) -> Option<&'k [u8]> {
    let before = known.range::<[u8], _>((Unbounded, Included(prefix))).next_back();
    let after = known.range::<[u8], _>((Included(prefix), Unbounded)).next();
    let mut candidates = [known.first(), before, after].into_iter().flatten().map(|other| &**other);
    candidates.find(|other| other.starts_with(prefix) || prefix.starts_with(other))
}

fn overlapping(prefix: &[u8], which: &str, other: &[u8]) -> Error {
    let prefix = String::from_utf8_lossy(prefix);
    let other = String::from_utf8_lossy(other);
    Error::err(format_args!(
        "Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client \
         must not overlap."
    ))
}

/// CLIENT TRACKING ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix …]] [BCAST] [OPTIN]
/// [OPTOUT] [NOLOOP]
pub fn client_tracking(ctx: &mut Context<'_>) -> Result<(), Error> {
    let options = Options::parse(ctx.cursor(3), ctx)?;
    let status = ctx.args.at(2);
    if status.eq_ignore_ascii_case(b"on") {
        let settings = ClientTracking {
            mode: options.mode(ctx.client.tracking.as_ref().map(|tracking| &tracking.mode))?,
            redirect: options.redirect,
            redirect_broken: false,
            noloop: options.noloop,
            early: None,
        };
        ctx.core.clients.enable_tracking(ctx.client, &mut ctx.core.keyspace, settings);
    } else if status.eq_ignore_ascii_case(b"off") {
        ctx.core.clients.disable_tracking(ctx.client, &mut ctx.core.keyspace);
    } else {
        return Err(Error::Syntax);
    }
    ctx.client.reply.ok();
    Ok(())
}

/// CLIENT CACHING YES | NO
pub fn client_caching(ctx: &mut Context<'_>) -> Result<(), Error> {
    // CLIENT CACHING applies to the next command that is not a subcommand of CLIENT.
    // `Client::end_caching` recognizes these subcommands by their container.
    let container = ctx.container();
    let Some(tracking) = &mut ctx.client.tracking else {
        return Err(Error::err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
             OPTOUT mode enabled",
        ));
    };

    let choice = ctx.args.at(2);
    match &mut tracking.mode {
        TrackingMode::OptIn { caching } if choice.eq_ignore_ascii_case(b"yes") => {
            *caching = container;
        }
        TrackingMode::OptOut { caching } if choice.eq_ignore_ascii_case(b"no") => {
            *caching = container;
        }
        _ if choice.eq_ignore_ascii_case(b"yes") => return Err(wrong_choice("YES", "OPTIN")),
        _ if choice.eq_ignore_ascii_case(b"no") => return Err(wrong_choice("NO", "OPTOUT")),
        _ => return Err(Error::Syntax),
    }
    ctx.client.reply.ok();
    Ok(())
}

fn wrong_choice(choice: &str, mode: &str) -> Error {
    Error::err(format_args!(
        "CLIENT CACHING {choice} is only valid when tracking is enabled in {mode} mode."
    ))
}

pub fn client_getredir(ctx: &mut Context<'_>) -> Result<(), Error> {
    let redirect = ctx.client.redirect_number();
    ctx.client.reply.int(redirect);
    Ok(())
}

pub fn client_trackinginfo(ctx: &mut Context<'_>) -> Result<(), Error> {
    let redirect = ctx.client.redirect_number();
    let flags = status_flags(ctx.client);
    let Client { reply, tracking, .. } = &mut *ctx.client;

    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    for word in flags.iter() {
        reply.bulk(word.as_bytes());
    }
    reply.bulk(b"redirect");
    reply.int(redirect);
    reply.bulk(b"prefixes");
    match tracking.as_ref().map(|tracking| &tracking.mode) {
        Some(TrackingMode::Broadcast(prefixes)) => {
            reply.array(prefixes.len());
            for prefix in prefixes.iter() {
                reply.bulk(prefix);
            }
        }
        _ => reply.array(0),
    }
    Ok(())
}

/// The flags in the reply of CLIENT TRACKINGINFO.
fn status_flags(client: &Client) -> Vec<&'static str> {
    let Some(tracking) = &client.tracking else { return vec!["off"] };
    let mode: &[&'static str] = match &tracking.mode {
        TrackingMode::Read => &[],
        TrackingMode::OptIn { caching: None } => &["optin"],
        TrackingMode::OptIn { caching: Some(_) } => &["optin", "caching-yes"],
        TrackingMode::OptOut { caching: None } => &["optout"],
        TrackingMode::OptOut { caching: Some(_) } => &["optout", "caching-no"],
        TrackingMode::Broadcast(_) => &["bcast"],
    };

    let mut flags = vec!["on"];
    flags.extend_from_slice(mode);
    if tracking.noloop {
        flags.push("noloop");
    }
    if tracking.redirect_broken {
        flags.push("broken_redirect");
    }
    flags
}
