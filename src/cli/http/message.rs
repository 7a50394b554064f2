//! Parses requests and encodes responses. No I/O.

use url::{Position, Url};

use crate::base::escape_controls;
use crate::cli::output::secrets::redact;

/// The limit for the request line with all headers, and separately for the body.
const MAX_BYTES: usize = 16 << 10;

pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    /// What follows the `?`, still encoded.
    pub(crate) query: String,
    /// Empty unless the method is POST.
    pub(crate) body: Vec<u8>,
    headers: Vec<(String, String)>,
}

pub(crate) struct Response {
    status: &'static str,
    headers: Vec<(&'static str, String)>,
    body: String,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }

    pub(crate) fn is_read(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD")
    }

    /// Returns `None` while the request is incomplete, and the response to send if it is invalid.
    pub(super) fn parse(bytes: &[u8]) -> Result<Option<Self>, Response> {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut head = httparse::Request::new(&mut headers);
        let head_length = match head.parse(bytes) {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) if bytes.len() < MAX_BYTES => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err(Response::text("431 Request Header Fields Too Large", "the request is too long"));
            }
            Err(error) => {
                return Err(Response::text("400 Bad Request", format!("invalid HTTP request: {error}")));
            }
        };
        let target = head.path.unwrap_or_default();
        // The authority of a target in absolute form overrides the `Host` header (RFC 9112, section 3.2.2).
        let absolute = Url::parse(target).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let target = absolute.as_ref().map_or(target, |url| &url[Position::BeforePath..]);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let headers =
            head.headers.iter().map(|it| (it.name.to_owned(), String::from_utf8_lossy(it.value).into()));
        let request = Self {
            method: head.method.unwrap_or_default().to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            body: Vec::new(),
            headers: absolute
                .iter()
                .map(|url| ("Host".to_owned(), url.authority().to_owned()))
                .chain(headers)
                .collect(),
        };
        let body = bytes[head_length..].get(..request.body_length()?);
        Ok(body.map(|body| Self { body: body.to_vec(), ..request }))
    }

    fn body_length(&self) -> Result<usize, Response> {
        if self.method != "POST" {
            return Ok(0);
        }
        if self.header("Transfer-Encoding").is_some() {
            return Err(Response::text("411 Length Required", "send the body with a Content-Length"));
        }
        match self.header("Content-Length").unwrap_or("0").parse() {
            Ok(length @ ..=MAX_BYTES) => Ok(length),
            Ok(_) => Err(Response::text("413 Content Too Large", "the request body is too long")),
            Err(_) => Err(Response::text("400 Bad Request", "invalid Content-Length")),
        }
    }
}

impl Response {
    pub(crate) fn new(status: &'static str, content_type: &str, body: impl Into<String>) -> Self {
        Self { status, headers: vec![("Content-Type", content_type.to_owned())], body: body.into() }
    }

    /// One line of plain text.
    pub(crate) fn text(status: &'static str, body: impl AsRef<str>) -> Self {
        Self::new(status, "text/plain", escape_controls(body.as_ref()) + "\n")
    }

    pub(crate) fn metrics(body: String) -> Self {
        Self::new("200 OK", "text/plain; version=0.0.4", body)
    }

    pub(crate) fn redirect(location: &str) -> Self {
        Self::new("303 See Other", "text/plain", "").header("Location", location)
    }

    pub(crate) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, escape_controls(value)));
        self
    }

    pub(super) fn encode(self, has_body: bool) -> Vec<u8> {
        let headers: String =
            self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let body = redact(self.body);
        let head = format!(
            "HTTP/1.1 {}\r\n{headers}Content-Length: {}\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n",
            self.status,
            body.len()
        );
        (head + if has_body { &body } else { "" }).into_bytes()
    }
}
