//! Just enough of the Redis protocol for this example. A real extension would use a client library, with its retries
//! turned off, and reuse connections.

use std::{io, net::SocketAddr};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// Maximum size of a reply, in bytes.
const REPLY_MAX: u64 = 64 << 20;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to connect to Redis: {0}")]
    NotSent(io::Error),
    #[error("no valid reply from Redis: {0}")]
    NoReply(#[from] io::Error),
    /// An error reply, by its code, such as `NOREPLICAS`.
    #[error("Redis replied with {0}")]
    Reply(String),
}

/// Sends a command on a new connection and returns the strings of its reply, with nested arrays flattened. The caller
/// sets the timeout.
pub(crate) async fn call(address: SocketAddr, command: &[&[u8]]) -> Result<Vec<Vec<u8>>, Error> {
    let mut request = format!("*{}\r\n", command.len()).into_bytes();
    for argument in command {
        request.extend([format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat());
    }
    let mut stream = firedrill::backend::dial(address).await.map_err(Error::NotSent)?;
    stream.write_all(&request).await?;

    let mut reader = BufReader::new(stream.take(REPLY_MAX));
    let malformed = || io::Error::from(io::ErrorKind::InvalidData);
    let (mut strings, mut pending) = (Vec::new(), 1);
    while pending > 0 {
        pending -= 1;
        let mut line = String::new();
        reader.read_line(&mut line).await?;
        let header = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1));
        let (kind, rest) = header.ok_or_else(malformed)?;
        match (kind, rest.parse::<u64>()) {
            ("+", _) => strings.push(rest.into()),
            ("-", _) => return Err(Error::Reply(rest.split(' ').next().unwrap_or(rest).to_owned())),
            ("*", Ok(count @ ..=REPLY_MAX)) => pending += count,
            ("$", Ok(length @ ..=REPLY_MAX)) => {
                let mut string = vec![0; length as usize];
                reader.read_exact(&mut string).await?;
                reader.read_exact(&mut [0; 2]).await?;
                strings.push(string);
            }
            _ => return Err(malformed().into()),
        }
    }
    Ok(strings)
}
