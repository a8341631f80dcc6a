//! Describes a directive: its names, its flags, and the action that a change requires. The table of
//! all directives is in `directives`.
//!
//! Each entry of that table is written as a [`Row`], whose `rule` constrains the value, and becomes
//! a [`Directive`], which hides the type of the field behind function pointers.

use super::Config;
use super::setting::{Before, Range, Rewrite, Setting, SettingError};

bitflags::bitflags! {
    /// How a directive may be used.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Flags: u16 {
        /// Only configuration files and the command line may set the directive.
        const IMMUTABLE = 1;
        /// The slow log and MONITOR do not show the value.
        const SENSITIVE = 1 << 1;
        /// Crash reports show the directive.
        const DEBUG = 1 << 2;
        /// CONFIG GET shows the directive only for its exact name, not for patterns.
        const HIDDEN = 1 << 3;
        /// CONFIG SET needs the permission of enable-protected-configs.
        const PROTECTED = 1 << 4;
        /// The value has several words.
        const MULTI_ARG = 1 << 5;
        /// CONFIG SET is refused while a snapshot or an AOF is being loaded.
        const DENY_LOADING = 1 << 6;
        /// Setting the same value again counts as a change, because the content of the named file
        /// may be new.
        const VOLATILE = 1 << 7;
        /// The directive tunes something that this server does not have. If the configuration
        /// contains it, a message at startup says so.
        const WITHOUT_EFFECT = 1 << 8;
        /// CONFIG GET shows the alias only for its exact name, not for patterns.
        const HIDDEN_ALIAS = 1 << 9;
        /// In proxy mode, CONFIG SET changes the directive on all nodes instead of refusing it.
        /// Never use this for a path, an address, or anything that the cluster bus depends on.
        const SHARABLE = 1 << 10;
    }
}

/// The action that the node must perform when CONFIG SET changes a directive. Directives without an
/// action take effect when they are next read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Apply {
    /// Listen on another TCP port.
    Port,
    /// Listen on another port for HTTP.
    HttpPort,
    /// Load the certificates, and listen on another port for HTTPS.
    HttpTlsPort,
    /// Listen on other addresses.
    Bind,
    /// Listen for TLS on another port.
    TlsPort,
    /// Read certificates and TLS options again.
    Tls,
    /// Raise the process's limit of open files, if necessary.
    MaxClients,
    /// Run the cron tasks at another rate.
    Hz,
    /// Change the level and the format of the log.
    Log,
    /// Hide user data in the log, or show it.
    HideUserData,
    /// Write the server log and nodes.conf in the new directory.
    Dir,
    /// Evict keys until the new limit is met.
    MaxMemory,
    /// Count the memory of all clients again.
    MaxMemoryClients,
    /// Close those subscribers on the Sentinel port that now have to authenticate.
    SentinelLogin,
    /// Update whether writes and replies depend on replicas.
    GoodReplicas,
    /// Start or stop the AOF.
    AppendOnly,
    /// Delete old AOF files.
    AofAutoGc,
    /// Install or remove the crash handlers.
    CrashLog,
    /// Start or stop the timer of the watchdog.
    Watchdog,
    /// Set the process's new score in the kernel.
    OomScoreAdj,
    /// Resize the backlog.
    ReplBacklogSize,
    /// Show the new process title.
    ProcTitle,
    /// Start or stop the allocator's background thread.
    JemallocBgThread,
    /// End a running defragmentation, or begin the next one at once.
    ActiveDefrag,
    /// Change the CPU time of a running defragmentation.
    DefragShare,
    /// Update this node's cluster flags.
    ClusterFlags,
    /// Announce other ports to the cluster.
    ClusterPorts,
    /// Announce another address to the cluster.
    ClusterIp,
    /// Announce another host name to the cluster.
    ClusterHostname,
    /// Announce another human-readable name to the cluster.
    ClusterNodename,
}

impl Apply {
    /// The error reply to CONFIG SET if the action fails. Most actions with the text "unknown
    /// error" cannot fail.
    pub fn failure(self) -> &'static str {
        match self {
            Apply::Port | Apply::HttpPort => "Unable to listen on this port. Check server logs.",
            Apply::Bind => "Failed to bind to specified addresses.",
            Apply::TlsPort | Apply::HttpTlsPort | Apply::Tls => {
                "Unable to update TLS configuration. Check server logs."
            }
            Apply::AppendOnly => "Unable to turn on AOF. Check server logs.",
            Apply::OomScoreAdj => "Failed to set current oom_score_adj. Check server logs.",
            Apply::ProcTitle => "failed to set process title",
            Apply::MaxClients => {
                "The event loop API used by Redis is not able to handle the specified number of \
                 clients"
            }
            Apply::Hz
            | Apply::Log
            | Apply::HideUserData
            | Apply::Dir
            | Apply::MaxMemory
            | Apply::MaxMemoryClients
            | Apply::GoodReplicas
            | Apply::AofAutoGc
            | Apply::CrashLog
            | Apply::Watchdog
            | Apply::ReplBacklogSize
            | Apply::JemallocBgThread
            | Apply::ActiveDefrag
            | Apply::DefragShare
            | Apply::ClusterFlags
            | Apply::ClusterPorts
            | Apply::ClusterIp
            | Apply::ClusterHostname
            | Apply::SentinelLogin
            | Apply::ClusterNodename => "unknown error",
        }
    }
}

/// A row of the table. Only the type of `rule` depends on the field's type.
pub struct Row<R> {
    pub name: &'static str,
    pub alias: Option<&'static str>,
    pub flags: Flags,
    pub apply: Option<Apply>,
    pub rule: R,
}

pub const fn row<R>(name: &'static str, rule: R) -> Row<R> {
    Row { name, alias: None, flags: Flags::empty(), apply: None, rule }
}

impl<R: Copy> Row<R> {
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    pub const fn flags(mut self, flags: Flags) -> Self {
        self.flags = self.flags.union(flags);
        self
    }

    pub const fn immutable(self) -> Self {
        self.flags(Flags::IMMUTABLE)
    }

    pub const fn sharable(self) -> Self {
        self.flags(Flags::SHARABLE)
    }

    pub const fn hidden(self) -> Self {
        self.flags(Flags::HIDDEN)
    }

    pub(crate) const fn hidden_alias(self, alias: &'static str) -> Self {
        self.alias(alias).flags(Flags::HIDDEN_ALIAS)
    }

    pub const fn without_effect(self) -> Self {
        self.flags(Flags::WITHOUT_EFFECT)
    }

    /// Lets the value consist of several words.
    pub const fn words(self) -> Self {
        self.flags(Flags::MULTI_ARG)
    }

    pub const fn apply(mut self, apply: Apply) -> Self {
        self.apply = Some(apply);
        self
    }
}

/// Where a directive's value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A configuration file or the command line.
    Load,
    /// CONFIG SET, or a method of [`Config`].
    Set,
}

type SetFn = fn(&mut Config, &[&[u8]], Source) -> Result<bool, SettingError>;

/// A configuration directive, with the functions that parse, show and rewrite its value.
pub struct Directive {
    /// The name in files, CONFIG GET and CONFIG SET.
    pub name: &'static str,
    /// Another name that is accepted too: an older one, or that of Valkey or Redis 8.
    pub alias: Option<&'static str>,
    pub flags: Flags,
    /// The action that a change needs.
    pub apply: Option<Apply>,
    /// The directive's entry in the manual's configuration reference, in Markdown.
    pub description: &'static str,
    storage: Storage,
}

/// The values of a module's directive that is not an integer. The module parses them itself.
#[derive(Clone, Copy)]
pub struct TextRule {
    /// Describes the valid values, for the manual and for the error about an invalid one.
    pub allowed_values: &'static str,
    /// Returns a value as CONFIG GET should show it, or `None` if it is invalid.
    pub normalize: fn(&str) -> Option<String>,
}

impl TextRule {
    pub const YES_OR_NO: TextRule = TextRule {
        allowed_values: "'yes' or 'no'",
        normalize: |text| {
            Some(text.to_ascii_lowercase()).filter(|text| text == "yes" || text == "no")
        },
    };
}

/// Where a [`Config`] keeps the value of a directive.
enum Storage {
    /// In a typed field of its own.
    Field {
        set: SetFn,
        get: fn(&Config) -> Vec<u8>,
        rewrite: fn(&Config, &Config) -> Rewrite,
        allowed_values: fn() -> String,
    },
    /// In `Config::module_values`, because `Config` cannot have fields for modules.
    Module { range: Range, default: usize },
    /// In `Config::module_texts`.
    ModuleText { rule: TextRule, default: &'static str },
    /// Nowhere, because this server always behaves as Redis does with this value.
    Fixed(&'static str),
}

impl Directive {
    pub const fn new<R: Copy>(
        row: &Row<R>,
        description: &'static str,
        set: SetFn,
        get: fn(&Config) -> Vec<u8>,
        rewrite: fn(&Config, &Config) -> Rewrite,
        allowed_values: fn() -> String,
    ) -> Self {
        Directive {
            name: row.name,
            alias: row.alias,
            flags: row.flags,
            apply: row.apply,
            description,
            storage: Storage::Field { set, get, rewrite, allowed_values },
        }
    }

    /// Declares a numeric directive of a module.
    pub const fn of_module(row: Row<Range>, default: usize, description: &'static str) -> Self {
        Directive {
            name: row.name,
            alias: row.alias,
            flags: row.flags,
            apply: row.apply,
            description,
            storage: Storage::Module { range: row.rule, default },
        }
    }

    /// Declares a directive of a module whose value is not an integer.
    pub const fn text_of_module(
        row: Row<TextRule>,
        default: &'static str,
        description: &'static str,
    ) -> Self {
        Directive {
            name: row.name,
            alias: row.alias,
            flags: row.flags,
            apply: row.apply,
            description,
            storage: Storage::ModuleText { rule: row.rule, default },
        }
    }

    /// Declares a directive of a module that Redis lets users change, and that has a single value
    /// here. CONFIG SET refuses other values. In a configuration file they have no effect, so that
    /// a file from Redis does not prevent startup.
    pub const fn fixed(name: &'static str, value: &'static str, description: &'static str) -> Self {
        Directive {
            name,
            alias: None,
            flags: Flags::SHARABLE.union(Flags::WITHOUT_EFFECT),
            apply: None,
            description,
            storage: Storage::Fixed(value),
        }
    }

    /// Describes the values that the directive accepts, in Markdown.
    pub fn allowed_values(&self) -> String {
        match &self.storage {
            Storage::Field { allowed_values, .. } => allowed_values(),
            Storage::Module { range, .. } => range.describe(),
            Storage::ModuleText { rule, .. } => rule.allowed_values.to_owned(),
            Storage::Fixed(value) => format!("only `{value}`"),
        }
    }

    /// Returns the value of a module's directive.
    ///
    /// # Panics
    ///
    /// If the directive is built in. Such a directive is a field of [`Config`].
    pub fn value(&self, config: &Config) -> usize {
        let Storage::Module { default, .. } = self.storage else {
            panic!("{} is not a directive of a module", self.name);
        };
        config.module_values.get(self.name).copied().unwrap_or(default)
    }

    /// Returns the value of a directive that was made with [`Directive::text_of_module`].
    ///
    /// # Panics
    ///
    /// For any other directive.
    pub fn text<'c>(&self, config: &'c Config) -> &'c str {
        let Storage::ModuleText { default, .. } = self.storage else {
            panic!("{} is not a text directive of a module", self.name);
        };
        config.module_texts.get(self.name).map_or(default, String::as_str)
    }

    /// Parses `args` and sets the field. Returns whether the value changed.
    pub fn set(
        &self,
        config: &mut Config,
        args: &[&[u8]],
        source: Source,
    ) -> Result<bool, SettingError> {
        let changed = match &self.storage {
            Storage::Field { set, .. } => set(config, args, source)?,
            Storage::Module { range, default } => {
                let value = config.module_values.entry(self.name).or_insert(*default);
                set_field(value, range, args, source)?
            }
            Storage::ModuleText { rule, .. } => {
                let text = match args {
                    [word] => str::from_utf8(word).ok().and_then(rule.normalize),
                    _ => None,
                };
                let Some(text) = text else {
                    return Err(format!("argument must be {}", rule.allowed_values).into());
                };

                let changed = text != self.text(config);
                config.module_texts.insert(self.name, text);
                changed
            }
            Storage::Fixed(value) => {
                let is_same = matches!(args, [word] if word.eq_ignore_ascii_case(value.as_bytes()));
                if !is_same && source == Source::Set {
                    return Err(format!("only the value '{value}' is supported").into());
                }
                false
            }
        };
        Ok(changed || self.flags.contains(Flags::VOLATILE))
    }

    /// The value that CONFIG GET shows.
    pub fn get(&self, config: &Config) -> Vec<u8> {
        match &self.storage {
            Storage::Field { get, .. } => get(config),
            Storage::Module { range, .. } => self.value(config).show(range),
            Storage::ModuleText { .. } => self.text(config).into(),
            Storage::Fixed(value) => value.as_bytes().to_vec(),
        }
    }

    /// The lines that CONFIG REWRITE writes for the directive.
    pub fn rewrite(&self, config: &Config, default: &Config) -> Rewrite {
        match &self.storage {
            Storage::Field { rewrite, .. } => rewrite(config, default),
            Storage::Module { range, .. } => {
                self.value(config).rewrite(range, &self.value(default))
            }
            Storage::ModuleText { .. } => {
                let mut quoted = Vec::new();
                base::text::repr_into(&mut quoted, self.text(config).as_bytes());
                Rewrite::line(quoted, self.text(config) != self.text(default))
            }
            Storage::Fixed(value) => Rewrite::line(value.as_bytes().to_vec(), false),
        }
    }
}

/// Sets one field. Every directive's `set` function calls it. Returns whether the value changed.
pub(crate) fn set_field<T: Setting>(
    field: &mut T,
    rule: &T::Rule,
    args: &[&[u8]],
    source: Source,
) -> Result<bool, SettingError> {
    let before = Before { value: &*field, adding: source == Source::Load };
    let value = T::parse(rule, args, before)?;
    let changed = value != *field;
    *field = value;
    Ok(changed)
}
