//! The protocol: parses requests and writes replies. Implements RESP2, RESP3 and the error texts of
//! Redis. Does not use keys. Only `outgoing` has a socket.

pub mod args;
pub mod command;
pub mod cursor;
pub mod draws;
pub mod error;
mod growth;
pub mod outgoing;
pub mod output;
#[cfg(any(test, feature = "testing"))]
pub mod reference;
pub mod reply;
pub mod request;
mod scanner;
#[cfg(test)]
mod tests;

pub use args::{Arg, Args, ArgsList, Blob, OwnedArgs, Span, blob_bytes};
pub use command::{command_bytes, write_command};
pub use cursor::Cursor;
pub use error::{Error, Redirect};
pub use growth::{Overflow, ReplyLimits};
pub use outgoing::Outgoing;
pub use output::Output;
pub use reply::{CachedReply, Deferred, Protocol, Reply, encode_push, write_header};
pub use request::{Batch, Limits, Parser, ProtocolError, Sender};
pub use scanner::{Encoded, Scanner};
