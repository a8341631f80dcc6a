//! Child processes that never outlive the test, and the directory for their files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
pub use harness::process::ChildProcess;
use harness::wait::poll;

use super::wait::check_interrupt;

/// Runs `test` in a new temporary directory. The directory is kept if the test fails.
pub fn with_scratch_dir<T>(name: &str, test: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let dir = tempfile::Builder::new().prefix(&format!("{name}.")).tempdir()?.keep();
    let value =
        test(&dir).map_err(|error| anyhow!("{error:#}\nThe logs are in {}", dir.display()))?;

    fs::remove_dir_all(&dir)?;
    Ok(value)
}

/// Returns a command for [`ChildProcess::spawn_group`]. The kernel kills its process when the
/// spawning *thread* ends, so nothing is left behind even if this program gets SIGKILL.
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

/// Waits for a process to exit. Fails early if this program is interrupted.
pub fn wait_for_exit(process: &mut ChildProcess, timeout: Duration) -> Result<ExitStatus> {
    poll(timeout, || match check_interrupt() {
        Ok(()) => process.exit_status().map(Ok),
        Err(error) => Some(Err(error)),
    })
    .with_context(|| format!("the process still runs after {timeout:?}"))?
}
