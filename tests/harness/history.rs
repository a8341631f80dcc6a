//! The checker of what clients saw.
//!
//! Each key is a list, and each write appends a value that no other write has. So the list at the
//! end of a run is the order of its writes, and each reply names a place in this order. The checker
//! compares these places, and needs no search for an order as a checker of registers does
//! (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations").

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

pub type Key = String;
pub type Value = u64;
/// The contents of some keys at one moment.
pub type View = BTreeMap<Key, Vec<Value>>;

/// A kind of fault of the nodes. The settings of a run decide which kinds must not occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// An acknowledged write is gone.
    LostWrite,
    /// A reply has shown a write that is gone.
    VanishedWrite,
    /// A reply lacks a write that an earlier reply has shown or acknowledged.
    StaleRead,
    /// Only some writes of a transaction or a script are there.
    PartialTransaction,
    /// Another write came between the parts of a transaction, or between WATCH and EXEC.
    BrokenIsolation,
    /// A value is there twice, or although its write was refused or never sent.
    Phantom,
    /// Two writes of one pipeline to one key have changed places.
    Reordered,
    /// A connected subscriber has missed a message, or a client-side cache an invalidation.
    MissedNotification,
    /// A replica or the files of a node differ from the primary, after the faults have ended.
    CopiesDiffer,
    /// A shard takes no writes or has no replicas in sync, long after the faults have ended.
    NotHealed,
    /// A slot takes no writes during a single fault that the settings guarantee to survive.
    NoService,
    /// Two nodes have a lease, and serve the same slot.
    TwoOwners,
    /// A primary acknowledges writes without replicas, although no operator has asked for that.
    LostPromise,
    /// A node has a key of another deployment.
    ForeignKey,
    /// A reply has shown that a key has expired or was evicted, and a later reply shows the key.
    ReturnedKey,
    /// A shard lacks a function library that all shards have once accepted.
    LostLibrary,
    /// An acknowledged write was given up, and no node has kept the files that had it.
    DestroyedFiles,
    /// The change feed stalls, or has lost, repeated, split or misdated a change without saying so.
    WrongFeed,
    /// The change feed has reset a slot whose changes it should have been able to deliver.
    NeedlessReset,
    /// A standby differs from its source, or has accepted a change that its role forbids.
    WrongStandby,
}

#[derive(Debug)]
pub struct Finding {
    pub anomaly: Anomaly,
    pub evidence: String,
}

/// A part of an operation.
#[derive(Clone, Debug)]
pub enum Access {
    Append(Key, Value),
    Read(Key),
}

/// The reply to an [`Access`].
#[derive(Clone, Debug)]
pub enum Seen {
    /// The length of the list after an append.
    Length(usize),
    List(Vec<Value>),
}

#[derive(Clone, Debug)]
pub enum Outcome {
    /// One reply for each access.
    Done(Vec<Seen>),
    /// The node has said that it has changed nothing.
    Refused,
    /// No reply has come. The operation may take effect at any later time.
    Unknown,
}

/// Accesses that must take effect together: a command, a transaction, a script, or a read with a
/// write that depends on it (compare-and-set).
#[derive(Clone, Debug)]
pub struct Operation {
    /// The address that the client has asked.
    pub node: String,
    pub started: Duration,
    pub ended: Duration,
    pub accesses: Vec<Access>,
    pub outcome: Outcome,
}

impl Access {
    pub fn key(&self) -> &Key {
        let (Access::Append(key, _) | Access::Read(key)) = self;
        key
    }
}

impl Seen {
    /// The length of the list before the access, and after it.
    fn lengths(&self) -> (usize, usize) {
        match self {
            Seen::Length(length) => (length - 1, *length),
            Seen::List(values) => (values.len(), values.len()),
        }
    }
}

impl Operation {
    fn replies(&self) -> impl Iterator<Item = (&Access, &Seen)> + Clone {
        let seen = if let Outcome::Done(seen) = &self.outcome { &seen[..] } else { &[] };
        self.accesses.iter().zip(seen)
    }

    fn appends(&self) -> impl Iterator<Item = (&Key, Value)> {
        self.accesses.iter().filter_map(|access| match access {
            Access::Append(key, value) => Some((key, *value)),
            Access::Read(_) => None,
        })
    }

    /// The lists that the operation has read.
    fn view(&self) -> View {
        let lists = self.replies().filter_map(|(access, seen)| match seen {
            Seen::List(values) => Some((access.key().clone(), values.clone())),
            Seen::Length(_) => None,
        });
        lists.collect()
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} since {:.6}:", self.node, self.started.as_secs_f64())?;
        let mut replies = self.replies();
        for access in &self.accesses {
            match access {
                Access::Append(key, value) => write!(out, " append {value} to {key}")?,
                Access::Read(key) => write!(out, " read {key}")?,
            }
            match replies.next() {
                Some((_, Seen::Length(length))) => write!(out, " -> length {length};")?,
                Some((_, Seen::List(values))) => {
                    let last = &values[values.len().saturating_sub(3)..];
                    write!(out, " -> length {}, last {last:?};", values.len())?;
                }
                None => write!(out, ";")?,
            }
        }
        match self.outcome {
            Outcome::Done(_) => Ok(()),
            Outcome::Refused => write!(out, " refused"),
            Outcome::Unknown => write!(out, " no reply"),
        }
    }
}

/// Returns the first finding of each kind. `last` has all keys, as they are after the run.
pub fn check(history: &[Operation], last: &View) -> Vec<Finding> {
    let mut findings = Findings::default();
    let writers = history.iter().flat_map(|op| op.appends().map(move |append| (append, op)));
    let writers: BTreeMap<(&Key, Value), &Operation> = writers.collect();
    findings.check_view(last, &writers, &"the end");
    for operation in history {
        findings.check_view(&operation.view(), &writers, operation);
        findings.check_isolation(operation);
        findings.check_durability(operation, last);
    }
    findings.check_real_time(history);
    findings.check_pipelines(history, last);
    findings.0.into_iter().map(|(anomaly, evidence)| Finding { anomaly, evidence }).collect()
}

#[derive(Default)]
struct Findings(BTreeMap<Anomaly, String>);

impl Findings {
    fn add(&mut self, anomaly: Anomaly, evidence: fmt::Arguments<'_>) {
        self.0.entry(anomaly).or_insert_with(|| evidence.to_string());
    }

    /// Each value has one writer, and the view has all values of this writer.
    fn check_view(
        &mut self,
        view: &View,
        writers: &BTreeMap<(&Key, Value), &Operation>,
        reader: &dyn fmt::Display,
    ) {
        for (key, values) in view {
            let mut unique = BTreeSet::new();
            for &value in values {
                let is_first = unique.insert(value);
                let writer = match writers.get(&(key, value)) {
                    Some(op) if is_first && !matches!(op.outcome, Outcome::Refused) => op,
                    _ => {
                        self.add(Anomaly::Phantom, format_args!("{value} in {key} at {reader}"));
                        continue;
                    }
                };
                let is_missing = |(key, value)| {
                    view.get(key).is_some_and(|list: &Vec<Value>| !list.contains(&value))
                };
                if writer.accesses.len() > 1 && writer.appends().any(is_missing) {
                    self.add(Anomaly::PartialTransaction, format_args!("{writer} at {reader}"));
                }
            }
        }
    }

    /// Each access finds its list as the operation's previous access has left it.
    fn check_isolation(&mut self, operation: &Operation) {
        let mut lengths = BTreeMap::new();
        for (access, seen) in operation.replies() {
            let (before, after) = seen.lengths();
            if lengths.insert(access.key(), after).is_some_and(|left| left != before) {
                self.add(Anomaly::BrokenIsolation, format_args!("{operation}"));
            }
        }
    }

    /// Each reply agrees with the lists at the end.
    fn check_durability(&mut self, operation: &Operation, last: &View) {
        for (access, seen) in operation.replies() {
            let list = &last[access.key()];
            let anomaly = match (access, seen) {
                (Access::Append(_, value), _) if !list.contains(value) => Anomaly::LostWrite,
                (Access::Append(_, value), Seen::Length(n)) if list.get(n - 1) != Some(value) => {
                    Anomaly::VanishedWrite
                }
                (_, Seen::List(values)) if !list.starts_with(values) => Anomaly::VanishedWrite,
                _ => continue,
            };
            self.add(anomaly, format_args!("{operation}"));
        }
    }

    /// The operations of a pipeline follow each other in the history, with the same node and times.
    fn check_pipelines(&mut self, history: &[Operation], last: &View) {
        let sent = |it: &Operation| (it.node.clone(), it.started, it.ended);
        for pipeline in history.chunk_by(|a, b| sent(a) == sent(b)) {
            let mut places = BTreeMap::new();
            for (key, value) in pipeline.iter().flat_map(Operation::appends) {
                if let Some(place) = last[key].iter().position(|&it| it == value)
                    && places.insert(key, place).is_some_and(|before| before > place)
                {
                    self.add(Anomaly::Reordered, format_args!("{value} after {}", pipeline[0]));
                }
            }
        }
    }

    /// An operation finds each list at least as long as all operations before it have left it.
    fn check_real_time(&mut self, history: &[Operation]) {
        let mut by_key: BTreeMap<&Key, Vec<_>> = BTreeMap::new();
        for operation in history {
            for (access, seen) in operation.replies() {
                by_key.entry(access.key()).or_default().push((operation, seen.lengths()));
            }
        }
        for accesses in by_key.values() {
            for (later, (found, _)) in accesses {
                let mut before = accesses.iter().filter(|(other, _)| other.ended < later.started);
                if let Some((earlier, _)) = before.find(|(_, (_, left))| left > found) {
                    self.add(Anomaly::StaleRead, format_args!("{later} after {earlier}"));
                }
            }
        }
    }
}
