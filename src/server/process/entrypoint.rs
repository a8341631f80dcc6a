//! The entrypoint of the Docker image in `.docker/`. It behaves like the entrypoints of the
//! official Redis and Valkey images, so that their commands and volumes work unchanged. It is not a
//! script because the image has no shell.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use base::text::strerror;
use nix::sys::stat::{Mode, umask};

use super::Signals;

/// The binary acts as the entrypoint when it is invoked under this name.
pub const NAME: &str = "docker-entrypoint.sh";

const SERVERS: [&str; 3] = ["redis-server", "valkey-server", "redis-rust"];
/// The user and group of the official images. Their volumes belong to this user.
const USER: u32 = 999;
const VOLUME: &str = "/data";

/// Executes the command in `args`. If `args` does not start with a command, it is passed to the
/// server. Returns only on failure, with an error message.
pub fn run(mut args: Vec<OsString>) -> String {
    let is_for_server =
        |arg: &OsString| arg.as_bytes().starts_with(b"-") || arg.as_bytes().ends_with(b".conf");
    let program =
        if args.first().is_none_or(is_for_server) { SERVERS[0].into() } else { args.remove(0) };

    let name = Path::new(&program).file_name().unwrap_or_default();
    let error = if SERVERS.iter().any(|server| name == *server) {
        run_server(&program, args)
    } else {
        Command::new(&program).args(args).exec()
    };
    format!("{NAME}: {}: {}", program.display(), strerror(&error))
}

/// Replaces this process with the server. As root, it first hands the volume to `USER` and drops
/// its privileges. Returns only on failure.
fn run_server(program: &OsString, mut args: Vec<OsString>) -> io::Error {
    Signals::block_in_container();

    // This variable of Valkey's image often carries the password.
    let extra = env::var_os("VALKEY_EXTRA_FLAGS").unwrap_or_default();
    let words = extra.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    args.extend(words.map(|word| std::ffi::OsStr::from_bytes(word).to_owned()));

    keep_new_files_private();
    if rustix::process::geteuid().is_root() && !is_set("SKIP_DROP_PRIVS") {
        if !is_set("SKIP_FIX_PERMS") {
            chown_recursively(Path::new(VOLUME));
        }
        let error = Command::new(program).args(&args).gid(USER).uid(USER).exec();
        if error.kind() != ErrorKind::PermissionDenied {
            return error;
        }
        eprintln!("{NAME}: the server runs as root, because the container may not change its user");
    }
    Command::new(program).args(args).exec()
}

fn is_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Tightens the default umask. Any other umask is kept, because it was chosen deliberately.
fn keep_new_files_private() {
    let before = umask(Mode::from_bits_truncate(0o077));
    if before.bits() != 0o022 {
        umask(before);
    }
}

/// Makes `USER` the owner of a file or a directory tree, without following symbolic links. Errors
/// are only reported, because a volume may contain read-only files.
fn chown_recursively(path: &Path) {
    let chown = || -> io::Result<()> {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)?.flatten() {
                chown_recursively(&entry.path());
            }
        }
        if metadata.uid() == USER { Ok(()) } else { lchown(path, Some(USER), None) }
    };
    if let Err(error) = chown() {
        eprintln!("{NAME}: can't change the owner of {}: {}", path.display(), strerror(&error));
    }
}
