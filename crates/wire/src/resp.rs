//! The Redis serialization protocol, RESP 2 and 3: reads requests, and writes replies.
//!
//! ```text
//!  *2\r\n  $3\r\nGET\r\n  $1\r\na\r\n      ──►   GET a
//!  $5\r\nhello\r\n                          ◄──   "hello"
//! ```
//!
//! The parser is incremental, and reads no byte twice. It allocates memory only for data that has
//! arrived, never for a length that a client has declared. An oversized request is skipped and gets
//! an error reply, so the connection stays usable.

use bytes::{Buf as _, Bytes, BytesMut};
use jeton_types::reply::{RedisReply, format_float};

/// Maximum total size of a request's arguments. A command of this size fits into the Raft log.
pub const REQUEST_BYTES_MAX: usize = 480 * 1024;
/// Maximum number of arguments in a request, including the command name.
pub const REQUEST_WORDS_MAX: usize = 10_000;
/// Maximum number of arguments that Redis accepts.
const ARRAY_LEN_MAX: usize = 1_024 * 1_024;
/// Maximum length of the header line of an array or bulk string.
const HEADER_BYTES_MAX: usize = 64;
/// Maximum length of an inline command.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Commands whose arguments are all keys, so that they can be split into batches.
pub const MULTI_KEY_COMMANDS: [&str; 5] = ["del", "unlink", "exists", "touch", "mget"];
/// Maximum total size of the arguments of one of the [`MULTI_KEY_COMMANDS`].
const MULTI_KEY_BYTES_MAX: usize = 64 << 20;
/// Length of the `\r\n` that follows each argument.
const CRLF_LEN: usize = 2;

/// Maximum length of a bulk string that Redis accepts.
const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

/// A protocol violation, after which the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The array length is missing or too large.
    #[error("Protocol error: invalid multibulk length")]
    InvalidArrayLength,
    /// The length of a bulk string is missing or too large.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// A bulk string doesn't begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    /// A bulk string is longer than its declared length.
    #[error("Protocol error: a bulk string is longer than its declared length")]
    MissingCrlf,
    /// A line is too long.
    #[error("Protocol error: too big inline request")]
    LineTooLong,
    /// An inline command has unbalanced quotes.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// A request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// The command's name and its arguments.
    Command(Vec<Bytes>),
    /// The name and arguments of a multi-key command that exceeds the normal request limits.
    ManyKeys(Vec<Bytes>),
    /// The request was skipped because it has too many arguments or bytes.
    TooLarge { arg_count: usize, bytes: usize },
}

/// An incremental parser of RESP requests.
#[derive(Debug, Default)]
pub struct RequestParser {
    args: Vec<Bytes>,
    /// The declared number of arguments of the current request.
    arg_count: usize,
    /// The number of arguments still to be read.
    args_remaining: usize,
    /// The number of unread bytes of the current argument, including CRLF. `None` until the
    /// argument's header has been read.
    arg_bytes_remaining: Option<usize>,
    /// The total declared size of the arguments so far.
    total_bytes: usize,
}

impl RequestParser {
    /// Consumes the next request from `input`. Returns `None` if the request is incomplete.
    ///
    /// # Errors
    /// Returns a [`ProtocolError`] for invalid RESP. The connection must then be closed.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        loop {
            // Start a new request: either an inline command, or an array with a `*<count>` header.
            if self.args_remaining == 0 {
                match input.first() {
                    None => return Ok(None),
                    Some(b'*') => {}
                    Some(_) => match read_inline(input)? {
                        Some(args) if args.is_empty() => continue,
                        Some(args) if args.len() > REQUEST_WORDS_MAX => {
                            let bytes = args.iter().map(Bytes::len).sum();
                            return Ok(Some(Request::TooLarge { arg_count: args.len(), bytes }));
                        }
                        args => return Ok(args.map(Request::Command)),
                    },
                }

                let Some(line) = read_line(input, HEADER_BYTES_MAX)? else { return Ok(None) };
                self.begin_request(&line)?;
                continue;
            }

            // Read the `$<length>` header of the next argument, unless it has been read already.
            let Some(unread_bytes) = self.arg_bytes_remaining else {
                let Some(first) = input.first() else { return Ok(None) };
                if *first != b'$' {
                    return Err(ProtocolError::ExpectedBulk(*first));
                }

                let Some(line) = read_line(input, HEADER_BYTES_MAX)? else { return Ok(None) };
                self.begin_arg(&line)?;
                continue;
            };

            if !self.read_arg(input, unread_bytes)? {
                return Ok(None);
            }

            // The argument is complete. Return the request if this was its last argument.
            self.arg_bytes_remaining = None;
            self.args_remaining -= 1;
            if self.args_remaining == 0 {
                return Ok(Some(self.finish_request()));
            }
        }
    }

    /// Starts a request, given the line with its `*<count>` header.
    fn begin_request(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let count = parse_integer(&line[1..]).ok_or(ProtocolError::InvalidArrayLength)?;
        // A negative count is treated as an empty request, which is ignored, as in Redis.
        self.arg_count = usize::try_from(count).unwrap_or_default();
        if self.arg_count > ARRAY_LEN_MAX {
            return Err(ProtocolError::InvalidArrayLength);
        }

        self.args_remaining = self.arg_count;
        // The declared count is untrusted, so preallocate only a few slots.
        self.args = Vec::with_capacity(self.args_remaining.min(16));
        self.total_bytes = 0;
        Ok(())
    }

    /// Starts an argument, given the line with its `$<length>` header.
    fn begin_arg(&mut self, line: &[u8]) -> Result<(), ProtocolError> {
        let len = parse_integer(&line[1..]).and_then(|len| usize::try_from(len).ok());
        let len =
            len.filter(|len| *len <= BULK_BYTES_MAX).ok_or(ProtocolError::InvalidBulkLength)?;

        self.total_bytes += len;
        if self.is_too_large() {
            // Free the arguments read so far. The rest of the request is skipped as it arrives.
            self.args = Vec::new();
        }
        self.arg_bytes_remaining = Some(len + CRLF_LEN);
        Ok(())
    }

    /// Reads the current argument's data and its CRLF, or discards them if the request is too
    /// large. Returns whether the argument is complete.
    fn read_arg(
        &mut self,
        input: &mut BytesMut,
        unread_bytes: usize,
    ) -> Result<bool, ProtocolError> {
        if self.is_too_large() {
            let skipped_bytes = unread_bytes.min(input.len());
            input.advance(skipped_bytes);
            self.arg_bytes_remaining = Some(unread_bytes - skipped_bytes);
            return Ok(skipped_bytes == unread_bytes);
        }
        if input.len() < unread_bytes {
            return Ok(false);
        }

        let arg = input.split_to(unread_bytes - CRLF_LEN).freeze();
        if !input.starts_with(b"\r\n") {
            return Err(ProtocolError::MissingCrlf);
        }
        input.advance(CRLF_LEN);
        self.args.push(arg);
        Ok(true)
    }

    /// Returns the request whose last argument has just been read.
    fn finish_request(&mut self) -> Request {
        // `is_too_large` reads the command name, so call it before the arguments are moved out.
        let is_too_large = self.is_too_large();
        let args = std::mem::take(&mut self.args);
        if is_too_large {
            Request::TooLarge { arg_count: self.arg_count, bytes: self.total_bytes }
        } else if self.exceeds_normal_limits() {
            Request::ManyKeys(args)
        } else {
            Request::Command(args)
        }
    }

    /// Returns the approximate memory that the arguments of an incomplete request occupy.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        if self.args.is_empty() {
            return 0;
        }
        // `total_bytes` includes the declared length of the argument that is still arriving.
        // Subtract that length, which is `missing` without the two bytes of CRLF.
        let received_bytes =
            self.total_bytes - self.arg_bytes_remaining.map_or(0, |missing| missing - CRLF_LEN);
        // Each argument also costs its `Bytes` handle, and its header in the shared input buffer.
        received_bytes + self.args.len() * (HEADER_BYTES_MAX + size_of::<Bytes>())
    }

    /// Returns whether the current request must be discarded. Multi-key commands have a higher
    /// limit than other commands.
    fn is_too_large(&self) -> bool {
        let may_be_multi_key = || match self.args.first() {
            Some(name) => MULTI_KEY_COMMANDS
                .iter()
                .any(|command| name.eq_ignore_ascii_case(command.as_bytes())),
            // `args` is empty either because the request was already discarded, or because the
            // command name is still arriving. In the second case, postpone the decision, unless the
            // name is too long for a command.
            None => self.args_remaining == self.arg_count && self.total_bytes <= HEADER_BYTES_MAX,
        };
        self.exceeds_normal_limits()
            && (self.total_bytes > MULTI_KEY_BYTES_MAX || !may_be_multi_key())
    }

    fn exceeds_normal_limits(&self) -> bool {
        self.total_bytes > REQUEST_BYTES_MAX || self.arg_count > REQUEST_WORDS_MAX
    }
}

/// Consumes a line, and returns it without its terminator. Returns `None` if it is incomplete.
fn read_line(input: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, ProtocolError> {
    let Some(end) = input.iter().take(bytes_max).position(|byte| *byte == b'\n') else {
        return if input.len() < bytes_max { Ok(None) } else { Err(ProtocolError::LineTooLong) };
    };

    let line = input.split_to(end + 1).freeze();
    let text_len = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]).len();
    Ok(Some(line.slice(..text_len)))
}

/// Consumes an inline command: one line of space-separated arguments.
fn read_inline(input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let Some(line) = read_line(input, INLINE_BYTES_MAX)? else { return Ok(None) };

    let mut args = Vec::new();
    let mut rest = line.trim_ascii();
    while !rest.is_empty() {
        args.push(read_inline_arg(&mut rest).ok_or(ProtocolError::UnbalancedQuotes)?.into());
        rest = rest.trim_ascii_start();
    }
    Ok(Some(args))
}

/// Consumes one argument of an inline command, with quotes and escapes as in `redis-cli`.
fn read_inline_arg(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut arg = Vec::new();
    let mut quote = None;
    while let Some(&byte) = rest.split_off_first() {
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, _) if byte.is_ascii_whitespace() => break,
            (Some(b'"'), b'\\') => arg.push(unescape(rest)?),
            (Some(b'\''), b'\\') if rest.starts_with(b"'") => arg.push(unescape(rest)?),
            _ if quote == Some(byte) => {
                // A closing quote must be followed by whitespace or the end of the line.
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(arg);
            }
            _ => arg.push(byte),
        }
    }
    quote.is_none().then_some(arg)
}

/// Consumes the escape sequence after a backslash, and returns the unescaped byte.
fn unescape(rest: &mut &[u8]) -> Option<u8> {
    // `\xHH` is a byte in two hexadecimal digits.
    if let [b'x', high, low, ..] = **rest
        && let Some(high) = char::from(high).to_digit(16)
        && let Some(low) = char::from(low).to_digit(16)
    {
        rest.advance(3);
        return Some((high * 16 + low) as u8);
    }

    Some(match *rest.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08, // backspace
        b'a' => 0x07, // bell
        literal => literal,
    })
}

fn parse_integer(digits: &[u8]) -> Option<i64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The RESP version in which a client receives replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RespVersion {
    /// RESP 2.
    #[default]
    Resp2,
    /// RESP 3, which distinguishes maps, sets and numbers.
    Resp3,
}

impl RespVersion {
    /// Returns the version number.
    #[must_use]
    pub fn number(self) -> i64 {
        if self == Self::Resp2 { 2 } else { 3 }
    }

    /// Appends an encoded reply to `out`.
    pub fn write(self, reply: &RedisReply, out: &mut Vec<u8>) {
        let is_resp3 = self == Self::Resp3;
        match reply {
            RedisReply::Ok => out.extend_from_slice(b"+OK\r\n"),
            RedisReply::Nil | RedisReply::NilList if is_resp3 => out.extend_from_slice(b"_\r\n"),
            RedisReply::Nil => out.extend_from_slice(b"$-1\r\n"),
            RedisReply::NilList => out.extend_from_slice(b"*-1\r\n"),
            RedisReply::Int(number) => write_header(out, b':', *number),
            RedisReply::Text(text) => write_bulk(out, text),
            RedisReply::Word(word) => write_line(out, b'+', word),
            RedisReply::Error(error) => write_line(out, b'-', &error.to_string()),
            RedisReply::Float(number) if is_resp3 => write_line(out, b',', &format_float(*number)),
            RedisReply::Float(number) => write_bulk(out, format_float(*number).as_bytes()),
            RedisReply::List(replies) => self.write_aggregate(out, b'*', replies),
            RedisReply::Set(replies) => {
                self.write_aggregate(out, if is_resp3 { b'~' } else { b'*' }, replies)
            }
            RedisReply::Map(pairs) if is_resp3 => {
                write_header(out, b'%', pairs.len() as i64);
                self.write_pairs(out, pairs);
            }
            RedisReply::Pairs(pairs) if is_resp3 => {
                write_header(out, b'*', pairs.len() as i64);
                for (first, second) in pairs {
                    write_header(out, b'*', 2);
                    self.write(first, out);
                    self.write(second, out);
                }
            }
            RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
                write_header(out, b'*', 2 * pairs.len() as i64);
                self.write_pairs(out, pairs);
            }
        }
    }

    /// Appends an out-of-band push message to `out`.
    pub fn push(self, parts: &[RedisReply], out: &mut Vec<u8>) {
        self.write_aggregate(out, if self == Self::Resp3 { b'>' } else { b'*' }, parts);
    }

    fn write_aggregate(self, out: &mut Vec<u8>, type_byte: u8, replies: &[RedisReply]) {
        write_header(out, type_byte, replies.len() as i64);
        replies.iter().for_each(|reply| self.write(reply, out));
    }

    fn write_pairs(self, out: &mut Vec<u8>, pairs: &[(RedisReply, RedisReply)]) {
        for (first, second) in pairs {
            self.write(first, out);
            self.write(second, out);
        }
    }
}

fn write_header(out: &mut Vec<u8>, type_byte: u8, number: i64) {
    out.push(type_byte);
    out.extend_from_slice(number.to_string().as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write_bulk(out: &mut Vec<u8>, text: &[u8]) {
    write_header(out, b'$', text.len() as i64);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

/// Writes one line. Control characters become spaces, so untrusted text can't end the line early.
fn write_line(out: &mut Vec<u8>, type_byte: u8, text: &str) {
    out.push(type_byte);
    out.extend(text.bytes().map(|byte| if byte.is_ascii_control() { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use jeton_types::command::RedisError;
    use proptest::prelude::*;

    use super::*;

    fn encode(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
        let mut out = Vec::new();
        for args in requests {
            write_header(&mut out, b'*', args.len() as i64);
            args.iter().for_each(|word| write_bulk(&mut out, word));
        }
        out
    }

    /// Feeds `bytes` to the parser in chunks of the given sizes, and returns the parsed requests.
    fn parse(bytes: &[u8], chunk_sizes: &[usize]) -> Result<Vec<Request>, ProtocolError> {
        let mut parser = RequestParser::default();
        let mut input = BytesMut::new();
        let mut parsed = Vec::new();
        let mut rest = bytes;
        let mut chunk_sizes = chunk_sizes.iter().cycle();

        while !rest.is_empty() {
            let chunk_size = chunk_sizes
                .next()
                .map_or(rest.len(), |chunk_size| (*chunk_size).clamp(1, rest.len()));
            input.extend_from_slice(&rest[..chunk_size]);
            rest = &rest[chunk_size..];
            while let Some(request) = parser.next(&mut input)? {
                parsed.push(request);
            }
        }

        Ok(parsed)
    }

    fn arbitrary_args() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6)
    }

    proptest! {
        #[test]
        fn parsing_is_independent_of_chunk_boundaries(
            requests in prop::collection::vec(arbitrary_args(), 1..8),
            chunk_sizes in prop::collection::vec(1_usize..30, 1..20),
        ) {
            let parsed = parse(&encode(&requests), &chunk_sizes).unwrap();
            let sent = requests.into_iter().map(|words| {
                Request::Command(words.into_iter().map(Bytes::from).collect())
            });
            prop_assert_eq!(parsed, sent.collect::<Vec<_>>());
        }

        /// Arbitrary input must not make the parser panic, or allocate memory for data that never
        /// arrives.
        #[test]
        fn no_input_can_break_the_parser(
            bytes in prop::collection::vec(
                prop_oneof![
                    Just(b'*'), Just(b'$'), Just(b'\r'), Just(b'\n'), b'0'..=b'9', any::<u8>(),
                ],
                0..200,
            ),
            chunk_sizes in prop::collection::vec(1_usize..30, 1..20),
            requests in prop::collection::vec(arbitrary_args(), 1..4),
            at in any::<prop::sample::Index>(),
        ) {
            let _ = parse(&bytes, &chunk_sizes);
            let mut damaged = encode(&requests);
            let at = at.index(damaged.len());
            damaged.splice(at..at, bytes);
            let _ = parse(&damaged, &chunk_sizes);
        }
    }

    #[test]
    fn oversized_request_is_skipped() {
        let oversized_value = vec![b'x'; REQUEST_BYTES_MAX];
        let excess_args = vec![b"SET".to_vec(); REQUEST_WORDS_MAX + 1];
        let requests = [
            vec![b"SET".to_vec(), b"a".to_vec(), oversized_value],
            excess_args,
            vec![b"PING".to_vec()],
        ];
        let parsed = parse(&encode(&requests), &[10_000]).unwrap();

        let too_many_bytes = Request::TooLarge { arg_count: 3, bytes: REQUEST_BYTES_MAX + 4 };
        let too_many_args = Request::TooLarge { arg_count: 10_001, bytes: 30_003 };
        let next = Request::Command(vec![Bytes::from_static(b"PING")]);
        assert_eq!(parsed, [too_many_bytes, too_many_args, next]);

        // A multi-key command may exceed the normal limit on arguments.
        let parsed_delete = parse(&encode(&[vec![b"DEL".to_vec(); 20_000]]), &[7, 999]).unwrap();
        assert_eq!(parsed_delete, [Request::ManyKeys(vec!["DEL".into(); 20_000])]);
    }

    #[test]
    fn invalid_lengths_are_protocol_errors() {
        let error = |text: &str| parse(text.as_bytes(), &[]).unwrap_err();
        assert_eq!(error("*1048577\r\n"), ProtocolError::InvalidArrayLength);
        assert_eq!(error("*x\r\n"), ProtocolError::InvalidArrayLength);
        assert_eq!(error("*1\r\n$-1\r\n"), ProtocolError::InvalidBulkLength);
        assert_eq!(error("*1\r\n$999999999999\r\n"), ProtocolError::InvalidBulkLength);
        assert_eq!(error("*1\r\nGET\r\n"), ProtocolError::ExpectedBulk(b'G'));
        assert_eq!(error("*1\r\n$3\r\nGETS\r\n"), ProtocolError::MissingCrlf);
        assert_eq!(error(&"*".repeat(HEADER_BYTES_MAX)), ProtocolError::LineTooLong);

        // Empty requests are ignored without an error.
        let no_requests: Vec<Request> = Vec::new();
        assert_eq!(parse(b"*0\r\n*-1\r\n\r\n", &[]).unwrap(), no_requests);
    }

    #[test]
    fn inline_commands_are_parsed() {
        let parsed = parse(b"SET a  1\r\nPING\n", &[3]).unwrap();
        let command_from_args = |args: &[&'static str]| {
            Request::Command(args.iter().map(|word| Bytes::from_static(word.as_bytes())).collect())
        };
        assert_eq!(parsed, [command_from_args(&["SET", "a", "1"]), command_from_args(&["PING"])]);

        let parsed_quoted = parse(b"SET \"a \\x41\\n\\\"\" 'it\\'s\\n' \"\"\n", &[]).unwrap();
        assert_eq!(parsed_quoted, [command_from_args(&["SET", "a A\n\"", "it's\\n", ""])]);

        for badly_quoted in ["GET \"a\n", "GET 'a'b\n"] {
            assert_eq!(parse(badly_quoted.as_bytes(), &[]), Err(ProtocolError::UnbalancedQuotes));
        }
    }

    #[test]
    fn replies_are_encoded_for_resp2_and_resp3() {
        let text = |text: &'static str| RedisReply::Text(Bytes::from_static(text.as_bytes()));
        let encode_reply = |version: RespVersion, reply: &RedisReply| {
            let mut out = Vec::new();
            version.write(reply, &mut out);
            String::from_utf8(out).unwrap()
        };

        let map = RedisReply::Map(vec![(text("a"), RedisReply::Float(1.5))]);
        let pairs = RedisReply::Pairs(vec![(text("a"), RedisReply::Float(1.0))]);
        for (reply, resp2, resp3) in [
            (RedisReply::Ok, "+OK\r\n", "+OK\r\n"),
            (RedisReply::Nil, "$-1\r\n", "_\r\n"),
            (RedisReply::NilList, "*-1\r\n", "_\r\n"),
            (RedisReply::Int(-5), ":-5\r\n", ":-5\r\n"),
            (map, "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n", "%1\r\n$1\r\na\r\n,1.5\r\n"),
            (pairs, "*2\r\n$1\r\na\r\n$1\r\n1\r\n", "*1\r\n*2\r\n$1\r\na\r\n,1\r\n"),
            (RedisReply::Set(vec![text("")]), "*1\r\n$0\r\n\r\n", "~1\r\n$0\r\n\r\n"),
            (RedisError::new("ERR a\r\n+OK").into(), "-ERR a  +OK\r\n", "-ERR a  +OK\r\n"),
        ] {
            assert_eq!(encode_reply(RespVersion::Resp2, &reply), resp2);
            assert_eq!(encode_reply(RespVersion::Resp3, &reply), resp3);
        }
    }
}
