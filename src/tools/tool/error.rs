//! The error type of all `--cluster` modes.

use std::fmt::Display;
use std::path::Path;

/// A failure, with a message for the user.
#[derive(Clone, Debug)]
pub(crate) enum ToolError {
    /// Another attempt may succeed, for example after a failover.
    Transient(String),
    Fatal(String),
}

pub(crate) type Result<T> = std::result::Result<T, ToolError>;

impl ToolError {
    pub(crate) fn message(&self) -> &str {
        let (ToolError::Transient(message) | ToolError::Fatal(message)) = self;
        message
    }

    /// Adds a line of advice.
    pub(crate) fn with(mut self, advice: &str) -> ToolError {
        let (ToolError::Transient(message) | ToolError::Fatal(message)) = &mut self;
        *message = format!("{message}\n{advice}");
        self
    }
}

/// Returns a function for `map_err` that makes a fatal error prefixed with `path`.
pub(crate) fn at<E: Display>(path: &Path) -> impl Fn(E) -> ToolError {
    move |error| ToolError::Fatal(format!("{}: {error}", path.display()))
}
