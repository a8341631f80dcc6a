//! The types of directives with structured values, such as save points, output buffer limits and
//! addresses.

use base::text::{repr, until_nul};
use storage::keyspace::events::EventClass;

use super::setting::{
    Before, Rewrite, RewriteLine, Setting, SettingError, eq_ignore_case, format_memory,
    lenient_decimal, memory,
};

const WRONG_NUMBER: &str = "wrong number of arguments";

/// Maximum number of addresses in `bind` (Redis: CONFIG_BINDADDR_MAX).
const BIND_ADDRESSES_MAX: usize = 16;

fn is_one_empty_arg(args: &[&[u8]]) -> bool {
    matches!(args, [word] if word.is_empty())
}

fn joined(words: impl Iterator<Item = String>) -> Vec<u8> {
    words.collect::<Vec<_>>().join(" ").into_bytes()
}

/// A save point: a snapshot is due after `seconds` if there were at least `changes` writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    /// Time since the last snapshot, at least 1.
    pub seconds: i64,
    /// Minimum number of writes since the last snapshot, at least 0.
    pub changes: i32,
}

/// `save`. In configuration files, each line adds to the lines before it.
impl Setting for Vec<SavePoint> {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "pairs of `seconds changes`".into()
    }

    fn parse(_: &(), args: &[&[u8]], before: Before<'_, Self>) -> Result<Self, SettingError> {
        if is_one_empty_arg(args) {
            return Ok(Vec::new());
        }

        let invalid = || SettingError::Borrowed("Invalid save parameters");
        if args.len() % 2 == 1 {
            return Err(invalid());
        }

        let mut points = if before.adding { before.value.clone() } else { Vec::new() };
        for pair in args.chunks_exact(2) {
            let seconds = lenient_decimal(pair[0]).filter(|n| *n >= 1).ok_or_else(invalid)?;
            let changes = lenient_decimal(pair[1]).filter(|n| *n >= 0).ok_or_else(invalid)?;
            points.push(SavePoint { seconds, changes: i32::try_from(changes).unwrap_or(i32::MAX) });
        }
        Ok(points)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        joined(self.iter().map(|point| format!("{} {}", point.seconds, point.changes)))
    }

    fn rewrite(&self, _: &(), _: &Self) -> Rewrite {
        if self.is_empty() {
            return Rewrite::line(b"\"\"".to_vec(), true);
        }
        let line = |point: &SavePoint| RewriteLine {
            value: format!("{} {}", point.seconds, point.changes).into_bytes(),
            force: true,
        };
        Rewrite::Lines(self.iter().map(line).collect())
    }
}

/// The limit for the replies that a client has not read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    /// The client is closed at once above this number of bytes. 0 means no limit.
    pub hard_bytes: u64,
    /// The client is closed after `soft_seconds` above this number of bytes. 0 means no limit.
    pub soft_bytes: u64,
    /// Seconds that a client may stay above `soft_bytes`.
    pub soft_seconds: i64,
}

/// The classes of clients with their own output limit. The values are indexes into
/// [`OutputLimits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputClass {
    /// Ordinary clients.
    Normal = 0,
    Replica = 1,
    Pubsub = 2,
}

/// `client-output-buffer-limit`: one limit for each [`OutputClass`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits(pub [OutputLimit; 3]);

impl std::ops::Index<OutputClass> for OutputLimits {
    type Output = OutputLimit;

    fn index(&self, class: OutputClass) -> &OutputLimit {
        &self.0[class as usize]
    }
}

impl Default for OutputLimits {
    fn default() -> Self {
        let limit = |hard_bytes, soft_bytes, soft_seconds| OutputLimit {
            hard_bytes,
            soft_bytes,
            soft_seconds,
        };
        OutputLimits([limit(0, 0, 0), limit(256 << 20, 64 << 20, 60), limit(32 << 20, 8 << 20, 60)])
    }
}

impl OutputClass {
    fn named(name: &[u8]) -> Option<Self> {
        match until_nul(name).to_ascii_lowercase().as_slice() {
            b"normal" => Some(OutputClass::Normal),
            b"slave" | b"replica" => Some(OutputClass::Replica),
            b"pubsub" => Some(OutputClass::Pubsub),
            _ => None,
        }
    }
}

impl OutputLimit {
    fn parse(hard: &[u8], soft: &[u8], seconds: &[u8]) -> Option<Self> {
        let soft_seconds = lenient_decimal(seconds).filter(|n| *n >= 0)?;
        Some(OutputLimit { hard_bytes: memory(hard)?, soft_bytes: memory(soft)?, soft_seconds })
    }
}

impl OutputLimits {
    fn rows(&self) -> impl Iterator<Item = (usize, &OutputLimit)> {
        self.0.iter().enumerate()
    }
}

/// A class keeps its limits unless the new value names the class.
impl Setting for OutputLimits {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "groups of `class hard-limit soft-limit soft-seconds`".into()
    }

    fn parse(_: &(), args: &[&[u8]], before: Before<'_, Self>) -> Result<Self, SettingError> {
        if !args.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.".into());
        }

        let mut limits = *before.value;
        for words in args.chunks_exact(4) {
            let Some(class) = OutputClass::named(words[0]) else {
                return Err("Invalid client class specified in buffer limit configuration.".into());
            };
            limits.0[class as usize] = OutputLimit::parse(words[1], words[2], words[3]).ok_or(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            )?;
        }
        Ok(limits)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        const NAMES: [&str; 3] = ["normal", "slave", "pubsub"];
        joined(self.rows().map(|(class, limit)| {
            format!(
                "{} {} {} {}",
                NAMES[class], limit.hard_bytes, limit.soft_bytes, limit.soft_seconds
            )
        }))
    }

    fn rewrite(&self, _: &(), default: &Self) -> Rewrite {
        const NAMES: [&str; 3] = ["normal", "replica", "pubsub"];
        let line = |(class, limit): (usize, &OutputLimit)| RewriteLine {
            value: format!(
                "{} {} {} {}",
                NAMES[class],
                format_memory(limit.hard_bytes.into()),
                format_memory(limit.soft_bytes.into()),
                limit.soft_seconds
            )
            .into_bytes(),
            force: *limit != default.0[class],
        };
        Rewrite::Lines(self.rows().map(line).collect())
    }
}

/// `bind`: the addresses that the node listens on. An address with a leading `-` is optional.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindAddresses(pub Vec<Vec<u8>>);

impl Default for BindAddresses {
    fn default() -> Self {
        BindAddresses(vec![b"*".to_vec(), b"-::*".to_vec()])
    }
}

/// Whether an address may contain this byte without quotes.
fn is_address_byte(byte: u8) -> bool {
    byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'#')
}

impl Setting for BindAddresses {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "list of addresses".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        if args.len() > BIND_ADDRESSES_MAX {
            return Err("Too many bind addresses specified.".into());
        }
        let args = if is_one_empty_arg(args) { &[] } else { args };
        Ok(BindAddresses(args.iter().map(|word| until_nul(word).to_vec()).collect()))
    }

    fn show(&self, _: &()) -> Vec<u8> {
        self.0.join(&b' ')
    }

    fn rewrite(&self, (): &(), default: &Self) -> Rewrite {
        if self == default {
            return Rewrite::Remove;
        }
        let quoted = |word: &Vec<u8>| {
            let is_plain = !word.is_empty() && word.iter().all(|&byte| is_address_byte(byte));
            if is_plain { word.clone() } else { repr(word) }
        };
        let addresses: Vec<_> = self.0.iter().map(quoted).collect();
        let line = if addresses.is_empty() { repr(b"") } else { addresses.join(&b' ') };
        Rewrite::line(line, true)
    }
}

/// `maxmemory`. A share is a percentage of the memory that the process may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaxMemory {
    /// A number of bytes. 0 means no limit.
    Bytes(u64),
    /// A percentage from 1 to 100.
    Share(u8),
}

impl MaxMemory {
    /// Whether there is a limit.
    pub fn is_set(self) -> bool {
        self != MaxMemory::Bytes(0)
    }
}

impl Setting for MaxMemory {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "size, or a percentage from `1%` to `100%`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let [word] = args else { return Err(WRONG_NUMBER.into()) };
        let Some(percent) = word.strip_suffix(b"%") else {
            return memory(word)
                .map(MaxMemory::Bytes)
                .ok_or("argument must be a memory value".into());
        };
        let percent = lenient_decimal(percent).and_then(|n| u8::try_from(n).ok());
        let percent = percent.filter(|percent| (1..=100).contains(percent));
        percent.map(MaxMemory::Share).ok_or("a percentage must be between 1% and 100%".into())
    }

    fn show(&self, _: &()) -> Vec<u8> {
        match self {
            MaxMemory::Bytes(bytes) => bytes.to_string().into_bytes(),
            MaxMemory::Share(percent) => format!("{percent}%").into_bytes(),
        }
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        let value = match self {
            MaxMemory::Bytes(bytes) => format_memory(i128::from(*bytes)).into_bytes(),
            MaxMemory::Share(_) => self.show(rule),
        };
        Rewrite::line(value, self != default)
    }
}

/// `replicaof`: the primary that this node replicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaOf {
    pub host: Vec<u8>,
    pub port: u16,
}

impl Setting for Option<ReplicaOf> {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "`host port`, or `no one`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let [host, port] = args else { return Err(WRONG_NUMBER.into()) };
        if eq_ignore_case("no", host) && eq_ignore_case("one", port) {
            return Ok(None);
        }
        let port = lenient_decimal(port).and_then(|n| u16::try_from(n).ok());
        let port = port.ok_or("Invalid master port")?;
        Ok(Some(ReplicaOf { host: host.to_vec(), port }))
    }

    fn show(&self, _: &()) -> Vec<u8> {
        let Some(primary) = self else { return Vec::new() };
        let mut shown = primary.host.clone();
        shown.extend_from_slice(format!(" {}", primary.port).as_bytes());
        shown
    }

    fn rewrite(&self, rule: &(), _: &Self) -> Rewrite {
        match self {
            None => Rewrite::Remove,
            Some(_) => Rewrite::line(self.show(rule), true),
        }
    }
}

/// `oom-score-adj-values`: the scores of a primary, a replica and a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OomScoreAdjValues(pub [i32; 3]);

impl OomScoreAdjValues {
    /// Returns a warning if a value is lower than the value before it. Only privileged processes
    /// may lower their score.
    pub fn warning(self) -> Option<&'static str> {
        if self.0.is_sorted() {
            return None;
        }
        Some(
            "The oom-score-adj-values configuration may not work for non-privileged processes! \
             Please consult the documentation.",
        )
    }
}

impl Setting for OomScoreAdjValues {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "three integers".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let [primary, replica, child] = args else { return Err(WRONG_NUMBER.into()) };
        let mut values = [0; 3];
        for (value, word) in values.iter_mut().zip([primary, replica, child]) {
            let read = lenient_decimal(word).filter(|n| (-2000..=2000).contains(n));
            *value = read
                .ok_or("Invalid oom-score-adj-values, elements must be between -2000 and 2000.")?
                as i32;
        }
        Ok(OomScoreAdjValues(values))
    }

    fn show(&self, _: &()) -> Vec<u8> {
        joined(self.0.iter().map(i32::to_string))
    }

    fn rewrite(&self, rule: &(), default: &Self) -> Rewrite {
        Rewrite::line(self.show(rule), self != default)
    }
}

/// `latency-tracking-info-percentiles`. Each is from 0 to 100.
#[derive(Clone, Debug, PartialEq)]
pub struct Percentiles(pub Vec<f64>);

impl Setting for Percentiles {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "list of numbers from 0 to 100".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let args = if is_one_empty_arg(args) { &[] } else { args };
        let mut percentiles = Vec::with_capacity(args.len());
        for word in args {
            let read = std::str::from_utf8(word).ok().and_then(|text| text.parse::<f64>().ok());
            let percentile = read
                .filter(|value| !value.is_nan())
                .ok_or("Invalid latency-tracking-info-percentiles parameters")?;
            if !(0.0..=100.0).contains(&percentile) {
                return Err("latency-tracking-info-percentiles parameters should sit between \
                            [0.0,100.0]"
                    .into());
            }
            percentiles.push(percentile);
        }
        Ok(Percentiles(percentiles))
    }

    fn show(&self, _: &()) -> Vec<u8> {
        joined(self.0.iter().map(|value| {
            format!("{value:.6}").trim_end_matches('0').trim_end_matches('.').to_owned()
        }))
    }

    fn rewrite(&self, rule: &(), _: &Self) -> Rewrite {
        let value = if self.0.is_empty() { b"\"\"".to_vec() } else { self.show(rule) };
        Rewrite::line(value, true)
    }
}

/// The letters of `notify-keyspace-events`, in the order of CONFIG GET. CONFIG GET shows `A`
/// instead of the letters before `n` if all of them are set.
const EVENT_LETTERS: [(u8, EventClass); 21] = [
    (b'g', EventClass::GENERIC),
    (b'$', EventClass::STRING),
    (b'l', EventClass::LIST),
    (b's', EventClass::SET),
    (b'h', EventClass::HASH),
    (b'z', EventClass::ZSET),
    (b'x', EventClass::EXPIRED),
    (b'e', EventClass::EVICTED),
    (b't', EventClass::STREAM),
    (b'd', EventClass::MODULE),
    (b'a', EventClass::ARRAY),
    (b'n', EventClass::NEW),
    (b'o', EventClass::OVERWRITTEN),
    (b'c', EventClass::TYPE_CHANGED),
    (b'K', EventClass::KEYSPACE),
    (b'E', EventClass::KEYEVENT),
    (b'm', EventClass::KEY_MISS),
    (b'S', EventClass::SUBKEYSPACE),
    (b'T', EventClass::SUBKEYEVENT),
    (b'I', EventClass::SUBKEYSPACE_ITEM),
    (b'V', EventClass::SUBKEYSPACE_EVENT),
];

fn event_class(letter: u8) -> Option<EventClass> {
    if letter == b'A' {
        return Some(EventClass::ALL);
    }
    EVENT_LETTERS.iter().find(|(known, _)| *known == letter).map(|(_, flag)| *flag)
}

impl Setting for EventClass {
    type Rule = ();

    fn allowed_values(_: &()) -> String {
        "string of event class letters, such as `KEA`".into()
    }

    fn parse(_: &(), args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        let [letters] = args else { return Err(WRONG_NUMBER.into()) };
        let mut flags = EventClass::empty();
        for letter in until_nul(letters) {
            flags |= event_class(*letter)
                .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdnocaSTIV'.")?;
        }
        Ok(flags)
    }

    fn show(&self, _: &()) -> Vec<u8> {
        // As in Redis (keyspaceEventsFlagsToString), `n` is not shown after `A`.
        let (mut shown, hidden) = if self.contains(EventClass::ALL) {
            (b"A".to_vec(), EventClass::ALL | EventClass::NEW)
        } else {
            (Vec::new(), EventClass::empty())
        };

        let left = self.difference(hidden);
        let letters = EVENT_LETTERS.iter().filter(|(_, flag)| left.contains(*flag));
        shown.extend(letters.map(|(letter, _)| *letter));
        shown
    }

    fn rewrite(&self, rule: &(), _: &Self) -> Rewrite {
        Rewrite::line(repr(&self.show(rule)), !self.is_empty())
    }
}
