//! The command logs: the most recent commands that were slow, had a large request, or had a large
//! reply. `dispatch::measure` adds entries, and SLOWLOG and COMMANDLOG show them. Long arguments
//! are truncated to bound the size of an entry.

use std::collections::VecDeque;

use base::alloc::fitted_capacity;
use base::resp::Args;
use config::Config;

/// Replaces a secret argument in the logs and for MONITOR.
pub const REDACTED: &[u8] = b"(redacted)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    Slow,
    LargeRequest,
    LargeReply,
}

impl LogKind {
    /// Returns the smallest duration (in microseconds) or size (in bytes) that is logged, or
    /// `u64::MAX` if the log is disabled.
    pub fn threshold(self, config: &Config) -> u64 {
        let directive = match self {
            LogKind::Slow => config.slowlog_log_slower_than,
            LogKind::LargeRequest => config.commandlog_request_larger_than,
            LogKind::LargeReply => config.commandlog_reply_larger_than,
        };
        u64::try_from(directive).unwrap_or(u64::MAX)
    }

    pub fn entries_max(self, config: &Config) -> usize {
        match self {
            LogKind::Slow => config.slowlog_max_len,
            LogKind::LargeRequest => config.commandlog_large_request_max_len,
            LogKind::LargeReply => config.commandlog_large_reply_max_len,
        }
    }
}

#[derive(Clone, Debug)]
pub struct LogEntry {
    /// The ID. It is unique while the process runs.
    pub id: u64,
    /// When the command ran, in seconds since the epoch.
    pub unix_seconds: u64,
    /// The duration in microseconds, or the size of the request or the reply in bytes.
    pub value: u64,
    /// The arguments, truncated by [`shorten`].
    pub args: Vec<Box<[u8]>>,
    /// The number of arguments before the truncation, including the name of the command.
    pub arg_count: usize,
    /// The client's address.
    pub peer: Box<str>,
    /// The client's name.
    pub name: Box<[u8]>,
}

#[derive(Debug, Default)]
pub struct CommandLog {
    /// The entries, newest first.
    entries: VecDeque<LogEntry>,
    next_id: u64,
}

impl CommandLog {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All entries, newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &LogEntry> {
        self.entries.iter()
    }

    /// Removes all entries. Their IDs are not used again.
    pub fn clear(&mut self) {
        self.entries = VecDeque::new();
    }

    /// Adds an entry with the next ID, and removes the oldest entries beyond `entries_max`.
    pub fn push(&mut self, mut entry: LogEntry, entries_max: usize) {
        entry.id = self.next_id;
        self.next_id += 1;
        self.entries.push_front(entry);
        self.entries.truncate(entries_max);
        self.entries.shrink_to(fitted_capacity(self.entries.len(), self.entries.capacity()));
    }
}

/// Returns the arguments for an entry. Limits their number and length, and replaces secret
/// arguments.
pub fn shorten(
    args: Args<'_>,
    config: &Config,
    is_secret: impl Fn(usize) -> bool,
) -> Vec<Box<[u8]>> {
    let kept = args.len().min(config.slowlog_entry_max_argc);
    let bytes_max = config.slowlog_entry_max_string_len;
    let left_out = args.len() - kept;

    // If arguments are left out, the last position is needed for the note that says so.
    let whole = if left_out > 0 { kept - 1 } else { kept };
    let shown = args.iter_from(0).take(whole).enumerate().map(|(index, arg)| {
        if is_secret(index) { REDACTED.into() } else { shorten_arg(arg, bytes_max) }
    });
    let mut shown: Vec<Box<[u8]>> = shown.collect();
    if left_out > 0 {
        shown.push(format!("... ({} more arguments)", left_out + 1).into_bytes().into());
    }
    shown
}

fn shorten_arg(arg: &[u8], bytes_max: usize) -> Box<[u8]> {
    if arg.len() <= bytes_max {
        return arg.into();
    }
    let mut shown = arg[..bytes_max].to_vec();
    shown.extend_from_slice(format!("... ({} more bytes)", arg.len() - bytes_max).as_bytes());
    shown.into()
}

#[cfg(test)]
mod tests {
    use base::resp::OwnedArgs;

    use super::*;

    fn shortened(args: &[&[u8]], hidden: &[usize]) -> Vec<String> {
        let owned = OwnedArgs::from_parts(args.iter().copied());
        let shown = shorten(owned.args(), &Config::default(), |index| hidden.contains(&index));
        shown.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
    }

    #[test]
    fn few_and_short_arguments_are_kept() {
        assert_eq!(shortened(&[b"set", b"key", b"value"], &[]), ["set", "key", "value"]);
        assert_eq!(shortened(&[b"auth", b"secret"], &[1]), ["auth", "(redacted)"]);
        let longest = [b'A'; 128];
        assert_eq!(shortened(&[&longest], &[])[0].len(), 128);
        assert_eq!(shortened(&[&b"x"[..]; 32], &[]), ["x"; 32]);
    }

    #[test]
    fn many_and_long_arguments_are_cut() {
        let shown = shortened(&[&b"x"[..]; 33], &[]);
        assert_eq!(shown.len(), 32);
        assert_eq!(shown[30], "x");
        assert_eq!(shown[31], "... (2 more arguments)");
        let long = [b'A'; 129];
        assert_eq!(shortened(&[&long], &[])[0], format!("{}... (1 more bytes)", "A".repeat(128)));
    }

    #[test]
    fn the_oldest_entries_are_removed() {
        let entry = LogEntry {
            id: 0,
            unix_seconds: 1,
            value: 2,
            args: Vec::new(),
            arg_count: 0,
            peer: "".into(),
            name: Box::default(),
        };
        let mut log = CommandLog::default();
        for _ in 0..5 {
            log.push(entry.clone(), 3);
        }
        assert_eq!(log.iter().map(|e| e.id).collect::<Vec<_>>(), [4, 3, 2]);
        log.push(entry.clone(), 0);
        assert!(log.is_empty());
        log.push(entry, 1);
        assert_eq!(log.iter().map(|e| e.id).collect::<Vec<_>>(), [6]);
        log.clear();
        assert_eq!(log.len(), 0);
    }
}
