//! Our server as a child process, for tests of signals, crashes, the server log and the exit code.

use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::{env, fs, io};

pub use harness::process::{Process, exchange, free_port, loopback, signal};

/// Returns the path of the binary under test.
pub fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        // Cargo sets this variable at run time since 1.94. Older versions put the binary into the
        // parent of the directory with the test programs.
        env::var("CARGO_BIN_EXE_redis-rust").unwrap_or_else(|_| {
            let test_program = env::current_exe().expect("the path of the test program");
            let profile_directory = test_program.ancestors().nth(2).expect("a target directory");
            profile_directory.join("redis-rust").display().to_string()
        })
    });
    &PATH
}

/// A process of the binary under test.
pub struct Program(Process);

impl Program {
    /// Starts a command as it is, and does not wait for it.
    pub fn spawn(command: &mut Command, port: u16) -> io::Result<Program> {
        Process::spawn(command, port).map(Program)
    }

    /// Starts our program in `dir`, with the log file `log`, and waits until it replies.
    pub fn start(dir: &Path, directives: &[&str]) -> Program {
        Program::start_with(None, dir, directives)
    }

    /// Like `start`, with a configuration file.
    pub fn start_from(file: &Path, dir: &Path) -> Program {
        Program::start_with(Some(file), dir, &[])
    }

    fn start_with(file: Option<&Path>, dir: &Path, directives: &[&str]) -> Program {
        let options = [&["--logfile", "log"], directives].concat();
        let launch = || Process::launch(Command::new(binary()).args(file), dir, &options, answers);
        // Another process may have taken the first port.
        let program = launch().or_else(|_| launch()).map(Program);
        program.unwrap_or_else(|error| panic!("{error}\n{}", log_in(dir)))
    }
}

impl Deref for Program {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.0
    }
}

impl DerefMut for Program {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.0
    }
}

/// Whether this process replies, and not another process that has taken the port.
fn answers(program: &Process) -> bool {
    let process = format!("process_id:{}\r\n", program.id());
    exchange(program.address(), "INFO server\r\nQUIT\r\n").is_some_and(|it| it.contains(&process))
}

/// Runs our `redis-cli`. Returns the exit code, standard output and standard error.
pub fn cli(port: u16, args: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(binary());
    // With --cluster, the address is among the arguments.
    if !args.contains(&"--cluster") {
        command.args(["-p", &port.to_string()]);
    }
    command.arg0("redis-cli").args(args).env_clear();
    let out = command.stdin(Stdio::null()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (out.status.code().unwrap(), text(out.stdout), text(out.stderr))
}

/// The log of the server that runs in `dir`.
pub fn log_in(dir: &Path) -> String {
    fs::read_to_string(dir.join("log")).unwrap_or_default()
}
