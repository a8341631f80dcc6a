//! Parses the CLI's command line. The first argument that is not an option starts the command.

use std::ffi::OsStr;
use std::io::{self, IsTerminal};
use std::num::NonZeroU64;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use std::{env, fs};

use base::io::tls::ClientSettings;
use config::version::{REDIS_VERSION, VERSION};
use engine::dispatch::Table;

use super::backup::BackupSettings;
use super::show::OutputStyle;
use super::standby::StandbySettings;
use super::tool::ToolJob;

const USAGE: &str = "\
[OPTIONS] [COMMAND [ARGUMENT ...]]

Sends the command and prints its reply. Without a command, reads commands from
standard input, one on each line.

  -h HOST, -p PORT     the server (default: 127.0.0.1 and 6379)
  -s PATH              the server's Unix socket
  -u URI               redis://[[USER:]PASSWORD@]HOST[:PORT][/DB], rediss:// for TLS
  -a, --pass PASSWORD  the variable REDISCLI_AUTH is safer
  --pass-file FILE     read the password from this file
  --user NAME          authenticate as this user
  --no-auth-warning    do not warn about a password on the command line
  -n DB                the number of the database
  -t SECONDS           the time limit for connecting
  -c                   follow the redirections of a cluster
  -e                   exit with code 1 if the reply is an error
  -x                   read the last argument from standard input
  -r COUNT             send the command COUNT times, or forever with -1
  -i SECONDS           the pause between these commands
  -2, -3               the version of the protocol
  --raw, --no-raw      print as for a pipe, or as for a terminal
  --tls                connect with TLS, with these options:
    --cacert FILE, --cacertdir DIR   the trusted certificates
    --cert FILE, --key FILE          the client's certificate
    --sni NAME                       the name to ask the server for, and to accept
    --insecure                       accept any certificate
  --readyz             ask /readyz on the http-port that -p names (with --tls, the
                       http-tls-port), and exit with code 1 unless it is ready
  --cluster backup HOST:PORT DIR
                       take a point-in-time backup of a cluster, group or server:
    --cluster-keep COUNT     add a backup to DIR, and keep only the newest ones
    --cluster-wait SECONDS   how long to keep retrying (default: 600)
  --cluster archive HOST:PORT DIR
                       back up continuously, for point-in-time recovery:
    --cluster-generation SECONDS   how often to take a new snapshot (default: 86400)
    --cluster-keep COUNT           keep only the newest generations
  --cluster list DIR   show the backups in DIR, or an archive's times and flushes:
    --cluster-quick          do not read the whole archive to verify it
  --cluster restore HOST:PORT DIR | FILE ...
                       restore a backup, an archive or RDB files, to a standalone-port
                       or server:
    --cluster-at TIME                for an archive: 2027-01-05T09:30:00.250Z, latest
                                     (the default), or the end of each slot (end)
    --cluster-db-map FROM:TO[,...]   renumber databases (FROM:none leaves one out)
    --cluster-pattern PATTERN        restore only the keys that match (repeatable)
    --cluster-merge keep|replace     allow a target with keys, and keep or replace
                                     those that the backup has too
    --cluster-users, --cluster-directives   also restore these cluster-wide settings
  --cluster demote HOST:PORT
                       make a cluster, group or server a read-only standby:
    --cluster-if-new         only if it has no keys, and was never promoted
  --cluster follow HOST:PORT --cluster-from HOST:PORT
                       keep a standby up to date, until it is promoted:
    --cluster-resync         overwrite the slots that have diverged by now
    --cluster-unreplicated FILE   where a failback saves the changes that it gives up
    --cluster-wait SECONDS   how long a failback waits for the source (default: 30)
    --cluster-count-as-replica    follow Redis or Valkey although its
                                  min-replicas-to-write counts the follower
    --cluster-users, --cluster-directives   also follow these settings
    --cluster-from-name NAME the master's name, if the source is a Redis or Valkey
                             Sentinel (see REDISCLI_SENTINEL_AUTH)
    --cluster-from-OPTION    user, pass, pass-file, tls, cacert, cacertdir, cert, key,
                             sni or insecure for the source (see REDISCLI_FROM_AUTH)
  --cluster promote HOST:PORT
                       let a standby accept writes:
    --cluster-force          even if some slots are incomplete
    --cluster-from HOST:PORT first demote this source, and apply all its changes
    --cluster-wait SECONDS   how long to wait for each step (default: 30)
    --cluster-temporary-fence     do not run CONFIG REWRITE on Redis or Valkey, which
                                  then accepts writes again if it restarts
  --cluster shrink NAME:PORT --cluster-keep COUNT
                       make all but the first COUNT pods of a StatefulSet leave their
                       cluster or group. NAME must resolve to all pods:
    --cluster-if-exists      succeed if NAME does not exist
    --cluster-wait SECONDS   how long to wait for them (default: 600)

The DIR of a backup or archive can be s3://BUCKET/PREFIX, with the AWS_* variables.

This is the client in redis-rust. For the rest of --cluster, for --scan, --pipe
and the other modes, use the client of Redis or Valkey.
";

const PASSWORD_WARNING: &str = "Warning: Using a password with '-a' or '-u' option on the command \
                                line interface may not be safe.";

/// What the command line asks for.
pub(super) enum CliRequest {
    /// The help or the version.
    Print(String),
    /// The words of a command. Without words, the commands come from standard input.
    Send(Box<CliOptions>, Vec<Vec<u8>>),
    /// Query `/readyz`. Docker cannot probe over HTTP, and the image has no other HTTP client.
    Probe(Box<CliOptions>),
    Tool(Box<CliOptions>, ToolJob),
}

/// The parsed options. `USAGE` describes them.
#[derive(Clone)]
pub(super) struct CliOptions {
    /// The name of the server in messages: "Redis" or "Valkey".
    pub(super) server: &'static str,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) socket: Option<PathBuf>,
    pub(super) connect_timeout: Duration,
    pub(super) uses_tls: bool,
    pub(super) tls: ClientSettings,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    /// Overrides `password`, and is read for each connection, so that it can be rotated.
    password_file: Option<PathBuf>,
    warns_about_password: bool,
    /// `--readyz`
    probes: bool,
    pub(super) db: String,
    pub(super) uses_resp3: bool,
    pub(super) style: OutputStyle,
    pub(super) follows_redirections: bool,
    /// `-e`
    pub(super) fails_on_error: bool,
    /// `-x`
    pub(super) reads_last_argument: bool,
    /// How many times the command is sent. A negative number means forever.
    pub(super) repeat: i64,
    pub(super) interval: Duration,
    /// `--cluster-if-exists`
    pub(super) allows_missing_name: bool,
    pub(super) backup: BackupSettings,
    pub(super) standby: StandbySettings,
    /// The connection options that begin with `--cluster-from`.
    pub(super) source: Option<Box<CliOptions>>,
    /// Finds the keys in a Redis replication stream. It is set for the `--cluster` modes.
    pub(super) command_table: Option<fn() -> &'static Table>,
}

impl CliRequest {
    /// The error is a message for the user.
    pub(super) fn parse(name: &str, mut args: &[Vec<u8>]) -> Result<CliRequest, String> {
        let mut options = CliOptions::new(if name.contains("valkey") { "Valkey" } else { "Redis" });
        let mut job = None;
        let mut given = Vec::new();
        while let Some((option, rest)) = args.split_first()
            && option.starts_with(b"-")
        {
            given.push(String::from_utf8_lossy(option).into_owned());
            args = match (&*String::from_utf8_lossy(option), rest) {
                ("--help", _) | ("-h", []) => {
                    return Ok(CliRequest::Print(format!("Usage: {name} {USAGE}")));
                }
                ("-v" | "--version", _) => {
                    let line = format!("{name} {REDIS_VERSION} (redis-rust {VERSION})\n");
                    return Ok(CliRequest::Print(line));
                }
                ("--cluster", _) => {
                    let count = rest.iter().take_while(|word| !word.starts_with(b"-")).count();
                    job = Some(options.parse_job(&rest[..count])?);
                    &rest[count..]
                }
                (flag, _) if options.set_flag(flag) => rest,
                (option, [value, rest @ ..]) => options.set(option, value).map(|()| rest)?,
                (option, []) => return Err(unrecognized(option)),
            };
        }

        options.check_effective(job.as_ref(), &given)?;
        if options.probes {
            return match args {
                [] => Ok(CliRequest::Probe(Box::new(options))),
                _ => Err("Option --readyz takes no command.".to_owned()),
            };
        }
        if options.socket.is_some() && options.follows_redirections {
            return Err("Options -c and -s are mutually exclusive.".to_owned());
        }
        let has_password = options.password.is_some()
            || options.source.as_ref().is_some_and(|source| source.password.is_some());
        if has_password && options.warns_about_password {
            eprintln!("{PASSWORD_WARNING}");
        }

        let inherited = || ["VALKEYCLI_AUTH", "REDISCLI_AUTH"].into_iter().find_map(env::var_os);
        options.password = options.password.or_else(|| inherited().map(OsStringExt::into_vec));
        options.complete_source(&given)?;
        match (job, args) {
            (None, _) => Ok(CliRequest::Send(Box::new(options), args.to_vec())),
            (Some(_), _) if options.user.is_some() && options.current_password()?.is_none() => {
                Err("Option --user needs a password.".to_owned())
            }
            (Some(job), []) => Ok(CliRequest::Tool(Box::new(options), job)),
            (Some(_), _) => Err("Option --cluster takes no command.".to_owned()),
        }
    }
}

impl CliOptions {
    fn new(server: &'static str) -> CliOptions {
        CliOptions {
            server,
            host: "127.0.0.1".to_owned(),
            port: 6379,
            socket: None,
            connect_timeout: Duration::MAX,
            uses_tls: false,
            tls: ClientSettings::default(),
            user: None,
            password: None,
            password_file: None,
            warns_about_password: true,
            probes: false,
            db: "0".to_owned(),
            uses_resp3: false,
            style: if io::stdout().is_terminal() {
                OutputStyle::Terminal
            } else {
                OutputStyle::Raw
            },
            follows_redirections: false,
            fails_on_error: false,
            reads_last_argument: false,
            repeat: 1,
            interval: Duration::ZERO,
            allows_missing_name: false,
            backup: BackupSettings::default(),
            standby: StandbySettings::default(),
            source: None,
            command_table: None,
        }
    }

    /// Reads the words after `--cluster`, and applies their address.
    fn parse_job(&mut self, words: &[Vec<u8>]) -> Result<ToolJob, String> {
        let job = ToolJob::parse(words)?;
        if !matches!(job, ToolJob::List(_)) {
            self.set_uri(&format!("redis://{}", String::from_utf8_lossy(&words[1])))?;
        }
        Ok(job)
    }

    /// Refuses the `given` options that a `--cluster` mode would ignore, since it would then
    /// use other data or another server than the user expects.
    fn check_effective(&self, job: Option<&ToolJob>, given: &[String]) -> Result<(), String> {
        let Some(job) = job else {
            let stray = given.iter().find(|option| option.starts_with("--cluster-"));
            return stray.map_or(Ok(()), |option| Err(format!("Option {option} needs --cluster.")));
        };

        if self.db != "0" || given.iter().any(|option| option == "-n") {
            return Err("Option --cluster takes no database number. A backup has all databases, \
                        and a restore chooses them with --cluster-db-map."
                .to_owned());
        }

        for (index, option) in given.iter().enumerate() {
            let has_effect = match option.as_str() {
                "--cluster" | "-a" | "--pass" | "--pass-file" | "--user" | "--no-auth-warning"
                | "-t" | "-e" => true,
                "--tls" | "--cacert" | "--cacertdir" | "--cert" | "--key" | "--sni"
                | "--insecure" => {
                    if !self.uses_tls {
                        return Err(format!("Option {option} needs --tls."));
                    }
                    true
                }
                other => job.accepts(other),
            };
            if !has_effect {
                return Err(format!("Option {option} does not apply to --cluster {}.", job.name()));
            }

            let accumulates = matches!(option.as_str(), "--cluster-db-map" | "--cluster-pattern");
            if !accumulates && given[..index].contains(option) {
                return Err(format!("Option {option} is given twice."));
            }
        }
        Ok(())
    }

    /// The source inherits no credentials, because it may belong to somebody else.
    fn source_mut(&mut self) -> &mut CliOptions {
        self.source.get_or_insert_with(|| Box::new(CliOptions::new(self.server)))
    }

    /// Validates the options of the source, and adds its password from the environment.
    fn complete_source(&mut self, given: &[String]) -> Result<(), String> {
        let Some(source) = &mut self.source else { return Ok(()) };
        for name in given.iter().filter_map(|option| option.strip_prefix("--cluster-from-")) {
            if !given.iter().any(|option| option == "--cluster-from") {
                return Err(format!("Option --cluster-from-{name} needs --cluster-from."));
            }
            let is_for_tls =
                ["cacert", "cacertdir", "cert", "key", "sni", "insecure"].contains(&name);
            if is_for_tls && !source.uses_tls {
                return Err(format!("Option --cluster-from-{name} needs --cluster-from-tls."));
            }
        }
        if source.db != "0" {
            return Err("Option --cluster-from takes no database number.".to_owned());
        }

        source.connect_timeout = self.connect_timeout;
        if source.password.is_none() {
            source.password = env::var_os("REDISCLI_FROM_AUTH").map(OsStringExt::into_vec);
        }
        if source.current_password()?.is_none() && source.user.is_some() {
            return Err("Option --cluster-from-user needs a password.".to_owned());
        }
        Ok(())
    }

    /// Returns the options for a Sentinel, which may have a password of its own.
    pub(super) fn for_sentinel(&self) -> CliOptions {
        let Some(password) = env::var_os("REDISCLI_SENTINEL_AUTH") else { return self.clone() };
        let password = Some(password.into_vec()).filter(|password| !password.is_empty());
        CliOptions { user: None, password, password_file: None, ..self.clone() }
    }

    /// The password for a new connection. A file's final line break is not part of it.
    pub(super) fn current_password(&self) -> Result<Option<Vec<u8>>, String> {
        let Some(path) = &self.password_file else { return Ok(self.password.clone()) };
        let contents = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let line = contents.strip_suffix(b"\n").unwrap_or(&contents);
        Ok(Some(line.strip_suffix(b"\r").unwrap_or(line).to_vec()))
    }

    /// Returns the options for an internal connection to another node, such as for a backup.
    pub(super) fn for_node(&self, host: &str, port: u16, connect_timeout: Duration) -> CliOptions {
        let mut tls = self.tls.clone();
        tls.first_host.get_or_insert_with(|| self.host.clone());

        let host = host.to_owned();
        let db = "0".to_owned();
        let connect_timeout = self.connect_timeout.min(connect_timeout);
        CliOptions {
            host,
            tls,
            port,
            socket: None,
            connect_timeout,
            db,
            uses_resp3: false,
            ..self.clone()
        }
    }

    /// Applies an option without a value. Returns false for any other option.
    fn set_flag(&mut self, flag: &str) -> bool {
        match flag {
            "-c" => self.follows_redirections = true,
            "-e" => self.fails_on_error = true,
            "-x" => self.reads_last_argument = true,
            "-2" => self.uses_resp3 = false,
            "-3" => self.uses_resp3 = true,
            "--raw" => self.style = OutputStyle::Raw,
            "--no-raw" => self.style = OutputStyle::Terminal,
            "--no-auth-warning" => self.warns_about_password = false,
            "--readyz" => self.probes = true,
            "--tls" => self.uses_tls = true,
            "--insecure" => self.tls.trusts_any_server = true,
            "--cluster-users" => self.backup.restores_users = true,
            "--cluster-directives" => self.backup.restores_directives = true,
            "--cluster-quick" => self.backup.is_quick = true,
            "--cluster-count-as-replica" => self.standby.may_count_as_replica = true,
            "--cluster-temporary-fence" => self.standby.has_temporary_fence = true,
            "--cluster-force" => self.standby.forces = true,
            "--cluster-if-new" => self.standby.demotes_only_new = true,
            "--cluster-if-exists" => self.allows_missing_name = true,
            "--cluster-resync" => self.standby.resyncs = true,
            "--cluster-from-tls" => self.source_mut().uses_tls = true,
            "--cluster-from-insecure" => self.source_mut().tls.trusts_any_server = true,
            _ => return false,
        }
        true
    }

    /// Applies an option that takes a value.
    fn set(&mut self, option: &str, value: &[u8]) -> Result<(), String> {
        let text = &*String::from_utf8_lossy(value);
        let path = || Some(PathBuf::from(OsStr::from_bytes(value)));
        match option {
            "-h" => self.host = text.to_owned(),
            "-p" => self.port = number(text, "server port")?,
            "-s" => self.socket = path(),
            "-u" => self.set_uri(text)?,
            "-a" | "--pass" => self.password = Some(value.to_vec()),
            "--user" => self.user = Some(value.to_vec()),
            "-n" => self.db = text.to_owned(),
            "-t" => {
                let limit = seconds(text, "connection timeout")?;
                self.connect_timeout = if limit.is_zero() { Duration::MAX } else { limit };
            }
            "-r" => self.repeat = number(text, "repeat count")?,
            "-i" => self.interval = seconds(text, "interval")?,
            "--cluster-keep" => self.backup.keep = Some(number(text, "number of backups")?),
            "--cluster-wait" => self.backup.wait = Some(seconds(text, "time to wait")?),
            "--cluster-generation" => {
                let length = number::<NonZeroU64>(text, "length of a generation")?;
                self.backup.generation = Some(Duration::from_secs(length.get()));
            }
            "--cluster-at" => self.backup.time = Some(text.parse()?),
            "--cluster-db-map" => self.backup.selection.add_mappings(text)?,
            "--cluster-pattern" => self.backup.selection.patterns.push(value.to_vec()),
            "--cluster-merge" => self.backup.merge = Some(text.parse()?),
            "--cluster-from-name" => self.source_mut().standby.master_name = Some(text.to_owned()),
            "--cluster-unreplicated" => self.standby.unreplicated_file = path(),
            "--cluster-from" if text.contains("://") => self.source_mut().set_uri(text)?,
            "--cluster-from" => self.source_mut().set_uri(&format!("redis://{text}"))?,
            "--cluster-from-user"
            | "--cluster-from-pass"
            | "--cluster-from-pass-file"
            | "--cluster-from-cacert"
            | "--cluster-from-cacertdir"
            | "--cluster-from-cert"
            | "--cluster-from-key"
            | "--cluster-from-sni" => {
                self.source_mut().set(&option.replace("cluster-from-", ""), value)?;
            }
            "--pass-file" => self.password_file = path(),
            "--cacert" => self.tls.files.ca_file = path(),
            "--cacertdir" => self.tls.files.ca_directory = path(),
            "--cert" => self.tls.files.client.certificate = path(),
            "--key" => self.tls.files.client.key = path(),
            "--sni" => self.tls.server_name = Some(text.to_owned()),
            _ => return Err(unrecognized(option)),
        }
        Ok(())
    }

    /// Applies `scheme://[[user:]password@][host][:port][/db]`.
    fn set_uri(&mut self, uri: &str) -> Result<(), String> {
        let (scheme, mut rest) = uri.split_once("://").unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => {}
            "rediss" | "valkeys" => {
                self.uses_tls = true;
                self.tls.demands_name = true;
            }
            _ => return Err("Invalid URI scheme".to_owned()),
        }

        if let Some((userinfo, after)) = rest.rsplit_once('@') {
            let (user, password) = userinfo.split_once(':').unwrap_or(("", userinfo));
            if !user.is_empty() {
                self.user = Some(percent_decoded(user)?);
            }
            self.password = Some(percent_decoded(password)?);
            rest = after;
        }

        let (address, db) = rest.split_once('/').unwrap_or((rest, ""));
        // An IPv6 address is in brackets, because it contains colons.
        let with_port = if address.ends_with(']') { None } else { address.rsplit_once(':') };
        let (host, port) = with_port.unwrap_or((address, ""));
        let parts = [("-h", host.trim_matches(['[', ']'])), ("-p", port), ("-n", db)];
        for (option, value) in parts {
            if !value.is_empty() {
                self.set(option, value.as_bytes())?;
            }
        }
        Ok(())
    }

    /// The server's address, for messages.
    pub(super) fn address(&self) -> String {
        match &self.socket {
            Some(path) => path.display().to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    pub(super) fn prompt(&self) -> String {
        match self.db.as_str() {
            "0" => format!("{}> ", self.address()),
            db => format!("{}[{db}]> ", self.address()),
        }
    }
}

fn unrecognized(option: &str) -> String {
    format!("Unrecognized option or bad number of args for: '{option}'")
}

fn number<T: FromStr>(text: &str, what: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("Invalid {what}."))
}

fn seconds(text: &str, what: &str) -> Result<Duration, String> {
    Duration::try_from_secs_f64(number(text, what)?).map_err(|_| format!("Invalid {what}."))
}

/// Replaces each `%` and its two hexadecimal digits with the byte that they stand for.
fn percent_decoded(text: &str) -> Result<Vec<u8>, String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let byte = part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.ok_or("Illegal character in URI encoding")?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    Ok(bytes)
}
