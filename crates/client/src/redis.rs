//! A minimal Redis protocol client, which connects to a node or to a Redis server.
//!
//! `jeton redis import` copies keys with it. Apps use their language's library for Redis instead.

use std::io;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_tls::{Dialer, OutgoingConnection};
use jeton_types::command::RedisError;
use jeton_types::ids::TenantId;
use jeton_types::reply::RedisReply;
use jeton_wire::resp::RespVersion;
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf,
};
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic::transport::Uri;

use crate::config::{Config, endpoint_uri};
use crate::tls::Tls;
use crate::transport::node::select_dialer;

/// The maximum length of a reply line. Error replies are the longest.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// The maximum size of a Redis string.
const BULK_STRING_BYTES_MAX: usize = 512 * 1024 * 1024;
/// The maximum nesting depth of arrays in a reply.
const DEPTH_MAX: usize = 8;

type Reader = BufReader<ReadHalf<OutgoingConnection>>;

/// A Redis connection that sends raw commands and returns their replies. After an error the
/// connection is unusable, and it is unknown which commands were executed.
pub struct RedisConnection {
    reader: Reader,
    writer: WriteHalf<OutgoingConnection>,
}

impl RedisConnection {
    /// Connects to `host:port` without authenticating.
    ///
    /// # Errors
    /// Fails if the address is invalid or unreachable, or a file of `tls` can't be used.
    pub async fn connect(address: &str, tls: Option<Tls>) -> io::Result<Self> {
        let dialer = match tls {
            Some(tls) => Dialer::servers(tls.build().map_err(io::Error::other)?),
            None => Dialer::plain(),
        };
        let address =
            endpoint_uri(address).and_then(|uri| uri.parse::<Uri>().map_err(|e| e.to_string()));
        Self::open(dialer, address.map_err(invalid_input)?).await
    }

    /// Connects to the first node that responds, and authenticates to access the Redis keys of
    /// `tenant`.
    ///
    /// # Errors
    /// Fails if no node responds, or authentication is refused.
    pub async fn log_in(config: &Config, tenant: &TenantId) -> io::Result<Self> {
        let config = config.clone().validate().map_err(io::Error::other)?;
        let key = config.key.key().map_err(invalid_input)?;

        let mut last_error = invalid_input("no endpoint was given");
        for endpoint in &config.endpoints {
            let address = endpoint.parse::<Uri>().map_err(invalid_input)?;
            let dialer = select_dialer(&address, &config, key.is_some()).map_err(invalid_input)?;
            // `AUTH` is needed even without an API key, because its user name selects the tenant.
            // The password is then empty: a node without access control would report any other
            // password as one that it can't verify.
            let password = key.as_ref().map_or("", |key| key.reveal());
            let auth = [vec!["AUTH", tenant.as_str(), password]];
            let attempt = async {
                let connecting = timeout(config.connect_timeout, Self::open(dialer, address));
                let mut connection = connecting.await??;
                // A frozen node still accepts connections.
                let replies = timeout(config.attempt_timeout, connection.ask(&auth)).await??;
                io::Result::Ok((connection, replies))
            };
            let (connection, replies) = match attempt.await {
                Ok(response) => response,
                Err(error) => {
                    last_error = io::Error::new(error.kind(), format!("{endpoint}: {error}"));
                    continue;
                }
            };

            match replies.into_iter().next() {
                Some(RedisReply::Error(error)) => {
                    last_error = io::Error::new(io::ErrorKind::PermissionDenied, error.to_string());
                }
                _ => return Ok(connection),
            }
        }

        Err(last_error)
    }

    async fn open(mut dialer: Dialer, address: Uri) -> io::Result<Self> {
        let (reader, writer) = tokio::io::split(dialer.call(address).await?.into_inner());
        Ok(Self { reader: BufReader::new(reader), writer })
    }

    /// Sends commands in a pipeline, and returns one reply for each, including error replies.
    ///
    /// # Errors
    /// Fails if the connection breaks, or the server violates the protocol.
    pub async fn ask<W: AsRef<[u8]>>(
        &mut self,
        commands: &[Vec<W>],
    ) -> io::Result<Vec<RedisReply>> {
        let mut bytes = Vec::new();
        for args in commands {
            // A command is encoded as an array of bulk strings, so the reply encoder serves for
            // commands, too.
            let args = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_ref()));
            let args = RedisReply::List(args.map(RedisReply::Text).collect());
            RespVersion::Resp2.write(&args, &mut bytes);
        }

        let Self { reader, writer } = self;
        let send_commands = async {
            writer.write_all(&bytes).await?;
            writer.flush().await
        };
        let receive_replies = async {
            let mut replies = Vec::with_capacity(commands.len());
            for _ in commands {
                replies.push(read_reply(reader, 0).await?);
            }
            Ok(replies)
        };

        // Read and write concurrently, or full socket buffers could cause a deadlock.
        tokio::try_join!(send_commands, receive_replies).map(|((), replies)| replies)
    }
}

fn invalid_input(message: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.to_string())
}

/// Reads one RESP2 reply. `depth` is the number of arrays that enclose it.
fn read_reply(reader: &mut Reader, depth: usize) -> BoxFuture<'_, io::Result<RedisReply>> {
    Box::pin(async move {
        let protocol_error =
            || io::Error::new(io::ErrorKind::InvalidData, "this is not the Redis protocol");

        let mut line = Vec::new();
        (&mut *reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await?;
        if line.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // The first character is the reply's type: `+` simple string, `-` error, `:` integer, `$`
        // bulk string, `*` array. A negative length means nil.
        let line = String::from_utf8_lossy(&line);
        let (kind, rest) = line.trim_end().split_at_checked(1).ok_or_else(protocol_error)?;
        let parse_integer = || rest.parse::<i64>().map_err(|_| protocol_error());
        Ok(match kind {
            "+" if rest == "OK" => RedisReply::Ok,
            "+" => RedisReply::Word(rest.into()),
            "-" => RedisError::new(rest).into(),
            ":" => RedisReply::Int(parse_integer()?),
            "$" => match usize::try_from(parse_integer()?) {
                Err(_) => RedisReply::Nil,
                Ok(len) if len <= BULK_STRING_BYTES_MAX => {
                    // Also read the CRLF that follows the string.
                    let mut text = vec![0; len + 2];
                    reader.read_exact(&mut text).await?;
                    text.truncate(len);
                    RedisReply::Text(text.into())
                }
                Ok(_) => return Err(protocol_error()),
            },
            "*" => match usize::try_from(parse_integer()?) {
                Err(_) => RedisReply::NilList,
                Ok(count) if depth < DEPTH_MAX => {
                    let mut replies = Vec::new();
                    for _ in 0..count {
                        replies.push(read_reply(reader, depth + 1).await?);
                    }
                    RedisReply::List(replies)
                }
                Ok(_) => return Err(protocol_error()),
            },
            _ => return Err(protocol_error()),
        })
    })
}
