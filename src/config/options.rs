//! Converts the command line of `redis-server` into configuration file lines, so that `--port 7000`
//! becomes `port "7000"`. The caller first removes the binary's own options (`--version`,
//! `--help`).

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use base::text::{repr, split_args};

use super::load::{ConfigSources, trim};

/// The kind of a command-line argument, which depends on its position.
enum Argument<'a> {
    /// `-` as the first or last argument.
    Stdin,
    /// `--name`. Its value may be in the same argument.
    Option(&'a [u8]),
    /// A value of the previous option.
    Value(&'a [u8]),
}

impl ConfigSources {
    /// Parses the arguments after the program name. A relative file name is resolved against `cwd`.
    pub fn from_args(args: &[Vec<u8>], cwd: &Path) -> Self {
        let mut sources = ConfigSources::default();
        let first_option = match args.first() {
            Some(file) if !file.starts_with(b"-") => {
                sources.file = Some(absolute_path(file, cwd));
                1
            }
            _ => 0,
        };

        // If the previous option has no value yet, the value may begin with dashes.
        let mut option_is_complete = true;
        for (index, arg) in args.iter().enumerate().skip(first_option) {
            let next = args.get(index + 1);
            match classify(arg, index == 0 || next.is_none(), option_is_complete) {
                Argument::Stdin => sources.stdin = true,
                Argument::Option(option) => {
                    let line = OptionLine::of(option, next.map(Vec::as_slice));
                    sources.add_option(option, line.empty_value);
                    option_is_complete = line.is_complete;
                }
                Argument::Value(value) => {
                    sources.options.extend_from_slice(&repr(value));
                    sources.options.push(b' ');
                    option_is_complete = true;
                }
            }
        }
        sources
    }

    /// Starts a new configuration line with `option`, without its leading `--`.
    fn add_option(&mut self, option: &[u8], empty_value: bool) {
        if !self.options.is_empty() {
            self.options.push(b'\n');
        }
        self.options.extend_from_slice(&option[2..]);
        self.options.extend_from_slice(if empty_value { b" \"\"" } else { b" " });
    }
}

/// Decides what an argument is. `at_an_end` tells whether it is the first or the last one.
fn classify(arg: &[u8], at_an_end: bool, option_is_complete: bool) -> Argument<'_> {
    match arg {
        b"-" if at_an_end => Argument::Stdin,
        option if option_is_complete && option.starts_with(b"--") => Argument::Option(option),
        value => Argument::Value(value),
    }
}

/// How an option such as `--save` continues, which depends on the argument after it.
struct OptionLine {
    /// Whether the option needs no value. Then a following argument with `--` is the next option.
    is_complete: bool,
    /// Whether the value is the empty string.
    empty_value: bool,
}

impl OptionLine {
    fn of(option: &[u8], next: Option<&[u8]>) -> Self {
        let is_name_only = split_args(option).is_some_and(|words| words.len() == 1);
        if !is_name_only {
            return OptionLine { is_complete: true, empty_value: false };
        }

        let before_option = next.is_some_and(|next| next.starts_with(b"--"));
        // `--save` without a value means no save points. A shell script produces this if `$POINTS`
        // in `--save $POINTS` is empty.
        let is_save = option.eq_ignore_ascii_case(b"--save");
        let is_sentinel = option.eq_ignore_ascii_case(b"--sentinel");
        OptionLine {
            is_complete: before_option && (is_save || is_sentinel),
            empty_value: is_save && (before_option || next.is_none()),
        }
    }
}

/// Makes a path absolute as Redis does: removes blanks at both ends and resolves `../` at the
/// start.
pub fn absolute_path(path: &[u8], cwd: &Path) -> PathBuf {
    let mut rest = trim(path);
    if rest.starts_with(b"/") {
        return PathBuf::from(OsStr::from_bytes(rest));
    }
    let mut base = cwd.to_owned();
    while let Some(after) = rest.strip_prefix(b"../") {
        base.pop();
        rest = after;
    }
    base.join(OsStr::from_bytes(rest))
}
