//! Bearer tokens (RFC 6750), for both the controller and its clients.

use std::{
    fmt::Write as _,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use subtle::ConstantTimeEq as _;
use tonic::{
    Code, Request, Status,
    metadata::{Ascii, MetadataValue},
    service::Interceptor,
};

use super::convert::status;

const HEADER: &str = "authorization";
const SCHEME: &str = "Bearer ";
/// Minimum length of a token, which keeps out placeholders and short passwords.
const LENGTH_MIN: usize = 32;

/// A secret that admits a caller. Its `Debug` output hides it.
#[derive(Clone, Debug)]
pub(crate) struct Token(MetadataValue<Ascii>);

/// Why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the token file {}: {source}", .path.display())]
pub(crate) struct TokenError {
    path: PathBuf,
    source: io::Error,
}

impl Token {
    /// Reads a token from a file.
    pub(crate) fn read(path: &Path) -> Result<Self, TokenError> {
        let token = fs::read_to_string(path).and_then(|text| Self::parse(text.trim()));
        token.map_err(|source| TokenError {
            path: path.to_owned(),
            source,
        })
    }

    /// Returns 256 random bits in hexadecimal.
    pub(crate) fn random_text() -> io::Result<String> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
        let text = bytes.iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        });
        Ok(text)
    }

    /// Generates a token and stores it in a file that only this user can read.
    pub(crate) fn generate(path: &Path) -> Result<Self, TokenError> {
        let generate = || {
            let text = Self::random_text()?;
            let dir = path.parent().unwrap_or(Path::new("."));
            fs::create_dir_all(dir)?;
            // A temporary file has mode 0600 from the start, and replaces a stale token in one step.
            let mut file = tempfile::NamedTempFile::new_in(dir)?;
            writeln!(file, "{text}")?;
            file.persist(path)?;
            Self::parse(&text)
        };
        generate().map_err(|source| TokenError {
            path: path.to_owned(),
            source,
        })
    }

    pub(crate) fn parse(text: &str) -> io::Result<Self> {
        let is_valid = text.len() >= LENGTH_MIN && text.bytes().all(|byte| byte.is_ascii_graphic());
        let value = format!("{SCHEME}{text}").parse().ok().filter(|_| is_valid);
        let mut value: MetadataValue<Ascii> = value.ok_or_else(|| {
            io::Error::other(format!(
                "it must hold one word of at least {LENGTH_MIN} ASCII characters, such as the output of `openssl rand -hex 32`"
            ))
        })?;
        value.set_sensitive(true);
        Ok(Self(value))
    }
}

/// Adds a token to a client's calls.
#[derive(Clone, Debug)]
pub(crate) struct SendToken(pub(super) Option<Token>);

impl Interceptor for SendToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert(HEADER, token.0.clone());
        }
        Ok(request)
    }
}

/// Rejects calls without the token, before their body is read. `None` admits all, for a controller without a port.
#[derive(Clone, Debug)]
pub(super) struct RequireToken(pub(super) Option<Token>);

impl Interceptor for RequireToken {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let (reason, problem) = match (&self.0, request.metadata().get(HEADER)) {
            (None, _) => return Ok(request),
            (Some(token), Some(sent)) if sent.as_bytes().ct_eq(token.0.as_bytes()).into() => return Ok(request),
            (_, Some(_)) => ("WRONG_TOKEN", "the token is not this controller's"),
            (_, None) => ("MISSING_TOKEN", "this controller requires a token"),
        };
        let message = format!(
            "{problem}; `firedrill serve` prints where its token file is: pass that as --token-file, or send \
             `{HEADER}: {SCHEME}TOKEN`"
        );
        Err(status(Code::Unauthenticated, reason, message))
    }
}
