//! The RESP2 and RESP3 protocols: request parsing, reply encoding and decoding, and the error texts
//! of Redis. Nothing here knows about the keyspace, and only `outgoing` does I/O.

pub mod args;
pub mod command;
pub mod cursor;
pub mod draws;
pub mod error;
mod growth;
pub mod outgoing;
pub mod output;
mod reader;
#[cfg(testing)]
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
pub use reader::{MalformedReply, ReplyReader, Token};
pub use reply::{CachedReply, Deferred, Protocol, Reply, encode_push, write_header};
pub use request::{Parser, ProtocolError, RequestBatch, RequestLimits, RequestSender};
pub use scanner::{Encoded, Scanner};
