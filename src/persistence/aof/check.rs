//! Implements `redis-check-aof`, which checks a single AOF or all parts that a manifest lists, and
//! can truncate a corrupt tail. The binary's `main` calls it.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use base::io::disk::{File, OpenMode, disk, parent};
use base::numbers::parse_i64;
use base::text::strerror;
use storage::rdb::check;

use super::commands::{AofEntry, AofFormatError, CommandReader, ReadError};
use super::manifest::{AofPart, Manifest};
use super::{HEAD_BYTES, begins_with_snapshot};

const MANIFEST_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// What to do in addition to checking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Check,
    /// Truncate the last file after its last complete command, if the user agrees.
    Fix,
    /// Truncate the last file at the first timestamp after `until` (Unix time in seconds).
    Truncate {
        until: i64,
    },
}

/// The tool's input and output.
pub struct Console<I, O> {
    /// The user's answers.
    pub answers: I,
    pub out: O,
    /// The current Unix time in milliseconds. It decides which keys have expired.
    pub now_ms: i64,
}

/// Why the tool exits early.
enum CheckError {
    /// An error with a message to print.
    Message(String),
    /// Writing the output or seeking in a file has failed. No message is printed.
    Io,
}

impl From<io::Error> for CheckError {
    fn from(_: io::Error) -> Self {
        CheckError::Io
    }
}

type CheckResult<T> = Result<T, CheckError>;

/// Runs the tool, and returns whether it succeeded. The first argument is the program name.
pub fn run<I: BufRead, O: Write>(args: &[Vec<u8>], console: Console<I, O>) -> bool {
    let mut checker = Checker { console, task: Task::Check, lines: 1 };
    let outcome = checker.read_args(args).and_then(|path| checker.check(path));

    let out = &mut checker.console.out;
    let printed = match &outcome {
        Err(CheckError::Message(message)) => writeln!(out, "{message}"),
        _ => Ok(()),
    };
    printed.and_then(|()| out.flush()).is_ok() && outcome.is_ok()
}

/// One run of the tool.
struct Checker<I, O> {
    console: Console<I, O>,
    task: Task,
    /// The number of the current line. Numbering continues from one file to the next.
    lines: u64,
}

/// A file to check.
struct Target<'a> {
    /// The name of the file in messages.
    name: &'a str,
    path: &'a Path,
    /// Whether all later files are empty. Only then may this file be truncated.
    is_last: bool,
}

/// The result for a file that is valid, or has been made valid.
enum Verdict {
    Valid,
    Empty,
    Truncated,
    TruncatedToTimestamp,
}

impl<I: BufRead, O: Write> Checker<I, O> {
    /// Sets the task from the command line, and returns the path of the file to check.
    fn read_args<'a>(&mut self, args: &'a [Vec<u8>]) -> CheckResult<&'a Path> {
        let path = |name: &'a Vec<u8>| Path::new(OsStr::from_bytes(name));
        match args {
            [_, file] => Ok(path(file)),
            [_, option, file] if option == b"--fix" => {
                self.task = Task::Fix;
                Ok(path(file))
            }
            [_, option, time, file] if option == b"--truncate-to-timestamp" => {
                let until = parse_i64(time);
                let until = until.ok_or_else(|| stop("Invalid timestamp, aborting..."))?;
                // The time 0 means that no time was given, as in Redis.
                self.task = if until == 0 { Task::Check } else { Task::Truncate { until } };
                Ok(path(file))
            }
            _ => {
                let program = args.first().map_or("".into(), |name| String::from_utf8_lossy(name));
                Err(CheckError::Message(format!(
                    "Usage: {program} [--fix|--truncate-to-timestamp $timestamp] \
                     <file.manifest|file.aof>"
                )))
            }
        }
    }

    fn print(&mut self, message: &str) -> CheckResult<()> {
        Ok(writeln!(self.console.out, "{message}")?)
    }

    fn check(&mut self, path: &Path) -> CheckResult<()> {
        let head = read_start(path, HEAD_BYTES)?;
        if is_manifest(path, &head)? {
            return self.check_parts(path);
        }

        self.print("Start checking Old-Style AOF")?;
        let name = path.to_string_lossy();
        let verdict = self.check_file(&Target { name: &name, path, is_last: true })?;
        self.report("AOF", &name, &verdict)
    }

    /// Checks each file that the manifest at `path` lists, in order.
    fn check_parts(&mut self, path: &Path) -> CheckResult<()> {
        self.print("Start checking Multi Part AOF")?;
        let manifest = Manifest::parse(&read_start(path, MANIFEST_BYTES_MAX)?)
            .map_err(|error| CheckError::Message(error.report().join("\n")))?;

        let dir = parent(path);
        let is_empty = |part: &AofPart| {
            disk().metadata(&part_path(dir, &part.name)).is_ok_and(|metadata| metadata.bytes == 0)
        };

        for (index, part) in manifest.parts().enumerate() {
            let is_base = index == 0 && manifest.base().is_some();
            let name = String::from_utf8_lossy(&part.name);
            let path = part_path(dir, &part.name);
            if is_base {
                let format = if begins_with_snapshot(&read_start(&path, HEAD_BYTES)?) {
                    "RDB"
                } else {
                    "RESP"
                };
                self.print(&format!("Start to check BASE AOF ({format} format)."))?;
            } else if index == usize::from(manifest.base().is_some()) {
                self.print("Start to check INCR files.")?;
            }

            let is_last = manifest.parts().skip(index + 1).all(is_empty);
            let target = Target { name: &name, path: &path, is_last };
            let verdict = self.check_file(&target)?;
            self.report(if is_base { "BASE AOF" } else { "INCR AOF" }, &name, &verdict)?;
        }
        self.print("All AOF files and manifest are valid")
    }

    fn report(&mut self, kind: &str, name: &str, verdict: &Verdict) -> CheckResult<()> {
        let until = if let Task::Truncate { until } = self.task { until } else { 0 };
        self.print(&match verdict {
            Verdict::Valid => format!("{kind} {name} is valid"),
            Verdict::Empty => format!("{kind} {name} is empty"),
            Verdict::Truncated => format!("Successfully truncated AOF {name}"),
            Verdict::TruncatedToTimestamp => {
                format!("Successfully truncated AOF {name} to timestamp {until}")
            }
        })
    }

    /// Checks one file, and truncates it if the task calls for that.
    fn check_file(&mut self, target: &Target<'_>) -> CheckResult<Verdict> {
        let shown = target.path.display();
        let opened = disk().open(target.path, OpenMode::Edit);
        let mut file = opened.map_err(|error| {
            CheckError::Message(format!(
                "Cannot open file {shown}: {}, aborting...",
                strerror(&error)
            ))
        })?;
        let size = file.bytes_now().map_err(|error| {
            CheckError::Message(format!(
                "Cannot stat file {shown}: {}, aborting...",
                strerror(&error)
            ))
        })?;
        if size == 0 {
            return Ok(Verdict::Empty);
        }

        let start = self.check_preamble(target, &mut file)?;
        let mut reader = CommandReader::new(&file, start);
        let truncate_at = self.check_commands(target, &mut reader)?;
        let valid_bytes = reader.valid_up_to();
        self.lines += reader.lines();
        if let Some(at) = truncate_at {
            return self.truncate_to_timestamp(target, &file, at);
        }

        let rest = size.saturating_sub(valid_bytes);
        if let (0, Task::Truncate { until }) = (rest, self.task) {
            let name = target.name;
            self.print(&format!("Truncate nothing in AOF {name} to timestamp {until}"))?;
            return Ok(Verdict::Valid);
        }

        self.print(&format!(
            "AOF analyzed: filename={}, size={size}, ok_up_to={valid_bytes}, ok_up_to_line={}, \
             diff={rest}",
            target.name, self.lines
        ))?;
        match (rest, self.task) {
            (0, _) => Ok(Verdict::Valid),
            (_, Task::Fix) => self.fix(target, &file, size, valid_bytes),
            _ => Err(CheckError::Message(format!(
                "AOF {} is not valid. Use the --fix option to try fixing it.",
                target.name
            ))),
        }
    }

    /// Checks the RDB file that a part may begin with. Returns its length.
    fn check_preamble(&mut self, target: &Target<'_>, file: &mut File) -> CheckResult<u64> {
        if !begins_with_snapshot(&read_start(target.path, HEAD_BYTES)?) {
            return Ok(0);
        }
        let name = target.path.to_string_lossy();
        let console = &mut self.console;
        let end = check::check_snapshot(&name, Ok(&*file), console.now_ms, &mut console.out)?;
        let end = end.ok_or_else(|| stop("RDB preamble of AOF file is not sane, aborting."))?;

        file.seek(SeekFrom::Start(end))?;
        self.print("RDB preamble is OK, proceeding with AOF tail...")?;
        Ok(end)
    }

    /// Reads all commands up to the first format error, and reports it. Stops early at a timestamp
    /// after the requested time, and returns its position.
    fn check_commands(
        &mut self,
        target: &Target<'_>,
        reader: &mut CommandReader<&File>,
    ) -> CheckResult<Option<u64>> {
        loop {
            let before = reader.valid_up_to();
            let (problem, at) = match reader.next_entry() {
                Ok(None) => return Ok(None),
                Ok(Some(AofEntry::Command)) => continue,
                Ok(Some(AofEntry::Annotation(line))) => {
                    if self.is_later(line)? {
                        return Ok(Some(before));
                    }
                    continue;
                }
                Err(ReadError::Io(error)) => {
                    let name = target.name;
                    let reason = strerror(&error);
                    let message = format!("Failed to read from AOF {name}: {reason}, aborting...");
                    return Err(CheckError::Message(message));
                }
                Err(ReadError::Format { problem, at, .. }) => (problem, at),
            };
            match problem {
                AofFormatError::End => {}
                AofFormatError::Start => {
                    self.print(&format!("AOF {} format error", target.name))?
                }
                AofFormatError::NestedMulti | AofFormatError::LoneExec => {
                    self.print(&format!("0x{at:16x}: {problem} {}", target.path.display()))?;
                }
                _ => self.print(&format!("0x{at:16x}: {problem}"))?,
            }
            return Ok(None);
        }
    }

    /// Whether an annotation has a timestamp after the requested time.
    fn is_later(&self, line: &[u8]) -> CheckResult<bool> {
        let Task::Truncate { until } = self.task else { return Ok(false) };
        let Some(time) = line.strip_prefix(b"#TS:") else { return Ok(false) };
        let time = parse_i64(time).ok_or_else(|| stop("Invalid timestamp annotation"))?;
        Ok(time > until)
    }

    fn truncate_to_timestamp(
        &mut self,
        target: &Target<'_>,
        file: &File,
        at: u64,
    ) -> CheckResult<Verdict> {
        let Task::Truncate { until } = self.task else { return Ok(Verdict::Valid) };
        let shown = target.path.display();
        if at == 0 {
            return Err(CheckError::Message(format!(
                "AOF {shown} has nothing before timestamp {until}, aborting..."
            )));
        }
        if !target.is_last {
            return Err(CheckError::Message(format!(
                "Failed to truncate AOF {shown} to timestamp {until} to offset {at} because it is \
                 not the last file.\nIf you insist, please delete all files after this file \
                 according to the manifest file and delete the corresponding records in manifest \
                 file manually. Then re-run redis-check-aof."
            )));
        }

        cut(file, at).map_err(|error| {
            let message = strerror(&error);
            CheckError::Message(format!(
                "Failed to truncate AOF {shown} to timestamp {until}: {message}"
            ))
        })?;
        Ok(Verdict::TruncatedToTimestamp)
    }

    /// Truncates the file after its last complete command, if the user agrees.
    fn fix(
        &mut self,
        target: &Target<'_>,
        file: &File,
        size: u64,
        valid_bytes: u64,
    ) -> CheckResult<Verdict> {
        let name = target.name;
        if !target.is_last {
            let message = format!("Failed to truncate AOF {name} because it is not the last file");
            return Err(CheckError::Message(message));
        }

        let rest = size - valid_bytes;
        self.print(&format!(
            "This will shrink the AOF {name} from {size} bytes, with {rest} bytes, to \
             {valid_bytes} bytes"
        ))?;
        write!(self.console.out, "Continue? [y/N]: ")?;
        self.console.out.flush()?;

        let mut answer = [0];
        let answered = self.console.answers.read(&mut answer).unwrap_or(0) == 1;
        if !answered || !answer.eq_ignore_ascii_case(b"y") {
            return Err(stop("Aborting..."));
        }

        cut(file, valid_bytes).map_err(|error| {
            CheckError::Message(format!("Failed to truncate AOF {name}: {}", strerror(&error)))
        })?;
        Ok(Verdict::Truncated)
    }
}

fn stop(message: &str) -> CheckError {
    CheckError::Message(message.to_string())
}

/// Truncates a file to `at` bytes, and fsyncs it. Its recorded length stays, so that the next start
/// notices the edit (`synced_length.rs`).
fn cut(file: &File, at: u64) -> io::Result<()> {
    file.set_len(at)?;
    file.sync_all()
}

fn part_path(dir: &Path, name: &[u8]) -> PathBuf {
    dir.join(OsStr::from_bytes(name))
}

/// The first `bytes` bytes of a file, or the whole file if it is shorter.
fn read_start(path: &Path, bytes: u64) -> CheckResult<Vec<u8>> {
    let mut start = Vec::new();
    File::open(path).and_then(|file| file.take(bytes).read_to_end(&mut start)).map_err(
        |error| {
            CheckError::Message(format!(
                "Cannot open file {}: {}",
                path.display(),
                strerror(&error)
            ))
        },
    )?;
    Ok(start)
}

/// Whether the first line that is not a comment looks like a line of a manifest.
fn is_manifest(path: &Path, head: &[u8]) -> CheckResult<bool> {
    if !head.starts_with(b"#") {
        return Ok(head.starts_with(b"file"));
    }
    let text = read_start(path, MANIFEST_BYTES_MAX)?;
    let mut lines = text.split(|&byte| byte == b'\n');
    Ok(lines.find(|line| !line.starts_with(b"#")).is_some_and(|line| line.starts_with(b"file")))
}
