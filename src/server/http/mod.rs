//! HTTP for monitoring and for people: health checks, metrics, and a page that shows the node in a
//! browser. Bytes of requests come in, and bytes of responses go out. `server/http.rs` has the
//! sockets. This folder has no state, and changes no data.
//!
//! A visitor sees only what the client port would show to the same user (`access`). `health` writes
//! `/readyz` and `/primary`, `metrics` writes `/metrics`, and `views` writes the other data of
//! `page.html`.

mod access;
pub mod health;
mod json;
pub mod metrics;
mod request;
mod response;
mod views;

use access::Visitor;
use node::core::Core;
use node::dispatch::Table;
pub use request::Peer;
use request::{Parsed, Request};
pub use response::Response;

/// The page for browsers, with its style and its script.
const PAGE: &str = include_str!("page.html");

/// The request that returns the figures of the node.
const INFO: &str = "info everything";

/// The state of the input after [`answer`].
#[derive(Debug)]
pub enum Answer {
    /// The input does not hold a complete request yet.
    Incomplete,
    /// The response to the first request. The request has `consumed` bytes.
    Ready { consumed: usize, response: Response },
}

/// Answers the first request of the input.
pub fn answer(core: &mut Core, table: &Table, peer: &Peer, input: &[u8]) -> Answer {
    match request::parse(input) {
        Parsed::Incomplete => Answer::Incomplete,
        Parsed::Refused(response) => {
            let response = response.closing().sealed(core.now, false);
            Answer::Ready { consumed: input.len(), response }
        }
        Parsed::Complete(request, consumed) => {
            let response = match respond(core, table, peer, &request) {
                Ok(response) | Err(response) => response,
            };
            let response = if request.keeps_alive { response } else { response.closing() };
            Answer::Ready { consumed, response: response.sealed(core.now, request.is_head) }
        }
    }
}

/// Returns the response to a request. If the request is refused, the response is in `Err`.
fn respond(
    core: &mut Core,
    table: &Table,
    peer: &Peer,
    request: &Request<'_>,
) -> Result<Response, Response> {
    match request.path {
        "/livez" => Ok(Response::text(200, "ok\n")),
        "/readyz" => {
            let report = health::readiness(core);
            // Everybody gets the status, because probes have no password.
            let visitor = Visitor::log_in(core, table, peer, request);
            Ok(match report.status() {
                _ if visitor.is_ok_and(|visitor| visitor.may_run(INFO)) => report,
                200 => Response::text(200, "ok\n"),
                status => Response::text(status, "no: log in to see the reason\n"),
            })
        }
        "/primary" => Ok(health::primary(core)),
        "/metrics" => {
            let visitor = Visitor::log_in(core, table, peer, request)?;
            visitor.require(INFO)?;
            Ok(metrics::response(&visitor, request.accepts_openmetrics))
        }
        "/" => {
            Visitor::log_in(core, table, peer, request)?.require(INFO).map(|_| Response::page(PAGE))
        }
        "/nodes" => {
            let visitor = Visitor::log_in(core, table, peer, request)?;
            visitor.require("cluster nodes")?;
            // These commands return the offsets of the nodes and the state of the cluster.
            visitor.require("cluster shards")?;
            visitor.require("cluster info")?;
            let response = views::nodes(&visitor, request);
            if visitor.may_run(views::AUTOPILOT)
                && let Some(autopilot) = &mut core.autopilot
            {
                autopilot.request_overview();
            }
            Ok(response)
        }
        "/slow" => {
            let visitor = Visitor::log_in(core, table, peer, request)?;
            visitor.require("slowlog get")?;
            Ok(views::slow_commands(visitor.core))
        }
        "/keys" => views::biggest_keys(&Visitor::log_in(core, table, peer, request)?, request),
        _ => {
            Err(Response::text(404, "Not found. See /, /metrics, /livez, /readyz and /primary.\n"))
        }
    }
}

/// The response to a connection that protected mode refuses.
pub fn protected(core: &Core) -> Response {
    let words = "Redis is in protected mode: without a password for the default user, only clients \
                 of the same machine may connect. Set a password, or set protected-mode to no.\n";
    Response::text(403, words).closing().sealed(core.now, false)
}
