//! The entry point of the binary. It handles the command line, loads the configuration, starts
//! logging and runs a node. When invoked under another name, such as `redis-cli`, it runs that tool
//! instead.
//!
//! The steps return `Result<_, ExitCode>`, in which `Err` means "exit now with this code". That is
//! not always a failure: `--help` ends with `Err(ExitCode::SUCCESS)`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::ExitCode;

use base::io::clock;
use base::text::{repr, split_args};
use config::version::{self, ARCH_BITS, GIT_DIRTY, GIT_SHA1, REDIS_VERSION};
use config::{Config, ConfigSources, Directory, LoadError, StartupLogLine, absolute_path};
use persistence::aof::check::{self, Console};
use server::process::{Signals, checks, daemon, entrypoint, logging, title};

use crate::api::{Server, cluster as local_cluster};

const USAGE: &str = "\
Usage: redis-rust [FILE] [--directive value ...]... [-]
       redis-rust --local-cluster [--directive value ...]...
       redis-rust -v | --version
       redis-rust -h | --help

Without arguments, the server listens on port 6379. Connect with redis-cli.

Examples:
  Another port         --port 6380
  Cache                --maxmemory 100mb --maxmemory-policy allkeys-lru
  Persistence (AOF)    --dir /var/lib/redis --appendonly yes
  Remote clients       --bind 0.0.0.0 --requirepass PASSWORD
  Dashboard, /metrics  --http-port 8080
  Cluster node         --cluster-enabled yes --port 7000 --dir node-7000
    with proxy mode    --standalone-port 6380

--local-cluster runs three primaries and three replicas in one process, on
ports starting at 7000. It is meant for experiments and deletes its data on exit.

FILE uses the format of redis.conf, and command-line options override it. With -
as the first or last argument, directives are also read from standard input.
Options in the environment variable REDIS_RUST_DEFAULTS replace the built-in
defaults. There, ${NAME} stands for the value of another variable.

When invoked as redis-cli or valkey-cli, the binary acts as a minimal client.
";

/// The environment variable with default options. The configuration file and the command line
/// override them.
const DEFAULTS_VARIABLE: &str = "REDIS_RUST_DEFAULTS";
const NO_SENTINEL_MODE: &str = "Sentinel mode is not supported";
const UNOPTIMIZED_WARNING: &str = "This build is not optimized, and is many times slower than a \
    release build. For benchmarks and production, use `cargo build --release`.";

fn is_unoptimized() -> bool {
    env!("REDIS_RUST_PROFILE") != "release"
}

/// Runs the binary with the command-line arguments of the process.
pub fn main() -> ExitCode {
    title::make_room();
    crate::modules::register();
    let argv: Vec<Vec<u8>> = env::args_os().map(OsStringExt::into_vec).collect();
    match run(&argv) {
        Ok(code) | Err(code) => code,
    }
}

fn run(argv: &[Vec<u8>]) -> Result<ExitCode, ExitCode> {
    run_other_tool(argv)?;
    Signals::block_in_container();

    let args = argv.get(1..).unwrap_or_default();
    handle_info_option(args)?;

    if let Some(index) = args.iter().position(|arg| arg == b"--local-cluster") {
        let args = [&args[..index], &args[index + 1..]].concat();
        let config = read_config(local_cluster::defaults(), argv, &args)?;
        if is_unoptimized() {
            // Someone who is trying a local cluster watches the terminal, not the log file.
            eprintln!("{UNOPTIMIZED_WARNING}");
        }
        local_cluster::run(&config).map_err(|error| fail(&error.to_string()))?;
        return Ok(ExitCode::SUCCESS);
    }

    let defaults = Config { dir: Directory::of_process(), ..Config::default() };
    serve(read_config(defaults, argv, args)?, argv)
}

/// Applies the configuration file and the options in `args` to `config`, and starts logging.
fn read_config(mut config: Config, argv: &[Vec<u8>], args: &[Vec<u8>]) -> Result<Config, ExitCode> {
    let cwd = env::current_dir().unwrap_or_default();
    config.startup.executable = absolute_path(program_path(argv), &cwd);
    config.startup.directory.clone_from(&cwd);
    config.startup.argv = argv.to_vec();

    let defaults = default_options().map_err(|why| fail(&format!("{DEFAULTS_VARIABLE}: {why}")))?;
    config.load_defaults(&defaults).map_err(|error| report_config_error(&error))?;

    match config.load(&ConfigSources::from_args(args, &cwd), &mut io::stdin().lock()) {
        Ok(notes) => {
            start_log(&config, &notes);
            Ok(config)
        }
        Err(error) => Err(report_config_error(&error)),
    }
}

/// Returns the options in [`DEFAULTS_VARIABLE`]. References to other variables are expanded after
/// the split into words, so that a password with quotes or spaces stays one value.
fn default_options() -> Result<Vec<u8>, String> {
    let text = env::var_os(DEFAULTS_VARIABLE).unwrap_or_default();
    let mut options = Vec::new();
    for word in split_args(text.as_bytes()).ok_or("Unbalanced quotes")? {
        options.extend(repr(&expand_variables(&word)?));
        options.push(b' ');
    }
    Ok(options)
}

/// Replaces each `${NAME}`. An empty value is an error, because an empty password admits anybody.
fn expand_variables(mut word: &[u8]) -> Result<Vec<u8>, String> {
    let mut expanded = Vec::new();
    while let Some(start) = word.windows(2).position(|pair| pair == b"${") {
        let rest = &word[start + 2..];
        let end = rest.iter().position(|&byte| byte == b'}').ok_or("A ${ has no closing }")?;
        let name = OsStr::from_bytes(&rest[..end]);
        let value = env::var_os(name).unwrap_or_default();
        if value.is_empty() {
            return Err(format!("The variable {} is empty or not set", name.display()));
        }

        expanded.extend_from_slice(&word[..start]);
        expanded.extend_from_slice(value.as_bytes());
        word = &rest[end + 1..];
    }

    expanded.extend_from_slice(word);
    Ok(expanded)
}

fn program_path(argv: &[Vec<u8>]) -> &[u8] {
    argv.first().map_or(b"redis-server", Vec::as_slice)
}

fn fail(message: &str) -> ExitCode {
    eprintln!("{message}");
    ExitCode::FAILURE
}

/// Runs another tool and exits if the binary was invoked under that tool's name. Also rejects
/// attempts to run it as Sentinel.
fn run_other_tool(argv: &[Vec<u8>]) -> Result<(), ExitCode> {
    let name = Path::new(OsStr::from_bytes(program_path(argv))).file_name();
    let name = name.unwrap_or_default().to_string_lossy();
    let is_invoked_as = |tool: &str| {
        name.contains(&format!("redis-{tool}")) || name.contains(&format!("valkey-{tool}"))
    };

    if name == entrypoint::NAME {
        let args = argv.iter().skip(1).cloned().map(OsString::from_vec);
        return Err(fail(&entrypoint::run(args.collect())));
    }
    if is_invoked_as("cli") {
        let table = || commands::table(&Config::default()).expect("no command is renamed");
        return Err(tools::run(&name, argv.get(1..).unwrap_or_default(), table));
    }
    if is_invoked_as("check-rdb") {
        return Err(check_rdb(argv));
    }
    if is_invoked_as("check-aof") {
        return Err(check_aof(argv));
    }
    if is_invoked_as("sentinel") {
        return Err(fail(&format!("{name}: {NO_SENTINEL_MODE}")));
    }
    if argv.iter().skip(1).any(|arg| arg == b"--sentinel") {
        return Err(fail(NO_SENTINEL_MODE));
    }
    Ok(())
}

/// `redis-check-aof`: checks AOF files.
fn check_aof(argv: &[Vec<u8>]) -> ExitCode {
    let console = Console {
        answers: io::stdin().lock(),
        out: io::BufWriter::new(io::stdout().lock()),
        now_ms: (clock::unix_us() / 1000) as i64,
    };
    if check::run(argv, console) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// `redis-check-rdb`: checks an RDB file.
fn check_rdb(argv: &[Vec<u8>]) -> ExitCode {
    let [_, file] = argv else {
        let program = String::from_utf8_lossy(program_path(argv));
        return fail(&format!("Usage: {program} <rdb-file-name>"));
    };
    if file == b"-v" || file == b"--version" {
        println!("redis-check-rdb {REDIS_VERSION}");
        return ExitCode::SUCCESS;
    }

    let name = String::from_utf8_lossy(file);
    let opened = File::open(OsStr::from_bytes(file));
    let now_ms = clock::unix_us() / 1000;
    let out = io::BufWriter::new(io::stdout().lock());
    match storage::rdb::check::check(&name, opened, now_ms as i64, out) {
        Ok(true) => ExitCode::SUCCESS,
        // The result is also a failure if the report cannot be printed.
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// Handles `--version`, `--help` and similar options, and exits. Such an option must be the first
/// argument; all other options are configuration directives.
fn handle_info_option(args: &[Vec<u8>]) -> Result<(), ExitCode> {
    let Some(first) = args.first().filter(|arg| arg.starts_with(b"-")) else { return Ok(()) };

    let mut options = getopts::Options::new();
    options
        .optflag("v", "version", "print the version")
        .optflag("h", "help", "print usage information")
        .optflag("", "test-memory", "test memory")
        .optflag("", "check-system", "check the system's settings");
    // Options that getopts does not know are directives. They are checked when the configuration is
    // read.
    let Ok(given) = options.parse([OsStr::from_bytes(first)]) else { return Ok(()) };

    if given.opt_present("version") {
        println!("{}", version::version_line());
        return Err(ExitCode::SUCCESS);
    }
    if given.opt_present("help") {
        print!("{USAGE}");
        return Err(ExitCode::SUCCESS);
    }
    if given.opt_present("check-system") {
        return Err(if checks::print() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    if given.opt_present("test-memory") {
        return Err(fail("--test-memory is not supported"));
    }
    Ok(())
}

fn start_log(config: &Config, notes: &[StartupLogLine]) {
    logging::init(config);
    log::info!("redis-rust {}, compatible with Redis {REDIS_VERSION}", version::VERSION);
    for note in notes {
        logging::note(note);
    }
}

/// Reports a configuration error. An unreadable file is reported in the server log, and an invalid
/// directive on standard error.
fn report_config_error(error: &LoadError) -> ExitCode {
    match error {
        LoadError::File { .. } => {
            start_log(&Config::default(), &[]);
            log::warn!("{}", String::from_utf8_lossy(&error.report()));
        }
        LoadError::Directive { .. } => {
            // If standard error cannot be written, the error cannot be reported.
            let _ = io::stderr().write_all(&error.report());
        }
    }
    ExitCode::FAILURE
}

/// Runs a node until it shuts down.
fn serve(mut config: Config, argv: &[Vec<u8>]) -> Result<ExitCode, ExitCode> {
    let huge_pages_off = config.disable_thp && daemon::disable_huge_pages();
    checks::warn(&config, huge_pages_off);
    daemonize_if_configured(&mut config)?;

    announce_start(argv);
    if is_unoptimized() {
        log::warn!("{UNOPTIMIZED_WARNING}");
    }
    reject_loadable_modules(&config)?;

    logging::set_main_process();
    daemon::show_title(&config);

    let startup_config = config.clone();
    let server = Server::bind(crate::Config(config))
        .and_then(Server::handle_signals)
        .map_err(|error| report_startup_error(&error))?;

    let pid_file = daemon::PidFile::create(&startup_config);
    let result = server.run_to_exit();
    pid_file.remove();

    match result {
        Ok(code) => Ok(ExitCode::from(u8::try_from(code).unwrap_or(1))),
        Err(error) => {
            log::warn!("{error}");
            Err(ExitCode::FAILURE)
        }
    }
}

fn report_startup_error(error: &io::Error) -> ExitCode {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<LoadError>()) {
        Some(config_error) => report_config_error(config_error),
        None => {
            log::warn!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn daemonize_if_configured(config: &mut Config) -> Result<(), ExitCode> {
    let supervised = daemon::supervised(config);
    if config.daemonize && !supervised {
        daemon::daemonize().map_err(|error| {
            log::warn!("Can't run in the background: {error}");
            ExitCode::FAILURE
        })?;
    }
    Ok(())
}

fn announce_start(argv: &[Vec<u8>]) {
    log::info!("oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo");
    log::info!(
        "Redis version={REDIS_VERSION}, bits={ARCH_BITS}, commit={GIT_SHA1}, modified={}, pid={}, \
         just started",
        u8::from(GIT_DIRTY),
        std::process::id()
    );
    if argv.len() <= 1 {
        let program = String::from_utf8_lossy(program_path(argv));
        log::warn!(
            "Warning: no config file specified, using the default config. In order to specify a \
             config file use {program} /path/to/redis.conf"
        );
    } else {
        log::info!("Configuration loaded");
    }
}

/// Rejects a configuration that needs a loadable module, with Redis's log messages.
fn reject_loadable_modules(config: &Config) -> Result<(), ExitCode> {
    if let Some(path) = config.startup.load_modules.first().and_then(|words| words.first()) {
        let path = String::from_utf8_lossy(path);
        log::warn!("Can't load module from {path}: server aborting");
        return Err(ExitCode::FAILURE);
    }
    if !config.startup.module_configs.is_empty() {
        log::warn!(
            "Module Configuration detected without loadmodule directive or no ApplyConfig call: \
             aborting"
        );
        return Err(ExitCode::FAILURE);
    }
    Ok(())
}
