//! An HTTP/1.1 client (RFC 9112) that reports whether a failed request was sent.
//!
//! Library pools hide whether the request was written, which determines whether a failed attempt can have had an effect.
//! A request is also encoded only once, and its own task uses the socket. That halves the generator's cost per request.

use std::{
    io::Write as _,
    mem::MaybeUninit,
    net::SocketAddr,
    ops::Range,
    pin::pin,
    task::{Context, Waker},
};

use firedrill_workload::{RequestSpec, Route, client::CallFailure, trace_context};
use httparse::Status;
use hyper::{Method, Request};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::{
    Tls,
    connect_error::not_connected,
    pool::{Connection, Lease, Pool},
};

/// The most bytes of a response body that are kept; the rest is read and dropped.
const BODY_MAX: usize = 4 << 20;
/// The most bytes of a response's head, of its trailer, or of the line before a chunk.
const HEAD_MAX: usize = 256 << 10;
const HEADERS_MAX: usize = 100;
/// The least room for one read.
const READ_BYTES: usize = 4096;

/// An encoded request.
pub(super) struct Encoded {
    /// The bytes before and after the attempt's `traceparent`.
    parts: [Vec<u8>; 2],
    has_traceparent: bool,
    /// Whether the response ends with its head.
    is_head: bool,
    /// Whether the connection cannot carry another request afterwards.
    is_last: bool,
}

impl Encoded {
    pub(super) fn new(address: SocketAddr, tls: Option<&Tls>, options: &RequestSpec) -> Result<Self, CallFailure> {
        let [method, path, body] =
            [&options.method, &options.path, &options.body].map(|it| it.as_deref().unwrap_or_default());
        let request = Request::builder()
            .method(if method.is_empty() { "GET" } else { method })
            .uri(if path.is_empty() { "/" } else { path });
        let request =
            (options.headers.iter().flatten()).fold(request, |request, (name, value)| request.header(name, value));
        let request = request.body(());
        let request = request.map_err(|_| CallFailure::rejected("invalid method, path or header"))?;
        let (method, headers) = (request.method(), request.headers());
        let default = |name: &str, value: &str| match headers.contains_key(name) {
            true => String::new(),
            false => format!("{name}: {value}\r\n"),
        };
        let mut head = format!("{method} {} HTTP/1.1\r\n", request.uri()).into_bytes();
        for (name, value) in headers {
            head.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        let host = tls.map_or_else(|| address.to_string(), |tls| tls.server_name.to_str().into_owned());
        head.extend((default("host", &host) + &default("user-agent", "firedrill")).bytes());
        let mut tail = match body.is_empty() {
            true => String::new(),
            false => default("content-type", "application/json"),
        };
        if headers.contains_key("transfer-encoding") {
            let chunk = (!body.is_empty()).then(|| format!("{:x}\r\n{body}\r\n", body.len()));
            tail += &format!("\r\n{}0\r\n\r\n", chunk.unwrap_or_default());
        } else {
            // Some servers answer 411 without it.
            if !body.is_empty() || [Method::POST, Method::PUT, Method::PATCH].contains(method) {
                tail += &default("content-length", &body.len().to_string());
            }
            tail += &format!("\r\n{body}");
        }
        let closes = (headers.get_all("connection").iter()).any(|it| has_token(it.as_bytes(), "close"));
        Ok(Self {
            parts: [head, tail.into_bytes()],
            has_traceparent: headers.contains_key("traceparent"),
            is_head: [Method::HEAD, Method::CONNECT].contains(method),
            is_last: closes || method == Method::CONNECT,
        })
    }
}

fn tokens(list: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn has_token(list: &[u8], token: &str) -> bool {
    tokens(list).any(|it| it.eq_ignore_ascii_case(token.as_bytes()))
}

/// What remains of a response's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remaining {
    Bytes(u64),
    UntilClose,
    /// The size line of a chunk comes next.
    Chunks,
    /// This much of a chunk, then its line break and further chunks.
    OfChunk(u64),
    Trailer,
}

/// What the head of a response says.
pub(super) struct Head {
    pub(super) status: u16,
    /// Whether the body has a content coding, such as gzip.
    pub(super) is_encoded: bool,
    remaining: Remaining,
    is_last: bool,
}

impl Head {
    /// Parses the start of `bytes`. Returns the head with its length, or `None` if it is invalid.
    fn parse(bytes: &[u8], request: &Encoded) -> Option<Status<(Self, usize)>> {
        let (mut headers, mut response) = ([MaybeUninit::uninit(); HEADERS_MAX], httparse::Response::new(&mut []));
        let parsed =
            httparse::ParserConfig::default().parse_response_with_uninit_headers(&mut response, bytes, &mut headers);
        let Status::Complete(size) = parsed.ok()? else {
            return Some(Status::Partial);
        };
        let status = response.code.filter(|code| *code >= 100)?;
        let named = |name: &'static str| {
            let headers = response
                .headers
                .iter()
                .filter(move |it| it.name.eq_ignore_ascii_case(name));
            headers.flat_map(|it| tokens(it.value))
        };
        let connection = |token| named("connection").any(|it| has_token(it, token));
        // RFC 9112, section 6.3.
        let remaining = if request.is_head || matches!(status, 100..200 | 204 | 304) {
            Remaining::Bytes(0)
        } else if let Some(last) = named("transfer-encoding").next_back() {
            match has_token(last, "chunked") {
                true => Remaining::Chunks,
                false => Remaining::UntilClose,
            }
        } else if let Some(length) = named("content-length").next() {
            let is_valid = length.iter().all(u8::is_ascii_digit) && named("content-length").all(|it| it == length);
            Remaining::Bytes(str::from_utf8(length).ok().filter(|_| is_valid)?.parse().ok()?)
        } else {
            Remaining::UntilClose
        };
        let persists = !connection("close") && (response.version == Some(1) || connection("keep-alive"));
        let head = Self {
            status,
            is_encoded: named("content-encoding").any(|it| !has_token(it, "identity")),
            remaining,
            is_last: request.is_last || !persists || status == 101 || remaining == Remaining::UntilClose,
        };
        Some(Status::Complete((head, size)))
    }
}

trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A connection with the bytes that were read from it.
struct Stream {
    io: Box<dyn Io>,
    buffer: Vec<u8>,
    /// How much of the buffer has been consumed.
    start: usize,
}

impl Connection for Stream {
    fn is_open(&mut self) -> bool {
        // No response is pending, so a readable connection has been closed.
        let mut byte = [0];
        let read = pin!(tokio::task::unconstrained(self.io.read(&mut byte)));
        read.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

impl Stream {
    async fn dial(address: SocketAddr, tls: Option<&Tls>) -> Result<Self, CallFailure> {
        let stream = firedrill_backend::dial(address).await;
        let stream = stream.map_err(|error| not_connected(&error))?;
        // A socket error here shows up on the first write.
        let _ = stream.set_nodelay(true);
        let io: Box<dyn Io> = match tls {
            Some(tls) => Box::new(tls.connect(stream).await?),
            None => Box::new(stream),
        };
        let (buffer, start) = (Vec::new(), 0);
        Ok(Self { io, buffer, start })
    }

    fn unread(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Returns whether the whole request was written.
    async fn write(&mut self, request: &Encoded) -> bool {
        self.buffer.clear();
        self.buffer.extend(&request.parts[0]);
        if let Some(context) = trace_context::current().filter(|_| !request.has_traceparent) {
            let _infallible = write!(self.buffer, "traceparent: {context}\r\n");
        }
        self.buffer.extend(&request.parts[1]);
        self.start = self.buffer.len();
        self.io.write_all(&self.buffer).await.is_ok() && self.io.flush().await.is_ok()
    }

    /// Reads more. Returns how much, which is 0 after a close, or `None` after an error.
    async fn fill(&mut self) -> Option<usize> {
        self.buffer.drain(..std::mem::take(&mut self.start));
        self.buffer.reserve(READ_BYTES);
        self.io.read_buf(&mut self.buffer).await.ok()
    }

    /// Reads until `parse` is complete, and consumes as many bytes as it says. `lost` is the error if they never arrive.
    async fn parse<T>(
        &mut self,
        lost: &str,
        parse: impl Fn(&[u8]) -> Option<Status<(T, usize)>>,
    ) -> Result<T, CallFailure> {
        loop {
            match (!self.unread().is_empty()).then(|| parse(self.unread())) {
                Some(Some(Status::Complete((value, size)))) => {
                    self.start += size;
                    return Ok(value);
                }
                None | Some(Some(Status::Partial)) if self.unread().len() < HEAD_MAX => {}
                _ => return Err(CallFailure::unknown("invalid HTTP response")),
            }
            if self.fill().await.is_none_or(|count| count == 0) {
                return Err(CallFailure::unknown(lost));
            }
        }
    }

    /// Consumes the next at most `max` bytes, and returns where they are. The range is empty after a close.
    async fn take(&mut self, max: u64) -> Option<Range<usize>> {
        if self.unread().is_empty() {
            self.fill().await?;
        }
        let from = self.start;
        self.start += self.unread().len().min(max.try_into().unwrap_or(usize::MAX));
        Some(from..self.start)
    }
}

/// A response whose body is still to be read. Dropping it closes the connection.
pub(super) struct OpenResponse {
    pub(super) head: Head,
    stream: Stream,
    lease: Lease<Stream>,
}

impl OpenResponse {
    /// Returns whether the rest of the body is known to have arrived.
    pub(super) fn has_arrived(&self) -> bool {
        matches!(self.head.remaining, Remaining::Bytes(count) if count <= self.stream.unread().len() as u64)
    }

    /// Returns the next part of the body, or `None` at its end.
    pub(super) async fn chunk(&mut self) -> Result<Option<&[u8]>, CallFailure> {
        const CUT_SHORT: &str = "answer cut short";
        let (stream, remaining) = (&mut self.stream, &mut self.head.remaining);
        let part = loop {
            *remaining = match remaining {
                Remaining::Bytes(0) => return Ok(None),
                Remaining::OfChunk(0) => {
                    stream.parse(CUT_SHORT, line_break).await?;
                    Remaining::Chunks
                }
                Remaining::Bytes(count) | Remaining::OfChunk(count) => {
                    let part = stream.take(*count).await.filter(|part| !part.is_empty());
                    *count -= part.as_ref().map_or(0, |part| part.len() as u64);
                    break part;
                }
                Remaining::UntilClose => match stream.take(u64::MAX).await {
                    Some(part) if part.is_empty() => Remaining::Bytes(0),
                    part => break part,
                },
                Remaining::Chunks => match stream.parse(CUT_SHORT, chunk_size).await? {
                    0 => Remaining::Trailer,
                    size => Remaining::OfChunk(size),
                },
                Remaining::Trailer => {
                    stream.parse(CUT_SHORT, trailer).await?;
                    Remaining::Bytes(0)
                }
            };
        };
        Ok(Some(
            &stream.buffer[part.ok_or_else(|| CallFailure::unknown(CUT_SHORT))?],
        ))
    }

    /// Keeps the connection for the next request if it can carry one, and otherwise closes it.
    pub(super) fn finish(mut self) {
        if self.head.remaining == Remaining::Bytes(0) && !self.head.is_last && self.stream.unread().is_empty() {
            self.stream.start = 0;
            self.stream.buffer.clear();
            self.stream.buffer.shrink_to(2 * READ_BYTES);
            self.lease.keep(self.stream);
        } else {
            self.lease.close();
        }
    }
}

fn line_break(bytes: &[u8]) -> Option<Status<((), usize)>> {
    match bytes {
        [b'\r'] => Some(Status::Partial),
        [b'\r', b'\n', ..] => Some(Status::Complete(((), 2))),
        _ => None,
    }
}

fn chunk_size(bytes: &[u8]) -> Option<Status<(u64, usize)>> {
    // httparse reads a line without digits as the last chunk.
    bytes.first().filter(|first| first.is_ascii_hexdigit())?;
    Some(match httparse::parse_chunk_size(bytes).ok()? {
        Status::Complete((length, size)) => Status::Complete((size, length)),
        Status::Partial => Status::Partial,
    })
}

fn trailer(bytes: &[u8]) -> Option<Status<((), usize)>> {
    Some(
        match httparse::parse_headers(bytes, &mut [httparse::EMPTY_HEADER; HEADERS_MAX]).ok()? {
            Status::Complete((length, _)) => Status::Complete(((), length)),
            Status::Partial => Status::Partial,
        },
    )
}

/// Connections to the nodes of one system.
#[derive(Default)]
pub(crate) struct Http1 {
    pool: Pool<Stream>,
}

impl Http1 {
    pub(super) fn close_idle(&self) {
        self.pool.close_idle();
    }

    /// Sends one request without TLS, and returns the body if it succeeds.
    pub(super) async fn fetch(&self, address: SocketAddr, method: &str, path: &str, json: &str) -> Option<Vec<u8>> {
        let options = RequestSpec {
            method: Some(method.to_owned()),
            path: Some(path.to_owned()),
            body: Some(json.to_owned()),
            ..RequestSpec::default()
        };
        let request = Encoded::new(address, None, &options).ok()?;
        let mut open = self.send(address, None, &request, &Route::default()).await.ok()?;
        let mut body = Vec::new();
        while let Some(data) = open.chunk().await.ok()? {
            body.extend_from_slice(&data[..data.len().min(BODY_MAX - body.len())]);
        }
        let is_success = (200..300).contains(&open.head.status);
        open.finish();
        is_success.then_some(body)
    }

    /// Sends one request on a connection that is not known to be closed, and waits for the head of its response.
    pub(super) async fn send(
        &self,
        address: SocketAddr,
        tls: Option<&Tls>,
        request: &Encoded,
        route: &Route,
    ) -> Result<OpenResponse, CallFailure> {
        // Lets the runtime poll its sockets, so that a close that has already arrived is seen before the write.
        tokio::task::yield_now().await;
        let (mut stream, lease) = self.pool.lease(address, route, || Stream::dial(address, tls)).await?;
        // A server may answer and close before it has read the whole request.
        let is_written = stream.write(request).await;
        loop {
            let mut head = stream.parse("connection lost", |it| Head::parse(it, request)).await?;
            head.is_last |= !is_written;
            if head.status >= 200 || head.status == 101 {
                return Ok(OpenResponse { head, stream, lease });
            }
        }
    }

    /// Opens `count` connections for later requests.
    pub(super) async fn open(&self, address: SocketAddr, tls: Option<&Tls>, count: usize) -> Result<(), String> {
        self.pool.open(address, count, || Stream::dial(address, tls)).await
    }
}
