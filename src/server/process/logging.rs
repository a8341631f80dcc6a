//! The server log, in the formats of Redis and Valkey, built on the `log` and `env_logger` crates.
//! The log file is reopened for every line, so logrotate can rename it at any time. An application
//! that embeds a node can install its own logger instead.
//!
//! Levels: `warn!` and `error!` are Redis's warning, `info!` is notice, `debug!` is verbose,
//! `trace!` is debug.

use std::cell::Cell;
use std::ffi::CString;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{OnceLock, PoisonError, RwLock};

use base::io::{clock, descriptors};
use base::text::json_string_into;
use config::{Config, LogFormat, LogLevel, LogTimestampFormat, SyslogFacility};
use env_logger::fmt::Formatter;
use log::{Level, LevelFilter, Log, Metadata, Record};
use nix::syslog::{Facility, LogFlags, Severity};
use tz::{DateTime, TimeZone, TimeZoneRef};

/// Target of messages that are written without time and process id (Redis: LL_RAW).
pub const RAW: &str = "redis_rust::raw";

/// Maximum length of a message (Redis: LOG_MAX_LEN without the terminator).
const MESSAGE_BYTES_MAX: usize = 1023;

/// The state of the server log.
struct LogState {
    /// The log file. None means standard output.
    file: RwLock<Option<PathBuf>>,
    formats: RwLock<(LogFormat, LogTimestampFormat)>,
    zone: TimeZone,
    /// Id of the process that runs the node. 0 until the node starts. Lines of other processes have
    /// the role `C`.
    main_pid: AtomicU32,
    is_replica: AtomicBool,
    syslog: AtomicBool,
}

static STATE: OnceLock<LogState> = OnceLock::new();

impl LogState {
    fn new() -> Self {
        LogState {
            file: RwLock::new(None),
            formats: RwLock::new((LogFormat::Legacy, LogTimestampFormat::Legacy)),
            zone: local_zone(),
            main_pid: AtomicU32::new(0),
            is_replica: AtomicBool::new(false),
            syslog: AtomicBool::new(false),
        }
    }

    /// The role of a process, as a letter and as a word.
    fn role(&self, pid: u32) -> (char, &'static str) {
        if pid != self.main_pid.load(Ordering::Relaxed) {
            ('C', "RDB/AOF")
        } else if self.is_replica.load(Ordering::Relaxed) {
            ('S', "replica")
        } else {
            ('M', "primary")
        }
    }
}

/// Returns the time zone from `TZ`, or else the system's. Falls back to UTC if it cannot be read.
fn local_zone() -> TimeZone {
    let named = std::env::var("TZ").map(|name| TimeZone::from_posix_tz(&name));
    named.unwrap_or_else(|_| TimeZone::local()).unwrap_or_else(|_| TimeZone::utc())
}

fn show_time(format: LogTimestampFormat, zone: &TimeZone, unix_us: u64) -> String {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let seconds = (unix_us / 1_000_000) as i64;
    let ms = unix_us / 1000 % 1000;
    // The zone file may have no rule for this time.
    let in_zone = |zone| DateTime::from_timespec(seconds, 0, zone);
    let Ok(time) = in_zone(zone.as_ref()).or_else(|_| in_zone(TimeZoneRef::utc())) else {
        return format!("{seconds}.{ms:03}");
    };

    let day = time.month_day();
    let month = time.month();
    let year = time.year();
    let clock = format!("{:02}:{:02}:{:02}.{ms:03}", time.hour(), time.minute(), time.second());
    match format {
        LogTimestampFormat::Legacy => {
            format!("{day:02} {} {year} {clock}", MONTHS[usize::from(month) - 1])
        }
        LogTimestampFormat::Iso8601 => {
            let offset_minutes = time.local_time_type().ut_offset() / 60;
            let sign = if offset_minutes < 0 { '-' } else { '+' };
            let minutes = offset_minutes.abs();
            format!(
                "{year}-{month:02}-{day:02}T{clock}{sign}{:02}:{:02}",
                minutes / 60,
                minutes % 60
            )
        }
        LogTimestampFormat::Milliseconds => (unix_us / 1000).to_string(),
    }
}

/// Starts the server log if the process has no logger yet.
pub fn init(config: &Config) {
    let lines = env_logger::Builder::new()
        .filter_module("redis_rust", LevelFilter::Trace)
        .target(env_logger::Target::Pipe(Box::new(Sink)))
        .format(write_line)
        .build();
    if log::set_boxed_logger(Box::new(RedisLog { lines })).is_ok() {
        let _ = STATE.set(LogState::new());
        if config.syslog_enabled {
            open_syslog(config);
        }
        configure(config);
    }
}

/// Applies the configuration: the style, the log file and the replica role.
pub fn configure(config: &Config) {
    let Some(state) = STATE.get() else { return };
    let file = (!config.logfile.is_empty()).then(|| config.path(&config.logfile));
    *state.file.write().unwrap_or_else(PoisonError::into_inner) = file;
    state.is_replica.store(config.replicaof.is_some(), Ordering::Relaxed);
    set_style(config);
}

/// Sets the log formats and the log level. Does nothing if the application uses its own logger.
pub fn set_style(config: &Config) {
    let Some(state) = STATE.get() else { return };
    *state.formats.write().unwrap_or_else(PoisonError::into_inner) =
        (config.log_format, config.log_timestamp_format);
    log::set_max_level(match config.loglevel {
        LogLevel::Debug => LevelFilter::Trace,
        LogLevel::Verbose => LevelFilter::Debug,
        LogLevel::Notice => LevelFilter::Info,
        LogLevel::Warning => LevelFilter::Warn,
        LogLevel::Nothing => LevelFilter::Off,
    });
}

/// Sets the role in log lines to `S` (replica) or `M`.
pub fn set_replica(is_replica: bool) {
    if let Some(state) = STATE.get() {
        state.is_replica.store(is_replica, Ordering::Relaxed);
    }
}

/// Marks this process as the node's process. Its lines then have the role `M` or `S` instead of
/// `C`.
pub fn set_main_process() {
    if let Some(state) = STATE.get() {
        state.main_pid.store(std::process::id(), Ordering::Relaxed);
    }
}

thread_local! {
    /// The client port of this thread's node, if the process runs several nodes.
    static NODE_PORT: Cell<Option<u16>> = const { Cell::new(None) };
}

/// Begins this thread's messages with the port of its node, until the result is dropped.
pub(crate) fn enter_node(port: u16) -> impl Sized {
    struct Guard;

    impl Drop for Guard {
        fn drop(&mut self) {
            NODE_PORT.set(None);
        }
    }

    NODE_PORT.set(Some(port));
    Guard
}

fn message_of(record: &Record<'_>) -> String {
    let text = record.args();
    match NODE_PORT.get() {
        Some(port) if record.target() != RAW => format!("[node {port}] {text}"),
        _ => text.to_string(),
    }
}

/// Logs a message from the configuration parser.
pub fn note(note: &config::StartupLogLine) {
    let level = match note.level {
        LogLevel::Debug => Level::Trace,
        LogLevel::Verbose => Level::Debug,
        LogLevel::Notice => Level::Info,
        LogLevel::Warning | LogLevel::Nothing => Level::Warn,
    };
    log::log!(level, "{}", note.text);
}

/// The global logger. It writes each record to the log file, and also to syslog if that is enabled.
struct RedisLog {
    lines: env_logger::Logger,
}

impl Log for RedisLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.lines.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        if !self.lines.matches(record) {
            return;
        }
        self.lines.log(record);
        if STATE.get().is_some_and(|state| state.syslog.load(Ordering::Relaxed)) {
            // Syslog takes C strings, so a message with a NUL byte is not sent.
            let _ = nix::syslog::syslog(severity(record.level()), &message_of(record));
        }
    }

    fn flush(&self) {
        self.lines.flush();
    }
}

/// Formats one record as `log-format` specifies.
fn write_line(out: &mut Formatter, record: &Record<'_>) -> io::Result<()> {
    let message = message_of(record);
    if record.target() == RAW {
        return out.write_all(message.as_bytes());
    }

    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    let pid = std::process::id();
    let Some(state) = STATE.get() else { return Ok(()) };
    let (format, time_format) = *state.formats.read().unwrap_or_else(PoisonError::into_inner);
    let time = show_time(time_format, &state.zone, clock::unix_us());
    let (letter, role) = state.role(pid);
    let (mark, level) = level_names(record.level());

    match format {
        LogFormat::Legacy => writeln!(out, "{pid}:{letter} {time} {mark} {message}"),
        LogFormat::Logfmt => {
            // A backslash at the end of the message would otherwise escape the closing quote.
            let text = message.replace('\\', r"\\").replace('"', "'").replace(['\r', '\n'], " ");
            writeln!(
                out,
                r#"pid={pid} role={role} timestamp="{time}" level={level} message="{text}""#
            )
        }
        LogFormat::Json => {
            let mut text = Vec::new();
            json_string_into(&mut text, message.as_bytes());
            write!(out, r#"{{"pid":{pid},"role":"{role}","timestamp":"{time}","#)?;
            writeln!(out, r#""level":"{level}","message":{}}}"#, String::from_utf8_lossy(&text))
        }
    }
}

/// Returns a level's marker character and its name. Valkey's name for `verbose` is `info`.
fn level_names(level: Level) -> (char, &'static str) {
    match level {
        Level::Error | Level::Warn => ('#', "warning"),
        Level::Info => ('*', "notice"),
        Level::Debug => ('-', "info"),
        Level::Trace => ('.', "debug"),
    }
}

fn severity(level: Level) -> Severity {
    match level {
        Level::Error | Level::Warn => Severity::LOG_WARNING,
        Level::Info => Severity::LOG_NOTICE,
        Level::Debug => Severity::LOG_INFO,
        Level::Trace => Severity::LOG_DEBUG,
    }
}

fn open_syslog(config: &Config) {
    let facility = match config.syslog_facility {
        SyslogFacility::User => Facility::LOG_USER,
        SyslogFacility::Local0 => Facility::LOG_LOCAL0,
        SyslogFacility::Local1 => Facility::LOG_LOCAL1,
        SyslogFacility::Local2 => Facility::LOG_LOCAL2,
        SyslogFacility::Local3 => Facility::LOG_LOCAL3,
        SyslogFacility::Local4 => Facility::LOG_LOCAL4,
        SyslogFacility::Local5 => Facility::LOG_LOCAL5,
        SyslogFacility::Local6 => Facility::LOG_LOCAL6,
        SyslogFacility::Local7 => Facility::LOG_LOCAL7,
    };

    let flags = LogFlags::LOG_PID | LogFlags::LOG_NDELAY;
    // The C library keeps this pointer until the process ends.
    let ident = CString::new(config.syslog_ident.clone()).unwrap_or_default();
    let ident: &'static _ = Box::leak(ident.into_boxed_c_str());
    // macOS copies the name, so nix takes an ordinary string there.
    #[cfg(target_os = "macos")]
    let ident = &*ident.to_string_lossy();
    let opened = nix::syslog::openlog(Some(ident), flags, facility);
    if let Some(state) = STATE.get() {
        state.syslog.store(opened.is_ok(), Ordering::Relaxed);
    }
}

/// Appends a line to the log file. Opening it may use up the descriptor that is reserved for when
/// clients have taken all others, so that one is reserved again afterwards.
fn append(path: &Path, line: &[u8]) -> io::Result<()> {
    let mut file = descriptors::open(path, OpenOptions::new().append(true).create(true))?;
    file.write_all(line)?;
    drop(file);
    descriptors::keep_spare();
    Ok(())
}

/// Writes complete lines. If the file cannot be opened, the lines are lost, as in Redis.
struct Sink;

impl Write for Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(state) = STATE.get() else { return Ok(line.len()) };
        let file = state.file.read().unwrap_or_else(PoisonError::into_inner);
        let written = match &*file {
            None => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(line).and_then(|()| stdout.flush())
            }
            Some(path) => append(path, line),
        };
        // There is nowhere to report a failure to write the log.
        let _ = written;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local() {
        let zone = TimeZone::from_posix_tz("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let legacy = |unix_us| show_time(LogTimestampFormat::Legacy, &zone, unix_us);
        assert_eq!(legacy(1_704_063_600_010_999), "01 Jan 2024 00:00:00.010");
        assert_eq!(legacy(1_719_792_000_000_000), "01 Jul 2024 02:00:00.000");
    }
}
