//! The HTTP interface: health checks, Prometheus metrics and the dashboard. This module turns
//! request bytes into response bytes. It has no state and changes no data. The sockets are in
//! `event_loop/http.rs`.
//!
//! `access` ensures that a visitor sees only what the client port would show to the same user.
//! `health` serves `/readyz` and `/primary`, `metrics` serves `/metrics`, and `views` serves the
//! remaining data of the dashboard (`page.html`).

mod access;
pub mod health;
pub mod metrics;
mod request;
mod response;
mod views;

use access::Visitor;
use engine::core::Core;
use engine::dispatch::Table;
pub use request::HttpPeer;
use request::{HttpRequest, ParsedRequest};
pub use response::HttpResponse;

/// The dashboard: a single HTML page with inline styles and scripts.
const PAGE: &str = include_str!("page.html");

/// The command that a visitor must be allowed to run in order to see the node's metrics.
const INFO: &str = "info everything";

/// The result of [`answer`].
#[derive(Debug)]
pub enum HttpAnswer {
    /// The input does not hold a complete request yet.
    Incomplete,
    /// The response to the first request. The request has `consumed` bytes.
    Ready { consumed: usize, response: HttpResponse },
}

/// Answers the first request of the input.
pub fn answer(core: &mut Core, table: &Table, peer: &HttpPeer, input: &[u8]) -> HttpAnswer {
    match request::parse(input) {
        ParsedRequest::Incomplete => HttpAnswer::Incomplete,
        ParsedRequest::Refused(response) => {
            let response = response.closing().sealed(core.now(), false);
            HttpAnswer::Ready { consumed: input.len(), response }
        }
        ParsedRequest::Complete(request, consumed) => {
            let response = match respond(core, table, peer, &request) {
                Ok(response) | Err(response) => response,
            };
            let response = if request.keeps_alive { response } else { response.closing() };
            HttpAnswer::Ready { consumed, response: response.sealed(core.now(), request.is_head) }
        }
    }
}

/// Returns the response to a request. If the request is refused, the response is in `Err`.
fn respond(
    core: &mut Core,
    table: &Table,
    peer: &HttpPeer,
    request: &HttpRequest<'_>,
) -> Result<HttpResponse, HttpResponse> {
    match request.path {
        "/livez" => Ok(HttpResponse::text(200, "ok\n")),
        "/readyz" => {
            let report = health::readiness(core);
            // Everyone gets the status code, because probes have no password.
            let visitor = Visitor::authenticate(core, table, peer, request);
            Ok(match report.status() {
                _ if visitor.is_ok_and(|visitor| visitor.may_run(INFO)) => report,
                200 => HttpResponse::text(200, "ok\n"),
                status => HttpResponse::text(status, "no: authenticate to see the reason\n"),
            })
        }
        "/primary" => Ok(health::primary(core)),
        "/metrics" => {
            let visitor = Visitor::authenticate(core, table, peer, request)?;
            visitor.require(INFO)?;
            Ok(metrics::response(&visitor, request.accepts_openmetrics))
        }
        "/" => Visitor::authenticate(core, table, peer, request)?
            .require(INFO)
            .map(|_| HttpResponse::page(PAGE)),
        "/nodes" => {
            let visitor = Visitor::authenticate(core, table, peer, request)?;
            visitor.require("cluster nodes")?;
            // These commands return the offsets of the nodes and the state of the cluster.
            visitor.require("cluster shards")?;
            visitor.require("cluster info")?;
            let response = views::nodes(&visitor, request);
            if visitor.may_run(views::AUTOPILOT) {
                core.request_autopilot_overview();
            }
            Ok(response)
        }
        "/issues" => {
            let visitor = Visitor::authenticate(core, table, peer, request)?;
            visitor.require(INFO)?;
            Ok(views::own_issues(visitor.core))
        }
        "/slow" => {
            let visitor = Visitor::authenticate(core, table, peer, request)?;
            visitor.require("slowlog get")?;
            Ok(views::slow_commands(visitor.core))
        }
        "/keys" => {
            views::biggest_keys(&Visitor::authenticate(core, table, peer, request)?, request)
        }
        _ => Err(HttpResponse::text(
            404,
            "Not found. See /, /metrics, /livez, /readyz and /primary.\n",
        )),
    }
}

/// The response to a connection that protected mode refuses.
pub fn protected(core: &Core) -> HttpResponse {
    let message = "Redis is in protected mode: without a password for the default user, only \
                   clients of the same machine may connect. Set a password, or set \
                   protected-mode to no.\n";
    HttpResponse::text(403, message).closing().sealed(core.now(), false)
}
