//! Reads the configuration at startup: first the files with their includes, then standard input,
//! and finally the command-line options. The error messages are Redis's, and no input can cause a
//! panic.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use base::limits::{CONFIG_BYTES_MAX, CONFIG_INCLUDE_DEPTH_MAX, CONFIG_INCLUDES_MAX};
use base::text::{split_args, strerror, until_nul};

use super::directive::Source;
use super::modules::{BundledLine, BundledModule, directive_value, has_secret_value};
use super::setting::SettingError;
use super::version::REDIS_VERSION;
use super::{
    Config, ConfigLine, Flags, FoundDirective, LogLevel, RenameCommand, UserLine, UserOrigin,
    lookup, removed_shards,
};

/// Directives of older versions. They are accepted and ignored.
const DEPRECATED: [&[u8]; 3] =
    [b"list-max-ziplist-entries", b"list-max-ziplist-value", b"lua-replicate-commands"];

/// The sources of the configuration. Later sources override earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigSources {
    pub file: Option<PathBuf>,
    /// Whether to read standard input.
    pub stdin: bool,
    /// The options of the command line, as lines of a configuration file.
    pub options: Vec<u8>,
}

/// A message that is logged as soon as the server log is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartupLogLine {
    pub level: LogLevel,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadError {
    File {
        /// The path as it was given.
        path: PathBuf,
        /// The system's error message.
        message: String,
    },
    /// A line is wrong, or the lines contradict each other.
    Directive {
        /// The wrong line. None if the error is not in a single line.
        line: Option<ConfigLine>,
        /// The reason, with Redis's text.
        message: SettingError,
    },
}

impl LoadError {
    /// An error in a line. Other modules also call this function, for example for unknown commands.
    pub fn at(line: &ConfigLine, message: impl Into<SettingError>) -> Self {
        LoadError::Directive { line: Some(line.clone()), message: message.into() }
    }

    fn without_line(message: impl Into<SettingError>) -> Self {
        LoadError::Directive { line: None, message: message.into() }
    }

    fn file(path: &Path, error: &io::Error) -> Self {
        LoadError::File { path: path.to_owned(), message: strerror(error) }
    }

    /// The message that the server prints before it exits.
    pub fn report(&self) -> Vec<u8> {
        match self {
            LoadError::File { path, message } => {
                let path = path.display();
                format!("Fatal error, can't open config file '{path}': {message}").into_bytes()
            }
            LoadError::Directive { line, message } => {
                let mut report =
                    format!("\n*** FATAL CONFIG FILE ERROR (Redis {REDIS_VERSION}) ***\n")
                        .into_bytes();
                if let Some(line) = line {
                    let number = line.number;
                    report.extend_from_slice(
                        format!("Reading the configuration file, at line {number}\n>>> '")
                            .as_bytes(),
                    );
                    report.extend_from_slice(&line.text);
                    report.extend_from_slice(b"'\n");
                }
                report.extend_from_slice(message.as_bytes());
                report.push(b'\n');
                report
            }
        }
    }
}

impl Config {
    /// Reads all sources. Their values replace the values in this configuration. `stdin` is read
    /// only if `sources` asks for it. Returns messages for the log.
    pub fn load(
        &mut self,
        sources: &ConfigSources,
        stdin: &mut dyn Read,
    ) -> Result<Vec<StartupLogLine>, LoadError> {
        let mut loader = Loader::new(self);
        let mut text = Vec::new();
        if let Some(file) = &sources.file {
            text = loader.read_files(file.as_os_str().as_bytes())?;
            loader.config.startup.config_file = Some(file.clone());
        }
        if sources.stdin {
            loader.note(LogLevel::Notice, "Reading config from stdin".to_owned());
            read_bounded(stdin, &mut text)
                .map_err(|error| LoadError::file(Path::new("-"), &error))?;
        }

        text.push(b'\n');
        loader.main_lines = memchr::memchr_iter(b'\n', &text).count();
        text.extend_from_slice(&sources.options);
        loader.read_text(&text, 0)?;

        loader.config.startup.bind_is_set = true;
        // A node that is started from files and options saves snapshots.
        loader.config.startup.keeps_snapshots = true;
        let notes = loader.into_notes();
        self.validate()?;
        Ok(notes)
    }

    /// Checks the complete configuration at every start. Fails if the configuration needs a missing
    /// feature, has both `user` lines and an ACL file, or names a `dir` that it cannot load.
    pub fn validate(&self) -> Result<(), LoadError> {
        if !self.aclfile.is_empty() && !self.startup.users.is_empty() {
            return Err(LoadError::without_line(
                "Configuring Redis with users defined in redis.conf and at the same setting an ACL \
                 file path is invalid. This setup is very likely to lead to configuration errors \
                 and security holes, please define either an ACL file or declare users directly in \
                 your redis.conf, but not both.",
            ));
        }
        if super::acks::lacks_members(self) {
            return Err(LoadError::without_line(super::acks::NO_MEMBERS));
        }
        if let Some(conflict) = self.seeds_conflict() {
            return Err(LoadError::without_line(conflict));
        }
        if super::db_policies::names_missing_db(self) {
            return Err(LoadError::without_line(super::db_policies::NO_SUCH_DB));
        }
        if self.standby_if_empty && self.cluster_enabled {
            return Err(LoadError::without_line(
                "standby-if-empty is for a single server or a failover group, not for a cluster",
            ));
        }
        if self.violates_bus_protection() {
            return Err(LoadError::without_line(super::access::UNPROTECTED_BUS));
        }
        if let Some(message) = removed_shards::directory_error(self) {
            return Err(LoadError::without_line(message));
        }
        match self.missing_feature() {
            Some(feature) => {
                Err(LoadError::without_line(format!("{}: {}", feature.name, feature.message)))
            }
            None => Ok(()),
        }
    }

    /// Describes a conflict between the seed or failover-group directives and the others, if any.
    fn seeds_conflict(&self) -> Option<&'static str> {
        let has_sentinel = self.sentinel_port != 0
            || self.sentinel_tls_port != 0
            || self.startup.any_sentinel_port;
        let has_bus = self.cluster_enabled || self.failover_group.is_some();

        if !self.cluster_seeds.is_empty() && !has_bus {
            return Some("cluster-seeds needs cluster-enabled yes, or failover-group");
        }
        if self.cluster_bootstrap_nodes > 0 && self.cluster_seeds.is_empty() {
            return Some("cluster-bootstrap-nodes needs cluster-seeds, which names the nodes");
        }
        if self.failover_group.is_none() {
            return has_sentinel
                .then_some("sentinel-port and sentinel-tls-port need failover-group");
        }
        if self.cluster_enabled {
            Some("failover-group excludes cluster-enabled: clients see a standalone server")
        } else if self.replicaof.is_some() {
            Some("failover-group excludes replicaof: the nodes of a group elect their primary")
        } else if self.cluster_seeds.is_empty() {
            Some("failover-group needs cluster-seeds, which names the hosts of its nodes")
        } else {
            None
        }
    }

    /// Replaces the defaults with `options`, given in command-line format. CONFIG REWRITE compares
    /// with these defaults, so that a rewritten file yields the same configuration at the next
    /// startup.
    pub fn load_defaults(&mut self, options: &[u8]) -> Result<(), LoadError> {
        let words =
            split_args(options).ok_or(LoadError::without_line("Unbalanced quotes in defaults"))?;
        let sources = ConfigSources::from_args(&words, Path::new(""));
        if sources.file.is_some() {
            return Err(LoadError::without_line("Defaults must have the form --directive value"));
        }
        self.load_text(&sources.options)?;
        self.startup.defaults = sources.options;
        Ok(())
    }

    /// Reads the lines of a configuration file.
    pub fn load_text(&mut self, text: &[u8]) -> Result<Vec<StartupLogLine>, LoadError> {
        let mut loader = Loader::new(self);
        loader.read_text(text, 0)?;
        Ok(loader.into_notes())
    }
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.report()).trim())
    }
}

impl std::error::Error for LoadError {}

/// Appends all of `source` to `text`. Fails if `text` would exceed `CONFIG_BYTES_MAX`.
fn read_bounded(source: &mut dyn Read, text: &mut Vec<u8>) -> io::Result<()> {
    let limit = CONFIG_BYTES_MAX.saturating_sub(text.len());
    let read = source.take(limit as u64 + 1).read_to_end(text)?;
    if read > limit {
        return Err(io::Error::from_raw_os_error(libc::EFBIG));
    }
    Ok(())
}

/// Applies configuration text to a [`Config`] line by line, and collects messages for the log,
/// which is not open yet.
struct Loader<'a> {
    config: &'a mut Config,
    notes: Vec<StartupLogLine>,
    /// Whether a `save` line was read. The first line replaces the defaults, later lines add to it.
    save_seen: bool,
    /// Number of included files.
    includes: usize,
    /// Number of lines before the options of the command line.
    main_lines: usize,
    /// The names of the directives without effect that were read.
    without_effect: BTreeSet<String>,
    /// The files of the modules that are not loaded.
    skipped_modules: BTreeSet<String>,
    /// The words of `loadmodule` lines for which there is no directive.
    ignored_arguments: Vec<String>,
    /// The directives that had a line of their own, which overrides an argument of `loadmodule`.
    explicit: BTreeSet<&'static str>,
}

impl<'a> Loader<'a> {
    fn new(config: &'a mut Config) -> Self {
        Loader {
            config,
            notes: Vec::new(),
            save_seen: false,
            includes: 0,
            main_lines: usize::MAX,
            without_effect: BTreeSet::new(),
            skipped_modules: BTreeSet::new(),
            ignored_arguments: Vec::new(),
            explicit: BTreeSet::new(),
        }
    }

    fn into_notes(mut self) -> Vec<StartupLogLine> {
        let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(", ");
        if !self.without_effect.is_empty() {
            let names = list(&self.without_effect);
            self.note(LogLevel::Notice, format!("These directives have no effect here: {names}"));
        }
        if !self.skipped_modules.is_empty() {
            let files = list(&self.skipped_modules);
            self.note(
                LogLevel::Warning,
                format!("Modules are built in (see MODULE LIST), so these are not loaded: {files}"),
            );
        }
        if !self.ignored_arguments.is_empty() {
            let words = self.ignored_arguments.join(" ");
            self.note(
                LogLevel::Warning,
                format!("These arguments of loadmodule have no effect here: {words}"),
            );
        }
        self.notes
    }

    fn note(&mut self, level: LogLevel, text: String) {
        self.notes.push(StartupLogLine { level, text });
    }

    /// The text of a file, or of all files that match a pattern. Zero matches are allowed.
    fn read_files(&mut self, name: &[u8]) -> Result<Vec<u8>, LoadError> {
        let mut text = Vec::new();
        let named = Path::new(OsStr::from_bytes(name));
        let is_pattern = name.iter().any(|b| matches!(b, b'*' | b'?' | b'['));
        let paths = if is_pattern { self.glob(named) } else { vec![self.config.path(name)] };

        for path in paths {
            // Errors show the name as the user wrote it.
            let shown = if is_pattern { path.as_path() } else { named };
            File::open(&path)
                .and_then(|mut file| read_bounded(&mut file, &mut text))
                .map_err(|error| LoadError::file(shown, &error))?;
        }
        Ok(text)
    }

    /// The files that match `pattern`. A relative pattern is resolved against `dir`.
    fn glob(&self, pattern: &Path) -> Vec<PathBuf> {
        let options = glob::MatchOptions {
            case_sensitive: true,
            require_literal_separator: true,
            require_literal_leading_dot: true,
        };
        let Some(pattern) = pattern.to_str() else { return Vec::new() };
        let full = if pattern.starts_with('/') {
            pattern.to_owned()
        } else {
            let dir = self.config.path(b"");
            format!("{}/{pattern}", glob::Pattern::escape(&dir.to_string_lossy()))
        };
        match glob::glob_with(&full, options) {
            Ok(paths) => paths.filter_map(Result::ok).take(CONFIG_INCLUDES_MAX).collect(),
            Err(_) => Vec::new(),
        }
    }

    /// Applies each line of `text`. `depth` is the number of `include` lines that led to it.
    fn read_text(&mut self, text: &[u8], depth: usize) -> Result<(), LoadError> {
        for (index, raw) in text.split(|b| *b == b'\n').enumerate() {
            let text = trim(until_nul(raw));
            if text.is_empty() || text.starts_with(b"#") {
                continue;
            }

            let line = ConfigLine { number: index + 1, text: text.to_vec() };
            let Some(mut words) = split_args(text) else {
                return Err(LoadError::at(&line, "Unbalanced quotes in configuration line"));
            };
            let Some(name) = words.first_mut() else { continue };
            name.make_ascii_lowercase();
            match lookup(name) {
                Some(found) => {
                    self.explicit.insert(found.directive.name);
                    self.directive(found, &words[1..])
                        .map_err(|message| LoadError::at(&line, message))?;
                }
                None => self.special(words, line, depth)?,
            }
        }
        self.check()
    }

    /// Applies a line that names a directive of the table. `words` are its arguments.
    fn directive(&mut self, found: FoundDirective, words: &[Vec<u8>]) -> Result<(), SettingError> {
        let multi_arg = found.directive.flags.contains(Flags::MULTI_ARG);
        if !multi_arg && words.len() != 1 {
            return Err("wrong number of arguments".into());
        }

        // `--save "900 1 300 10"` gives several words in one argument.
        let split = match words {
            [word] if multi_arg && !word.is_empty() => Some(split_args(word).unwrap_or_default()),
            _ => None,
        };
        let args: Vec<&[u8]> =
            split.as_deref().unwrap_or(words).iter().map(Vec::as_slice).collect();

        if found.directive.name == "save" && !self.save_seen {
            self.save_seen = true;
            self.config.save.clear();
        }
        found.directive.set(self.config, &args, Source::Load)?;

        if found.directive.flags.contains(Flags::WITHOUT_EFFECT) {
            self.without_effect.insert(found.name.to_owned());
        }
        if found.directive.name == "oom-score-adj-values"
            && let Some(warning) = self.config.oom_score_adj_values.warning()
        {
            self.note(LogLevel::Warning, warning.to_owned());
        }
        Ok(())
    }

    /// Handles lines whose first word is not a directive of the table.
    fn special(
        &mut self,
        mut words: Vec<Vec<u8>>,
        line: ConfigLine,
        depth: usize,
    ) -> Result<(), LoadError> {
        match BundledLine::of(&words) {
            Some(BundledLine::Load(module, arguments)) => {
                return self.bundled_module(module, arguments, line.number);
            }
            Some(BundledLine::Directive(name)) => {
                self.without_effect.insert(String::from_utf8_lossy(name).into_owned());
                return Ok(());
            }
            None => {}
        }

        let name = words.remove(0);
        if DEPRECATED.contains(&name.as_slice()) && words.len() == 1 {
            return Ok(());
        }
        match (name.as_slice(), words.len()) {
            (b"include", 1) => return self.include(&words[0], &line, depth),
            (b"rename-command", 2) => {
                let to = words.pop().unwrap_or_default();
                let from = words.pop().unwrap_or_default();
                self.config.startup.rename_commands.push(RenameCommand { from, to, line });
            }
            (b"user", 1..) => {
                // Errors show this text instead of the rules, because rules may contain passwords.
                let text = [b"user ", &words[0][..], b" ..."].concat();
                let line = ConfigLine { text, ..line };
                let origin = match depth {
                    0 if line.number > self.main_lines => UserOrigin::Options,
                    0 => UserOrigin::Main,
                    _ => UserOrigin::Included,
                };
                self.config.startup.users.push(UserLine { words, line, origin });
            }
            (b"loadmodule", 1..) => self.config.startup.load_modules.push(words),
            (module, given) if module.contains(&b'.') => {
                if given == 0 {
                    return Err(LoadError::at(&line, "Module config specified without value"));
                }
                self.config.startup.module_configs.push((name, words.join(&b' ')));
            }
            (removed_shards::DIRECTIVE, _) => {
                return Err(LoadError::at(&line, removed_shards::DIRECTIVE_ERROR));
            }
            (b"sentinel", 0) => {}
            (b"sentinel", _) => {
                return Err(LoadError::at(&line, "sentinel directive while not in sentinel mode"));
            }
            _ => {
                return Err(LoadError::at(&line, "Bad directive or wrong number of arguments"));
            }
        }
        Ok(())
    }

    /// Applies the arguments of a `loadmodule` line as directives.
    fn bundled_module(
        &mut self,
        module: &BundledModule,
        arguments: &[Vec<u8>],
        line_number: usize,
    ) -> Result<(), LoadError> {
        self.skipped_modules.insert(module.file.to_owned());

        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let argument = String::from_utf8_lossy(word).into_owned();
            let Some(directive) = module.directive_for(word) else {
                // Some arguments, such as NOGC, have no value, so the next word may be a name.
                self.ignored_arguments.push(argument);
                if has_secret_value(word) {
                    words.next();
                }
                continue;
            };

            // Errors show only this argument, because another one may be a password.
            let text = format!("loadmodule {} ... {argument} ...", module.file).into_bytes();
            let line = ConfigLine { number: line_number, text };
            let Some(value) = words.next() else {
                return Err(LoadError::at(&line, "wrong number of arguments"));
            };

            self.config.startup.set_by_loadmodule.push(directive.name);
            if !self.explicit.contains(directive.name) {
                let found = FoundDirective { directive, name: directive.name };
                self.directive(found, &[directive_value(directive, value)])
                    .map_err(|message| LoadError::at(&line, message))?;
            }
        }
        Ok(())
    }

    fn include(&mut self, name: &[u8], line: &ConfigLine, depth: usize) -> Result<(), LoadError> {
        self.includes += 1;
        if depth >= CONFIG_INCLUDE_DEPTH_MAX || self.includes > CONFIG_INCLUDES_MAX {
            return Err(LoadError::at(line, "Too many included configuration files"));
        }
        let text = self.read_files(name)?;
        self.read_text(&text, depth + 1)?;
        // The next `save` line replaces the save points of the included file.
        self.save_seen = false;
        Ok(())
    }

    /// Checks the configuration after each file or text, and corrects some values as Redis does.
    fn check(&mut self) -> Result<(), LoadError> {
        if !self.config.logfile.is_empty() {
            let path = self.config.path(&self.config.logfile);
            OpenOptions::new().append(true).create(true).open(path).map_err(|error| {
                LoadError::without_line(format!("Can't open the log file: {}", strerror(&error)))
            })?;
        }

        if self.config.cluster_enabled && self.config.replicaof.is_some() {
            return Err(LoadError::without_line("replicaof directive not allowed in cluster mode"));
        }
        self.config.databases = self.config.databases_in_use();
        self.config.normalize();
        Ok(())
    }
}

/// Removes blanks at both ends of a line, as Redis does.
pub(super) fn trim(line: &[u8]) -> &[u8] {
    let blank = |b: &u8| matches!(b, b' ' | b'\t' | b'\r' | b'\n');
    let start = line.iter().position(|b| !blank(b)).unwrap_or(line.len());
    let end = line.iter().rposition(|b| !blank(b)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// The old text of a file for CONFIG REWRITE. Empty if there is no file.
pub(super) fn read_old_file(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}
