//! The first program of the image in `.docker/`. It has the habits of the entry points of the
//! official images of Redis and Valkey, so their commands and volumes work unchanged. The image has
//! no shell, so this is not a script.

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

/// The program is the entry point if it is started with this name.
pub const NAME: &str = "docker-entrypoint.sh";

const SERVERS: [&str; 3] = ["redis-server", "valkey-server", "redis-rust"];
/// The user and group of the official images. Their volumes belong to this user.
const USER: u32 = 999;
const VOLUME: &str = "/data";

/// Replaces the process with the command in `args`. Without a command, `args` are the arguments of
/// the server. Returns only an error message.
pub fn run(mut args: Vec<OsString>) -> String {
    let is_for_server =
        |arg: &OsString| arg.as_bytes().starts_with(b"-") || arg.as_bytes().ends_with(b".conf");
    let program = match args.first().is_none_or(is_for_server) {
        true => SERVERS[0].into(),
        false => args.remove(0),
    };
    let name = Path::new(&program).file_name().unwrap_or_default();
    let error = match SERVERS.iter().any(|server| name == *server) {
        true => run_server(&program, args),
        false => Command::new(&program).args(args).exec(),
    };
    format!("{NAME}: {}: {}", program.display(), strerror(&error))
}

fn run_server(program: &OsString, mut args: Vec<OsString>) -> io::Error {
    Signals::block_in_container();
    // This variable of Valkey's image often carries the password.
    let extra = env::var_os("VALKEY_EXTRA_FLAGS").unwrap_or_default();
    let words = extra.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    args.extend(words.map(|word| std::ffi::OsStr::from_bytes(word).to_owned()));
    keep_new_files_private();
    if rustix::process::geteuid().is_root() && !is_set("SKIP_DROP_PRIVS") {
        if !is_set("SKIP_FIX_PERMS") {
            give_to_user(Path::new(VOLUME));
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

/// Changes the usual umask. Any other umask was chosen on purpose.
fn keep_new_files_private() {
    let before = umask(Mode::from_bits_truncate(0o077));
    if before.bits() != 0o022 {
        umask(before);
    }
}

/// Gives a file, or a directory with all its contents, to `USER`. Does not follow symbolic links.
/// An error is only reported, because a volume may contain read-only files.
fn give_to_user(path: &Path) {
    let give = || -> io::Result<()> {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_dir() {
            fs::read_dir(path)?.flatten().for_each(|entry| give_to_user(&entry.path()));
        }
        if metadata.uid() == USER { Ok(()) } else { lchown(path, Some(USER), None) }
    };
    if let Err(error) = give() {
        eprintln!("{NAME}: can't change the owner of {}: {}", path.display(), strerror(&error));
    }
}
