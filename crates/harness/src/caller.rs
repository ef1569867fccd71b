//! A minimal HTTP server for tests in which a node is the client, for example when it pushes
//! events. It handles one request per connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A received HTTP request that awaits its response.
#[derive(Debug)]
pub struct Call<S = TcpStream> {
    stream: S,
    /// The request line and headers, in lower case.
    pub head: String,
    /// The request body.
    pub body: String,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Call<S> {
    /// Reads a request from the connection. Returns `None` if the connection closes before the
    /// request is complete.
    ///
    /// # Errors
    /// Fails if reading fails, or if the request is not UTF-8 text with a `Content-Length`.
    pub async fn receive(mut stream: S) -> io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        loop {
            if stream.read_buf(&mut bytes).await? == 0 {
                return Ok(None);
            }

            // Keep reading until the headers and the whole body have arrived.
            let text = std::str::from_utf8(&bytes).map_err(io::Error::other)?;
            let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
            let head = head.to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length = length.and_then(|length| length.parse::<usize>().ok());
            let length =
                length.ok_or_else(|| io::Error::other("missing or invalid Content-Length"))?;

            if body.len() >= length {
                let body = body.to_owned();
                return Ok(Some(Self { stream, head, body }));
            }
        }
    }

    /// Sends the response.
    ///
    /// # Errors
    /// Fails if the peer has disconnected.
    pub async fn respond(mut self, status: u16, body: &str) -> io::Result<()> {
        let length = body.len();
        // "so" is an arbitrary reason phrase.
        let head = format!("HTTP/1.1 {status} so\r\nContent-Length: {length}\r\n");
        // Without this header, the caller may send its next request while the connection closes.
        let response = format!("{head}Connection: close\r\n\r\n{body}");
        self.stream.write_all(response.as_bytes()).await
    }
}
