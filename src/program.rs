//! The program: reads its name, its own options and the configuration, then starts the server log
//! and runs a node. This file also decides the exit code.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::ExitCode;

use base::io::clock;
use node::aof::check::{self, Console};
use node::config::version::{self, ARCH_BITS, GIT_DIRTY, GIT_SHA1, REDIS_VERSION};
use node::config::{Config, Directory, LoadError, Note, Sources, absolute_path};
use server::cli;
use server::process::{Signals, checks, daemon, entrypoint, logging, title};

use crate::api::{Server, cluster as local_cluster};

const USAGE: &str = "\
Usage: redis-rust [FILE] [--directive value ...]... [-]
       redis-rust --local-cluster [--directive value ...]...
       redis-rust -v | --version
       redis-rust -h | --help

Without arguments, the server listens on port 6379. Connect with redis-cli.

  another port         --port 6380
  a cache              --maxmemory 100mb --maxmemory-policy allkeys-lru
  durable data         --dir /var/lib/redis --appendonly yes
  remote clients       --bind 0.0.0.0 --requirepass PASSWORD
  a cluster node       --cluster-enabled yes --port 7000 --dir node-7000
  ... for any client   --standalone-port 6380

With --local-cluster, one process runs three primaries and three replicas for
experiments, on ports from 7000 on. Their data is deleted at the end.

With --http-port 8080, the server shows its state in a browser, and has /metrics
for Prometheus.

FILE has the format of redis.conf and may contain every directive. Options
override it. With - as the first or last argument, the server also reads
directives from standard input. Options in the variable REDIS_RUST_DEFAULTS
replace the defaults.

Under the name redis-cli or valkey-cli, the program is a small client.
";

/// The environment variable with options that a file and the command line override.
const DEFAULTS: &str = "REDIS_RUST_DEFAULTS";
const SENTINEL: &str = "Sentinel mode is not supported";
const UNOPTIMIZED: &str = "This build is not optimized, and is many times slower than a release \
    build. For benchmarks and production, use `cargo build --release`.";

fn is_unoptimized() -> bool {
    env!("REDIS_RUST_PROFILE") != "release"
}

/// Runs the program with the arguments of the process.
pub fn main() -> ExitCode {
    title::make_room();
    crate::modules::register();
    let argv: Vec<Vec<u8>> = env::args_os().map(OsStringExt::into_vec).collect();
    match run(&argv) {
        Ok(code) | Err(code) => code,
    }
}

/// Runs the job that the arguments ask for. The error is the exit code of an early end.
fn run(argv: &[Vec<u8>]) -> Result<ExitCode, ExitCode> {
    other_programs(argv)?;
    Signals::block_in_container();
    let args = argv.get(1..).unwrap_or_default();
    own_option(args)?;
    if let Some(place) = args.iter().position(|arg| arg == b"--local-cluster") {
        let args = [&args[..place], &args[place + 1..]].concat();
        let config = read_config(local_cluster::defaults(), argv, &args)?;
        if is_unoptimized() {
            // Whoever tries a local cluster watches the terminal, and not the log file.
            eprintln!("{UNOPTIMIZED}");
        }
        let ended = local_cluster::run(&config);
        return ended.map(|()| ExitCode::SUCCESS).map_err(|error| fail(&error.to_string()));
    }
    let defaults = Config { dir: Directory::of_process(), ..Config::default() };
    serve(read_config(defaults, argv, args)?, argv)
}

/// Applies the file and the directives of `args` to `config`, and starts the server log.
fn read_config(mut config: Config, argv: &[Vec<u8>], args: &[Vec<u8>]) -> Result<Config, ExitCode> {
    let cwd = env::current_dir().unwrap_or_default();
    config.startup.executable = absolute_path(program(argv), &cwd);
    config.startup.directory.clone_from(&cwd);
    config.startup.argv = argv.to_vec();
    let defaults = env::var_os(DEFAULTS).unwrap_or_default();
    config.load_defaults(defaults.as_bytes()).map_err(|error| refuse(&error))?;
    match config.load(&Sources::from_args(args, &cwd), &mut io::stdin().lock()) {
        Ok(notes) => {
            start_log(&config, &notes);
            Ok(config)
        }
        Err(error) => Err(refuse(&error)),
    }
}

fn program(argv: &[Vec<u8>]) -> &[u8] {
    argv.first().map_or(b"redis-server", Vec::as_slice)
}

fn fail(words: &str) -> ExitCode {
    eprintln!("{words}");
    ExitCode::FAILURE
}

/// Runs another tool if the program was started with the name of that tool. Refuses to run as
/// Sentinel. In these cases, returns the exit code as the error.
fn other_programs(argv: &[Vec<u8>]) -> Result<(), ExitCode> {
    let name = Path::new(OsStr::from_bytes(program(argv))).file_name();
    let name = name.unwrap_or_default().to_string_lossy();
    let is =
        |tool: &str| ["redis", "valkey"].iter().any(|it| name.contains(&format!("{it}-{tool}")));
    if name == entrypoint::NAME {
        let args = argv.iter().skip(1).cloned().map(OsString::from_vec);
        return Err(fail(&entrypoint::run(args.collect())));
    }
    if is("cli") {
        return Err(cli::run(&name, argv.get(1..).unwrap_or_default()));
    }
    if is("check-rdb") {
        return Err(check_rdb(argv));
    }
    if is("check-aof") {
        return Err(check_aof(argv));
    }
    if is("sentinel") {
        return Err(fail(&format!("{name}: {SENTINEL}")));
    }
    if argv.iter().skip(1).any(|arg| arg == b"--sentinel") {
        return Err(fail(SENTINEL));
    }
    Ok(())
}

/// `redis-check-aof`: checks append-only files.
fn check_aof(argv: &[Vec<u8>]) -> ExitCode {
    let console = Console {
        answers: io::stdin().lock(),
        out: io::BufWriter::new(io::stdout().lock()),
        now_ms: (clock::unix_us() / 1000) as i64,
    };
    match check::run(argv, console) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// `redis-check-rdb`: checks a snapshot.
fn check_rdb(argv: &[Vec<u8>]) -> ExitCode {
    let [_, file] = argv else {
        let program = String::from_utf8_lossy(program(argv));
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

/// Handles an option of the program itself, which must be the first argument. Returns the exit code
/// as the error. All other options are directives.
fn own_option(args: &[Vec<u8>]) -> Result<(), ExitCode> {
    let Some(first) = args.first().filter(|arg| arg.starts_with(b"-")) else { return Ok(()) };
    let mut options = getopts::Options::new();
    options
        .optflag("v", "version", "print the version")
        .optflag("h", "help", "print how to call the program")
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

fn start_log(config: &Config, notes: &[Note]) {
    logging::init(config);
    log::info!("redis-rust {}, compatible with Redis {REDIS_VERSION}", version::VERSION);
    notes.iter().for_each(logging::note);
}

/// Reports an error in the configuration. A file that cannot be read is logged. A wrong line is
/// written to standard error.
fn refuse(error: &LoadError) -> ExitCode {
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

/// Runs a node until it ends.
fn serve(mut config: Config, argv: &[Vec<u8>]) -> Result<ExitCode, ExitCode> {
    let huge_pages_off = config.disable_thp && daemon::disable_huge_pages();
    checks::warn(&config, huge_pages_off);
    go_to_background(&mut config)?;
    announce_start(argv);
    if is_unoptimized() {
        log::warn!("{UNOPTIMIZED}");
    }
    refuse_modules(&config)?;
    logging::set_main_process();
    daemon::show_title(&config);
    let files = config.clone();
    let server =
        Server::bind(crate::Config(config)).and_then(Server::handle_signals).map_err(|error| {
            match error.get_ref().and_then(|inner| inner.downcast_ref::<LoadError>()) {
                Some(error) => refuse(error),
                None => {
                    log::warn!("{error}");
                    ExitCode::FAILURE
                }
            }
        })?;
    let pid_file = daemon::PidFile::create(&files);
    let ended = server.run_to_exit();
    pid_file.remove();
    match ended {
        Ok(code) => Ok(ExitCode::from(u8::try_from(code).unwrap_or(1))),
        Err(error) => {
            log::warn!("{error}");
            Err(ExitCode::FAILURE)
        }
    }
}

fn go_to_background(config: &mut Config) -> Result<(), ExitCode> {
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
        let program = String::from_utf8_lossy(program(argv));
        log::warn!(
            "Warning: no config file specified, using the default config. In order to specify a \
             config file use {program} /path/to/redis.conf"
        );
    } else {
        log::info!("Configuration loaded");
    }
}

/// Refuses configurations that need modules.
fn refuse_modules(config: &Config) -> Result<(), ExitCode> {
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
