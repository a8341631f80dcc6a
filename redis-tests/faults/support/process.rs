//! Child processes that never outlive the test, and the directory for their files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use harness::wait::poll;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::wait::check_interrupt;

/// Runs `test` in a new temporary directory. The directory is kept if the test fails.
pub fn with_scratch_dir<T>(name: &str, test: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let dir = tempfile::Builder::new().prefix(&format!("{name}.")).tempdir()?.keep();
    let value =
        test(&dir).map_err(|error| anyhow!("{error:#}\nThe logs are in {}", dir.display()))?;

    fs::remove_dir_all(&dir)?;
    Ok(value)
}

/// Returns a command for [`ChildProcess::spawn`]. The kernel kills its process when the spawning
/// *thread* ends, so nothing is left behind even if this program gets SIGKILL.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program).stdin(Stdio::null());
    command
}

/// Appends the standard output and the standard error of a command to a file.
pub fn log_to(command: &mut Command, path: &Path) -> Result<()> {
    let log = File::options().create(true).append(true).open(path)?;
    command.stdout(log.try_clone()?).stderr(log);
    Ok(())
}

/// Runs a short command such as `mount`, and checks that it succeeds.
pub fn run_tool(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}

/// A child process in its own process group. Dropping this value kills the whole group.
pub struct ChildProcess(Child);

impl ChildProcess {
    /// Starts a command that was made with [`child_command`].
    pub fn spawn(command: &mut Command) -> Result<ChildProcess> {
        let child = command.process_group(0).spawn();
        Ok(ChildProcess(child.with_context(|| format!("cannot run {command:?}"))?))
    }

    /// Returns the process ID.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(), signal)?)
    }

    /// Returns the exit status, or `None` if the process still runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("the process is our child")
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self, timeout: Duration) -> Result<ExitStatus> {
        poll(timeout, || match check_interrupt() {
            Ok(()) => self.exit_status().map(Ok),
            Err(error) => Some(Err(error)),
        })
        .with_context(|| format!("the process still runs after {timeout:?}"))?
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Once the child has been reaped, its ID may belong to an unrelated process.
        if self.exit_status().is_none() {
            let _ = kill_process_group(self.pid(), Signal::KILL);
            let _ = self.0.wait();
        }
    }
}
