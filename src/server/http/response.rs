//! Responses: status, headers and body as bytes.

use std::borrow::Cow;
use std::fmt::Write as _;

use engine::core::Now;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use serde::Serialize;

/// The Content Security Policy of the dashboard: it allows only inline scripts and styles, and
/// loads nothing from other origins.
const PAGE_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src \
                           'unsafe-inline'; connect-src 'self'; img-src data:; base-uri 'none'; \
                           form-action 'none'; frame-ancestors 'none'";

/// A response. It can be sent once [`HttpResponse::sealed`] has generated its head.
#[derive(Debug)]
pub struct HttpResponse {
    status: u16,
    /// The media type of the body.
    kind: &'static str,
    /// Additional header lines.
    headers: String,
    closes: bool,
    /// The status line and all headers. Empty until the response is sealed.
    head: Vec<u8>,
    body: Cow<'static, [u8]>,
}

impl HttpResponse {
    /// A response with a body of this media type.
    pub fn new(status: u16, kind: &'static str, body: Vec<u8>) -> Self {
        let body = Cow::Owned(body);
        HttpResponse { status, kind, headers: String::new(), closes: false, head: Vec::new(), body }
    }

    pub fn text(status: u16, text: &str) -> Self {
        HttpResponse::new(status, "text/plain; charset=utf-8", text.as_bytes().to_vec())
    }

    pub fn json(data: &impl Serialize) -> Self {
        let body = serde_json::to_vec(data).expect("all maps have text keys");
        HttpResponse::new(200, "application/json", body)
    }

    /// An HTML page with a strict Content Security Policy.
    pub fn page(text: &'static str) -> Self {
        let mut page = HttpResponse::new(200, "text/html; charset=utf-8", Vec::new());
        page.body = Cow::Borrowed(text.as_bytes());
        page.with("Content-Security-Policy", PAGE_POLICY)
    }

    /// Adds a header.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        // Writing into a String cannot fail.
        let _ = write!(self.headers, "{name}: {value}\r\n");
        self
    }

    /// Closes the connection after the response.
    pub fn closing(mut self) -> Self {
        self.closes = true;
        self
    }

    /// Finalizes the response by generating its head. For a HEAD request (`is_head`), the body is
    /// dropped but its length is still reported.
    pub fn sealed(mut self, now: Now, is_head: bool) -> Self {
        let text = format!(
            "HTTP/1.1 {} {}\r\nDate: {}\r\nContent-Type: {}\r\nContent-Length: {}\r\n\
             Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
             Referrer-Policy: no-referrer\r\n{}Connection: {}\r\n\r\n",
            self.status,
            reason(self.status),
            http_date(now),
            self.kind,
            self.body.len(),
            self.headers,
            // Without this header, a client with HTTP/1.0 waits until the connection closes.
            if self.closes { "close" } else { "keep-alive" },
        );
        self.head = text.into_bytes();
        if is_head {
            self.body = Cow::Borrowed(&[]);
        }
        self
    }

    pub fn status(&self) -> u16 {
        self.status
    }

    /// Whether the connection closes after the response.
    pub fn closes(&self) -> bool {
        self.closes
    }

    /// The bytes that follow the first `sent` bytes: the rest of the head, and the rest of the
    /// body.
    pub fn rest(&self, sent: usize) -> [&[u8]; 2] {
        let in_body = sent.saturating_sub(self.head.len()).min(self.body.len());
        [&self.head[sent.min(self.head.len())..], &self.body[in_body..]]
    }
}

/// Formats the time for the Date header. HTTP has no dates after the year 9999.
fn http_date(now: Now) -> String {
    let time = Timestamp::from_second(now.unix_s() as i64).unwrap_or(Timestamp::MAX);
    DateTimePrinter::new().timestamp_to_rfc9110_string(&time).expect("the year is not negative")
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        413 => "Content Too Large",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(response: &HttpResponse) -> String {
        response.rest(0).map(|part| String::from_utf8_lossy(part).into_owned()).concat()
    }

    #[test]
    fn the_head_tells_the_length_of_the_body() {
        let now = Now::at(1_700_000_000_000_000);
        let response = HttpResponse::text(503, "no\n").closing().sealed(now, false);
        let text = whole(&response);
        assert!(text.starts_with("HTTP/1.1 503 Service Unavailable\r\n"), "{text}");
        assert!(text.contains("Date: Tue, 14 Nov 2023 22:13:20 GMT\r\n"), "{text}");
        assert!(text.contains("Content-Length: 3\r\n") && text.ends_with("\r\n\r\nno\n"), "{text}");
        let head = whole(&HttpResponse::text(200, "no\n").sealed(now, true));
        assert!(head.contains("Content-Length: 3\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    }

    #[test]
    fn sending_continues_anywhere() {
        let response = HttpResponse::text(200, "body").sealed(Now::default(), false);
        let all = whole(&response);
        for sent in 0..=all.len() {
            assert_eq!(response.rest(sent).concat(), all.as_bytes()[sent..]);
        }
    }
}
